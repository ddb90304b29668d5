package platform

import (
	"iter"
	"net/netip"
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Nodes can be hidden: then resolvers ask secondaries alone, and the nodes need no public addresses. Customers copied
// names such as ID.ns1.P, which can't change. So these names, and ns1.P itself, get the addresses of secondaries that have
// the delegated zones. The NS records of the platform zones name the secondaries alone.
//
// In the data, ns1, ns2 and so on keep the addresses of the nodes. Secondaries copy the zones from there.

// minPublicSecondaries is how many secondaries must answer for all customers before the nodes can be hidden.
const minPublicSecondaries = 2

// Hidden says whether resolvers ask secondaries alone. This needs a secondary that can be asked: after a restore there may be none.
func (cfg *Config) NodesHidden() bool {
	return cfg.settings.HiddenNodes && len(cfg.PublicSecondaries()) > 0
}

// PublicServers are the name servers that the NS records of platform zones name, beside secondaries.
func (cfg *Config) PublicServers() iter.Seq[*NameServer] {
	if cfg.NodesHidden() {
		return func(func(*NameServer) bool) {}
	}
	return cfg.NameServers()
}

// PublicSecondaries are the secondaries that resolvers can ask for all customers. If none has delegated zones, they are all secondaries: such a
// platform has customers with CNAMEs alone.
func (cfg *Config) PublicSecondaries() []*Secondary { return publicSecondariesIn(cfg.secondaries) }

func publicSecondariesIn(secondaries []Secondary) (list []*Secondary) {
	for _, anySecondary := range [...]bool{false, true} {
		for i := range secondaries {
			if s := &secondaries[i]; (s.ServesDelegated || anySecondary) && s.IsListed() {
				list = append(list, s)
			}
		}
		if len(list) > 0 {
			break
		}
	}
	return list
}

// places is how many name servers stand behind public, as far as their addresses say. The name servers of a DNS company are one
// secondary.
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

// delegates says whether a customer delegated a name to authd.
func (cfg *Config) hasDelegatedDomains() bool {
	return slices.ContainsFunc(cfg.sortedServers(), func(s *NameServer) bool { return s.domains > 0 })
}

// shownServers are the name servers with the addresses that resolvers get for them. also are those that the names have too
// which customers copied.
func (cfg *Config) publishedServers() (list []zone.NameServer, extra []netip.Addr) {
	public, servers := cfg.PublicSecondaries(), cfg.sortedServers()
	for serverIndex, s := range servers {
		published := zone.NameServer{Label: s.Label, Addresses: s.Addresses}
		if cfg.NodesHidden() {
			// Each name gets other secondaries, as far as there are enough: name servers should have addresses of their own.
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
			if secondary.ServesDelegated {
				extra = append(extra, secondary.Addresses...)
			}
		}
	}
	return list, extra
}

// ShowsServersAs says whether the names that customers copied have the same addresses as in older data.
func (cfg *Config) SamePublishedServers(old *Config) bool {
	servers, extra := cfg.publishedServers()
	before, extraBefore := old.publishedServers()
	return slices.Equal(extra, extraBefore) && !slices.ContainsFunc(servers, func(s zone.NameServer) bool {
		current, _ := cfg.NameServer(s.Label)
		previous, ok := old.NameServer(s.Label)
		return ok && current.domains > 0 && previous.domains > 0 && !slices.ContainsFunc(before, func(b zone.NameServer) bool {
			return b.Label == s.Label && slices.Equal(b.Addresses, s.Addresses)
		})
	})
}

// CheckMode refuses delegated domains that nobody would answer whom resolvers ask.
func (cfg *Config) CheckMode(mode zone.Mode) *apply.Rejection {
	if public := cfg.PublicSecondaries(); mode == zone.ModeDelegated && cfg.NodesHidden() && !public[0].ServesDelegated {
		return apply.Conflict("mode", "the nodes are hidden, and no secondary that resolvers ask has the zones of customers who delegated: use CNAMEs, or first add a secondary that has these zones")
	}
	return nil
}

// checkHidden refuses to hide the nodes while too few secondaries answer for all customers.
func (cfg *Config) checkHidden(next Settings) *apply.Rejection {
	public := cfg.PublicSecondaries()
	if !next.HiddenNodes || cfg.settings.HiddenNodes {
		return nil
	}
	count := estimateServerCount(public)
	if count > 0 && !public[0].ServesDelegated && cfg.hasDelegatedDomains() {
		count = 0
	}
	if count < minPublicSecondaries {
		return apply.Conflict("hidden_nodes", "resolvers need %d other name servers first, and there are %d: add secondaries that copy the delegated domains' zones too, and wait until authd server list says that they serve", minPublicSecondaries, count)
	}
	return nil
}

// checkLastPublicSecondary refuses to take away the last name server that resolvers can ask.
func (cfg *Config) checkLastPublicSecondary(next []Secondary) *apply.Rejection {
	if public := publicSecondariesIn(next); cfg.NodesHidden() && (len(public) == 0 || !public[0].ServesDelegated && cfg.hasDelegatedDomains()) {
		return apply.Conflict("name", "the nodes are hidden, and no other secondary answers resolvers for all customers: add another that copies the delegated domains' zones first, or show the nodes again, as docs/hidden.md says")
	}
	return nil
}
