package cluster

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"authd/cluster/disk"
	"authd/state"
	"authd/state/accounts"
)

func TestDiskErrorFencesLeader(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		addDomain(t, leader, "send.customer.test.")
		id := leader.config.ID
		full := func() error { return syscall.ENOSPC }
		leader.diskFaultHooks.log.Store(&full)

		_, _, err := leader.Propose(timeoutContext(t, testTimeout),
			Actor{ID: "test"}, accounts.AddTenant{ID: "lost", Name: "x"})
		if err == nil {
			t.Fatal("Propose on a full disk succeeded, want an error")
		}
		next := c.settle(leader)
		issues := issueMessages(leader)
		if !strings.Contains(issues, "this node is fenced") || !strings.Contains(issues, "no space left") {
			t.Errorf("issues = %q, want the fence and its cause", issues)
		}
		wantNotStalled(t, leader)
		_, _, err = leader.Propose(timeoutContext(t, testTimeout),
			Actor{ID: "test"}, accounts.AddTenant{ID: "lost", Name: "x"})
		if !errors.Is(err, ErrNotCommitted) && !errors.Is(err, ErrNoLeader) {
			t.Errorf("Propose on a fenced node = %v, want ErrNotCommitted or ErrNoLeader", err)
		}
		wantZoneIndexConsistent(t, leader) // the node still answers DNS queries
		if leader.State().DomainCount() != 1 {
			t.Error("the fenced node lost its state")
		}

		addTenant(t, next, "after")
		must(t, leader.Close(timeoutContext(t, testTimeout)))

		// A new process catches up from the same data directory.
		c.start(id)
		c.settle()
		wantSameState(t, c.nodes[id], next)
	})
}

func TestCanResumeAfterFullDisk(t *testing.T) {
	const reserve = 100 << 20
	for _, tt := range []struct {
		name             string
		cause            error
		free             uint64
		writeFails, want bool
	}{
		{name: "space was freed", cause: syscall.ENOSPC, free: 2 * reserve, want: true},
		{name: "little space", cause: syscall.ENOSPC, free: reserve + 1<<20},
		{name: "writes still fail", cause: syscall.ENOSPC, free: 2 * reserve, writeFails: true},
		{name: "another cause", cause: syscall.EIO, free: 2 * reserve},
		{name: "not fenced", free: 2 * reserve},
	} {
		n := &Node{config: Config{DataDir: t.TempDir(), DiskReserveBytes: reserve}, fence: &fence{cause: tt.cause}}
		n.tuning.statfs = func(string) (free, total uint64, err error) { return tt.free, 10 * reserve, nil }
		n.diskMonitor = &diskMonitor{config: &n.config, statfs: n.tuning.statfs}
		n.diskMonitor.measure()
		if tt.writeFails {
			must(t, os.Remove(n.config.DataDir))
		}
		if got := n.CanResumeAfterFullDisk(); got != tt.want {
			t.Errorf("%s: CanResumeAfterFullDisk() = %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestUnreadableEntryFencesNode(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		addTenant(t, n, "before")
		n.raft().Apply([]byte("no batch of this release"), time.Second)
		synctest.Wait()
		if n.fence.err() == nil {
			t.Fatal("the node is not fenced")
		}
		if issues := issueMessages(n); !strings.Contains(issues, "install the release") {
			t.Errorf("issues = %q, want the remedy to install the release", issues)
		}
		if err := n.CheckReleaseCompatible(); err != nil {
			t.Errorf("CheckReleaseCompatible() = %v, want nil, because the entry would stop every node", err)
		}
		if n.State().Index() >= n.raft().LastIndex() {
			t.Error("unreadable entry was skipped, want the state to stay before it")
		}
		c.kill("node-1")
		issue := issuesOfKind(c.openNode("node-1"), "no_leader")
		if !strings.Contains(issue, "cannot decode log entry") {
			t.Errorf("no_leader in the next process = %q, want it to name the entry", issue)
		}
	})
}

// wantNotStalled checks that a fenced node does not report a stalled disk, although its failed
// append never returns to Raft.
func wantNotStalled(t *testing.T, n *Node) {
	t.Helper()
	time.Sleep(n.tuning.diskStallTimeout + 10*time.Millisecond) // longer than a write may block
	if issue := issuesOfKind(n, "disk_failing"); issue != "" || n.isDiskStalled() {
		t.Errorf("fenced node counts as stalled or has log issue %q, want neither", issue)
	}
	if issues := issueMessages(n); strings.Contains(issues, "hangs") {
		t.Errorf("issues = %q, want no stalled disk", issues)
	}
	if issue := issuesOfKind(n, "no_leader"); issue != "" {
		t.Errorf("leader issue on a fenced node = %q, want none", issue)
	}
}

// bbolt does not detect a changed byte inside an entry. Without its own checksum, the node would
// apply the damaged entry and diverge.
func TestDamagedEntryIsNeverApplied(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "first")
		addTenant(t, c.leader(), "damaged-0")
		index := addTenant(t, c.leader(), "last")
		c.settle()
		id := c.follower().config.ID
		c.stop(id)
		path := filepath.Join(c.dataDir(id), "raft.db")
		text, err := os.ReadFile(path)
		must(t, err)
		if !bytes.Contains(text, []byte("damaged-0")) {
			t.Fatal("raft.db does not contain the entry to damage")
		}
		must(t, os.WriteFile(path, bytes.ReplaceAll(text, []byte("damaged-0"), []byte("damaged-1")), 0o600))

		n := c.openNode(id)
		if hasTenant(n, "damaged-1") {
			t.Fatal("node applied the damaged entry")
		}
		if n.MinServingIndex() < index {
			t.Errorf("MinServingIndex() = %d, want at least %d", n.MinServingIndex(), index)
		}
		must(t, n.Start())
		c.settle()
		addTenant(t, c.leader(), "more")
		c.settle()
		wantTenants(t, n, "damaged-0", "first", "last", "more")
	})
}

// The decoder skips a field whose name it does not know. Startup must notice whatever Raft would.
func TestNodeCatchesUpAfterDamageToFieldName(t *testing.T) {
	for field := range reflect.TypeFor[raft.Log]().Fields() {
		t.Run(field.Name, func(t *testing.T) {
			runCluster(t, 3, func(t *testing.T, c *simCluster) {
				c.startAll()
				index := addTenant(t, c.settle(), "damaged")
				addTenant(t, c.leader(), "last")
				c.settle()
				id := c.follower().config.ID
				c.stop(id)
				c.editLogEntry(id, index, func(raw []byte) { raw[bytes.Index(raw, []byte(field.Name))] ^= 1 })
				c.start(id)
				c.settle()
				wantTenants(t, c.nodes[id], "damaged", "last")
			})
		})
	}
}

func TestStartReturnsDiskError(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		n := c.openNode("node-1")
		fail := func() error { return syscall.EIO }
		n.diskFaultHooks.log.Store(&fail)
		if err := n.Start(); !strings.Contains(errorText(err), disk.DamagedDataAdvice) {
			t.Errorf("Start() with an unreadable log = %v, want an error with advice", err)
		}
		n.diskFaultHooks.log.Store(nil)
		c.stop("node-1")
	})
}

// Opening a recovery without committing it once deleted the whole log because of one damaged entry.
// A later recovery then got back only the snapshot.
func TestOpenRecoveryKeepsDamagedLog(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "in-the-snapshot")
		must(t, c.leader().takeSnapshot())
		addTenant(t, c.leader(), "in-the-log")
		damagedIndex := addTenant(t, c.leader(), "damaged")
		last := addTenant(t, c.leader(), "last")
		c.stop("node-1")
		c.editLogEntry("node-1", damagedIndex, corruptEntryData)
		for _, commit := range []bool{false, true} {
			r, err := OpenRecovery("node-1", c.dataDir("node-1"), "", slog.New(slog.DiscardHandler))
			must(t, err)
			if r.LastIndex < last || len(r.SkippedEntries) != 1 || r.SkippedEntries[0].Index != damagedIndex {
				t.Errorf("LastIndex = %d, SkippedEntries = %v, want at least %d, and entry %d",
					r.LastIndex, r.SkippedEntries, last, damagedIndex)
			}
			if commit {
				mustCommitRecovery(t, r, "the others are gone")
			}
		}
		c.start("node-1")
		c.settle()
		addTenant(t, c.leader(), "more")
		wantTenants(t, c.leader(), "in-the-log", "in-the-snapshot", "last", "more")
	})
}

// A forgotten jump would count toward the retirement of keys.
func TestRecoveryKeepsDamagedTimeJumpUnmeasured(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		addTenant(t, n, "before")
		start := n.State().Time()
		const jump = 30 * 24 * 3600
		_, index, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"},
			state.AdvanceTime{To: start + jump})
		must(t, err)
		addTenant(t, n, "after")
		want := n.State().TimeJumps().Total
		c.stop("node-1")
		c.editLogEntry("node-1", index, corruptEntryData)
		r, err := OpenRecovery("node-1", c.dataDir("node-1"), "", slog.New(slog.DiscardHandler))
		must(t, err)
		if got := r.state.TimeJumps().Total; got < want || want == 0 {
			t.Errorf("TimeJumps().Total = %d after the recovery, want at least %d and not 0", got, want)
		}
	})
}

// Without its log, the node that created the cluster does not know that there are other
// voters, and would elect itself.
func TestFirstNodeWithLostLogDoesNotStart(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		c.installCA()
		must(t, c.leader().takeSnapshot())
		damagedIndex := addTenant(t, c.leader(), "damaged")
		c.join(t, "node-2", true)
		c.join(t, "node-3", true)
		if len(c.nodes["node-1"].knownPeers.listExcept("node-1")) == 0 {
			t.Fatal("node-1 has recorded no known peer")
		}
		c.stop("node-1")
		c.editLogEntry("node-1", damagedIndex, corruptEntryData)
		for range 2 {
			// The first attempt must not hide the problem from the second.
			if _, err := Open(c.nodeConfig("node-1")); err == nil || !strings.Contains(err.Error(), "second cluster") {
				t.Fatalf("Open() = %v, want an error about a second cluster", err)
			}
		}
		r, err := OpenRecovery("node-1", c.dataDir("node-1"), "", slog.New(slog.DiscardHandler))
		must(t, err)
		if len(r.LostMembers) != 2 {
			t.Errorf("LostMembers = %v, want node-2 and node-3", r.LostMembers)
		}
		if live := r.findLiveMembers(t.Context(), c.networkOf("node-1")); len(live) != 2 {
			t.Errorf("FindLiveMembers() = %q, want node-2 and node-3", live)
		}
		c.stopAll()
		if live := r.findLiveMembers(t.Context(), c.networkOf("node-1")); len(live) > 0 {
			t.Errorf("FindLiveMembers() = %q after all nodes have stopped, want none", live)
		}
	})
}

// editLogEntry modifies the stored bytes of an entry in the log of a stopped node.
func (c *simCluster) editLogEntry(id string, index uint64, edit func(raw []byte)) {
	c.t.Helper()
	db, err := bbolt.Open(filepath.Join(c.dataDir(id), "raft.db"), 0o600, nil)
	must(c.t, err)
	must(c.t, db.Update(func(tx *bbolt.Tx) error {
		logs := tx.Bucket([]byte("logs"))
		key := binary.BigEndian.AppendUint64(nil, index)
		raw := bytes.Clone(logs.Get(key))
		edit(raw)
		return logs.Put(key, raw)
	}))
	must(c.t, db.Close())
}

// corruptEntryData flips a bit in the last byte of an entry's data, which precedes the length byte
// of the key "Extensions".
func corruptEntryData(raw []byte) { raw[bytes.LastIndex(raw, []byte("Extensions"))-2] ^= 1 }

func corruptEntryEncoding(raw []byte) { raw[0] = 0xc1 } // an invalid byte in MessagePack

// A damaged entry that a snapshot covers is needed only by a lagging follower. Reading it for that
// follower once fenced the leader.
func TestDamagedSnapshottedEntryDoesNotFenceLeader(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "first")
		c.settle()
		down := c.follower().config.ID
		c.stop(down)
		c.settle()
		damagedIndex := addTenant(t, c.leader(), "damaged")
		addTenant(t, c.leader(), "last")
		c.settle()
		var others []string
		for id, n := range c.nodes {
			must(t, n.takeSnapshot())
			others = append(others, id)
		}
		for _, id := range others {
			c.stop(id)
			c.editLogEntry(id, damagedIndex, corruptEntryData)
		}
		c.start(others...)
		leader := c.settle()
		c.start(down)
		addTenant(t, leader, "more")
		c.settle()
		for id, n := range c.nodes {
			wantTenants(t, n, "damaged", "first", "last", "more")
			if n.fence.err() != nil {
				t.Errorf("%s was fenced: %v", id, n.fence.err())
			}
		}
		if damaged, _ := leader.disk.Log.CorruptReads(); damaged == 0 {
			t.Fatal("leader never read the damaged entry, so the test proves nothing")
		}
		if issue := issuesOfKind(leader, "disk_failing"); !strings.Contains(issue, "is corrupt") {
			t.Errorf("log issue = %q, want it to mention the damaged entry", issue)
		}
		wantCause(t, leader, CauseDiskDamaged)
		c.compactLogs() // deletes the damaged entry
		_, at := leader.disk.Log.CorruptReads()
		if at > 0 && func() bool { first, _ := leader.disk.Log.FirstIndex(); return first > at }() {
			t.Errorf("entry %d was deleted but is still reported as damaged", at)
		}
	})
}

// Raft reads the last entry when it starts, even if a snapshot covers it.
func TestNodeStartsIfDamagedLastEntryIsSnapshotted(t *testing.T) {
	t.Run("checksum", func(t *testing.T) { testStartWithDamagedLastEntry(t, corruptEntryData) })
	t.Run("encoding", func(t *testing.T) { testStartWithDamagedLastEntry(t, corruptEntryEncoding) })
}

func testStartWithDamagedLastEntry(t *testing.T, damage func([]byte)) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "kept")
		must(t, c.leader().takeSnapshot())
		c.stop("node-1")
		store, err := raftboltdb.NewBoltStore(filepath.Join(c.dataDir("node-1"), "raft.db"))
		must(t, err)
		snaps, err := raft.NewFileSnapshotStore(c.dataDir("node-1"), 2, io.Discard)
		must(t, err)
		list, err := snaps.List()
		must(t, err)
		last, err := store.LastIndex()
		must(t, err)
		if len(list) == 0 || list[0].Index != last {
			t.Fatalf("log ends at %d, snapshots = %v, want a snapshot of the whole log", last, list)
		}
		must(t, store.Close())
		c.editLogEntry("node-1", list[0].Index, damage)
		_, err = OpenRecovery("node-1", c.dataDir("node-1"), "", slog.New(slog.DiscardHandler))
		must(t, err)
		c.start("node-1")
		c.settle()
		addTenant(t, c.leader(), "more")
		wantTenants(t, c.leader(), "kept", "more")
	})
}

func TestLostAppliedIndexRequiresCatchUp(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		names, index := addTenants(t, c.leader(), "a", 5)
		c.settle()
		id := c.follower().config.ID
		c.kill(id)
		path := filepath.Join(c.dataDir(id), "applied")
		info, err := os.Stat(path)
		must(t, err)
		must(t, os.WriteFile(path, make([]byte, info.Size()), 0o600))
		n := c.openNode(id)
		if n.boot.minServingIndex < index {
			t.Fatalf("minServingIndex = %d, want at least %d", n.boot.minServingIndex, index)
		}
		must(t, n.Start())
		c.settle()
		last := addTenant(t, c.leader(), "b")
		must(t, n.WaitApplied(timeoutContext(t, testTimeout), max(last, n.boot.minServingIndex)))
		wantTenants(t, n, append(names, "b")...)
	})
}

// Snapshots were once verified only at startup. The leader kept sending a damaged one until its log
// had grown enough for the next, so an idle cluster never got the follower back.
func TestLeaderReplacesDamagedSnapshot(t *testing.T) {
	for name, corrupt := range map[string]func(c *simCluster, id, snapshot string){
		"changed byte": (*simCluster).damageSnapshot,
		"truncated": func(c *simCluster, id, snapshot string) {
			must(c.t, os.Truncate(filepath.Join(c.dataDir(id), "snapshots", snapshot, "state.bin"), 100))
		},
		"deleted": func(c *simCluster, id, snapshot string) {
			must(c.t, os.Remove(filepath.Join(c.dataDir(id), "snapshots", snapshot, "state.bin")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 3, func(t *testing.T, c *simCluster) {
				c.tuning.minTrailingLogs = 1
				c.startAll()
				c.settle()
				down := c.follower().config.ID
				c.stop(down)
				c.settle()
				names, index := addTenants(t, c.leader(), "a", 12)
				c.settle()
				c.compactLogs()
				for id, n := range c.nodes {
					newest, _ := newestSnapshot(t, n)
					corrupt(c, id, newest.ID)
				}
				c.start(down)
				c.wantConverged(index, names...)
			})
		})
	}
}
