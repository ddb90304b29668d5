package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/state"
	"authd/state/accounts"
)

// These tests cover the rules under "The index contract" in the package documentation.

// snapshotIDs returns the IDs of the snapshots on a node's disk, oldest first.
func (c *simCluster) snapshotIDs(id string) []string {
	c.t.Helper()
	entries, err := os.ReadDir(filepath.Join(c.dataDir(id), "snapshots"))
	must(c.t, err)
	var ids []string
	for _, e := range entries {
		ids = append(ids, e.Name())
	}
	sort.Slice(ids, func(i, j int) bool { return indexFromSnapshotID(ids[i]) < indexFromSnapshotID(ids[j]) })
	return ids
}

// indexFromSnapshotID returns the index in a snapshot ID, which has the form
// "term-index-milliseconds".
func indexFromSnapshotID(id string) (index uint64) {
	var term, millis uint64
	fmt.Sscanf(id, "%d-%d-%d", &term, &index, &millis)
	return index
}

// damageSnapshot flips a bit in the middle of a snapshot file.
func (c *simCluster) damageSnapshot(id, snapshot string) {
	c.t.Helper()
	path := filepath.Join(c.dataDir(id), "snapshots", snapshot, "state.bin")
	b, err := os.ReadFile(path)
	must(c.t, err)
	b[len(b)/2] ^= 1
	must(c.t, os.WriteFile(path, b, 0o600))
}

// addTenants adds count tenants and returns their names and the last log index.
func addTenants(t testing.TB, n *Node, prefix string, count int) (names []string, index uint64) {
	t.Helper()
	for i := range count {
		id := fmt.Sprintf("%s-%02d", prefix, i)
		names = append(names, id)
		index = addTenant(t, n, id)
	}
	return names, index
}

func concatSorted(lists ...[]string) []string {
	var all []string
	for _, l := range lists {
		all = append(all, l...)
	}
	sort.Strings(all)
	return all
}

// wantConverged lets the cluster settle, and checks that all nodes have applied index and have the
// given tenants, identical states and consistent zone indexes.
func (c *simCluster) wantConverged(index uint64, tenants ...string) {
	c.t.Helper()
	leader := c.settle()
	if got := leader.State().Index(); got < index {
		c.t.Fatalf("the cluster has settled at index %d, want at least %d", got, index)
	}
	for _, n := range c.nodes {
		wantTenants(c.t, n, tenants...)
		wantZoneIndexConsistent(c.t, n)
		wantSameState(c.t, leader, n)
	}
}

// wantSameState checks that a and b are at the same index, and that their snapshots are identical.
func wantSameState(t testing.TB, a, b *Node) {
	t.Helper()
	stateA, stateB := a.State(), b.State()
	if stateA.Index() != stateB.Index() {
		t.Fatalf("%s is at index %d and %s at %d, want the same",
			a.config.ID, stateA.Index(), b.config.ID, stateB.Index())
	}
	var x, y bytes.Buffer
	must(t, stateA.WriteSnapshot(&x))
	must(t, stateB.WriteSnapshot(&y))
	if !bytes.Equal(x.Bytes(), y.Bytes()) {
		t.Fatalf("%s and %s differ at index %d", a.config.ID, b.config.ID, stateA.Index())
	}
}

func TestDamagedSnapshotFallsBackToOlder(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		addDomain(t, leader, "send.customer.test.")
		first, _ := addTenants(t, leader, "a", 5)
		must(t, leader.takeSnapshot())
		second, _ := addTenants(t, leader, "b", 5)
		must(t, leader.takeSnapshot())
		third, index := addTenants(t, leader, "c", 5)
		id := leader.config.ID
		want := concatSorted([]string{"acme"}, first, second, third)
		c.kill(id)

		snaps := c.snapshotIDs(id)
		if len(snaps) != 2 {
			t.Fatalf("snapshots %v, want 2", snaps)
		}
		c.damageSnapshot(id, snaps[1])
		n := c.openNode(id)
		wantTenants(t, n, want...)
		wantZoneIndexConsistent(t, n)
		if n.boot.minServingIndex != 0 || n.State().Index() < index {
			t.Fatalf("state index = %d, minServingIndex = %d, want 0 required and index %d or later",
				n.State().Index(), n.boot.minServingIndex, index)
		}
		listed, err := n.disk.Snapshots.List()
		must(t, err)
		if len(listed) != 1 || listed[0].ID != snaps[0] {
			t.Fatalf("listed snapshots = %v, want only %s, from which the state was built", listed, snaps[0])
		}
		must(t, n.Start())
		c.settle()
		c.wantConverged(addTenant(t, c.leader(), "later"), concatSorted(want, []string{"later"})...)
	})
}

func TestNodeWithDamagedSnapshotAndNoLogDoesNotVote(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		names, index := addTenants(t, leader, "a", 10)
		c.settle()
		follower := c.follower()
		id := follower.config.ID
		must(t, follower.takeSnapshot())
		c.kill(id)
		// Delete the log before the snapshot, as compaction or InstallSnapshot would.
		stopped := c.openDisk(id)
		last, err := stopped.Log.LastIndex()
		must(t, err)
		must(t, stopped.Log.DeleteRange(1, last-1))
		must(t, stopped.Close())
		c.damageSnapshot(id, c.snapshotIDs(id)[0])

		n := c.openNode(id)
		if n.boot.minServingIndex < index {
			t.Fatalf("node at index %d has minServingIndex %d, want at least %d",
				n.State().Index(), n.boot.minServingIndex, index)
		}
		if !n.mustAbstainFromElections() {
			t.Fatal("mustAbstainFromElections() = false after losing acknowledged entries, want true")
		}
		if issues := issuesOfKind(n, "node_not_serving"); !strings.Contains(issues, "has applied only") {
			t.Errorf("issues = %q, want one about unapplied entries", issues)
		}
		if !n.Condition().Abstains {
			t.Errorf("issues = %q, want the node to abstain", issueMessages(n))
		}
		must(t, n.Start())
		if required := n.QueryCatchUpIndex(timeoutContext(t, testTimeout)); required < index {
			t.Errorf("QueryCatchUpIndex() = %d, want at least %d", required, index)
		}
		must(t, n.WaitApplied(timeoutContext(t, testTimeout), index))
		wantTenants(t, n, names...)
		c.settle()
		if n.mustAbstainFromElections() {
			t.Fatal("mustAbstainFromElections() = true after catching up, want false")
		}
		wantZoneIndexConsistent(t, n)
	})
}

// A node with nothing but a damaged snapshot would deny that any domain exists.
func TestNodeWithOnlyDamagedSnapshotDoesNotServe(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenants(t, c.leader(), "a", 10)
		must(t, c.leader().takeSnapshot())
		c.kill("node-1")
		c.damageSnapshot("node-1", c.snapshotIDs("node-1")[0])
		entries, err := os.ReadDir(c.dataDir("node-1"))
		must(t, err)
		for _, e := range entries {
			if e.Name() != "snapshots" {
				must(t, os.RemoveAll(filepath.Join(c.dataDir("node-1"), e.Name())))
			}
		}
		for range 2 {
			// The first attempt sets the snapshot aside.
			c.start("node-1")
			index := c.nodes["node-1"].QueryCatchUpIndex(timeoutContext(t, time.Millisecond))
			if index != NeverReachedIndex {
				t.Fatalf("QueryCatchUpIndex() = %d, want NeverReachedIndex", index)
			}
			c.stop("node-1")
		}
	})
}

func TestNoSnapshotDuringLogReplay(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		names, _ := addTenants(t, c.leader(), "a", 10)
		c.settle()
		for _, m := range c.initialMembers {
			c.kill(m.ID)
		}

		// Without a quorum, Raft knows of no committed entries and delivers none.
		c.start("node-1")
		n := c.nodes["node-1"]
		wantTenants(t, n, names...)
		if err := n.takeSnapshot(); err != nil {
			t.Fatalf("takeSnapshot() before any delivered entry = %v, want nil", err)
		}
		if snaps := c.snapshotIDs("node-1"); len(snaps) != 0 {
			t.Fatalf("snapshots = %v, want none before Raft has delivered an entry", snaps)
		}
		// During the replay, a snapshot would be labeled with too low an index.
		replaying := &fsm{bootIndex: n.fsm.bootIndex, lastDeliveredIndex: n.fsm.bootIndex - 1, node: n}
		replaying.currentState.Store(n.fsm.currentState.Load())
		if _, err := replaying.Snapshot(); !errors.Is(err, errReplayIncomplete) {
			t.Fatalf("Snapshot() during the replay = %v, want errReplayIncomplete", err)
		}

		c.start("node-2", "node-3")
		c.settle()
		after, index := addTenants(t, c.leader(), "b", 3)
		c.settle()
		for id, n := range c.nodes {
			must(t, n.takeSnapshot())
			snaps := c.snapshotIDs(id)
			if len(snaps) != 1 || indexFromSnapshotID(snaps[0]) < index {
				t.Fatalf("%s: snapshots %v, want one at %d or later", id, snaps, index)
			}
		}
		c.stopAll()
		for _, m := range c.initialMembers {
			wantTenants(t, c.openNode(m.ID), concatSorted(names, after)...)
		}
	})
}

func TestPersistRejectsMismatchedIndex(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "a")
		n := c.leader()
		sink, err := n.disk.Snapshots.Create(1, n.State().Index()-1, 1, raft.Configuration{}, 1, n.raftTransport)
		must(t, err)
		defer sink.Cancel()
		if err := (&fsmSnapshot{n.State(), n.fsm, 0}).Persist(sink); err == nil {
			t.Fatal("Persist under a lower index succeeded, want an error because entries would be applied twice")
		}
	})
}

// A snapshot beyond the durable applied index would not be trusted at the next start, and the log
// before it has been compacted.
func TestSnapshotSyncsAppliedIndex(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		addTenant(t, n, "a")
		must(t, n.takeSnapshot())
		metas, err := n.disk.Snapshots.List()
		must(t, err)
		if durable := n.disk.Applied.Get().AppliedIndex - n.disk.Applied.NumUnsynced(); durable < metas[0].Index {
			t.Errorf("snapshot index = %d, want at most the durable applied index %d", metas[0].Index, durable)
		}
	})
}

// appendUncommittedTail appends count entries to the log of a stopped node, in the term of its last
// entry. No leader ever commits them.
func (c *simCluster) appendUncommittedTail(id string, count int) {
	c.t.Helper()
	stopped := c.openDisk(id)
	defer stopped.Close()
	store := stopped.Log
	last, err := store.LastIndex()
	must(c.t, err)
	var l raft.Log
	must(c.t, store.GetLog(last, &l))
	data, err := state.EncodeBatch([]state.Entry{
		{At: 1, Actor: "test", Command: accounts.AddTenant{ID: "never-committed", Name: "x"}},
	})
	must(c.t, err)
	for i := range count {
		must(c.t, store.StoreLog(&raft.Log{
			Index: last + 1 + uint64(i),
			Term:  l.Term,
			Type:  raft.LogCommand,
			Data:  data,
		}))
	}
}

// forceNewTerm transfers leadership, so that uncommitted entries of the previous term conflict with
// the new leader's log.
func (c *simCluster) forceNewTerm() {
	c.t.Helper()
	must(c.t, c.leader().Members.TransferLeadership(timeoutContext(c.t, testTimeout), ""))
	c.settle()
}

// compactLogs makes each running node take a snapshot and keep as little of its log as possible, so
// that a lagging follower needs the snapshot.
func (c *simCluster) compactLogs() {
	c.t.Helper()
	for _, n := range c.nodes {
		n.logTail.mu.Lock()
		n.logTail.bytes = 1 << 40 // minimizes TrailingLogs
		n.logTail.mu.Unlock()
		must(c.t, n.takeSnapshot())
	}
}

func TestDivergentTailStaysGoneAfterSnapshotDamage(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.tuning.minTrailingLogs = 1
		c.startAll()
		c.settle()
		names, _ := addTenants(t, c.leader(), "a", 5)
		c.settle()
		follower := c.follower()
		id := follower.config.ID
		must(t, follower.takeSnapshot()) // the older snapshot, used as the fallback below
		c.kill(id)
		c.appendUncommittedTail(id, 30)

		// The other nodes continue in a new term and compact their logs.
		c.settle()
		c.forceNewTerm()
		more, index := addTenants(t, c.leader(), "b", 10)
		names = append(names, more...)
		c.settle()
		c.compactLogs()

		// The divergent tail is not replayed, and the installed snapshot replaces it.
		n := c.openNode(id)
		if hasTenant(n, "never-committed") {
			t.Fatal("node applied an uncommitted entry")
		}
		must(t, n.Start())
		must(t, n.WaitApplied(timeoutContext(t, testTimeout), index))
		wantTenants(t, n, concatSorted(names)...)
		if base := n.disk.Applied.Get().InstalledSnapshotIndex; base == 0 {
			t.Fatal("node caught up without InstallSnapshot, so the test proves nothing")
		}
		c.settle()
		more, index = addTenants(t, c.leader(), "c", 3)
		names = append(names, more...)
		c.settle()
		wantTenants(t, n, concatSorted(names)...)
		c.kill(id)

		// Now damage the installed snapshot. The older one still exists, but the log must not be
		// replayed on top of it.
		snaps := c.snapshotIDs(id)
		if len(snaps) != 2 {
			t.Fatalf("snapshots %v, want the older one and the installed one", snaps)
		}
		c.damageSnapshot(id, snaps[1])
		n = c.openNode(id)
		if hasTenant(n, "never-committed") {
			t.Fatal("node applied the divergent tail after the restart")
		}
		if n.boot.minServingIndex < index || !n.mustAbstainFromElections() {
			t.Fatalf("at index %d: minServingIndex = %d, want at least %d; mustAbstainFromElections() = %v, want true",
				n.State().Index(), n.boot.minServingIndex, index, n.mustAbstainFromElections())
		}
		must(t, n.Start())
		c.settle()
		c.wantConverged(addTenant(t, c.leader(), "d"), concatSorted(names, []string{"d"})...)
	})
}

func TestCrashAfterSnapshotInstallDropsDivergentTail(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.tuning.minTrailingLogs = 1
		c.startAll()
		c.settle()
		names, _ := addTenants(t, c.leader(), "a", 5)
		c.settle()
		id := c.follower().config.ID
		c.kill(id)
		c.appendUncommittedTail(id, 30)
		c.settle()
		c.forceNewTerm()
		more, _ := addTenants(t, c.leader(), "b", 10)
		names = append(names, more...)
		c.settle()
		c.compactLogs()
		// Simulate a crash during InstallSnapshot: the snapshot is on disk and the state is replaced,
		// but the log is not yet cleared.
		leader := c.leader()
		meta, r := newestSnapshot(t, leader)
		n := c.openNode(id)
		sink, err := n.disk.Snapshots.Create(meta.Version, meta.Index, meta.Term,
			meta.Configuration, meta.ConfigurationIndex, leader.raftTransport)
		must(t, err)
		b := new(bytes.Buffer)
		_, err = b.ReadFrom(r)
		must(t, err)
		_, err = sink.Write(b.Bytes())
		must(t, err)
		must(t, sink.Close())
		_, received, err := n.disk.Snapshots.Open(sink.ID())
		must(t, err)
		must(t, n.fsm.Restore(received))
		must(t, received.Close())
		c.stop(id)

		n = c.openNode(id)
		wantTenants(t, n, concatSorted(names)...)
		if first, err := n.disk.Log.FirstIndex(); err != nil || first != 0 {
			t.Fatalf("FirstIndex() = %d, %v, want an empty log", first, err)
		}
		must(t, n.Start())
		c.settle()
		addTenant(t, c.leader(), "c")
		c.settle()
		wantTenants(t, n, concatSorted(names, []string{"c"})...)
		wantSameState(t, n, leader)
	})
}

func TestReceivedButNotInstalledSnapshotIsQuarantined(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		names, _ := addTenants(t, n, "a", 3)
		// The snapshot is written completely, but the process dies before the state is replaced.
		sink, err := n.disk.Snapshots.Create(1, n.State().Index()+100, 99, raft.Configuration{}, 1, n.raftTransport)
		must(t, err)
		must(t, state.Empty().WriteSnapshot(sink))
		must(t, sink.Close())
		if listed, err := n.disk.Snapshots.List(); err != nil || len(listed) != 0 {
			t.Fatalf("Snapshots.List() before the install = %v, %v, want none", listed, err)
		}
		c.kill("node-1")
		n = c.openNode("node-1")
		wantTenants(t, n, names...)
		if remaining := c.snapshotIDs("node-1"); len(remaining) != 0 {
			t.Errorf("snapshots after the restart = %v, want none", remaining)
		}
	})
}

// newestSnapshot opens the snapshot that n would send to a follower.
func newestSnapshot(t testing.TB, n *Node) (*raft.SnapshotMeta, io.ReadCloser) {
	t.Helper()
	metas, err := n.disk.Snapshots.List()
	must(t, err)
	meta, snapshot, err := n.disk.Snapshots.Open(metas[0].ID)
	must(t, err)
	t.Cleanup(func() { snapshot.Close() })
	return meta, snapshot
}

// A delayedRPCSender delivers RPCs from a stopped leader to an isolated node, as if the network had
// delayed them.
type delayedRPCSender struct {
	header    raft.RPCHeader
	term      uint64
	recipient *Node
}

func newDelayedRPCSender(leader *Node) delayedRPCSender {
	return delayedRPCSender{term: leader.raft().CurrentTerm(), header: raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(leader.config.ID), Addr: []byte(leader.config.Bind),
	}}
}

func (l delayedRPCSender) deliver(message any, snapshot io.Reader) (any, error) {
	resp := make(chan raft.RPCResponse, 1)
	l.recipient.raftTransport.authenticatedRPCs <- raft.RPC{RespChan: resp, Command: message, Reader: snapshot}
	r := <-resp
	return r.Response, r.Error
}

func (l delayedRPCSender) installSnapshot(meta *raft.SnapshotMeta, snapshot io.Reader) error {
	resp, err := l.deliver(&raft.InstallSnapshotRequest{
		RPCHeader:          l.header,
		SnapshotVersion:    meta.Version,
		Term:               l.term,
		LastLogIndex:       meta.Index,
		LastLogTerm:        meta.Term,
		Configuration:      raft.EncodeConfiguration(meta.Configuration),
		ConfigurationIndex: meta.ConfigurationIndex,
		Size:               meta.Size,
	}, snapshot)
	if r, ok := resp.(*raft.InstallSnapshotResponse); err == nil && (!ok || !r.Success) {
		return fmt.Errorf("InstallSnapshot failed with response %+v", resp)
	}
	return err
}

func (l delayedRPCSender) appendEntries(t testing.TB,
	prevIndex, prevTerm uint64, commit uint64, entries ...*raft.Log) bool {
	t.Helper()
	resp, err := l.deliver(&raft.AppendEntriesRequest{
		RPCHeader:         l.header,
		Term:              l.term,
		PrevLogEntry:      prevIndex,
		PrevLogTerm:       prevTerm,
		LeaderCommitIndex: commit,
		Entries:           entries,
	}, nil)
	must(t, err)
	return resp.(*raft.AppendEntriesResponse).Success
}

// A deposed leader with a compacted log may send its last snapshot to a node that has not heard of
// the new leader. A node with a longer log must reject it.
func TestOlderSnapshotDoesNotRollBackState(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		before, _ := addTenants(t, leader, "a", 3)
		must(t, leader.takeSnapshot())
		meta, snapshot := newestSnapshot(t, leader)
		after, index := addTenants(t, leader, "b", 3)
		c.settle()
		id := c.follower().config.ID
		sender := newDelayedRPCSender(leader)
		for _, m := range c.initialMembers {
			c.kill(m.ID)
		}
		c.start(id)
		sender.recipient = c.nodes[id]
		err := sender.installSnapshot(meta, snapshot)
		if err == nil || !strings.Contains(err.Error(), "rejecting snapshot") {
			t.Errorf("installing a snapshot at %d on a node at %d = %v, want a rejection", meta.Index, index, err)
		}
		wantTenants(t, sender.recipient, concatSorted(before, after)...)
	})
}

// After a snapshot supersedes a follower's log, Raft still assumes the old last index. Neither a
// commit index that arrives before its entries nor an RPC from before the snapshot may make the
// follower skip entries.
func TestSupersededTailIsNeverCommitted(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		before, _ := addTenants(t, leader, "a", 5)
		c.settle()
		follower := c.follower()
		id, lastIndex := follower.config.ID, follower.raft().LastIndex()
		c.kill(id)
		must(t, leader.takeSnapshot())
		meta, snapshot := newestSnapshot(t, leader)
		after, index := addTenants(t, leader, "b", 3)
		var entries []*raft.Log
		for i := meta.Index + 1; i <= index; i++ {
			l := new(raft.Log)
			must(t, leader.disk.Log.GetLog(i, l))
			entries = append(entries, l)
		}
		sender := newDelayedRPCSender(leader)
		c.stopAll()
		c.appendUncommittedTail(id, int(index-lastIndex))

		c.start(id)
		n := c.nodes[id]
		sender.recipient = n
		must(t, sender.installSnapshot(meta, snapshot))
		if _, stale := n.disk.Log.CorrectedLastIndex(); !stale || n.raft().LastIndex() != index {
			t.Fatalf("stale tail ends at %d, want %d; the test proves nothing", n.raft().LastIndex(), index)
		}
		last := entries[len(entries)-1]
		if sender.appendEntries(t, last.Index, last.Term, last.Index) {
			t.Errorf("AppendEntries after stale entry %d succeeded with a snapshot at %d, want a failure",
				last.Index, meta.Index)
		}
		if !sender.appendEntries(t, meta.Index, meta.Term, last.Index) ||
			!sender.appendEntries(t, meta.Index, meta.Term, last.Index, entries...) {
			t.Error("AppendEntries after the snapshot's index failed, want success")
		}
		must(t, n.WaitApplied(timeoutContext(t, testTimeout), index))
		wantTenants(t, n, concatSorted(before, after)...)
	})
}

// A snapshot must fail if InstallSnapshot replaces the state while it is being written. Raft would
// otherwise treat it as the newest.
func TestPersistFailsAfterSnapshotInstall(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "a")
		must(t, c.leader().takeSnapshot())
		id := c.leader().config.ID
		c.stop(id)
		n := c.openNode(id)
		n.fsm.lastDeliveredIndex = n.fsm.bootIndex
		pending, err := n.fsm.Snapshot()
		must(t, err)
		sink, err := n.disk.Snapshots.Create(1, n.State().Index(), 1, raft.Configuration{}, 1, n.raftTransport)
		must(t, err)
		defer sink.Cancel()
		_, r := newestSnapshot(t, n)
		must(t, n.fsm.Restore(r))
		if err := pending.Persist(sink); err == nil {
			t.Error("Persist after a snapshot install succeeded, want an error")
		}
	})
}

// Raft's no-op entry never reaches the FSM, so a wait for the end of the log would last until the
// next write.
func TestStateReachesEndOfLogAfterElection(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		for range 2 { // the first term also logs the origin
			c.startAll()
			n := c.settle()
			if got, want := n.State().Index(), n.raft().LastIndex(); got != want {
				t.Errorf("state index = %d, want the log's last index %d", got, want)
			}
			c.stopAll()
		}
	})
}

// Raft stores a snapshot's index without a checksum. A node that believed a lower one would apply
// entries twice.
func TestSnapshotWithDamagedIndexIsNotUsed(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		index := addTenant(t, n, "acme")
		must(t, n.takeSnapshot())
		c.stopAll()
		path := filepath.Join(c.dataDir("node-1"), "snapshots", c.snapshotIDs("node-1")[0], "meta.json")
		text, err := os.ReadFile(path)
		must(t, err)
		text = bytes.Replace(text, fmt.Appendf(nil, `"Index":%d`, index), fmt.Appendf(nil, `"Index":%d`, index-1), 1)
		must(t, os.WriteFile(path, text, 0o600))
		restarted := c.openNode("node-1")
		if listed, err := restarted.disk.Snapshots.List(); err != nil || len(listed) != 0 {
			t.Errorf("Snapshots.List() = %v, %v, want none", listed, err)
		}
		wantSameState(t, n, restarted)
	})
}

// By default, Raft keeps the end of the old log, whose entries may never have been committed.
func TestInstalledSnapshotClearsLog(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		sender := newDelayedRPCSender(leader)
		sender.recipient = c.follower()
		c.isolate(sender.recipient.config.ID)
		addTenant(t, leader, "acme")
		must(t, leader.takeSnapshot())
		must(t, sender.installSnapshot(newestSnapshot(t, leader)))
		if last, err := sender.recipient.disk.Log.LastIndex(); err != nil || last != 0 {
			t.Errorf("LastIndex() = %d, %v, want an empty log", last, err)
		}
	})
}
