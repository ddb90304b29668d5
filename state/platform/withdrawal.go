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

// MinOfferedNodes is how many nodes a withdrawal must leave. Resolvers keep the reduced addresses
// for an hour, during which the next node may be rebooted.
const MinOfferedNodes = 2

// A PublishedNode is a node that has some of the name servers' addresses to itself. The record is
// replicated because a dead node cannot name its addresses, and the leader may be what dies. It
// outlasts the node's membership, until no name server has those addresses.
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

// OfferedExcept returns the IDs of the nodes, other than id, that are not withdrawn. Many resolvers
// lack IPv6, so a node without an IPv4 address counts only if no node has one.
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

// Withdrawable returns the addresses that the node id loses if it fails, or has lost. It returns nil
// if too few other nodes would remain.
func (list PublishedNodes) Withdrawable(id string) []netip.Addr {
	if len(list.OfferedExcept(id)) < MinOfferedNodes {
		return nil
	}
	return list.Find(id).Addresses
}

// WithdrawnAddresses returns the addresses of the node, or nil if it is not withdrawn.
func (n PublishedNode) WithdrawnAddresses() []netip.Addr {
	if !n.Withdrawn {
		return nil
	}
	return n.Addresses
}

// Equal reports whether both lists have the same nodes, addresses and withdrawals.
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

// PublishedNodes returns the nodes that have addresses of the name servers to themselves. The caller
// must not modify the list.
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

// setPublishedNodes stores list, and audits each withdrawal and return. The operator may have changed
// the name servers since the list was made. So it omits the addresses that they no longer have, and
// withdraws no node if too few would remain. It does not render the zones.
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

// offeredAddresses returns the published addresses that are not withdrawn.
func (cfg *Config) offeredAddresses() []netip.Addr {
	withdrawn := cfg.publishedNodes.withdrawnAddresses()
	return slices.DeleteFunc(cfg.PublishedAddresses(), func(a netip.Addr) bool { return slices.Contains(withdrawn, a) })
}

// reducedServers returns the name servers that have a withdrawn address, each with the addresses that
// the domains' server names have instead.
//
// Such a name borrows the other name servers' addresses of the family that it has lost, even if it
// keeps one. Its customer may have delegated to only some name servers, and needs two nodes too.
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
