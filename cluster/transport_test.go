package cluster

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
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
