package state

import (
	"bytes"
	"fmt"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"authd/state/apply"
	"authd/state/internal/cow"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Few real commands write before they are rejected, so this test inserts steps that apply several
// commands in full and then return a rejection. The oracle applies only the other commands, and so
// never discards anything.
func TestRejectedCommandChangesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		run := newRandomLogRun(t)
		for range 4 {
			run.applyRandomBatch()
		}
		g, want := &run.generator, run.replicas[0]
		a := want.NewApplier()
		var wantDelta AnswersDelta
		for range rapid.IntRange(1, 3).Draw(t, "log entries") {
			index := want.Index() + 1
			var accepted []Entry
			recordHistory := func(a *Applier) {
				a.RecordEntry(index, index/2, index)
				a.RecordOrigin(Origin{1})
				a.RecordMember(fmt.Sprint("node-", index))
			}
			recordHistory(a)
			a.do(func(w *writer) { w.beginEntry(index) })
			for range rapid.IntRange(1, maxCommandsPerBatch).Draw(t, "commands") {
				e := g.entry(want)
				if g.oneIn("doomed", 3) {
					a.transact(doomedStep(e))
					continue
				}
				step := func(w *writer) Result {
					w.time = max(w.time, e.At)
					return w.apply(e)
				}
				if a.transact(step).Rejection == nil {
					accepted = append(accepted, e)
				}
			}
			a.do((*writer).raiseChangedZoneSerials)

			oracle := want.NewApplier()
			recordHistory(oracle)
			for i, r := range oracle.Apply(index, accepted) {
				if r.Rejection != nil {
					t.Fatalf("%T is accepted only after a rejected command: %s", accepted[i].Command, r.describe())
				}
			}
			next, delta := oracle.Finish()
			want = next
			wantDelta.Merge(delta)
		}
		got, delta := a.Finish()
		if !bytes.Equal(mustSnapshot(t, got), mustSnapshot(t, want)) || got.Checksum() != want.Checksum() {
			t.Fatal("a rejected command changed the state")
		}
		if fmt.Sprint(delta) != fmt.Sprint(wantDelta) {
			t.Fatalf("changes to publish = %v, want %v", delta, wantDelta)
		}
		if run.isConverting || got.storageVersion() > run.replicas[0].storageVersion() {
			got = finishSweep(got)
		}
		checkStateInvariants(t, got)
	})
}

func TestRejectionKeepsLongLog(t *testing.T) {
	f := newFixture(t)
	a := f.st.NewApplier()
	const count = maxRedoSteps / 3 // each log entry takes four steps
	for n := range uint64(count + 1) {
		add := newAddDomain(testID(n%count+1), fmt.Sprintf("c%d.test", n), zone.ModeCNAME, "acme")
		r := a.Apply(a.Index()+1, []Entry{{At: f.now, Command: add}})[0]
		if isRepeated := n == count; isRepeated != (r.Rejection != nil) {
			t.Fatalf("adding domain %d: %s; want a rejection only for the last", n, r.describe())
		}
	}
	if st, delta := a.Finish(); st.DomainCount() != count || delta.DomainCount() != count {
		t.Errorf("got %d domains, and %d to publish; want %d", st.DomainCount(), delta.DomainCount(), count)
	}
}

// doomedStep returns a step that applies e and a command for each kind of write outside the tables,
// and is then rejected.
func doomedStep(e Entry) func(*writer) Result {
	apex, spec := mustName("p-dns.test"), testPoolSpec()
	spec.SPF = []string{"ip4:203.0.113.0/24"}
	return func(w *writer) Result {
		w.time = max(w.time, e.At)
		for _, c := range []Command{
			RaiseSerial{apex, uint32(w.time) + 1<<24},
			CheckConsistency{},
			SetRecords{PlatformApex: apex, RRsets: []dnsdata.RRset{mustRRset("doomed.p-dns.test", dnsdata.TypeTXT, 300, "x")}},
			platform.PutPool{ID: "default", Spec: spec},
			newAddDomain(testID(1<<50), "doomed.test", zone.ModeCNAME, "acme"),
		} {
			w.apply(Entry{Command: c})
		}
		w.apply(e)
		return rejected(apply.Invalid("", "doomed"))
	}
}

// This test finds the fields that a later change adds to the writer or the tables, but not to fork.
func TestForkSharesNothingMutable(t *testing.T) {
	f := newFixture(t)
	a := f.st.NewApplier()
	a.Apply(f.raftIndex+1, nil)
	doomedStep(Entry{Command: Reschedule{}})(a.w)

	var compare func(path string, old, fork reflect.Value)
	compare = func(path string, old, fork reflect.Value) {
		switch {
		case old.Type() == reflect.TypeFor[kekCounts]():
			// It is replaced, never modified.
		case old.Kind() == reflect.Map, old.Type() == reflect.TypeFor[*cow.ForkID]():
			if old.Pointer() == fork.Pointer() && (!old.IsNil() || old.Kind() != reflect.Map) {
				t.Errorf("a fork shares %s, so a rejected command could change it", path)
			}
		case old.Kind() == reflect.Struct:
			for i := range old.NumField() {
				compare(path+"."+old.Type().Field(i).Name, old.Field(i), fork.Field(i))
			}
		case old.Kind() == reflect.Array:
			for i := range old.Len() {
				compare(fmt.Sprintf("%s[%d]", path, i), old.Index(i), fork.Index(i))
			}
		case old.Type() == reflect.TypeFor[*tables]():
			compare(path, old.Elem(), fork.Elem())
		}
	}
	compare("writer", reflect.ValueOf(*a.w), reflect.ValueOf(*a.w.fork()))
}
