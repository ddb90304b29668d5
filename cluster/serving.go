package cluster

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"authd/zone"
)

// ServingNodes tracks the members that must serve each change in DNS, and checks that they do. It
// is safe for concurrent use.
type ServingNodes struct {
	node               *Node
	dnsClient          *zone.Client
	listening          atomic.Bool
	dnsListenerAddress atomic.Pointer[netip.AddrPort] // address of this node's DNS listener, or nil
}

// SetListening records whether this node's DNS listeners are open.
func (s *ServingNodes) SetListening(open bool) { s.listening.Store(open) }

// List returns the members that may be answering DNS queries. A partitioned node may still answer,
// so only nodes that an operator has marked down are omitted. If all are marked down, List returns
// all members, because every propagation check would pass with an empty list.
func (s *ServingNodes) List() []Member {
	st, all := s.node.State(), s.node.Members.list()
	if len(st.Nodes().DownNodes()) == 0 {
		return all
	}
	serving := slices.DeleteFunc(slices.Clone(all), func(member Member) bool {
		_, down := st.Nodes().MarkedDown(member.ID)
		return down
	})
	if len(serving) == 0 {
		return all
	}
	return serving
}
