package platform

import (
	"net/netip"
	"slices"

	"authd/api"
	"authd/state/apply"
	"authd/zone"
)

// Resolvers wait for each address at which nobody answers, so the leader withdraws those of a node
// that has failed. That changes only the names without glue: the domains' own server names, such as
// ID.ns1, and the [SetupAndAPIHosts]. The name servers keep their configured addresses, and so still
// match the registrar's. Suppose that ns1 has node-1, and ns2 has node-2 and node-3:
//
//	Withdrawn  ID.ns1         ID.ns2
//	none       node-1         node-2 node-3
//	node-1     node-2 node-3  node-2 node-3
//	node-2     node-1         node-1 node-3
//
// Each withdrawal and each return changes every delegated domain's records in the platform zones,
// so secondaries transfer those zones in full.

// MinOfferedNodes is how many nodes must stay in DNS answers when the leader takes the addresses of
// a failed node out. One would not be enough: resolvers keep the shorter list for an hour, during
// which that last node may be rebooted.
const MinOfferedNodes = 2

// A PublishedNode records which of the name servers' addresses belong to one node alone, so that
// the leader can take them out of DNS if the node fails. The record is replicated, because a dead
// node cannot be asked for its addresses, and the leader itself may be the node that dies. It stays
// even after the node has left the cluster, until no name server has those addresses.
type PublishedNode struct {
	ID        string       `cbor:"1,keyasint"`
	Addresses []netip.Addr `cbor:"2,keyasint"`
	Withdrawn bool         `cbor:"3,keyasint,omitempty"`
}

// PublishedNodes is a list that is sorted by ID.
type PublishedNodes []PublishedNode

// Find returns the node with the given ID, or the zero value.
func (list PublishedNodes) Find(id string) PublishedNode {
	if i := slices.IndexFunc(list, func(n PublishedNode) bool { return n.ID == id }); i >= 0 {
		return list[i]
	}
	return PublishedNode{}
}

// OfferedExcept returns the IDs of the nodes, other than id, whose addresses the leader has not
// taken out of DNS. Many resolvers lack IPv6, so a node without an IPv4 address counts only if no
// node has one.
func (list PublishedNodes) OfferedExcept(id string) (ids []string) {
	hasIPv4 := func(n PublishedNode) bool { return slices.ContainsFunc(n.Addresses, netip.Addr.Is4) }
	needsIPv4 := slices.ContainsFunc(list, hasIPv4)
	for _, n := range list {
		if n.ID != id && !n.Withdrawn && hasIPv4(n) == needsIPv4 {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// Withdrawable returns the addresses that the leader takes out of DNS if the node id fails, or has
// already taken out. It returns nil if too few other nodes would remain.
func (list PublishedNodes) Withdrawable(id string) []netip.Addr {
	if len(list.OfferedExcept(id)) < MinOfferedNodes {
		return nil
	}
	return list.Find(id).Addresses
}

// WithdrawnAddresses returns the addresses of the node if the leader has taken them out of DNS
// because it failed, and otherwise nil.
func (n PublishedNode) WithdrawnAddresses() []netip.Addr {
	if !n.Withdrawn {
		return nil
	}
	return n.Addresses
}

// Equal reports whether both lists have the same nodes with the same addresses, and agree on which
// nodes are taken out of DNS.
func (list PublishedNodes) Equal(other PublishedNodes) bool {
	return slices.EqualFunc(list, other, func(a, b PublishedNode) bool {
		return a.ID == b.ID && a.Withdrawn == b.Withdrawn && slices.Equal(a.Addresses, b.Addresses)
	})
}

func (list PublishedNodes) withdrawnAddresses() (addresses []netip.Addr) {
	for _, n := range list {
		addresses = append(addresses, n.WithdrawnAddresses()...)
	}
	return addresses
}

func (list PublishedNodes) check() *apply.Rejection {
	for i, n := range list {
		if r := apply.CheckID("nodes", n.ID); r != nil {
			return r
		}
		if i > 0 && list[i-1].ID >= n.ID {
			return apply.Invalid("nodes", "%s is repeated or out of order", n.ID)
		}
	}
	return nil
}

// PublishedNodes returns each node to which some of the name servers' addresses belong exclusively.
// The caller must not modify the list.
func (cfg *Config) PublishedNodes() PublishedNodes { return cfg.publishedNodes }

// RecordPublishedNodes replaces the list of published nodes.
func (cfg *Config) RecordPublishedNodes(w Writer, c RecordPublishedNodes) (changed bool, r *apply.Rejection) {
	if r := c.Nodes.check(); r != nil {
		return false, r
	}
	old := cfg.publishedNodes
	cfg.setPublishedNodes(w, c.Nodes)
	if !slices.Equal(old.withdrawnAddresses(), cfg.publishedNodes.withdrawnAddresses()) {
		r = cfg.renderAllZones(w, "nodes")
	}
	return r == nil && !old.Equal(cfg.publishedNodes), r
}

// setPublishedNodes stores list, and adds an event to the audit log for each node whose addresses
// leave DNS or return to it. The operator may have changed the name servers since the leader made
// the list. So it omits the addresses that they no longer have, and takes no node out of DNS if too
// few would remain. It does not render the zones.
func (cfg *Config) setPublishedNodes(w Writer, list PublishedNodes) {
	var next PublishedNodes
	remaining := cfg.PublishedAddresses()
	for _, n := range list {
		isOwn := func(a netip.Addr) bool { return slices.Contains(n.Addresses, a) }
		own := slices.DeleteFunc(slices.Clone(remaining), func(a netip.Addr) bool { return !isOwn(a) })
		remaining = slices.DeleteFunc(remaining, isOwn)
		if len(own) > 0 {
			next = append(next, PublishedNode{ID: n.ID, Addresses: own, Withdrawn: n.Withdrawn})
		}
	}
	if len(next.OfferedExcept("")) < MinOfferedNodes {
		for i := range next {
			next[i].Withdrawn = false
		}
	}
	var ids []string
	for _, n := range slices.Concat(cfg.publishedNodes, next) {
		ids = append(ids, n.ID)
	}
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		const field = "withdrawn_addresses"
		before := formatAddresses(cfg.publishedNodes.Find(id).WithdrawnAddresses())
		if after := formatAddresses(next.Find(id).WithdrawnAddresses()); after != before {
			w.Audit(api.ObjectNode, id, apply.Fields{field: before}, apply.Fields{field: after})
		}
	}
	cfg.publishedNodes = next
}

// offeredAddresses returns the addresses at which resolvers query the nodes, except those that the
// leader has taken out of DNS because their node has failed.
func (cfg *Config) offeredAddresses() []netip.Addr {
	withdrawn := cfg.publishedNodes.withdrawnAddresses()
	return slices.DeleteFunc(cfg.PublishedAddresses(), func(a netip.Addr) bool { return slices.Contains(withdrawn, a) })
}

// reducedServers returns the name servers that have an address of a node that the leader has taken
// out of DNS. Each comes with the addresses that are served instead for its names in customers' NS
// records, such as ID.ns1.<platform zone>.
//
// If such a name loses an IPv4 address, it gets the IPv4 addresses of the other name servers, even
// if it still has one of its own, and likewise for IPv6. A customer may have delegated to only this
// name server, and must still reach two nodes.
func (cfg *Config) reducedServers() (list []zone.NameServer) {
	withdrawn, offered := cfg.publishedNodes.withdrawnAddresses(), cfg.offeredAddresses()
	for s := range cfg.PublicServers() {
		var kept, lost []netip.Addr
		for _, a := range s.Addresses {
			if slices.Contains(withdrawn, a) {
				lost = append(lost, a)
			} else {
				kept = append(kept, a)
			}
		}
		if len(lost) == 0 {
			continue
		}
		for _, a := range offered {
			hasRoom := countFamily(kept, a) < apply.MaxAddressesPerHost
			if hasRoom && countFamily(lost, a) > 0 && !slices.Contains(kept, a) {
				kept = append(kept, a)
			}
		}
		if len(kept) == 0 { // no other node has an address of its only family
			kept = offered[:min(len(offered), apply.MaxAddressesPerHost)]
		}
		list = append(list, zone.NameServer{Label: s.Label, Addresses: kept})
	}
	return list
}

// countFamily returns how many addresses in list have the family of a.
func countFamily(list []netip.Addr, a netip.Addr) (n int) {
	for _, b := range list {
		if b.Is4() == a.Is4() {
			n++
		}
	}
	return n
}
