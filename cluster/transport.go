package cluster

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A raftTransport wraps [raft.NetworkTransport] to work around weaknesses of hashicorp/raft.
// The table in this package's README.md lists the workarounds and their tests.
type raftTransport struct {
	*raft.NetworkTransport
	node             *Node
	isDiskStalled    func() bool // [Node.isDiskStalled], except in tests
	unreachablePeers unreachablePeers
	detector         *failureDetector

	rpcsToRaft        chan raft.RPC
	authenticatedRPCs chan raft.RPC // incoming RPCs whose sender ID matches the peer's certificate
	stop              chan struct{}

	// mu guards the fields below.
	mu          sync.Mutex
	commitIndex uint64 // highest index that is known to be committed
	followers   map[raft.ServerID]*followerProgress
	// verifiedTerms holds the term in which each follower was verified. A failed RPC clears it,
	// because the follower may return with another disk.
	verifiedTerms map[raft.ServerID]uint64
}

// A followerProgress is the leader's knowledge of one follower's log in the current term.
type followerProgress struct {
	address              raft.ServerAddress
	requestTemplate      raft.AppendEntriesRequest // the last request to the follower, without its entries
	term                 uint64
	matchIndex           uint64 // last entry that is known to match the leader's log
	matchTerm            uint64 // term of the entry at matchIndex
	sentCommitIndex      uint64 // highest commit index sent to the follower
	commitNoticeInFlight bool
}

// maxSnapshotSize limits the size in bytes of a snapshot from the leader. It allows about thirty
// million domains, which is more than fits in memory.
const maxSnapshotSize = 64 << 30

var (
	errDiskStalled             = errors.New("heartbeat withheld: the local log store is stalled")
	errDeferringElection       = errors.New("deferring to another candidate")
	errAbstainingFromElections = errors.New(
		"this node lost log entries and abstains from elections until it has caught up")
)

func wrapRaftTransport(t *raft.NetworkTransport, n *Node) *raftTransport {
	return &raftTransport{
		NetworkTransport:  t,
		node:              n,
		isDiskStalled:     n.isDiskStalled,
		detector:          newFailureDetector(n),
		unreachablePeers:  unreachablePeers{wakeByPeer: make(map[raft.ServerID]chan struct{})},
		rpcsToRaft:        make(chan raft.RPC),
		authenticatedRPCs: make(chan raft.RPC),
		stop:              make(chan struct{}),
		verifiedTerms:     make(map[raft.ServerID]uint64),
		followers:         make(map[raft.ServerID]*followerProgress),
	}
}

// SetHeartbeatHandler does nothing, which disables Raft's heartbeat fast path, so heartbeats go
// through its main goroutine. The fast path changes the term and state concurrently with an append,
// so nodes can commit different entries (hashicorp/raft issue 695).
func (t *raftTransport) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntriesPipeline reports that pipelining is not supported. Pipelined replication never
// resumes after a follower's disk has stalled (hashicorp/raft issue 612).
func (t *raftTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// AppendEntries implements raft.Transport. It withholds heartbeats while the disk is stalled, so
// that the others elect a new leader. Raft sends them from separate goroutines, which would
// continue forever (hashicorp/raft issue 503).
func (t *raftTransport) AppendEntries(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if len(args.Entries) == 0 && t.isDiskStalled() {
		return errDiskStalled
	}
	heartbeat := len(args.Entries) == 0 && args.PrevLogEntry == 0
	if !heartbeat {
		if err := t.waitUntilReachable(id, target); err != nil {
			return err
		}
		if err := t.ensureVerified(id, args.Term); err != nil {
			return err
		}
	}
	err := t.NetworkTransport.AppendEntries(id, target, args, resp)
	t.recordResult(id, err)
	if !heartbeat {
		t.recordReplication(id, target, args, err == nil && resp.Success && resp.Term == args.Term)
	}
	return err
}

// InstallSnapshot implements raft.Transport.
func (t *raftTransport) InstallSnapshot(
	id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	// A snapshot replaces everything, and uses a new connection, so verify the follower each time.
	if err := t.node.peerChecker.verifyFollower(string(id), args.Term); err != nil {
		return err
	}
	return t.NetworkTransport.InstallSnapshot(id, target, args, resp, data)
}

// ensureVerified returns an error unless this leader's log contains all entries that the follower
// id has applied. It asks the follower until that check has succeeded once in term.
func (t *raftTransport) ensureVerified(id raft.ServerID, term uint64) error {
	t.mu.Lock()
	verified := t.verifiedTerms[id] == term
	t.mu.Unlock()
	if verified {
		return nil
	}
	if err := t.node.peerChecker.verifyFollower(string(id), term); err != nil {
		t.recordResult(id, err)
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.verifiedTerms[id] = term
	return nil
}

// recordResult records whether an RPC to a follower has succeeded.
func (t *raftTransport) recordResult(id raft.ServerID, err error) {
	t.unreachablePeers.recordResult(id, err)
	if err == nil {
		t.node.Members.heartbeats.markResponsive(string(id))
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.verifiedTerms, id)
}

// recordReplication updates a follower's progress after an AppendEntries RPC. A failure discards
// the progress.
func (t *raftTransport) recordReplication(
	id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, success bool,
) {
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
	f.address, f.requestTemplate = target, *args
	f.requestTemplate.Entries = nil
	f.matchIndex = args.PrevLogEntry
	f.matchTerm = args.PrevLogTerm
	if n := len(args.Entries); n > 0 {
		f.matchIndex = args.Entries[n-1].Index
		f.matchTerm = args.Entries[n-1].Term
	}
	f.sentCommitIndex = max(f.sentCommitIndex, min(args.LeaderCommitIndex, f.matchIndex))
	t.sendCommit(id, f)
}

// advanceCommitIndex records that the entries up to index are committed, and notifies the
// followers. Raft notifies them only with the next entries or after CommitTimeout, which took 93 ms
// instead of 0.9 ms (medians). A short timeout would use CPU time permanently, and an extra entry
// would cost an fsync on every node.
func (t *raftTransport) advanceCommitIndex(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.commitIndex = max(t.commitIndex, index)
	for id, f := range t.followers {
		t.sendCommit(id, f)
	}
}

// hasReplicated reports whether a follower is known, in term, to have the entries up to index.
func (t *raftTransport) hasReplicated(id raft.ServerID, term, index uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.followers[id]
	return f != nil && f.term == term && f.matchIndex >= index
}

// commitIndexToSend returns the commit index to send to the follower, or 0 if it already has it.
// The result never exceeds f.matchIndex, because the follower's later entries may differ from the
// leader's.
func (f *followerProgress) commitIndexToSend(commitIndex uint64) uint64 {
	if index := min(commitIndex, f.matchIndex); index > f.sentCommitIndex {
		return index
	}
	return 0
}

// sendCommit sends the new commit index to a follower, in an empty AppendEntries RPC that the local
// Raft instance does not know about. At most one such RPC per follower is in flight. The caller
// must hold t.mu.
func (t *raftTransport) sendCommit(id raft.ServerID, f *followerProgress) {
	index := f.commitIndexToSend(t.commitIndex)
	if index == 0 || f.commitNoticeInFlight || !t.node.isLeader() || t.isDiskStalled() {
		return
	}
	f.commitNoticeInFlight, f.sentCommitIndex = true, index
	args := f.requestTemplate // has the term and leader to which f's progress applies
	args.PrevLogEntry = f.matchIndex
	args.PrevLogTerm = f.matchTerm
	args.LeaderCommitIndex = index
	target := f.address
	go func() {
		var resp raft.AppendEntriesResponse
		err := t.NetworkTransport.AppendEntries(id, target, &args, &resp)
		t.mu.Lock()
		defer t.mu.Unlock()
		f.commitNoticeInFlight = false
		if err == nil && t.followers[id] == f {
			t.sendCommit(id, f)
		}
	}()
}

// RequestVote implements raft.Transport.
func (t *raftTransport) RequestVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	if t.node.mustAbstainFromElections() {
		return errAbstainingFromElections
	}
	return t.retryOnBrokenConn(func() error { return t.NetworkTransport.RequestVote(id, target, args, resp) })
}

// RequestPreVote implements raft.WithPreVote.
func (t *raftTransport) RequestPreVote(
	id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) error {
	if t.node.mustAbstainFromElections() {
		return errAbstainingFromElections
	}
	if !t.detector.allowPreVote(args) {
		return errDeferringElection
	}
	return t.retryOnBrokenConn(func() error { return t.NetworkTransport.RequestPreVote(id, target, args, resp) })
}

// TimeoutNow implements raft.Transport.
func (t *raftTransport) TimeoutNow(
	id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse,
) error {
	return t.retryOnBrokenConn(func() error { return t.NetworkTransport.TimeoutNow(id, target, args, resp) })
}

// retryOnBrokenConn calls send again while it fails because a pooled connection was broken. Each
// attempt removes one such connection from Raft's pool. The request must be safe to deliver twice.
//
// A peer's restart breaks the connections. Raft tries an election RPC only once, and the candidate
// would then wait for two to four seconds.
func (t *raftTransport) retryOnBrokenConn(send func() error) (err error) {
	for range maxPooledConns + 1 {
		before := t.node.peerTransport.ConnErrors()
		if err = send(); err == nil || t.node.peerTransport.ConnErrors() == before {
			return err
		}
	}
	return err
}

// Consumer implements raft.Transport.
func (t *raftTransport) Consumer() <-chan raft.RPC { return t.rpcsToRaft }

// run filters incoming RPCs and delivers them to Raft until the transport is closed.
func (t *raftTransport) run() {
	for {
		var rpc raft.RPC
		select {
		case rpc = <-t.authenticatedRPCs:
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
		if req, ok := rpc.Command.(*raft.RequestPreVoteRequest); ok {
			t.handlePreVote(rpc, req)
			continue
		}
		t.deliverToRaft(rpc)
	}
}

// limitCommitIndex keeps a follower from applying entries that are not the leader's, by lowering
// the commit index in req to the last entry that req covers (Raft dissertation, figure 3.1). It
// reports whether it has already responded to the RPC.
//
// Raft applies entries up to the leader's commit index or the end of its own log, whichever is
// lower. After a snapshot has replaced the end of the log, Raft still assumes the old end. It would
// then skip entries that have yet to arrive, and never apply them. An RPC that was in flight when
// the snapshot arrived may even extend the old end.
func (t *raftTransport) limitCommitIndex(rpc raft.RPC, req *raft.AppendEntriesRequest) (answered bool) {
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, req.PrevLogEntry+uint64(len(req.Entries)))
	end, isCorrected := t.node.disk.Log.CorrectedLastIndex()
	if !isCorrected || req.PrevLogEntry <= end {
		return false
	}
	rpc.Respond(&raft.AppendEntriesResponse{Term: req.Term, LastLog: end, NoRetryBackoff: true}, nil)
	return true
}

// handlePreVote rejects, delays or delivers a pre-vote request, as the failure detector decides.
func (t *raftTransport) handlePreVote(rpc raft.RPC, req *raft.RequestPreVoteRequest) {
	switch {
	case t.detector.outranksCandidate(req):
		rpc.Respond(nil, errDeferringElection)
	case t.detector.suspectsLeader():
		go func() {
			t.detector.waitWhileLeaderSuspected(req, t.stop)
			t.deliverToRaft(rpc)
		}()
	default:
		t.deliverToRaft(rpc)
	}
}

// deliverToRaft passes an RPC to Raft, unless the transport is closed first.
func (t *raftTransport) deliverToRaft(rpc raft.RPC) {
	switch req := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		t.admitCandidate(&req.RPCHeader, req.LastLogIndex)
	case *raft.RequestPreVoteRequest:
		t.admitCandidate(&req.RPCHeader, req.LastLogIndex)
	}
	select {
	case t.rpcsToRaft <- rpc:
	case <-t.stop:
	}
}

// admitCandidate lets Raft consider a candidate whose log is longer than this node's, even if it is
// not a voter in this node's configuration. The entry that promoted it may be committed already,
// and no leader could be elected without this vote (Raft dissertation, section 4.1).
//
// Raft uses the ID in the header only to look the candidate up, and records the vote under its
// address. admitCandidate therefore substitutes the ID of a voter.
func (t *raftTransport) admitCandidate(header *raft.RPCHeader, lastLogIndex uint64) {
	voters := slices.DeleteFunc(t.node.Members.list(), func(m Member) bool { return !m.Voter })
	if len(voters) > 0 && !containsMember(voters, string(header.ID)) && lastLogIndex > t.node.raft().LastIndex() {
		header.ID = []byte(voters[0].ID)
	}
}

// checkRPC returns an error if an incoming RPC must be rejected without reaching Raft.
func (t *raftTransport) checkRPC(rpc raft.RPC) error {
	switch c := rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		if t.node.mustAbstainFromElections() {
			return errAbstainingFromElections
		}
	case *raft.TimeoutNowRequest:
		if t.node.mustAbstainFromElections() {
			return errAbstainingFromElections
		}
		// TimeoutNow has no term, so Raft accepts it from any node. A former leader whose process
		// was suspended could depose the new leader as soon as it resumes.
		if leader := t.node.Leader(); leader != "" && leader != string(c.ID) {
			return fmt.Errorf("rejecting TimeoutNow from %s: the leader is %s", c.ID, leader)
		}
	case *raft.InstallSnapshotRequest:
		// The snapshot's data need not be drained, because Raft closes the connection after an
		// error.
		if c.Size <= 0 || c.Size > maxSnapshotSize {
			return fmt.Errorf("rejecting snapshot of %d bytes: want 1 to %d", c.Size, int64(maxSnapshotSize))
		}
		if err := t.node.diskMonitor.checkSpace(c.Size); err != nil {
			return fmt.Errorf("rejecting snapshot: %w", err)
		}
		_, isCorrected := t.node.disk.Log.CorrectedLastIndex()
		return checkSnapshotIndex(c.LastLogIndex, t.node.raft().LastIndex(), t.node.State().Index(), isCorrected)
	}
	return nil
}

// checkSnapshotIndex rejects a snapshot that is older than this node's state. The current leader
// never sends one. A former leader might, and would roll the state back. The check is skipped if
// hasSupersededTail is set, which means that lastLogIndex refers to entries that an earlier
// snapshot has replaced.
func checkSnapshotIndex(index, lastLogIndex, appliedIndex uint64, hasSupersededTail bool) error {
	if !hasSupersededTail && index < min(lastLogIndex, appliedIndex) {
		return fmt.Errorf("rejecting snapshot at index %d: this node has applied index %d", index, appliedIndex)
	}
	return nil
}

// Close implements raft.WithClose.
func (t *raftTransport) Close() error {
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

// An unreachablePeers lets replication to a peer resume as soon as the peer is reachable again.
//
// hashicorp/raft backs off after each failed attempt, for up to ten seconds. A restarted node would
// wait that long before it could open its DNS listeners. The transport therefore blocks Raft's next
// attempt while a peer is unreachable, and releases it when a heartbeat succeeds or the peer
// requests this node's status.
//
// Snapshots are not blocked, because a blocked snapshot would stay open and keep its disk space.
type unreachablePeers struct {
	// mu guards wakeByPeer, which has a channel for each unreachable peer. The channel is closed
	// when the peer becomes reachable.
	mu         sync.Mutex
	wakeByPeer map[raft.ServerID]chan struct{}
}

var errPeerUnreachable = errors.New("replication ended while the peer was unreachable")

// recordResult marks a peer as reachable or unreachable according to the error of an RPC.
func (u *unreachablePeers) recordResult(id raft.ServerID, err error) {
	if err == nil {
		u.markReachable(id)
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.wakeByPeer[id] == nil {
		u.wakeByPeer[id] = make(chan struct{})
	}
}

// markReachable releases the RPCs that wait for the peer.
func (u *unreachablePeers) markReachable(id raft.ServerID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if ch := u.wakeByPeer[id]; ch != nil {
		close(ch)
		delete(u.wakeByPeer, id)
	}
}

// waitUntilReachable blocks while a peer is unreachable. It returns an error if this node stops
// replicating to the peer, or is fenced or closed.
func (t *raftTransport) waitUntilReachable(id raft.ServerID, target raft.ServerAddress) error {
	t.unreachablePeers.mu.Lock()
	reachable := t.unreachablePeers.wakeByPeer[id]
	t.unreachablePeers.mu.Unlock()
	if reachable == nil {
		return nil
	}
	tick := time.NewTicker(t.node.tuning.leaderLeaseTimeout)
	defer tick.Stop()
	for {
		select {
		case <-reachable:
			return nil
		case <-tick.C:
			isTarget := func(m Member) bool { return m.ID == string(id) && toRaftServer(m).Address == target }
			if !t.node.isLeader() || !slices.ContainsFunc(t.node.Members.list(), isTarget) {
				return errPeerUnreachable
			}
		case <-t.node.fence.tripped:
			return errPeerUnreachable
		case <-t.node.ctx.Done():
			return errPeerUnreachable
		}
	}
}
