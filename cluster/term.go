package cluster

import (
	"context"
	"sync"
)

// Leader does what nobody requests while this node leads: see internal/leader.
type LeaderJobs interface {
	// Lead works until the term ends, and returns when nothing of that work goes on.
	Lead(ctx context.Context)
	// Answer answers a question that another node has for the leader, in CBOR.
	HandleLeaderCall(req []byte) (reply any, err error)
	// Help does a part of the leader's work that another node has to do. It is asked where this
	// node does not lead. Both are in CBOR.
	HandleHelperCall(ctx context.Context, req []byte) (reply any, err error)
	// Wrong is what only a leader can know to be wrong.
	Issues() []Issue
}

// nobody leads on a node that was given no leader.
type noLeaderJobs struct{}

func (noLeaderJobs) Lead(ctx context.Context)             { <-ctx.Done() }
func (noLeaderJobs) HandleLeaderCall([]byte) (any, error) { return nil, nil }
func (noLeaderJobs) Issues() []Issue                      { return nil }

func (noLeaderJobs) HandleHelperCall(context.Context, []byte) (any, error) { return nil, nil }

// Lead has a leader work in each term of this node. Call it before Start.
func (n *Node) SetLeaderJobs(jobs LeaderJobs) { n.term.jobs = jobs }

// term is the time in which this node leads.
type termRunner struct {
	jobs LeaderJobs

	mu sync.Mutex // guards what follows
	// end ends the term that goes on; nil: none does. done is closed when the work of the last
	// one has ended, whose number in Raft is number.
	cancel   context.CancelFunc
	done     chan struct{}
	raftTerm uint64
}

// lookTerm begins and ends terms. It is called after each election, and now and then: the
// library tells neither of a disk that hangs nor of the fence.
func (n *Node) syncLeaderJobs() {
	t := &n.term
	t.mu.Lock()
	defer t.mu.Unlock()
	isLeader, raftTerm := n.isLeader() && n.ctx.Err() == nil, n.raft().CurrentTerm()
	if t.cancel != nil && (!isLeader || t.raftTerm != raftTerm) {
		t.cancel()
		t.cancel = nil
	}
	if !isLeader || t.cancel != nil {
		return
	}
	ctx, cancel := context.WithCancel(n.ctx)
	prevDone, done := t.done, make(chan struct{})
	t.cancel, t.done, t.raftTerm = cancel, done, raftTerm
	n.wg.Go(func() {
		defer close(done)
		defer cancel()
		if prevDone != nil {
			<-prevDone
		}
		t.jobs.Lead(ctx)
	})
	n.wg.Go(func() {
		select {
		case <-n.fence.tripped:
			cancel()
		case <-ctx.Done():
		}
	})
}

// Changed is closed by the next change of the state, or of what the clock may decide.
func (n *Node) Changed() <-chan struct{} { return n.fsm.nextChange() }

// TimeMoves says whether this leader's clock may decide what is due: most nodes agree with it.
func (n *Node) ClockTrusted() bool { return n.clock.canSchedule(n.State().Time()) }

// AskLeader asks another node, the leader, something that only the leader knows. It returns false
// if there is no leader, or if the leader does not answer within a second.
func (n *Node) CallLeader(ctx context.Context, req, reply any) bool {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	leader := n.Leader()
	return leader != "" && leader != n.config.ID && n.Members.call(ctx, leader, rpcLeaderJobs, req, reply) == nil
}

// AskHelper asks one of the other members to do a part of this leader's work: Leader.Help there gets
// the question. turn chooses the member, so that a caller that counts on asks all of them in turn. It
// returns false if there is no other member, or if this one gives no answer.
func (n *Node) CallHelper(ctx context.Context, helperIndex int, req, reply any) bool {
	others := n.Members.listOthers()
	if len(others) == 0 {
		return false
	}
	m := others[helperIndex%len(others)]
	if err := n.peers.Call(ctx, m.ID, m.Address, rpcHelper, req, reply); err != nil {
		n.logger.Info("a node did not help the leader", "peer", m.ID, "error", err)
		return false
	}
	return true
}
