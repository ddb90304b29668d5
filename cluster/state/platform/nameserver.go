package platform

import (
	"iter"
	"net/netip"
	"slices"

	"authd/api"
	"authd/cluster/state/apply"
)

// A NameServer is one of authd's public server names, with its addresses. The nodes behind the
// addresses can change.
type NameServer struct {
	Label     string       `cbor:"1,keyasint"` // such as "ns1"
	Addresses []netip.Addr `cbor:"2,keyasint"`

	domains int // number of domains that are delegated to it
}

// ETag returns the name server's ETag, which covers its addresses.
func (s *NameServer) ETag() apply.ETag {
	return apply.NewETag(apply.HashObject(apply.SeedETag, s.Addresses))
}

// NameServer returns the name server with the given label.
func (cfg *Config) NameServer(label string) (*NameServer, bool) {
	return cfg.nameServersByLabel.Get(label)
}

// NameServers iterates over the name servers in numeric order, with ns2 before ns10.
func (cfg *Config) NameServers() iter.Seq[*NameServer] { return slices.Values(cfg.sortedServers()) }

// serverLabelLess orders labels numerically, with ns2 before ns10.
func serverLabelLess(a, b string) bool {
	if len(a) != len(b) {
		return len(a) < len(b)
	}
	return a < b
}

// sortedServers returns the name servers in numeric order.
func (cfg *Config) sortedServers() []*NameServer {
	list := make([]*NameServer, 0, cfg.nameServersByLabel.Len())
	cfg.nameServersByLabel.Scan(func(_ string, s *NameServer) bool {
		i := len(list)
		for i > 0 && serverLabelLess(s.Label, list[i-1].Label) {
			i--
		}
		list = append(list, nil)
		copy(list[i+1:], list[i:])
		list[i] = s
		return true
	})
	return list
}

// PutNameServer adds a name server or replaces its addresses.
func (cfg *Config) PutNameServer(w Writer, c PutNameServer) (changed bool, r *apply.Rejection) {
	if !IsNameServerLabel(c.Label) {
		return false, apply.Invalid("nameserver", "%s is not a name from ns1 to ns99", apply.Quote(c.Label))
	}
	addresses, r := apply.CheckAddresses("addresses", c.Addresses)
	if r != nil {
		return false, r
	}
	if len(addresses) == 0 {
		return false, apply.Invalid("addresses", "%s needs at least one address", c.Label)
	}
	if s, a := cfg.secondaryWithAddress(addresses); s != nil {
		return false, apply.Conflict("addresses", "%s is an address of the secondary %s, and a secondary cannot share an address with the nodes: give %s an address at which the nodes answer", a, s.Name, c.Label)
	}
	old, ok := cfg.nameServersByLabel.Get(c.Label)
	next := &NameServer{Label: c.Label, Addresses: addresses}
	if ok {
		if slices.Equal(old.Addresses, addresses) {
			return false, nil
		}
		next.domains = old.domains
	} else if cfg.nameServersByLabel.Len() >= maxNameServers {
		return false, apply.Invalid("nameserver", "the cluster already has %d name servers, and at most %d are allowed", cfg.nameServersByLabel.Len(), maxNameServers)
	}
	cfg.nameServersByLabel.Set(c.Label, next)
	undo := func() { cfg.nameServersByLabel.Delete(c.Label) }
	if ok {
		undo = func() { cfg.nameServersByLabel.Set(c.Label, old) }
	}
	if r := cfg.renderAllZones(w, "addresses", undo); r != nil {
		return false, r
	}
	w.Audit(api.ObjectNameServer, c.Label, old.fields(), next.fields())
	return true, nil
}

// RemoveNameServer removes a name server. It rejects the last one, and one that a delegated domain
// uses.
func (cfg *Config) RemoveNameServer(w Writer, c RemoveNameServer) (changed bool, r *apply.Rejection) {
	s, ok := cfg.nameServersByLabel.Get(c.Label)
	if !ok {
		return false, apply.NotFound("nameserver", "no name server %s", apply.Quote(c.Label))
	}
	if s.domains > 0 {
		return false, apply.Conflict("nameserver", "%s cannot be deleted, because it is in the NS records of %s: change its addresses instead", s.Label, apply.Pluralize(int(s.domains), "domain"))
	}
	if cfg.nameServersByLabel.Len() == 1 && cfg.zones.Len() > 0 {
		return false, apply.Conflict("nameserver", "%s is the last name server of the platform zones: add another first", s.Label)
	}
	cfg.nameServersByLabel.Delete(c.Label)
	if r := cfg.renderAllZones(w, "nameserver", func() { cfg.nameServersByLabel.Set(c.Label, s) }); r != nil {
		return false, r
	}
	w.Audit(api.ObjectNameServer, c.Label, s.fields(), nil)
	return true, nil
}
