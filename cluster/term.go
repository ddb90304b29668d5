package cluster

import (
	"context"
	"math/rand/v2"
	"sync"
)

// LeaderJobs is the background work that runs on the leader. Package internal/leader implements it.
type LeaderJobs interface {
	// Lead runs the jobs until ctx is canceled at the end of the term. It returns only after all of
	// them have stopped.
	Lead(ctx context.Context)
	// HandleLeaderCall handles a CBOR-encoded request that another node sent with
	// [Node.CallLeader].
	HandleLeaderCall(ctx context.Context, req []byte) (reply any, err error)
	// HandleHelperCall handles a CBOR-encoded request that the leader sent with
	// [Node.CallHelperNode]. It runs on a node that is not the leader.
	HandleHelperCall(ctx context.Context, req []byte) (reply any, err error)
	// Issues returns the issues that only the leader can detect.
	Issues() []Issue
}

// noLeaderJobs is the default [LeaderJobs], which does nothing.
type noLeaderJobs struct{}

func (noLeaderJobs) Lead(ctx context.Context)                              { <-ctx.Done() }
func (noLeaderJobs) HandleLeaderCall(context.Context, []byte) (any, error) { return nil, nil }
func (noLeaderJobs) Issues() []Issue                                       { return nil }

func (noLeaderJobs) HandleHelperCall(context.Context, []byte) (any, error) { return nil, nil }

// SetLeaderJobs sets the jobs that run whenever this node is the leader. It must be called before
// [Node.Start].
func (n *Node) SetLeaderJobs(jobs LeaderJobs) { n.leaderJobRunner.jobs = jobs }

// A leaderJobRunner runs the leader's jobs during each term in which this node is the leader.
type leaderJobRunner struct {
	node *Node
	jobs LeaderJobs

	mu sync.Mutex // guards the fields below
	// cancel stops the running jobs, and is nil if there are none. done is closed when the most
	// recently started jobs have returned, and raftTerm is the term in which they started.
	cancel   context.CancelFunc
	done     chan struct{}
	raftTerm uint64
}

// sync starts or stops the leader's jobs to match this node's role. It is called after each
// election and also periodically, because Raft reports neither a stalled disk nor that a failure
// has taken the node out of Raft.
func (r *leaderJobRunner) sync() {
	n := r.node
	r.mu.Lock()
	defer r.mu.Unlock()
	isLeader := n.isLeader() && n.ctx.Err() == nil
	raftTerm := n.raft().CurrentTerm()
	if r.cancel != nil && (!isLeader || r.raftTerm != raftTerm) {
		r.cancel()
		r.cancel = nil
	}
	if !isLeader || r.cancel != nil {
		return
	}
	ctx, cancel := context.WithCancel(n.ctx)
	prevDone, done := r.done, make(chan struct{})
	r.cancel = cancel
	r.done = done
	r.raftTerm = raftTerm
	n.wg.Go(func() {
		defer close(done)
		defer cancel()
		if prevDone != nil {
			<-prevDone
		}
		r.jobs.Lead(ctx)
	})
	n.wg.Go(func() {
		select {
		case <-n.fence.tripped:
			cancel()
		case <-ctx.Done():
		}
	})
}

// StateChanged returns a channel that is closed when the state changes next.
func (n *Node) StateChanged() <-chan struct{} { return n.fsm.nextChange() }

// CallLeader sends req to [LeaderJobs.HandleLeaderCall] on the leader and decodes the response into
// reply. It returns false if there is no leader, if this node is the leader, or if the call does
// not succeed before ctx ends.
func (n *Node) CallLeader(ctx context.Context, req, reply any) bool {
	leader := n.Leader()
	return leader != "" && leader != n.config.ID && n.Members.call(ctx, leader, rpcCallLeaderJobs, req, reply) == nil
}

// CallHelperNode delegates part of the leader's work by sending req to
// [LeaderJobs.HandleHelperCall] on a random other member. It returns false if there is none, or if
// the call fails.
func (n *Node) CallHelperNode(ctx context.Context, req, reply any) bool {
	others := n.Members.listOthers()
	if len(others) == 0 {
		return false
	}
	m := others[rand.N(len(others))]
	if err := n.peerTransport.Call(ctx, m.ID, m.Address, rpcHelpLeader, req, reply); err != nil {
		n.logger.Info("delegating a task to another node failed", "peer", m.ID, "error", err)
		return false
	}
	return true
}
