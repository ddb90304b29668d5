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

// Serving knows which nodes must answer DNS with each change, and asks whether they do. Safe for
// concurrent use.
type ServingNodes struct {
	self            string
	members         *Members
	state           func() state.State
	waitApplied     func(ctx context.Context, index uint64) error // waits until this node has applied an index
	appliedFile     *disk.Applied
	client          *zone.Client
	predecessorDone <-chan struct{} // see Config.Alone
	fence           *fence
	nodeCtx         context.Context // ends when the node closes

	listening atomic.Bool
	address   atomic.Pointer[netip.AddrPort] // of this node's DNS listener; nil: none
}

// SetListening tells whether this node's DNS listeners are open.
func (s *ServingNodes) SetListening(open bool) { s.listening.Store(open) }

// Set lists the members that may answer DNS. A node that is cut off may still answer, so
// only nodes that an operator stated to be off are left out. If that leaves nobody, all members
// count: otherwise an empty list would prove everything.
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

// offProblem says, on a node that an operator declared off, that it may not be sent
// traffic: changes do not wait for it.
func (s *ServingNodes) markedDownProblem() string {
	o, down := s.state().Nodes().MarkedDown(s.self)
	if !down {
		return ""
	}
	return fmt.Sprintf("an operator declared this node off at %s, with the reason %q: no change waits for it; send it nothing before authd node on %s",
		time.Unix(o.Since, 0).UTC().Format(time.RFC3339), o.Reason, s.self)
}
