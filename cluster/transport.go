package cluster

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// transport is Raft's network transport with some corrections.
//
//   - Heartbeats take the ordinary way through the library's main goroutine: its
//     fast path changes term and state beside a running append, and nodes can
//     commit different data (hashicorp/raft issue 695).
//   - A leader whose disk hangs falls silent, so that the others elect another:
//     heartbeats come from goroutines of their own and would go on forever
//     (hashicorp/raft issue 503).
//   - A node that lost entries it had acknowledged takes no part in elections.
//   - Followers are told of a commit at once. The library tells them with the next
//     entries or after CommitTimeout; a short one costs a share of a core forever,
//     an entry of our own costs an fsync on every node.
//   - A follower applies only entries that the leader has sent (Raft dissertation, figure
//     3.1), and never old ones that a snapshot has replaced: see limitCommit.
//   - A snapshot that would take this node's state back is refused.
//   - Only the leader can ask this node to start an election. The library accepts that from
//     any node, because the message names no term.
//   - If this node suspects that its leader is gone, a candidate's question waits for a
//     moment: see failureDetector.
//   - A peer that returns gets at once what it missed: see reach.
//   - A node can send messages only in its own name, the one in its certificate: see
//     peer.Hear.
//   - Messages of an election are sent again if the kept connection had ended, as after a
//     peer's restart. The library tries only once, and the candidate would then wait for two
//     to four seconds.
type transport struct {
	*raft.NetworkTransport
	fence *fence
	// stalled says whether the local disk has held up an append for too long.
	isDiskStalled func() bool
	// abstains says whether this node must keep out of elections.
	mustAbstain func() bool
	// roomFor says why a snapshot of a size cannot be taken; empty: it can.
	spaceProblemFor func(size int64) string
	// leads says whether this node is the leader, and leader who is, empty: nobody known.
	isLeader func() bool
	leaderID func() string
	// broken counts kept connections that had ended when they were used.
	brokenConns func() uint64
	// feeds says whether this node leads and has a member at an address. While hold waits, it
	// asks again after each poll.
	replicatesTo func(id raft.ServerID, target raft.ServerAddress) bool
	pollInterval time.Duration
	nodeDone     <-chan struct{} // closed when this node's part ends
	// ends is disk.Log.Ends.
	logEnd func() (index uint64, stale bool)
	// last is the log's last index as the library has it, applied the machine's index.
	lastIndex, appliedIndex func() uint64
	catchUp                 peerCatchUp
	// detector may be nil: then every candidate's question goes straight to the library.
	detector *failureDetector

	consumer      chan raft.RPC
	authenticated chan raft.RPC // what peers said, each in its own name: see link.Hear
	stop          chan struct{}

	// mu guards what follows.
	mu          sync.Mutex
	commitIndex uint64 // what is known to be committed
	followers   map[raft.ServerID]*followerProgress
}

// follower is what this leader knows of a follower's log, in its present term.
type followerProgress struct {
	address         raft.ServerAddress
	template        raft.AppendEntriesRequest // the leader's last, without its entries
	term            uint64
	matchIndex      uint64 // the last entry that it has as the leader has it
	matchTerm       uint64 // the term of that
	sentCommitIndex uint64 // of this commit
	notifyInFlight  bool
}

// maxInstall bounds the snapshots that are taken from a leader: some thirty
// million domains, more than memory holds.
const maxSnapshotSize = 64 << 30

var (
	errDiskStalled       = errors.New("withheld: the local log store is stalled")
	errDeferringElection = errors.New("another node that noticed the leader's silence goes first")
	errAbstaining        = errors.New("this node lost log entries and keeps out of elections until it has caught up")
)

func newTransport(t *raft.NetworkTransport, f *fence) *transport {
	return &transport{
		NetworkTransport: t, fence: f,
		isDiskStalled:   func() bool { return false },
		mustAbstain:     func() bool { return false },
		isLeader:        func() bool { return false },
		leaderID:        func() string { return "" },
		brokenConns:     func() uint64 { return 0 },
		spaceProblemFor: func(int64) string { return "" },
		lastIndex:       func() uint64 { return 0 },
		appliedIndex:    func() uint64 { return 0 },
		logEnd:          func() (uint64, bool) { return 0, false },
		replicatesTo:    func(raft.ServerID, raft.ServerAddress) bool { return false },
		pollInterval:    time.Second,
		catchUp:         peerCatchUp{unreachable: make(map[raft.ServerID]chan struct{})},
		consumer:        make(chan raft.RPC),
		authenticated:   make(chan raft.RPC),
		stop:            make(chan struct{}),
		followers:       make(map[raft.ServerID]*followerProgress),
	}
}

// SetHeartbeatHandler does nothing: see transport.
func (t *transport) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntriesPipeline is not used: replication over a pipeline never resumes
// after a follower's disk hung (hashicorp/raft issue 612).
func (t *transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// AppendEntries implements raft.Transport.
func (t *transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if len(args.Entries) == 0 && t.isDiskStalled() {
		return errDiskStalled
	}
	heartbeat := len(args.Entries) == 0 && args.PrevLogEntry == 0
	if !heartbeat {
		if err := t.waitUntilReachable(id, target); err != nil {
			return err
		}
	}
	err := t.NetworkTransport.AppendEntries(id, target, args, resp)
	t.catchUp.recordResult(id, err)
	if !heartbeat {
		t.recordReplication(id, target, args, err == nil && resp.Success && resp.Term == args.Term)
	}
	return err
}

// note remembers what a follower has after a round of replication.
func (t *transport) recordReplication(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, success bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !success {
		delete(t.followers, id)
		return
	}
	f := t.followers[id]
	if f == nil || f.term != args.Term {
		f = &followerProgress{term: args.Term}
		t.followers[id] = f
	}
	f.address, f.template = target, *args
	f.template.Entries = nil
	f.matchIndex, f.matchTerm = args.PrevLogEntry, args.PrevLogTerm
	if n := len(args.Entries); n > 0 {
		f.matchIndex, f.matchTerm = args.Entries[n-1].Index, args.Entries[n-1].Term
	}
	f.sentCommitIndex = max(f.sentCommitIndex, min(args.LeaderCommitIndex, f.matchIndex))
	t.sendCommit(id, f)
}

// commit notes that entries are committed, and tells the followers.
func (t *transport) advanceCommitIndex(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.commitIndex = max(t.commitIndex, index)
	for id, f := range t.followers {
		t.sendCommit(id, f)
	}
}

// news is the commit index to tell a follower; 0 if there is nothing new. It never exceeds
// the entries that the follower surely has: behind them, its log may have other entries than
// the leader's.
func (f *followerProgress) commitIndexToSend(commitIndex uint64) uint64 {
	if index := min(commitIndex, f.matchIndex); index > f.sentCommitIndex {
		return index
	}
	return 0
}

// sendCommit sends a follower the new commit index, in an ordinary message that the library does not
// know of. At most one is under way. Called with mu held.
func (t *transport) sendCommit(id raft.ServerID, f *followerProgress) {
	index := f.commitIndexToSend(t.commitIndex)
	if index == 0 || f.notifyInFlight || !t.isLeader() || t.isDiskStalled() {
		return
	}
	f.notifyInFlight, f.sentCommitIndex = true, index
	args := f.template // its term and leader are those of f
	args.PrevLogEntry, args.PrevLogTerm, args.LeaderCommitIndex = f.matchIndex, f.matchTerm, index
	target := f.address
	go func() {
		var resp raft.AppendEntriesResponse
		err := t.NetworkTransport.AppendEntries(id, target, &args, &resp)
		t.mu.Lock()
		defer t.mu.Unlock()
		f.notifyInFlight = false
		if err == nil && t.followers[id] == f {
			t.sendCommit(id, f)
		}
	}()
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.mustAbstain() {
		return errAbstaining
	}
	return t.retryOnBrokenConn(func() error { return t.NetworkTransport.RequestVote(id, target, args, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if t.mustAbstain() {
		return errAbstaining
	}
	if t.detector != nil && !t.detector.allowPreVote(args) {
		return errDeferringElection
	}
	return t.retryOnBrokenConn(func() error { return t.NetworkTransport.RequestPreVote(id, target, args, resp) })
}

// TimeoutNow implements raft.Transport.
func (t *transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return t.retryOnBrokenConn(func() error { return t.NetworkTransport.TimeoutNow(id, target, args, resp) })
}

// again repeats a request while it fails because a kept connection had ended. Each try takes
// one such connection out of the library's pool. Only for requests that may arrive twice.
func (t *transport) retryOnBrokenConn(send func() error) (err error) {
	for range maxPooledConns + 1 {
		before := t.brokenConns()
		if err = send(); err == nil || t.brokenConns() == before {
			return err
		}
	}
	return err
}

// Consumer implements raft.Transport.
func (t *transport) Consumer() <-chan raft.RPC { return t.consumer }

// run passes requests of others on to Raft, and answers votes itself while this
// node abstains. It ends with the transport.
func (t *transport) run() {
	for {
		var rpc raft.RPC
		select {
		case rpc = <-t.authenticated:
		case rpc = <-t.NetworkTransport.Consumer():
		case <-t.stop:
			return
		}
		if err := t.checkRPC(rpc); err != nil {
			rpc.Respond(nil, err)
			continue
		}
		if req, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && t.limitCommitIndex(rpc, req) {
			continue
		}
		if req, ok := rpc.Command.(*raft.RequestPreVoteRequest); ok && t.detector != nil {
			t.handlePreVote(rpc, req)
			continue
		}
		t.deliverToRaft(rpc)
	}
}

// limitCommit stops a follower from applying entries that are not the leader's. It returns
// true if it has already replied to the message.
//
// The library applies entries up to the leader's commit index or the end of its own log,
// whichever is lower. After a snapshot has replaced the log's end, the library still believes
// in the old end. It would then skip entries that are yet to come, and never apply them. A
// message that was under way when the snapshot came may even continue the old end.
func (t *transport) limitCommitIndex(rpc raft.RPC, req *raft.AppendEntriesRequest) (answered bool) {
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, req.PrevLogEntry+uint64(len(req.Entries)))
	end, stale := t.logEnd()
	if !stale || req.PrevLogEntry <= end {
		return false
	}
	rpc.Respond(&raft.AppendEntriesResponse{Term: req.Term, LastLog: end, NoRetryBackoff: true}, nil)
	return true
}

// weigh refuses a candidate's question, passes it on, or lets it wait.
func (t *transport) handlePreVote(rpc raft.RPC, req *raft.RequestPreVoteRequest) {
	switch {
	case t.detector.outranksCandidate(req):
		rpc.Respond(nil, errDeferringElection)
	case t.detector.suspectsLeader():
		go func() {
			t.detector.waitWhileSuspect(req, t.stop)
			t.deliverToRaft(rpc)
		}()
	default:
		t.deliverToRaft(rpc)
	}
}

// pass gives a request to the library.
func (t *transport) deliverToRaft(rpc raft.RPC) {
	select {
	case t.consumer <- rpc:
	case <-t.stop:
	}
}

func (t *transport) checkRPC(rpc raft.RPC) error {
	switch c := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		if t.mustAbstain() {
			return errAbstaining
		}
	case *raft.TimeoutNowRequest:
		if t.mustAbstain() {
			return errAbstaining
		}
		// The message names no term. Without this check, an old leader whose process was
		// suspended could depose the new leader as soon as it wakes up.
		if leader := t.leaderID(); leader != "" && leader != string(c.ID) {
			return fmt.Errorf("%s cannot call to an election: %s leads", c.ID, leader)
		}
	case *raft.InstallSnapshotRequest:
		// The snapshot's data are not read: the library closes the connection after an error.
		if c.Size <= 0 || c.Size > maxSnapshotSize {
			return fmt.Errorf("a snapshot of %d bytes is refused: want 1 to %d", c.Size, int64(maxSnapshotSize))
		}
		if reason := t.spaceProblemFor(c.Size); reason != "" {
			return errors.New("a snapshot is refused: " + reason)
		}
		// A real leader never sends a snapshot that is older than this node's state. An old
		// leader may try, and the state would go back.
		if _, stale := t.logEnd(); !stale && c.LastLogIndex < min(t.lastIndex(), t.appliedIndex()) {
			return fmt.Errorf("a snapshot of index %d is refused: the state here is of %d", c.LastLogIndex, t.appliedIndex())
		}
	}
	return nil
}

// Close implements raft.WithClose.
func (t *transport) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	select {
	case <-t.stop:
		return nil
	default:
	}
	close(t.stop)
	defer t.NetworkTransport.CloseStreams()
	return t.NetworkTransport.Close()
}
