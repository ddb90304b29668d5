package state

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/zone"
	"authd/zone/dnsdata"
)

// The property test checks that:
//   - three replicas that apply the same log are equal, regardless of batching and snapshot
//     restores;
//   - an incrementally published DNS index equals one built from scratch;
//   - zone ownership stays exclusive.
//
// With rapid's default of 100 runs, these constants yield well over 10,000 commands.
const (
	batchesPerRun       = 25
	maxCommandsPerBatch = 10
)

func TestReplicasAgreeOnRandomLogs(t *testing.T) {
	commands, rejections := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		run := newRandomLogRun(t)
		for range batchesPerRun {
			run.applyRandomBatch()
		}
		run.finish()
		commands += run.numCommands
		rejections += run.numRejections
	})
	want := 10_000
	if testing.Short() {
		want /= 5 // rapid also does a fifth of its runs
	}
	if commands < want {
		t.Errorf("ran %d commands, want at least %d", commands, want)
	}
	if rejections == 0 || rejections > commands*3/4 {
		t.Errorf("%d of %d commands were rejected, want some but at most three quarters; fix the generator",
			rejections, commands)
	}
	t.Logf("%d commands, %d rejected", commands, rejections)
}

// DNS checks run continuously, and the leader proposes only the results that differ from the state.
// The state machine must agree that they differ, or the information is lost.
func TestOnlyReportsThatChangeStateAreProposed(t *testing.T) {
	applied := 0
	rapid.Check(t, func(t *rapid.T) {
		r := newRandomLogRun(t)
		for range 3 {
			r.applyRandomBatch()
		}
		st := r.replicas[0]
		for range 20 {
			r.generator.now += rapid.SampledFrom([]int64{1, 60, 120}).Draw(t, "later")
			c := r.generator.dnsCheck(st).(RecordDNSCheck)
			differs := func(st State) bool {
				changes, _ := st.PreviewDNSCheck(c, r.generator.now)
				return changes
			}
			if !differs(st) {
				continue
			}
			next, results, _ := st.Apply(st.Index()+1, []Entry{{At: r.generator.now, Actor: "admin-1", Command: c}})
			if results[0].Rejection != nil {
				continue
			}
			if !results[0].Changed || differs(next) {
				t.Fatalf("applying %+v: Changed = %t, still differs = %t; want true and false",
					c, results[0].Changed, differs(next))
			}
			st = next
			applied++
		}
	})
	if applied == 0 {
		t.Error("no result was applied")
	}
}

// A randomLogRun is a random log and three replicas that apply it.
type randomLogRun struct {
	t                  *rapid.T
	generator          commandGenerator
	replicas           [3]State
	dnsIndex           *zone.Index  // published incrementally from the first replica
	publishedState     State        // the state that dnsIndex reflects
	unpublishedDelta   AnswersDelta // changes since publishedState
	raftIndex          uint64
	numCommands        int
	numRejections      int
	applier            *Applier              // applies all entries since the last publication as one batch
	tombstonedIDs      map[ID]bool           // IDs of removed domains
	tombstonedNames    map[dnsdata.Name]bool // targets that were bound to removed domains
	recordsByApex      map[dnsdata.Name]recordSet
	logWithStateHashes []byte // the log, with a state hash after each entry
	isConverting       bool   // the sweep after a new storage version has not ended
}

func newRandomLogRun(t *rapid.T) *randomLogRun {
	r := &randomLogRun{
		t:               t,
		publishedState:  Empty(),
		dnsIndex:        zone.NewIndex(),
		tombstonedIDs:   make(map[ID]bool),
		tombstonedNames: make(map[dnsdata.Name]bool),
	}
	r.generator = commandGenerator{t: t, now: startTime}
	for i := range r.replicas {
		r.replicas[i] = Empty()
	}
	entries := make([]Entry, 0, 16)
	for _, c := range bootstrapCommands() {
		entries = append(entries, Entry{At: startTime, Actor: "admin-1", Command: c})
	}
	if r.generator.oneIn("verification", 2) {
		entries = append(entries, Entry{
			At:      startTime,
			Actor:   "admin-1",
			Command: SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}},
		})
	}
	if r.generator.oneIn("newest version", 2) {
		raise := SetStorageVersion{StorageVersion{Number: MaxStorageVersion}}
		entries = append(entries, Entry{At: startTime, Actor: "admin-1", Command: raise})
	}
	r.apply(entries)
	return r
}

func (r *randomLogRun) applyRandomBatch() {
	n := rapid.IntRange(1, maxCommandsPerBatch).Draw(r.t, "commands")
	entries := make([]Entry, n)
	for i := range entries {
		entries[i] = r.generator.entry(r.replicas[0])
	}
	r.apply(entries)
	for i := 1; i < len(r.replicas); i++ {
		if rapid.IntRange(0, 9).Draw(r.t, "restore") == 0 {
			// Until the sweep after a new storage version ends, domains keep their old answers.
			reader := &snapshotReader{rerender: !r.isConverting, shareMemoryWith: Empty()}
			st, err := readState(reader, bytes.NewReader(mustSnapshot(r.t, r.replicas[i])))
			if err != nil {
				r.t.Fatalf("replica %d: readState with rerender = %t: %v", i, reader.rerender, err)
			}
			r.replicas[i] = st
		}
	}
	if rapid.IntRange(0, 2).Draw(r.t, "publish") == 0 {
		r.publish()
	}
}

func (r *randomLogRun) apply(entries []Entry) {
	data, err := EncodeBatch(entries)
	if err != nil {
		r.t.Fatal(err)
	}
	r.raftIndex++
	before := r.replicas[0]
	if r.applier == nil {
		r.applier = before.NewApplier()
	}
	var first []Result
	for i := range r.replicas {
		entries, err := DecodeBatch(data)
		if err != nil {
			r.t.Fatal(err)
		}
		next, results, delta := r.replicas[i].Apply(r.raftIndex, entries)
		r.replicas[i] = next
		if i == 0 {
			first = results
			r.unpublishedDelta.Merge(delta)
		} else if fmt.Sprint(results) != fmt.Sprint(first) {
			for k := range results {
				if fmt.Sprint(results[k]) != fmt.Sprint(first[k]) {
					r.t.Fatalf("replica %d returned %q for %T, but replica 0 returned %q",
						i, results[k].describe(), entries[k].Command, first[k].describe())
				}
			}
		}
	}
	if entries, err = DecodeBatch(data); err != nil {
		r.t.Fatal(err)
	}
	if results := r.applier.Apply(r.raftIndex, entries); fmt.Sprint(results) != fmt.Sprint(first) {
		r.t.Fatalf("results of entry %d with a shared NewApplier = %v, want %v", r.raftIndex, results, first)
	}
	wasRaised := r.replicas[0].storageVersion() > before.storageVersion()
	r.isConverting = (r.isConverting || wasRaised) && r.replicas[0].IsRescheduling()
	r.checkChecksums()
	r.logWithStateHashes = appendEntryWithStateHash(r.logWithStateHashes, data, r.replicas[0])
	r.numCommands += len(entries)
	for i, result := range first {
		if result.Rejection != nil {
			r.numRejections++
			if result.Changed {
				r.t.Fatalf("%T was rejected, but Changed = true: %s", entries[i].Command, result.describe())
			}
		}
	}
	r.checkRejectionsHaveNoEffect(before, entries, first)
	r.checkTombstones(before)
	oldZones := r.recordsByApex
	r.recordsByApex = platformZoneRecordsByApex(r.t, r.replicas[0])
	checkPlatformZoneChanges(r.t, before, r.replicas[0], oldZones, r.recordsByApex, entries)
	checkDelegatedZoneChanges(r.t, before, r.replicas[0])
	checkZoneOwners(r.t, r.replicas[0])
}

// checkChecksums checks that all replicas have the same checksum, whether or not they were restored
// from a snapshot, and that it equals a recomputed one.
func (r *randomLogRun) checkChecksums() {
	want := r.replicas[0].Checksum()
	for i, st := range r.replicas {
		if st.Checksum() != want {
			r.t.Fatalf("replica %d: Checksum() = %x, want %x as on replica 0", i, st.Checksum(), want)
		}
		if recomputed := recomputeChecksum(st); recomputed != want {
			r.t.Fatalf("replica %d: Checksum() = %x, but recomputeChecksum = %x", i, want, recomputed)
		}
	}
}

// checkRejectionsHaveNoEffect checks that the batch produces the same state without its rejected
// commands.
func (r *randomLogRun) checkRejectionsHaveNoEffect(before State, entries []Entry, results []Result) {
	var accepted []Entry
	at := before.Time()
	for i, e := range entries {
		at = max(at, e.At)
		e.At = at // a rejected command still advances the time
		if results[i].Rejection == nil {
			accepted = append(accepted, e)
		}
	}
	next, _, _ := before.Apply(r.raftIndex, accepted)
	if want := r.replicas[0]; !bytes.Equal(mustSnapshot(r.t, withIndexAndTimeOf(next, want)), mustSnapshot(r.t, want)) {
		r.t.Fatal("a rejected command changed the state")
	}
}

// checkTombstones checks that the ID and the bound targets of a removed domain are never reused.
func (r *randomLogRun) checkTombstones(before State) {
	after := r.replicas[0]
	for d := range before.Domains(ID{}) {
		if d.State == DomainLost && len(d.adminBoundTargets()) == 0 {
			continue // one batch may make it an unproven claim and remove it, which leaves no tombstone
		}
		if _, ok := after.Domain(d.ID); !ok && (!d.IsClaim() || len(d.adminBoundTargets()) > 0) {
			r.tombstonedIDs[d.ID] = true
			for _, n := range d.adminBoundTargets() {
				r.tombstonedNames[n] = true
			}
		}
	}
	for id := range r.tombstonedIDs {
		if _, ok := after.Domain(id); ok || !after.IsTombstoned(id) {
			r.t.Fatalf("ID %s of a removed domain is in use or has no tombstone", id)
		}
	}
	for d := range after.Domains(ID{}) {
		for _, n := range d.adminBoundTargets() {
			if r.tombstonedNames[n] {
				r.t.Fatalf("bound target %s of a removed domain was reused by domain %s", n, d.ID)
			}
		}
	}
}

func (r *randomLogRun) publish() {
	batched, delta := r.applier.Finish()
	r.applier = nil
	if !bytes.Equal(mustSnapshot(r.t, batched), mustSnapshot(r.t, r.replicas[0])) ||
		batched.Checksum() != r.replicas[0].Checksum() {
		r.t.Fatal("applying entries with a shared Applier and one at a time produced different states")
	}
	if fmt.Sprint(delta) != fmt.Sprint(r.unpublishedDelta) {
		r.t.Fatalf("delta with a shared Applier = %v, want %v", delta, r.unpublishedDelta)
	}
	e := r.dnsIndex.Edit()
	r.replicas[0].PublishChangesToIndex(e, r.publishedState, r.unpublishedDelta)
	e.Commit()
	r.publishedState, r.unpublishedDelta = r.replicas[0], AnswersDelta{}
	if diff := r.dnsIndex.Diff(r.replicas[0].BuildDNSIndex()); diff != nil {
		r.t.Fatalf("incrementally published index differs from a rebuilt one:\n%s",
			strings.Join(diff[:min(len(diff), 5)], "\n"))
	}
	checkZoneTransferMatchesAnswers(r.t, r.publishedState, r.dnsIndex)
}

func (r *randomLogRun) finish() {
	for r.isConverting { // the invariants compare each domain's answers with newly rendered ones
		r.apply([]Entry{{At: r.generator.now, Actor: "admin-1", Command: Reschedule{}}})
	}
	if r.applier != nil {
		r.publish()
	}
	want := mustSnapshot(r.t, r.replicas[0])
	for i, st := range r.replicas {
		if !bytes.Equal(mustSnapshot(r.t, st), want) {
			r.t.Fatalf("snapshot of replica %d differs from that of replica 0", i)
		}
	}
	checkStateInvariants(r.t, r.replicas[0])
}
