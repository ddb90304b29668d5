package cluster

import (
	"bytes"
	"crypto/sha256"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
)

// farDeadline is a restore deadline, in Unix seconds, that the tests never reach.
const farDeadline = 1 << 40

// A stepwiseRestore is a restore whose log entries a test proposes one by one.
type stepwiseRestore struct {
	*simCluster
	snapshot  []byte
	tenants   []string // the tenants in snapshot
	id        uint64
	bytesSent int
}

// runStepwiseRestore runs test with a restore that has not begun. Its snapshot comes from another
// cluster with the given number of writes.
func runStepwiseRestore(t *testing.T, writes int, test func(t *testing.T, mr *stepwiseRestore)) {
	t.Helper()
	mr := stepwiseRestore{tenants: []string{"acme"}}
	tuning := hourScaleTuning()
	tuning.restoreChunkSize = 1 << 10
	tuning.minTrailingLogs = 1
	runSimOfSize(t, 1, tuning, func(t *testing.T, v *simCluster) {
		kept, _ := addTenants(t, v.settle(), "kept", writes)
		mr.tenants = append(mr.tenants, kept...)
		mr.snapshot = stripSeal(t, saveBackup(t, v.settle()))
	})
	runSim(t, tuning, func(t *testing.T, v *simCluster) {
		mr.simCluster = v
		test(t, &mr)
	})
}

// stripSeal returns the snapshot in a backup as the leader would send it through the log.
func stripSeal(t testing.TB, snapshot []byte) []byte {
	t.Helper()
	st, err := state.ReadUntrustedSnapshot(NewSealStrippingReader(bytes.NewReader(snapshot)))
	must(t, err)
	var b bytes.Buffer
	must(t, st.WriteSnapshot(&b))
	return b.Bytes()
}

func (mr *stepwiseRestore) sendBegin() {
	mr.t.Helper()
	s := mr.proposeStep(encodeRestoreBegin(int64(len(mr.snapshot)), farDeadline, sha256.Sum256(mr.snapshot)))
	mr.id = s.index
	if s.rejection != nil {
		mr.t.Fatalf("first entry of the restore was rejected: %v", s.rejection)
	}
}

func (mr *stepwiseRestore) proposeStep(data []byte) restoreStepResult {
	mr.t.Helper()
	f := mr.leader().raft().Apply(data, time.Second)
	must(mr.t, f.Error())
	return f.Response().(restoreStepResult)
}

// sendChunksUpTo proposes the next chunks of the snapshot up to offset, and returns the last
// result.
func (mr *stepwiseRestore) sendChunksUpTo(offset int) restoreStepResult {
	mr.t.Helper()
	var s restoreStepResult
	for mr.bytesSent < offset && s.rejection == nil {
		chunk := mr.snapshot[mr.bytesSent:min(offset, mr.bytesSent+mr.tuning.restoreChunkSize)]
		s = mr.proposeStep(append(encodeRestoreChunkHeader(mr.id, int64(mr.bytesSent), len(chunk)), chunk...))
		mr.bytesSent += len(chunk)
	}
	return s
}

func (mr *stepwiseRestore) sendEnd() restoreStepResult {
	mr.t.Helper()
	return mr.proposeStep(encodeRestoreEnd(mr.id, mr.restoredEventBatch()))
}

func (mr *stepwiseRestore) restoredEventBatch() []byte {
	batch, err := state.EncodeBatch([]state.Entry{
		{At: 1, Actor: "test", Command: state.RecordClusterEvent{Action: state.ClusterRestored}},
	})
	must(mr.t, err)
	return batch
}

// finish proposes the remaining chunks and the last entry.
func (mr *stepwiseRestore) finish() {
	mr.t.Helper()
	mr.sendChunksUpTo(len(mr.snapshot))
	if s := mr.sendEnd(); s.rejection != nil {
		mr.t.Fatalf("last entry of the restore was rejected: %v", s.rejection)
	}
}

// During a restore, the chunks exist only in the log. A restarted node reads them from there, so no
// node may take a snapshot that would compact them.
func TestRestoreSurvivesFollowerRestart(t *testing.T) {
	runStepwiseRestore(t, 30, func(t *testing.T, mr *stepwiseRestore) {
		_, before := addTenants(t, mr.leader(), "gone", 5)
		mr.settle()
		mr.compactLogs()
		mr.sendBegin()
		half := mr.sendChunksUpTo(len(mr.snapshot) / 2)
		addTenant(t, mr.leader(), "during")
		mr.settle()
		for id, n := range mr.nodes {
			err := n.takeSnapshot()
			if err == nil || !strings.Contains(err.Error(), errRestorePending.Error()) || !n.fsm.restorePending.Load() {
				t.Errorf("%s: takeSnapshot() during a restore = %v, want errRestorePending", id, err)
			}
		}
		id := mr.follower().config.ID
		mr.kill(id)
		n := mr.openNode(id)
		pending := n.boot.pendingRestore
		if pending == nil || pending.id != mr.id || pending.bytesReceived != int64(mr.bytesSent) {
			t.Fatalf("pending restore = %+v, want %d bytes of restore %d", pending, mr.bytesSent, mr.id)
		}
		if index := n.State().Index(); index < half.index {
			t.Fatalf("reopened at index %d, want at least %d", index, half.index)
		}
		mr.stop(id)
		mr.start(id)
		mr.finish()
		mr.settle()
		after, index := addTenants(t, mr.leader(), "after", 2)
		want := concatSorted(mr.tenants, after)
		mr.wantConverged(index, want...)
		for _, n := range mr.nodes {
			if n.disk.Applied.Get().InstalledSnapshotIndex > before {
				t.Errorf("%s received a snapshot, want it to catch up from the log", n.config.ID)
			}
			must(t, n.takeSnapshot())
		}
		mr.stopAll()
		for _, id := range mr.memberIDs() {
			n := mr.openNode(id)
			wantTenants(t, n, want...)
			mr.stop(id)
		}
	})
}

// A restore whose last entry is beyond the applied index may have been acknowledged by other nodes.
func TestRecoveryCompletesPendingRestore(t *testing.T) {
	runStepwiseRestore(t, 3, func(t *testing.T, mr *stepwiseRestore) {
		addTenant(t, mr.leader(), "gone")
		mr.settle()
		mr.sendBegin()
		mr.sendChunksUpTo(len(mr.snapshot))
		mr.settle()
		id := mr.follower().config.ID
		mr.kill(id)
		stopped := mr.openDisk(id)
		store := stopped.Log
		last, err := store.LastIndex()
		must(t, err)
		var l raft.Log
		must(t, store.GetLog(last, &l))
		must(t, store.StoreLog(&raft.Log{
			Index: last + 1,
			Term:  l.Term,
			Type:  raft.LogCommand,
			Data:  encodeRestoreEnd(mr.id, mr.restoredEventBatch()),
		}))
		must(t, stopped.Close())
		r, err := OpenRecovery(id, mr.dataDir(id), "", slog.New(slog.DiscardHandler))
		must(t, err)
		var tenants []string
		for tenant := range r.state.Accounts().Tenants("") {
			tenants = append(tenants, tenant.ID)
		}
		if !slices.Equal(tenants, concatSorted(mr.tenants)) || r.state.Index() != last+1 {
			t.Errorf("recovered state has tenants %v at index %d, want %v at %d",
				tenants, r.state.Index(), mr.tenants, last+1)
		}
		stopped = mr.openDisk(id)
		must(t, stopped.Log.DeleteRange(last+1, last+1)) // the other nodes continue without this entry
		must(t, stopped.Close())
		mr.start(id)
	})
}

func TestNewRestoreAbortsPendingRestore(t *testing.T) {
	runStepwiseRestore(t, 3, func(t *testing.T, mr *stepwiseRestore) {
		mr.sendBegin()
		mr.sendChunksUpTo(len(mr.snapshot) / 2)
		index := mustRestore(t, mr.leader(), mr.snapshot)
		if s := mr.sendChunksUpTo(len(mr.snapshot)); s.rejection == nil {
			t.Error("chunk of the older restore was accepted, want a rejection")
		}
		if s := mr.sendEnd(); s.rejection == nil {
			t.Error("last entry of the older restore was accepted, want a rejection")
		}
		mr.settle()
		event := ""
		for e := range mr.leader().State().AuditLog().EventsAfter(0) {
			if e.RaftIndex == index {
				event = e.Actor + ": " + e.Type
			}
		}
		if event != "test: cluster" {
			t.Errorf("audit event = %q, want a change of the cluster by test", event)
		}
		mr.wantConverged(addTenant(t, mr.leader(), "after"), concatSorted(mr.tenants, []string{"after"})...)
		for id, n := range mr.nodes {
			metas, err := n.disk.Snapshots.List()
			must(t, err)
			if len(metas) == 0 || metas[0].Index < index {
				t.Fatalf("%s has the snapshots %v, want one that covers the restore at index %d", id, metas, index)
			}
		}
	})
}

func TestFollowerCatchesUpAfterMissedRestore(t *testing.T) {
	for name, compact := range map[string]bool{"from the log": false, "from a snapshot": true} {
		t.Run(name, func(t *testing.T) {
			runStepwiseRestore(t, 20, func(t *testing.T, mr *stepwiseRestore) {
				mr.sendBegin()
				mr.sendChunksUpTo(len(mr.snapshot) / 2)
				addTenant(t, mr.leader(), "gone")
				mr.settle()
				down := mr.follower().config.ID
				mr.kill(down) // in the middle of the restore
				mr.finish()
				mr.settle()
				after, index := addTenants(t, mr.leader(), "after", 10)
				if compact {
					mr.settle()
					mr.compactLogs()
				}
				mr.start(down)
				n := mr.nodes[down]
				must(t, n.WaitApplied(timeoutContext(t, testTimeout), index))
				if installed := n.disk.Applied.Get().InstalledSnapshotIndex > 0; installed != compact {
					t.Errorf("follower installed a snapshot = %v, want %v", installed, compact)
				}
				mr.settle()
				last := addTenant(t, mr.leader(), "last")
				mr.wantConverged(last, concatSorted(mr.tenants, after, []string{"last"})...)
				if n.fsm.restorePending.Load() {
					t.Error("restore is still pending on the follower, want it finished")
				}
			})
		})
	}
}

// Invalid restore entries are rejected by all nodes and change nothing. A snapshot that arrives
// intact but cannot be read is an error of this node.
func TestInvalidRestoreChangesNothing(t *testing.T) {
	snapshot, _ := backupOfOtherCluster(t, 2)
	snapshot = stripSeal(t, snapshot)
	damaged := slices.Clone(snapshot)
	damaged[len(damaged)/2] ^= 1
	half := len(snapshot) / 2
	chunk := func(id uint64, offset int, data []byte) []byte {
		return append(encodeRestoreChunkHeader(id, int64(offset), len(data)), data...)
	}
	batch, err := state.EncodeBatch([]state.Entry{{At: 1, Command: state.RecordClusterEvent{}}})
	must(t, err)
	begin := encodeRestoreBegin(int64(len(snapshot)), farDeadline, sha256.Sum256(snapshot))
	valid := [][]byte{begin, chunk(1, 0, snapshot[:half]), chunk(1, half, snapshot[half:]), encodeRestoreEnd(1, batch)}
	replacing := func(i int, data []byte) [][]byte { return slices.Concat(valid[:i], [][]byte{data}, valid[i+1:]) }
	terms := func(list ...uint64) []uint64 { return list }
	for name, tc := range map[string]struct {
		entries [][]byte
		terms   []uint64
		want    string // part of the last entry's rejection, "error" for an error, or "" for success
	}{
		"complete":                 {entries: valid},
		"chunk of another restore": {entries: replacing(2, chunk(7, half, snapshot[half:])), want: "bytes"},
		"duplicate chunk":          {entries: replacing(2, chunk(1, 0, snapshot[:half])), want: "was aborted"},
		"oversize chunk":           {entries: replacing(2, chunk(1, half, snapshot)), want: "was aborted"},
		"missing chunk":            {entries: replacing(2, nil), want: "bytes"},
		"checksum mismatch": {
			entries: replacing(2, chunk(1, half, damaged[half:])),
			want:    "has a wrong checksum",
		},
		"not a snapshot": {
			entries: [][]byte{encodeRestoreBegin(4, farDeadline, sha256.Sum256([]byte("none"))),
				chunk(1, 0, []byte("none")), encodeRestoreEnd(1, batch)},
			want: "error",
		},
		"damaged snapshot": {
			entries: [][]byte{encodeRestoreBegin(int64(len(damaged)), farDeadline, sha256.Sum256(damaged)),
				chunk(1, 0, damaged), encodeRestoreEnd(1, batch)},
			want: "error",
		},
		"aborted":                    {entries: replacing(2, encodeRestoreAbort()), want: "was aborted"},
		"superseded":                 {entries: replacing(2, begin), want: "was aborted"},
		"new term at last entry":     {entries: valid, terms: terms(1, 1, 1, 2), want: "was aborted"},
		"new term before last entry": {entries: replacing(2, nil), terms: terms(1, 1, 2, 2), want: "was aborted"},
		"deadline passed": {
			entries: replacing(0, encodeRestoreBegin(int64(len(snapshot)), 0, sha256.Sum256(snapshot))),
			want:    "try again",
		},
		"empty chunk": {
			entries: [][]byte{begin, chunk(1, 0, snapshot), chunk(1, len(snapshot), nil), encodeRestoreEnd(1, batch)},
		},
		"empty snapshot": {
			entries: [][]byte{encodeRestoreBegin(0, farDeadline, sha256.Sum256(nil)),
				chunk(1, 0, nil), encodeRestoreEnd(1, batch)},
			want: "error",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var a applier
			defer a.abortRestore()
			unchanged := state.Empty().NewApplier() // sees the same entries, but not their contents
			a.beginBatch(state.Empty())
			var last any
			for i, data := range tc.entries {
				l := &raft.Log{Index: uint64(i + 1), Term: 1, Type: raft.LogCommand, Data: data}
				if tc.terms != nil {
					l.Term = tc.terms[i]
				}
				unchanged.RecordEntry(l.Index, l.Term, logEntryID(l))
				e, err := decodeEntry(l)
				must(t, err)
				if last, err = a.applyEntry(l, e); (err != nil) != (tc.want == "error" && i == len(tc.entries)-1) {
					t.Fatalf("applyEntry(entry %d) = %v, want an error only from the last entry of an unreadable snapshot", i+1, err)
				}
			}
			st := a.endBatch()
			rejection := errorText(last.(restoreStepResult).rejection)
			switch {
			case tc.want == "error":
			case tc.want == "" && (rejection != "" || !a.didRestore || st.DomainCount() == 0):
				t.Errorf("rejection %q with %d domains, want a completed restore", rejection, st.DomainCount())
			case tc.want != "" && (!strings.Contains(rejection, tc.want) || a.didRestore):
				t.Errorf("rejection = %q, want %q and no restore", rejection, tc.want)
			}
			before, _ := unchanged.Finish()
			if tc.want != "" && st.WithRaftIndex(0).Checksum() != before.Checksum() {
				t.Error("failed restore changed the state")
			}
			if st.Index() != uint64(len(tc.entries)) || (a.pendingRestore != nil) != (name == "superseded") {
				t.Errorf("state index = %d, want %d; pending restore = %+v, want one only if superseded",
					st.Index(), len(tc.entries), a.pendingRestore)
			}
		})
	}
}

func FuzzRestoreStep(f *testing.F) {
	f.Add(encodeRestoreBegin(7, farDeadline, [32]byte{1}))
	f.Add(append(encodeRestoreChunkHeader(3, 4, 5), "piece"...))
	f.Add(encodeRestoreEnd(3, nil))
	f.Add(encodeRestoreAbort())
	f.Fuzz(func(t *testing.T, data []byte) {
		l := &raft.Log{Index: 1, Term: 1, Type: raft.LogCommand, Data: append([]byte{restoreEntryTag}, data...)}
		e, err := decodeEntry(l)
		if err != nil {
			return
		}
		a := applier{
			pendingRestore: beginRestore(&raft.Log{Index: 3, Term: 1},
				&restoreStep{snapshotSize: 8}, state.Empty(), true),
		}
		defer a.abortRestore()
		a.beginBatch(state.Empty())
		if _, err := a.applyEntry(l, e); err != nil {
			t.Fatal(err)
		}
		st := a.endBatch()
		if st.Index() != 1 ||
			a.pendingRestore != nil && a.pendingRestore.bytesReceived > a.pendingRestore.snapshotSize {
			t.Errorf("state index = %d, pending restore = %+v, want index 1 and no more bytes than announced",
				st.Index(), a.pendingRestore)
		}
	})
}
