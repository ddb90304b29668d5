package state

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

func TestRewindReachesEveryTimestamp(t *testing.T) {
	exempt := []string{
		// These are not timestamps.
		"Key.PublishInterval", "Key.ActivatedByBulkRotation", "SupersededCacheTTL.TTL", "Domain.UnalignedFrom",
		// Snapshots store these in exported fields.
		"tables.time", "tables.deletedKeysExposedUntil", "cachedResult.appliedAt",
		"Domain.exposureRank", // recomputed
		"Domain.DMARCTotals",  // dated by receivers
	}
	seen := make(map[reflect.Type]bool)
	var visit func(typ reflect.Type, owner string, f reflect.StructField)
	visit = func(typ reflect.Type, owner string, f reflect.StructField) {
		name := owner + "." + f.Name
		if seen[typ] || slices.Contains(exempt, name) || strings.HasSuffix(name, "Seconds") {
			return
		}
		isInt64 := typ == reflect.TypeFor[int64]()
		switch kind := typ.Kind(); {
		case isInt64 && f.IsExported() && isTimestampName(f.Name):
		case isInt64, typ == reflect.TypeFor[time.Time](), kind >= reflect.Int && kind <= reflect.Uint64 && f.IsExported() && isTimestampName(f.Name):
			t.Errorf("RewindTime skips %s: make it an exported int64 that isTimestampName accepts, or exempt it here if it is no timestamp", name)
		case kind == reflect.Struct:
			seen[typ] = true
			for field := range typ.Fields() {
				visit(field.Type, typ.Name(), field)
			}
		case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Array, kind == reflect.Map:
			visit(typ.Elem(), owner, f)
		}
	}
	for _, root := range []any{tables{}, snapshotCore{}, snapshotIdempotentResult{}, Domain{}, keys.Ring{}} {
		visit(reflect.TypeOf(root), "", reflect.StructField{})
	}
}

func TestRewindKeepsRemainingWaits(t *testing.T) {
	const seconds = 200*day + 7
	before := replayLog(t, historyDir+"/state-1.log")
	snapshot := mustSnapshot(t, before)
	after, _, _ := before.Apply(before.Index()+1, []Entry{{Command: RewindTime{Seconds: seconds}}})
	checkStateInvariants(t, after)
	if !bytes.Equal(snapshot, mustSnapshot(t, before)) {
		t.Error("RewindTime modified the previous state")
	}
	wantRewound := func(name string, old, got int64) {
		t.Helper()
		if want := max(old-seconds, min(old, 1)); got != want {
			t.Errorf("%s = %d, want %d", name, got, want)
		}
	}
	wantRewound("Time", before.Time(), after.Time())
	for old := range before.Domains(ID{}) {
		d, _ := after.Domain(old.ID)
		wantRewound("NextKeyStepAt", old.NextKeyStepAt, d.NextKeyStepAt)
		wantRewound("DeleteAt", old.DeleteAt, d.DeleteAt)
	}
	tokens := slices.Collect(after.Accounts().Tokens())
	for i, old := range slices.Collect(before.Accounts().Tokens()) {
		wantRewound("ExpiresAt", old.ExpiresAt, tokens[i].ExpiresAt)
		wantRewound("CreatedAt", old.CreatedAt, tokens[i].CreatedAt)
	}
}

func TestOldTimesDoNotReturnAfterRewind(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	backup := mustSnapshot(t, f.st)
	entry := Entry{At: f.now, RewoundSeconds: new(int64), Command: RewindTime{Seconds: day}}
	st, results, _ := f.st.Apply(f.st.Index()+1, []Entry{entry, entry})
	if r := results[1].Rejection; r == nil || r.Kind != apply.KindStale || st.Time() != f.now-day {
		t.Errorf("entry in flight: rejection %v and time %d, want a stale entry and time %d", r, st.Time(), f.now-day)
	}
	head, _ := st.AuditLog().Head()
	if got := st.LastEventSeqBefore(time.Unix(st.Time()+1, 0)); got != head {
		t.Errorf("LastEventSeqBefore(after the rewind) = %d, want %d", got, head)
	}
	pending, err := PrepareRestore(bytes.NewReader(backup), st, st.Time(), false)
	if err != nil {
		t.Fatal(err)
	}
	if restored, _ := pending.Finish(st); restored.Time() > st.Time() || restored.RewoundSeconds() != day {
		t.Errorf("restored backup has time %d, rewound by %d; want at most %d, rewound by a day", restored.Time(), restored.RewoundSeconds(), st.Time())
	}
}

func TestBackupFollowsRewindOfRebuiltCluster(t *testing.T) {
	f, id := newFixture(t), testID(1)
	f.mustApply(newAddDomain(id, "send.customer.test", zone.ModeDelegated, "acme"))
	backup := bytes.NewReader(mustSnapshot(t, f.st))
	rebuilt := f.st.tables().fork()
	rebuilt.origin[0]++
	live, _, _ := State{t: rebuilt}.Apply(f.st.Index()+1, []Entry{{At: f.now, Command: RewindTime{Seconds: 10 * day}}})
	pending, err := PrepareRestore(backup, live, live.Time(), false)
	if err != nil {
		t.Fatal(err)
	}
	restored, _ := pending.Finish(live)
	d, _ := restored.Domain(id)
	if got, want := d.Ring().Keys[0].CreatedAt, f.domain(id).Ring().Keys[0].CreatedAt-10*day; got != want {
		t.Errorf("restored key was created at %d, want %d, as in the live state", got, want)
	}
}

func TestEventTimeKeepsAgeAcrossRewinds(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	head, _ := f.st.AuditLog().Head()
	st, _, _ := f.st.Apply(f.st.Index()+1, []Entry{{Command: RewindTime{Seconds: day}}, {Command: RewindTime{Seconds: 2 * day}}})
	for seq := head; seq <= head+2; seq++ { // before, between and after the rewinds
		e, _ := st.AuditLog().Event(seq)
		if got := st.EventTime(e).Unix(); got != st.Time() {
			t.Errorf("EventTime(event %d) = %d, want %d", seq, got, st.Time())
		}
	}
}
