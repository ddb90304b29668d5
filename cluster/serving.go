package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"authd/cluster/disk"
	"authd/cluster/state"
	"authd/zone"
)

// ServingNodes tracks the members that must serve each change in DNS, and checks that they do. It
// is safe for concurrent use.
type ServingNodes struct {
	nodeID      string
	members     *Members
	state       func() state.State
	waitApplied func(ctx context.Context, index uint64) error
	appliedFile *disk.AppliedIndexFile
	dnsClient   *zone.Client
	fence       *fence
	nodeCtx     context.Context // canceled when the node closes

	listening          atomic.Bool
	dnsListenerAddress atomic.Pointer[netip.AddrPort] // address of this node's DNS listener, or nil
}

// SetListening records whether this node's DNS listeners are open.
func (s *ServingNodes) SetListening(open bool) { s.listening.Store(open) }

// List returns the members that may be answering DNS queries. A partitioned node may still answer,
// so only nodes that an operator has marked down are omitted. If all are marked down, List returns
// all members, because every propagation check would pass with an empty list.
func (s *ServingNodes) List() []Member {
	st, all := s.state(), s.members.list()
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

// checkNotMarkedDown returns an error if an operator has marked this node down.
// Changes do not wait for such a node, so it must receive no traffic.
func (s *ServingNodes) checkNotMarkedDown() error {
	o, down := s.state().Nodes().MarkedDown(s.nodeID)
	if !down {
		return nil
	}
	return fmt.Errorf("this node was marked down at %s (reason: %q), so changes do not wait for it. Send it no queries until you have run: authd node set %s --no-down",
		time.Unix(o.Since, 0).UTC().Format(time.RFC3339), o.Reason, s.nodeID)
}
