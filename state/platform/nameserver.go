package platform

import (
	"iter"
	"net/netip"
	"slices"

	"authd/api"
	"authd/api/english"
	"authd/state/apply"
	"authd/state/internal/cow"
	"authd/zone"
)

// A NameServer is one of authd's public server names, with its addresses. The nodes behind the
// addresses can change.
type NameServer struct {
	Label     string       `cbor:"1,keyasint"` // such as "ns1"
	Addresses []netip.Addr `cbor:"2,keyasint"`

	domains int // number of domains that are delegated to it
}

// ETag returns the name server's ETag, which covers its addresses.
func (s *NameServer) ETag() apply.ETag { return apply.HashETag(s.Addresses) }

// NameServer returns the name server with the given label.
func (cfg *Config) NameServer(label string) (*NameServer, bool) {
	return cfg.nameServersByLabel.Get(label)
}

// NameServers iterates over the name servers in numeric order, with ns2 before ns10.
func (cfg *Config) NameServers() iter.Seq[*NameServer] { return slices.Values(cfg.sortedServers()) }

// sortedServers returns the name servers in numeric order.
func (cfg *Config) sortedServers() []*NameServer {
	list := cfg.nameServersByLabel.Values()
	slices.SortStableFunc(list, func(a, b *NameServer) int { return len(a.Label) - len(b.Label) })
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
		return false, apply.Conflict("addresses", "%s is an address of the secondary %s, "+
			"and a secondary cannot share an address with the nodes: give %s an address at which the nodes answer",
			a, s.Name, c.Label)
	}
	old, ok := cfg.nameServersByLabel.Get(c.Label)
	next := &NameServer{Label: c.Label, Addresses: addresses}
	if ok {
		if slices.Equal(old.Addresses, addresses) {
			return false, nil
		}
		next.domains = old.domains
	} else if cfg.nameServersByLabel.Len() >= maxNameServers {
		return false, apply.Invalid("nameserver",
			"the cluster already has %d name servers, and at most %d are allowed",
			cfg.nameServersByLabel.Len(), maxNameServers)
	}
	cow.Put(&cfg.nameServersByLabel, c.Label, next)
	if r := cfg.renderAllZones(w, "addresses"); r != nil {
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
		return false, apply.Conflict("nameserver",
			"%s cannot be deleted, because it is in the NS records of %s: change its addresses instead",
			s.Label, english.Count(s.domains, "domain"))
	}
	if cfg.nameServersByLabel.Len() == 1 && cfg.zones.Len() > 0 {
		return false, apply.Conflict("nameserver",
			"%s is the last name server of the platform zones: add another first", s.Label)
	}
	cow.Delete(&cfg.nameServersByLabel, c.Label)
	if r := cfg.renderAllZones(w, "nameserver"); r != nil {
		return false, r
	}
	w.Audit(api.ObjectNameServer, c.Label, s.fields(), nil)
	return true, nil
}

func (s *NameServer) fields() apply.Fields {
	if s == nil {
		return nil
	}
	return apply.Fields{"addresses": formatAddresses(s.Addresses)}
}

func formatAddresses(list []netip.Addr) string { return apply.FormatList(list, netip.Addr.String) }

// When the nodes are hidden, resolvers query only secondaries, and the nodes need no public
// addresses. Customers have copied names such as ID.ns1.P, where P is a platform zone, and those
// cannot change. These names, and ns1.P itself, therefore resolve to the secondaries that serve the
// delegated zones. The NS records of the platform zones list only secondaries.
//
// In the stored data, ns1, ns2 and so on keep the nodes' addresses, from which secondaries transfer
// the zones.

// minPublicSecondaries is the number of secondaries that must serve all customers before the nodes
// can be hidden.
const minPublicSecondaries = 2

// NodesHidden reports whether resolvers query only secondaries, and not the nodes. It is false
// while no secondary is in the NS records, even if Settings.HideNodesBehindSecondaries is set, as
// it can be in a backup.
func (cfg *Config) NodesHidden() bool {
	return cfg.settings.HideNodesBehindSecondaries && len(cfg.PublicSecondaries()) > 0
}

// PublicServers iterates over authd's own name servers in the NS records of the platform zones.
// There are none if the nodes are hidden behind secondaries.
func (cfg *Config) PublicServers() iter.Seq[*NameServer] {
	if cfg.NodesHidden() {
		return func(func(*NameServer) bool) {}
	}
	return cfg.NameServers()
}

// PublishedAddresses returns the distinct addresses at which resolvers query the nodes, in order.
func (cfg *Config) PublishedAddresses() (list []netip.Addr) {
	for s := range cfg.PublicServers() {
		list = append(list, s.Addresses...)
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

// PublicSecondaries returns the secondaries on which all customers can rely: those that are in the
// NS records and also serve the delegated zones. If there are none, it returns all secondaries in
// the NS records, which suffice for a platform that uses only CNAME mode.
func (cfg *Config) PublicSecondaries() []*Secondary { return publicSecondariesIn(cfg.secondaries) }

func publicSecondariesIn(secondaries []Secondary) (list []*Secondary) {
	for _, anySecondary := range [...]bool{false, true} {
		for i := range secondaries {
			if s := &secondaries[i]; (s.ServesDelegatedZones || anySecondary) && s.IsListedInNS() {
				list = append(list, s)
			}
		}
		if len(list) > 0 {
			break
		}
	}
	return list
}

// estimateServerCount estimates how many independent servers the given secondaries stand for. All
// servers of a DNS provider are configured as one secondary, so it counts the distinct IPv4 /24
// networks among their addresses.
func estimateServerCount(public []*Secondary) int {
	networks := map[netip.Prefix]bool{}
	for _, secondary := range public {
		for _, a := range secondary.Addresses {
			if p, err := a.Prefix(24); err == nil && a.Is4() {
				networks[p] = true
			}
		}
	}
	return max(len(public), len(networks))
}

// hasDelegatedDomains reports whether any domain is in delegated mode.
func (cfg *Config) hasDelegatedDomains() bool {
	return slices.ContainsFunc(cfg.sortedServers(), func(s *NameServer) bool { return s.domains > 0 })
}

// publishedNameServers returns the name servers with the addresses that resolvers receive for them.
// extra holds addresses of secondaries. Those are served in addition at the names in customers' NS
// records, such as ID.ns1.<platform zone>.
func (cfg *Config) publishedNameServers() (list []zone.NameServer, extra []netip.Addr) {
	public := cfg.PublicSecondaries()
	servers := cfg.sortedServers()
	for serverIndex, s := range servers {
		published := zone.NameServer{Label: s.Label, Addresses: s.Addresses}
		if cfg.NodesHidden() {
			// Spread the secondaries over the names, because name servers should have distinct
			// addresses.
			published.Addresses = nil
			for i, secondary := range public {
				if i%len(servers) == serverIndex || serverIndex%len(public) == i {
					published.Addresses = append(published.Addresses, secondary.Addresses...)
				}
			}
		}
		list = append(list, published)
	}
	if !cfg.NodesHidden() {
		for _, secondary := range public {
			if secondary.ServesDelegatedZones {
				extra = append(extra, secondary.Addresses...)
			}
		}
	}
	return list, extra
}

// serverNameAddresses is like publishedNameServers, but returns the addresses that are served for
// the names in customers' NS records, such as ID.ns1.<platform zone>. Those omit the nodes that the
// leader has taken out of DNS.
func (cfg *Config) serverNameAddresses() (list []zone.NameServer, extra []netip.Addr) {
	list, extra = cfg.publishedNameServers()
	for _, reduced := range cfg.reducedServers() {
		list[slices.IndexFunc(list, func(s zone.NameServer) bool { return s.Label == reduced.Label })] = reduced
	}
	return list, extra
}

// SameNameServerAddresses reports whether the names in customers' NS records, such as
// ID.ns1.<platform zone>, resolve to the same addresses in cfg as in old.
func (cfg *Config) SameNameServerAddresses(old *Config) bool {
	servers, extra := cfg.serverNameAddresses()
	before, extraBefore := old.serverNameAddresses()
	return slices.Equal(extra, extraBefore) && !slices.ContainsFunc(servers, func(s zone.NameServer) bool {
		current, _ := cfg.NameServer(s.Label)
		previous, ok := old.NameServer(s.Label)
		isUsed := ok && current.domains > 0 && previous.domains > 0
		return isUsed && !slices.ContainsFunc(before, func(b zone.NameServer) bool {
			return b.Label == s.Label && slices.Equal(b.Addresses, s.Addresses)
		})
	})
}

// CheckDomainModeServable rejects delegated mode if nobody would answer for such a domain:
// resolvers query only secondaries, and none of those in the NS records serves delegated zones.
func (cfg *Config) CheckDomainModeServable(mode zone.Mode) *apply.Rejection {
	public := cfg.PublicSecondaries()
	if mode == zone.ModeDelegated && cfg.NodesHidden() && !public[0].ServesDelegatedZones {
		return apply.Conflict("mode", "the nodes are hidden primaries, "+
			"and no public secondary serves delegated zones: use CNAME mode, "+
			"or first add a secondary that serves them")
	}
	return nil
}

// checkCanHideNodes rejects settings under which resolvers would query only secondaries, and no
// longer the nodes, while too few secondaries serve all customers.
func (cfg *Config) checkCanHideNodes(next Settings) *apply.Rejection {
	public := cfg.PublicSecondaries()
	if !next.HideNodesBehindSecondaries || cfg.settings.HideNodesBehindSecondaries {
		return nil
	}
	count := estimateServerCount(public)
	if count > 0 && !public[0].ServesDelegatedZones && cfg.hasDelegatedDomains() {
		count = 0
	}
	if count < minPublicSecondaries {
		return apply.Conflict("hidden_primaries", "hidden primaries require %d public name servers, "+
			"but the cluster has %d: add secondaries that also serve delegated zones, "+
			"and wait until authd nameserver list shows them as serving", minPublicSecondaries, count)
	}
	return nil
}

// checkPublicSecondaryRemains rejects next, a new list of secondaries, if resolvers query only
// secondaries and the list would leave some customers without a name server.
func (cfg *Config) checkPublicSecondaryRemains(next []Secondary) *apply.Rejection {
	public := publicSecondariesIn(next)
	servesAll := len(public) > 0 && (public[0].ServesDelegatedZones || !cfg.hasDelegatedDomains())
	if cfg.NodesHidden() && !servesAll {
		return apply.Conflict("name", "the nodes are hidden primaries, "+
			"and no other secondary serves all customers' zones: first add a secondary that serves delegated zones, "+
			"or make the nodes public again (see docs/how-to/secondaries.md)")
	}
	return nil
}
