package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/peer"
	"authd/state"
	"authd/state/accounts"
)

func TestFollowersLearnCommitImmediately(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.tuning.commitTimeout = time.Hour // so that Raft itself never notifies the followers
		c.startAll()
		leader := c.settle()
		for i := range 3 {
			addTenants(t, leader, fmt.Sprint("t", i), 5)
			c.settle()
		}
	})
}

func TestCommitIndexCappedAtMatchIndex(t *testing.T) {
	f := &followerProgress{term: 3, matchIndex: 10, sentCommitIndex: 7}
	for committed, want := range map[uint64]uint64{6: 0, 7: 0, 9: 9, 10: 10, 25: 10} {
		if got := f.commitIndexToSend(committed); got != want {
			t.Errorf("commitIndexToSend(%d) = %d, want %d", committed, got, want)
		}
	}
}

func TestFailedAppendResetsFollowerProgress(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		tr := c.newTransport("node-1")
		args := &raft.AppendEntriesRequest{
			Term:              3,
			PrevLogEntry:      9,
			PrevLogTerm:       2,
			Entries:           []*raft.Log{{Index: 10, Term: 3}},
			LeaderCommitIndex: 9,
		}
		tr.recordReplication("node-2", "", args, true)
		progress := tr.followers["node-2"]
		if progress == nil || progress.matchIndex != 10 || progress.matchTerm != 3 {
			t.Fatalf("progress = %+v, want match index 10 in term 3", progress)
		}
		if progress.sentCommitIndex != 9 {
			t.Fatalf("sentCommitIndex = %d, want 9", progress.sentCommitIndex)
		}
		tr.recordReplication("node-2", "", args, false)
		if tr.followers["node-2"] != nil {
			t.Error("follower's progress was kept after a failure, want it discarded")
		}
	})
}

// Raft sends RequestVote only once. A former leader's pool may hold connections to a peer's
// previous process, on which that attempt would fail.
func TestRequestVoteRetriesBrokenConn(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		oldLeader := c.settle()
		addTenant(t, oldLeader, "acme")
		c.settle()
		must(t, oldLeader.Members.TransferLeadership(timeoutContext(t, testTimeout), ""))
		var restarted string
		if c.settle() == oldLeader {
			t.Fatal("leadership was not transferred")
		}
		for id, n := range c.nodes {
			if n != oldLeader && !n.isLeader() {
				restarted = id
			}
		}
		c.kill(restarted)
		c.start(restarted)
		c.settle()
		addTenant(t, c.leader(), "zeta")
		c.settle()
		header := raft.RPCHeader{
			ProtocolVersion: raft.ProtocolVersionMax,
			ID:              []byte(oldLeader.config.ID),
			Addr:            []byte(oldLeader.raftTransport.LocalAddr()),
		}
		address := toRaftServer(c.member(restarted)).Address
		connErrors := oldLeader.peerTransport.ConnErrors()
		err := oldLeader.raftTransport.RequestVote(raft.ServerID(restarted), address,
			&raft.RequestVoteRequest{RPCHeader: header}, new(raft.RequestVoteResponse))
		if err != nil {
			t.Errorf("RequestVote to a restarted peer = %v, want nil", err)
		}
		if oldLeader.peerTransport.ConnErrors() == connErrors {
			t.Error("no pooled connection was broken, so the test proves nothing")
		}
	})
}

// A node that lost entries that it may have acknowledged neither votes nor campaigns, whichever RPC
// is involved.
func TestAbstainingNodeSkipsElections(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		tr := c.newTransport("node-1")
		must(t, tr.node.disk.Applied.Update(func(p *disk.Position) { p.CatchUpIndex = 10 }))
		for _, req := range []any{&raft.RequestVoteRequest{}, &raft.RequestPreVoteRequest{}, &raft.TimeoutNowRequest{}} {
			if err := tr.checkRPC(raft.RPC{Command: req}); !errors.Is(err, errAbstainingFromElections) {
				t.Errorf("checkRPC(%T) = %v, want errAbstainingFromElections", req, err)
			}
		}
		if err := tr.checkRPC(raft.RPC{Command: &raft.AppendEntriesRequest{}}); err != nil {
			t.Errorf("checkRPC(AppendEntries) = %v, want nil", err)
		}
		if err := tr.RequestVote("node-2", "x", nil, nil); !errors.Is(err, errAbstainingFromElections) {
			t.Errorf("RequestVote() = %v, want errAbstainingFromElections", err)
		}
		if err := tr.RequestPreVote("node-2", "x", nil, nil); !errors.Is(err, errAbstainingFromElections) {
			t.Errorf("RequestPreVote() = %v, want errAbstainingFromElections", err)
		}
	})
}

func TestInstallSnapshotRejectsInvalidSize(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		tr := c.newTransport("node-1")
		for _, size := range []int64{-1, 0, maxSnapshotSize + 1} {
			err := tr.checkRPC(raft.RPC{Command: &raft.InstallSnapshotRequest{Size: size}})
			if err == nil || !strings.Contains(err.Error(), "want 1 to") {
				t.Errorf("checkRPC(snapshot of %d bytes) = %v, want the size rejected", size, err)
			}
		}
	})
}

// A snapshot older than the state is rejected, unless the node's log lacks entries that it had
// applied. In that case the later entries follow the snapshot.
func TestInstallSnapshotRejectsOlderState(t *testing.T) {
	for _, tc := range []struct {
		lastIndex, snapshotIndex uint64
		stale, accepted          bool
	}{
		{390, 121, false, false}, {383, 382, false, false}, {390, 383, false, true}, {390, 384, false, true},
		{200, 250, false, true}, {200, 121, false, false}, {390, 121, true, true},
	} {
		err := checkSnapshotIndex(tc.snapshotIndex, tc.lastIndex, 383, tc.stale)
		if (err == nil) != tc.accepted {
			t.Errorf("checkRPC(InstallSnapshot) for %+v = %v, want accepted = %t", tc, err, tc.accepted)
		}
	}
}

// Each test below fails without one of the workarounds for defects in hashicorp/raft. The tests of
// the fence are in fence_test.go.

// A plainStreamLayer is a [raft.StreamLayer] without TLS.
type plainStreamLayer struct {
	net.Listener
	network peer.Network
}

func (s plainStreamLayer) Dial(a raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	return s.network.Dial(context.Background(), string(a))
}

// newTransport opens a node, and returns a running transport for it that uses no TLS.
func (c *simCluster) newTransport(id string) *raftTransport {
	c.t.Helper()
	network := c.networkOf(id)
	l, err := network.Listen(c.t.Context(), c.member(id).Address)
	must(c.t, err)
	logger := newRaftLogger(slog.New(slog.DiscardHandler))
	tr := wrapRaftTransport(newNetworkTransport(plainStreamLayer{l, network}, logger), c.openNode(id))
	c.t.Cleanup(func() { tr.Close() })
	go tr.run()
	return tr
}

func (t *raftTransport) address() raft.ServerAddress { return t.LocalAddr() }

// A heartbeat on Raft's fast path changes the term and state concurrently with an append
// (hashicorp/raft issue 695).
func TestHeartbeatFastPathDisabled(t *testing.T) {
	runCluster(t, 2, func(t *testing.T, c *simCluster) {
		from, to := c.newTransport("node-1"), c.newTransport("node-2")
		var _ raft.Transport = to // the interface through which Raft sets the handler
		to.SetHeartbeatHandler(func(rpc raft.RPC) {
			t.Error("a heartbeat took the fast path")
			rpc.Respond(&raft.AppendEntriesResponse{}, nil)
		})
		errc := make(chan error, 1)
		go func() {
			heartbeat := &raft.AppendEntriesRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: 3, Addr: []byte("node-1")},
				Term:      7,
			}
			errc <- from.AppendEntries("node-2", to.address(), heartbeat, new(raft.AppendEntriesResponse))
		}()
		select {
		case rpc := <-to.Consumer():
			if req, ok := rpc.Command.(*raft.AppendEntriesRequest); !ok || req.Term != 7 {
				t.Errorf("received %+v, want the heartbeat for term 7", rpc.Command)
			}
			rpc.Respond(&raft.AppendEntriesResponse{Term: 7, Success: true}, nil)
			must(t, <-errc)
		case err := <-errc:
			t.Errorf("heartbeat returned %v without reaching the consumer channel", err)
		}
	})
}

// A leader whose disk has stalled must stop its heartbeats, which Raft sends from separate
// goroutines (hashicorp/raft issue 503).
func TestStalledDiskSuppressesHeartbeats(t *testing.T) {
	runCluster(t, 2, func(t *testing.T, c *simCluster) {
		from, to := c.newTransport("node-1"), c.newTransport("node-2")
		stalled := true
		from.isDiskStalled = func() bool { return stalled }
		header := raft.RPCHeader{ProtocolVersion: 3, Addr: []byte("node-1")}
		heartbeat := &raft.AppendEntriesRequest{RPCHeader: header, Term: 7}
		err := from.AppendEntries("node-2", to.address(), heartbeat, new(raft.AppendEntriesResponse))
		if !errors.Is(err, errDiskStalled) {
			t.Fatalf("heartbeat with a stalled disk = %v, want errDiskStalled", err)
		}
		go func() {
			for range 2 {
				rpc := <-to.Consumer()
				rpc.Respond(&raft.AppendEntriesResponse{Term: 7, Success: true}, nil)
			}
		}()
		// Stored entries are still replicated, and heartbeats resume after the stall.
		entries := &raft.AppendEntriesRequest{RPCHeader: header, Term: 7, Entries: []*raft.Log{{Index: 1, Term: 7}}}
		from.verifiedTerms["node-2"] = entries.Term
		must(t, from.AppendEntries("node-2", to.address(), entries, new(raft.AppendEntriesResponse)))
		stalled = false
		must(t, from.AppendEntries("node-2", to.address(), heartbeat, new(raft.AppendEntriesResponse)))
	})
}

// Pipelined replication never resumes after a follower's disk has stalled (hashicorp/raft issue
// 612).
func TestReplicationUsesNoPipeline(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		_, err := c.newTransport("node-1").AppendEntriesPipeline("node-2", "")
		if !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
			t.Errorf("AppendEntriesPipeline() = %v, want ErrPipelineReplicationNotSupported", err)
		}
	})
}

// A stalled leader blocks writes for at most ten seconds, even if its TimeoutNow is lost. It stops
// its heartbeats, the followers time out after up to twice the heartbeat timeout, and they hold an
// election.
func TestDefaultTimersBoundStallFailover(t *testing.T) {
	d := defaultTuning()
	if worst := d.diskStallTimeout + 2*d.heartbeatTimeout + d.electionTimeout; worst > 10*time.Second {
		t.Errorf("worst-case failover = %s, want at most 10s", worst)
	}
}

// diskStallPoints are the disk operations at which a stall can first block a leader: an append to
// the log, or the write of the applied index.
var diskStallPoints = []struct {
	name  string
	fault func(n *Node) *diskFaultHook
}{
	{"append", func(n *Node) *diskFaultHook { return &n.diskFaultHooks.log }},
	{"applied index", func(n *Node) *diskFaultHook { return &n.diskFaultHooks.applied }},
}

// stallDisk blocks the disk operations of hook until resume is called. It closes stalled when the
// first one begins.
func stallDisk(t testing.TB, hook *diskFaultHook) (stalled chan struct{}, resume func()) {
	stalled, resumed := make(chan struct{}), make(chan struct{})
	begin := sync.OnceFunc(func() { close(stalled) })
	resume = sync.OnceFunc(func() { close(resumed) })
	t.Cleanup(resume) // runs before the node is closed
	hang := func() error { begin(); <-resumed; return nil }
	hook.Store(&hang)
	return stalled, resume
}

// While its disk is stalled, the old leader reports the stall, accepts no writes and no longer
// names itself as the leader, although Raft still does.
func TestStalledLeaderRejectsWrites(t *testing.T) {
	for _, point := range diskStallPoints {
		t.Run(point.name, func(t *testing.T) { testStalledLeaderRejectsWrites(t, point.fault) })
	}
}

func testStalledLeaderRejectsWrites(t *testing.T, fault func(*Node) *diskFaultHook) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.tuning.leaderWaitTimeout = 10 * time.Millisecond
		c.startAll()
		old := c.settle()
		addTenant(t, old, "before")
		c.settle()
		// Delay the transfer of leadership, after which the node may forward writes to its successor.
		c.network.setLatency(100 * time.Millisecond)
		stalled, resume := stallDisk(t, fault(old))
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		stuck := make(chan error, 1)
		go func() {
			_, _, err := old.Propose(ctx, Actor{ID: "test"}, accounts.AddTenant{ID: "stuck", Name: "x"})
			stuck <- err
		}()
		<-stalled
		time.Sleep(c.tuning.diskStallTimeout + time.Millisecond)
		if old.isLeader() || old.Leader() == old.config.ID {
			t.Error("stalled node still considers itself the leader")
		}
		if issues := issueMessages(old); !strings.Contains(issues, "a disk write in ") {
			t.Errorf("issues = %q, want the stalled disk", issues)
		}
		_, _, err := old.Propose(timeoutContext(t, testTimeout),
			Actor{ID: "test"}, accounts.AddTenant{ID: "late", Name: "x"})
		if !errors.Is(err, ErrNoLeader) {
			t.Errorf("Propose during the stall = %v, want ErrNoLeader", err)
		}
		if st := old.State(); st.DomainCount() != 0 || !hasTenant(old, "before") {
			t.Error("stalled node lost its state")
		}
		c.network.setLatency(time.Millisecond)
		c.settle(old)
		resume()
		err = <-stuck
		c.settle()
		addTenant(t, c.leader(), "after")
		c.settle()
		switch applied := hasTenant(old, "stuck"); {
		case errors.Is(err, ErrOutcomeUnknown):
		case err == nil && applied:
		case errors.Is(err, ErrNotCommitted) && !applied: // it was queued behind the stalled entry
		default:
			t.Errorf("stalled Propose = %v, applied = %t; want ErrOutcomeUnknown or the true outcome", err, applied)
		}
		wantSameState(t, old, c.leader())
	})
}

// The stalled leader's TimeoutNow starts an election before any follower can time out. The writes
// that wait for its disk fail at the same time.
func TestStalledLeaderSendsTimeoutNow(t *testing.T) {
	for _, point := range diskStallPoints {
		t.Run(point.name, func(t *testing.T) { testStalledLeaderSendsTimeoutNow(t, point.fault) })
	}
}

func testStalledLeaderSendsTimeoutNow(t *testing.T, fault func(*Node) *diskFaultHook) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		old := c.settle()
		addTenant(t, old, "before")
		c.settle()
		_, resume := stallDisk(t, fault(old))
		_, _, err := old.Propose(timeoutContext(t, time.Minute),
			Actor{ID: "test"}, accounts.AddTenant{ID: "stuck", Name: "x"})
		if !errors.Is(err, ErrOutcomeUnknown) || !strings.Contains(err.Error(), "disk stalled") {
			t.Errorf("stalled Propose = %v, want ErrOutcomeUnknown because the disk stalled", err)
		}
		time.Sleep(c.tuning.leaderLeaseTimeout / 2)
		if _, err := c.findAgreement([]*Node{old}); err != nil {
			t.Errorf("half a lease after the leader noticed the stall: %v", err)
		}
		resume()
		c.settle()
		addTenant(t, c.leader(), "after")
		c.settle()
		wantSameState(t, old, c.leader())
	})
}

func TestTransferTargetIsMostUpToDateVoter(t *testing.T) {
	members := []Member{{"node-1", "1", true}, {"node-2", "2", true}, {"node-3", "3", true}, {"node-4", "4", false}}
	progress := func(term, last uint64) *followerProgress { return &followerProgress{term: term, matchIndex: last} }
	for name, tc := range map[string]struct {
		followers map[raft.ServerID]*followerProgress
		want      string
	}{
		"highest match index": {map[raft.ServerID]*followerProgress{
			"node-2": progress(7, 90),
			"node-3": progress(7, 91),
			"node-4": progress(7, 99),
		}, "node-3"},
		"no majority": {map[raft.ServerID]*followerProgress{"node-2": progress(7, 90),
			"node-4": progress(7, 99)}, ""},
		"follower from earlier term": {map[raft.ServerID]*followerProgress{"node-2": progress(7, 90),
			"node-3": progress(6, 91)}, ""},
		"removed follower": {map[raft.ServerID]*followerProgress{"node-2": progress(7, 90),
			"node-5": progress(7, 91)}, ""},
		"leader itself": {map[raft.ServerID]*followerProgress{"node-1": progress(7, 99),
			"node-2": progress(7, 90)}, ""},
		"equal match index": {map[raft.ServerID]*followerProgress{"node-2": progress(7, 90),
			"node-3": progress(7, 90)}, "node-3"},
	} {
		tr := &raftTransport{followers: tc.followers}
		target, ok := tr.leadershipTransferTarget(7, "node-1", members)
		if target.ID != tc.want || ok != (tc.want != "") {
			t.Errorf("%s: leadershipTransferTarget() = %q, %t, want %q", name, target.ID, ok, tc.want)
		}
	}
}

// installSnapshot stores snapshot at index and restores it into the FSM of n, as Raft does for
// InstallSnapshot.
func installSnapshot(t *testing.T, n *Node, snapshot []byte, index uint64) {
	t.Helper()
	sink, err := n.disk.Snapshots.Create(1, index, 1, raft.Configuration{}, 1, nil)
	must(t, err)
	_, err = sink.Write(snapshot)
	must(t, err)
	must(t, sink.Close())
	_, r, err := n.disk.Snapshots.Open(sink.ID())
	must(t, err)
	defer r.Close()
	done := make(chan error, 1)
	go func() { done <- n.fsm.Restore(r) }() // in a goroutine, because the fence may park it
	select {
	case err := <-done:
		must(t, err)
	case <-n.fence.tripped:
	}
}

// A leader that sends one snapshot after another would never stop on its own (hashicorp/raft issue
// 697).
func TestRepeatedSnapshotInstallsFenceNode(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		n := c.openNode("node-1")
		t.Cleanup(n.fence.releaseParked)
		var snapshot bytes.Buffer
		must(t, state.Empty().WriteSnapshot(&snapshot))
		for i := range uint64(maxConsecutiveSnapshotInstalls) {
			installSnapshot(t, n, snapshot.Bytes(), 10+i)
		}
		data, err := state.EncodeBatch([]state.Entry{{At: 1, Command: state.Reschedule{}}})
		must(t, err)
		n.fsm.Apply(&raft.Log{Index: 20, Type: raft.LogCommand, Data: data}) // an applied entry resets the count
		for i := range uint64(maxConsecutiveSnapshotInstalls) {
			installSnapshot(t, n, snapshot.Bytes(), 30+i)
		}
		if n.fence.err() != nil {
			t.Fatalf("node was fenced although an entry was applied between the snapshots: %v", n.fence.err())
		}
		installSnapshot(t, n, snapshot.Bytes(), 40)
		if err := n.fence.err(); err == nil || !strings.Contains(err.Error(), "consecutive snapshots") {
			t.Fatalf("fence error = %v, want one about consecutive snapshots", err)
		}
		if readDivergedMarker(c.dataDir("node-1")) == nil {
			t.Error("the data is not marked as diverged")
		}
	})
}

// A deadlineRecordingConn records the latest deadline that is set on it.
type deadlineRecordingConn struct {
	net.Conn
	deadline *time.Time
}

func (c deadlineRecordingConn) SetDeadline(t time.Time) error {
	if t.After(*c.deadline) {
		*c.deadline = t
	}
	return c.Conn.SetDeadline(t)
}

type deadlineRecordingLayer struct {
	plainStreamLayer
	deadline *time.Time
}

func (s deadlineRecordingLayer) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	near, far := net.Pipe()
	far.Close()
	return deadlineRecordingConn{near, s.deadline}, nil
}

// By default, Raft would wait eleven hours for a snapshot of 1 GiB, and replication to that
// follower would be blocked meanwhile.
func TestInstallSnapshotTimeoutIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, err := newSimNetwork(0).forHost("node-1").Listen(t.Context(), "node-1:7300")
		must(t, err)
		var deadline time.Time
		network := newNetworkTransport(deadlineRecordingLayer{plainStreamLayer{Listener: l}, &deadline},
			newRaftLogger(slog.New(slog.DiscardHandler)))
		defer network.Close()
		args := &raft.InstallSnapshotRequest{Size: 1 << 30}
		err = network.InstallSnapshot("node-2", "x", args, new(raft.InstallSnapshotResponse), bytes.NewReader(nil))
		if err == nil {
			t.Fatal("InstallSnapshot on a closed connection succeeded, want an error")
		}
		if timeout := time.Until(deadline); timeout > 6*time.Minute || timeout < time.Minute {
			t.Errorf("timeout for a snapshot of 1 GiB = %s, want between 1 and 6 minutes", timeout)
		}
	})
}
