package platform

import (
	"iter"
	"net/netip"
	"slices"

	"authd/cluster/state/apply"
)

// NameServer is a name with public addresses; nodes come and go behind it.
type NameServer struct {
	Label     string       `cbor:"1,keyasint"` // "ns1"
	Addresses []netip.Addr `cbor:"2,keyasint"`

	domains int // that have a name of it
}

// Tag is of the addresses.
func (s *NameServer) ETag() apply.ETag {
	return apply.NewETag(apply.HashObject(apply.SeedETag, s.Addresses))
}

// NameServer finds a name server by its label.
func (z *Config) NameServer(label string) (*NameServer, bool) { return z.servers.Get(label) }

// NameServers walks the name servers, ns2 before ns10.
func (z *Config) NameServers() iter.Seq[*NameServer] { return slices.Values(z.serversInOrder()) }

// serverBefore orders ns2 before ns10.
func serverBefore(a, b string) bool {
	if len(a) != len(b) {
		return len(a) < len(b)
	}
	return a < b
}

// serversInOrder lists the name servers, ns2 before ns10.
func (z *Config) serversInOrder() []*NameServer {
	list := make([]*NameServer, 0, z.servers.Len())
	z.servers.Scan(func(_ string, s *NameServer) bool {
		at := len(list)
		for at > 0 && serverBefore(s.Label, list[at-1].Label) {
			at--
		}
		list = append(list, nil)
		copy(list[at+1:], list[at:])
		list[at] = s
		return true
	})
	return list
}

// PutNameServer sets a name server's addresses.
func (z *Config) PutNameServer(w Writer, c PutNameServer) (changed bool, r *apply.Rejection) {
	if !IsServerLabel(c.Label) {
		return false, apply.Invalid("server", "%s: want ns1, ns2, … ns99", apply.Quote(c.Label))
	}
	addresses, r := apply.CheckAddresses("addresses", c.Addresses)
	if r != nil {
		return false, r
	}
	if len(addresses) == 0 {
		return false, apply.Invalid("addresses", "%s needs at least one address", c.Label)
	}
	if s, a := z.secondaryWith(addresses); s != nil {
		return false, apply.Conflict("addresses", "%s is an address of the secondary %s, which does not have the zones of delegated domains: give %s an address at which authd answers", a, s.Name, c.Label)
	}
	old, ok := z.servers.Get(c.Label)
	next := &NameServer{Label: c.Label, Addresses: addresses}
	if ok {
		if slices.Equal(old.Addresses, addresses) {
			return false, nil
		}
		next.domains = old.domains
	} else if z.servers.Len() >= maxNameServers {
		return false, apply.Invalid("server", "%d name servers already: at most %d", z.servers.Len(), maxNameServers)
	}
	z.servers.Set(c.Label, next)
	undo := func() { z.servers.Delete(c.Label) }
	kind := "nameserver.added"
	if ok {
		undo = func() { z.servers.Set(c.Label, old) }
		kind = "nameserver.changed"
	}
	if r := z.showAll(w, "addresses", undo); r != nil {
		return false, r
	}
	tellServer(w, kind, next)
	return true, nil
}

// DropNameServer removes a name server that no delegated domain was given.
func (z *Config) RemoveNameServer(w Writer, c RemoveNameServer) (changed bool, r *apply.Rejection) {
	s, ok := z.servers.Get(c.Label)
	if !ok {
		return false, apply.NotFound("server", "no name server %s", apply.Quote(c.Label))
	}
	if s.domains > 0 {
		return false, apply.Conflict("server", "%s is in the NS records of %d domains: change its addresses instead", s.Label, s.domains)
	}
	if z.servers.Len() == 1 && z.platforms.Len() > 0 {
		return false, apply.Conflict("server", "%s is the last name server of the platform zones: add another first", s.Label)
	}
	z.servers.Delete(c.Label)
	if r := z.showAll(w, "server", func() { z.servers.Set(c.Label, s) }); r != nil {
		return false, r
	}
	tellServer(w, "nameserver.removed", s)
	return true, nil
}
