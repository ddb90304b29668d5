package cluster

import (
	"bytes"
	"encoding/binary"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

// bbolt does not notice a byte that turned in the middle of an entry: it was
// applied as it read, on that node alone.
func TestADamagedEntryIsNeverApplied(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	write(t, c.leader(), "first")
	write(t, c.leader(), "damaged-0")
	index := write(t, c.leader(), "last")
	c.waitAll(index)
	hurt := c.follower().c.ID
	c.stop(hurt)
	path := filepath.Join(c.data(hurt), "raft.db")
	text, err := os.ReadFile(path)
	must(t, err)
	if !bytes.Contains(text, []byte("damaged-0")) {
		t.Fatal("the entry is not where it was expected")
	}
	must(t, os.WriteFile(path, bytes.ReplaceAll(text, []byte("damaged-0"), []byte("damaged-1")), 0o600))

	n := c.open(hurt)
	if has(n, "damaged-1") {
		t.Fatal("it applied what nobody wrote")
	}
	if n.MinServingIndex() < index {
		t.Errorf("it would serve from %d on, it had served %d", n.MinServingIndex(), index)
	}
	must(t, n.Start())
	c.waitAll(write(t, c.leader(), "more"))
	wantTenants(t, n, "damaged-0", "first", "last", "more")
}

// A look at the last survivor deleted its whole log for one damaged entry. The operator who recovered it later got only its snapshot back.
func TestALookAtASurvivorKeepsItsDamagedLog(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	write(t, c.leader(), "in-the-snapshot")
	must(t, c.leader().snapshot())
	write(t, c.leader(), "in-the-log")
	hurt := write(t, c.leader(), "damaged")
	last := write(t, c.leader(), "last")
	c.stop("node-1")
	c.changeEntry("node-1", hurt, breakChecksum)
	for _, commits := range []bool{false, true} {
		r, err := OpenRecovery("node-1", c.data("node-1"), "", slog.New(slog.DiscardHandler))
		must(t, err)
		if r.LastIndex != hurt-1 || r.RequiredIndex < last {
			t.Errorf("it has entries up to %d, and misses %d; entry %d of %d is damaged", r.LastIndex, r.RequiredIndex, hurt, last)
		}
		if commits {
			must(t, r.Commit("the others are gone"))
		}
		must(t, r.Close())
	}
	c.start("node-1")
	write(t, c.leader(), "more")
	wantTenants(t, c.leader(), "in-the-log", "in-the-snapshot", "more")
}

// With the log, the founder loses that others vote now. It would elect itself.
func TestAFounderThatLostItsLogLeadsNoSecondCluster(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	c.withAuthority()
	must(t, c.leader().snapshot())
	hurt := write(t, c.leader(), "damaged")
	c.join(t, "node-2", true)
	c.join(t, "node-3", true)
	eventually(t, "the founder to meet another node", func() bool { return len(c.nodes["node-1"].met.others("node-1")) > 0 })
	c.stop("node-1")
	c.changeEntry("node-1", hurt, breakChecksum)
	for range 2 { // the first start must not hide it from the second
		if _, err := Open(c.configOf("node-1")); err == nil || !strings.Contains(err.Error(), "second cluster") {
			t.Fatalf("start: %v", err)
		}
	}
	r, err := OpenRecovery("node-1", c.data("node-1"), "", slog.New(slog.DiscardHandler))
	must(t, err)
	if len(r.LostMembers) == 0 || len(r.FindLiveMembers(within(t, ample), nil)) > 0 {
		t.Errorf("a recovery would give up %v: it must ask about nodes whose address it has lost", r.LostMembers)
	}
	must(t, r.Close())
}

// changeEntry changes the bytes of an entry in the log of a stopped node.
func (c *testCluster) changeEntry(id string, index uint64, change func(raw []byte)) {
	c.t.Helper()
	db, err := bbolt.Open(filepath.Join(c.data(id), "raft.db"), 0o600, nil)
	must(c.t, err)
	must(c.t, db.Update(func(tx *bbolt.Tx) error {
		logs, key := tx.Bucket([]byte("logs")), binary.BigEndian.AppendUint64(nil, index)
		raw := bytes.Clone(logs.Get(key))
		change(raw)
		return logs.Put(key, raw)
	}))
	must(c.t, db.Close())
}

// breakChecksum changes the last byte of the data: the field Extensions follows, behind one byte of length.
func breakChecksum(raw []byte) { raw[bytes.LastIndex(raw, []byte("Extensions"))-2] ^= 1 }

func breakEncoding(raw []byte) { raw[0] = 0xc1 } // MessagePack never uses it

// A damaged entry that a snapshot covers is of use to a follower only: it used to
// fence the leader off when one asked for it.
func TestADamagedEntryThatTheSnapshotCoversIsNotAskedFor(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	c.waitAll(write(t, c.leader(), "first"))
	away := c.follower().c.ID
	c.stop(away)
	hurt := write(t, c.leader(), "damaged")
	c.waitAll(write(t, c.leader(), "last"))
	var others []string
	for id, n := range c.nodes {
		must(t, n.snapshot())
		others = append(others, id)
	}
	for _, id := range others {
		c.stop(id)
		c.changeEntry(id, hurt, breakChecksum)
	}
	c.start(others...)
	leader := c.leader()
	c.start(away)
	c.waitAll(write(t, leader, "more"))
	for id, n := range c.nodes {
		wantTenants(t, n, "damaged", "first", "last", "more")
		if n.fence.err() != nil {
			t.Errorf("%s was fenced: %v", id, n.fence.err())
		}
	}
	if damaged, _ := leader.disk.Log.CorruptReads(); damaged == 0 {
		t.Fatal("nobody asked for the damaged entry")
	}
	if k := wrongOf(leader, "log"); !strings.Contains(k, "damaged") {
		t.Errorf("/ready says %+v", k)
	}
	c.onlySnapshots() // deletes what is damaged
	if _, at := leader.disk.Log.CorruptReads(); at > 0 && func() bool { first, _ := leader.disk.Log.FirstIndex(); return first > at }() {
		t.Errorf("entry %d is gone and still told of", at)
	}
}

// Raft asks for the last entry when it starts, also where a snapshot covers it.
func TestALogThatEndsInADamagedEntryThatTheSnapshotCovers(t *testing.T) {
	t.Run("checksum", func(t *testing.T) { startsWithADamagedLastEntry(t, breakChecksum) })
	t.Run("encoding", func(t *testing.T) { startsWithADamagedLastEntry(t, breakEncoding) })
}

func startsWithADamagedLastEntry(t *testing.T, damage func([]byte)) {
	c := newTestCluster(t, 1)
	c.startAll()
	write(t, c.leader(), "kept")
	must(t, c.leader().snapshot())
	c.stop("node-1")
	store, err := raftboltdb.NewBoltStore(filepath.Join(c.data("node-1"), "raft.db"))
	must(t, err)
	snaps, err := raft.NewFileSnapshotStore(c.data("node-1"), 2, io.Discard)
	must(t, err)
	list, err := snaps.List()
	must(t, err)
	last, err := store.LastIndex()
	must(t, err)
	if len(list) == 0 || list[0].Index > last {
		t.Fatalf("log to %d, snapshots %v", last, list)
	}
	if last > list[0].Index {
		must(t, store.DeleteRange(list[0].Index+1, last))
	}
	must(t, store.Close())
	c.changeEntry("node-1", list[0].Index, damage)
	r, err := OpenRecovery("node-1", c.data("node-1"), "", slog.New(slog.DiscardHandler))
	must(t, err)
	must(t, r.Close())
	c.start("node-1")
	write(t, c.leader(), "more")
	wantTenants(t, c.leader(), "kept", "more")
}

func TestNodeWithADestroyedAppliedIndexWaitsForTheOthers(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	names, index := writeMany(t, c.leader(), "a", 5)
	c.waitAll(index)
	id := c.follower().c.ID
	c.kill(id)
	path := filepath.Join(c.data(id), "applied")
	info, err := os.Stat(path)
	must(t, err)
	must(t, os.WriteFile(path, make([]byte, info.Size()), 0o600))
	n := c.open(id)
	if n.start.need < index {
		t.Fatalf("may serve from index %d on, but had applied %d", n.start.need, index)
	}
	must(t, n.Start())
	last := write(t, c.leader(), "b")
	must(t, n.WaitApplied(within(t, ample), max(last, n.start.need)))
	wantTenants(t, n, append(names, "b")...)
}

// Only a start read a snapshot again. So the leader sent a damaged one until its log had grown enough for the next, and a quiet
// cluster never got the follower back.
func TestALeaderReplacesASnapshotThatItCannotSend(t *testing.T) {
	for name, harm := range map[string]func(c *testCluster, id, snapshot string){
		"a changed byte": (*testCluster).damage,
		"cut short": func(c *testCluster, id, snapshot string) {
			must(c.t, os.Truncate(filepath.Join(c.data(id), "snapshots", snapshot, "state.bin"), 100))
		},
		"gone": func(c *testCluster, id, snapshot string) {
			must(c.t, os.Remove(filepath.Join(c.data(id), "snapshots", snapshot, "state.bin")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 3)
			c.tuning.trailing = 1
			c.startAll()
			away := c.follower().c.ID
			c.stop(away)
			names, index := writeMany(t, c.leader(), "a", 12)
			c.waitAll(index)
			c.onlySnapshots()
			for id, n := range c.nodes {
				newest, _ := newestSnapshot(t, n)
				harm(c, id, newest.ID)
			}
			c.start(away)
			c.wantEverywhere(index, names...)
		})
	}
}
