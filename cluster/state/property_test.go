package state

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/apply"
	"authd/zone"
)

// The property: three machines that apply one log are equal, whatever was
// batched, snapshot and restored on the way; the index of queries that was
// published change by change equals one filled anew; and the namespace keeps its
// rules. batchesPerRun × up to maxPerBatch commands × rapid's 100 runs make well
// over 10,000 commands.
const (
	batchesPerRun = 25
	maxPerBatch   = 10
)

func TestSameLogSameMachine(t *testing.T) {
	commands, refusals := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		run := newRun(t)
		for range batchesPerRun {
			run.batch()
		}
		run.finish()
		commands += run.commands
		refusals += run.refusals
	})
	want := 10_000
	if testing.Short() {
		want /= 5 // as rapid does with its runs
	}
	if commands < want {
		t.Errorf("%d commands, want at least %d", commands, want)
	}
	if refusals == 0 || refusals > commands*3/4 {
		t.Errorf("%d of %d commands were refused: the generators are wrong", refusals, commands)
	}
	t.Logf("%d commands, %d refused", commands, refusals)
}

// Agents and DNS checks report all the time, and a node proposes only what is news. The machine must not take it for old then, or nobody
// learns it: an agent that works was once called silent.
func TestNewsIsAppliedAsProposed(t *testing.T) {
	applied := map[string]int{}
	rapid.Check(t, func(t *rapid.T) {
		r := newRun(t)
		for range 3 {
			r.batch()
		}
		m := r.machines[0]
		for range 20 {
			r.g.at += rapid.SampledFrom([]int64{1, 60, reportedWithin}).Draw(t, "later")
			c := r.g.dnsCheck(m)
			if r.g.flag("vendor", 2) {
				c = r.g.vendor(m)
			}
			news := func(m State) (Command, bool) {
				switch report := c.(type) {
				case RecordVendorStatus:
					return m.DiffVendorReport(report, r.g.at)
				case RecordDNSCheck:
					d, ok := m.Domain(report.ID)
					return c, ok && d.IsChangedByCheck(report, r.g.at)
				}
				return nil, false
			}
			if report, ok := c.(RecordVendorStatus); ok && checkVendorReport(&report) != nil {
				continue
			}
			proposed, is := news(m)
			if !is {
				continue
			}
			next, results, _ := m.Apply(m.Index()+1, []Entry{{At: r.g.at + 1, Actor: "admin-1", Command: proposed}})
			if results[0].Rejection != nil {
				continue
			}
			if again, is := news(next); !results[0].Changed || is {
				t.Fatalf("%+v was proposed because it is news. The machine says that it changed something: %v. Then %+v is news: %v", proposed, results[0].Changed, again, is)
			}
			m = next
			applied[fmt.Sprintf("%T", c)]++
		}
	})
	if len(applied) != 2 {
		t.Errorf("applied %v, want reports of both kinds", applied)
	}
}

// run is one log, with the three machines that apply it.
type run struct {
	t         *rapid.T
	g         generator
	machines  [3]State
	tree      *zone.Index // of the first machine, change by change
	published State       // what the tree shows
	delta     Delta       // and what came since
	index     uint64
	commands  int
	refusals  int
	together  *Applier           // all entries since the last publication, in one
	everIDs   map[ID]bool        // IDs of domains that ended
	everBound map[zone.Name]bool // and the names that were bound to them
	zones     map[zone.Name]zoneData
	written   []byte // the log, with a hash of the machine behind each entry
}

func newRun(t *rapid.T) *run {
	r := &run{t: t, tree: zone.NewIndex(), everIDs: make(map[ID]bool), everBound: make(map[zone.Name]bool)}
	r.g = generator{t: t, at: start}
	for i := range r.machines {
		r.machines[i] = Empty()
	}
	entries := make([]Entry, 0, 16)
	for _, c := range founding() {
		entries = append(entries, Entry{At: start, Actor: "admin-1", Command: c})
	}
	if r.g.flag("verification", 2) {
		entries = append(entries, Entry{At: start, Actor: "admin-1", Command: SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}}})
	}
	r.apply(entries)
	return r
}

func (r *run) batch() {
	n := rapid.IntRange(1, maxPerBatch).Draw(r.t, "commands")
	entries := make([]Entry, n)
	for i := range entries {
		entries[i] = r.g.entry(r.machines[0])
	}
	r.apply(entries)
	for i := 1; i < len(r.machines); i++ {
		if rapid.IntRange(0, 9).Draw(r.t, "restore") == 0 {
			m, err := ReadSnapshot(bytes.NewReader(snapshot(r.t, r.machines[i])))
			if err != nil {
				r.t.Fatalf("machine %d does not come back from its snapshot: %v", i, err)
			}
			r.machines[i] = m
		}
	}
	if rapid.IntRange(0, 2).Draw(r.t, "publish") == 0 {
		r.publish()
	}
}

func (r *run) apply(entries []Entry) {
	data, err := EncodeBatch(entries)
	if err != nil {
		r.t.Fatal(err)
	}
	r.index++
	before := r.machines[0]
	if r.together == nil {
		r.together = before.NewApplier()
	}
	var first []Result
	for i := range r.machines {
		entries, err := DecodeBatch(data)
		if err != nil {
			r.t.Fatal(err)
		}
		next, results, delta := r.machines[i].Apply(r.index, entries)
		r.machines[i] = next
		if i == 0 {
			first = results
			r.delta.Merge(delta)
		} else if fmt.Sprint(results) != fmt.Sprint(first) {
			for k := range results {
				if fmt.Sprint(results[k]) != fmt.Sprint(first[k]) {
					r.t.Fatalf("machine %d says %s to %T, the first %s", i, results[k].text(), entries[k].Command, first[k].text())
				}
			}
		}
	}
	if entries, err = DecodeBatch(data); err != nil {
		r.t.Fatal(err)
	}
	if results := r.together.Apply(r.index, entries); fmt.Sprint(results) != fmt.Sprint(first) {
		r.t.Fatalf("applied together with entries before it, entry %d gives %v, not %v", r.index, results, first)
	}
	r.checkSums()
	r.written = appendDrawn(r.written, data, r.machines[0])
	r.commands += len(entries)
	for i, result := range first {
		if result.Rejection != nil {
			r.refusals++
			if result.Changed {
				r.t.Fatalf("%T was refused, and says that it changed something: %s", entries[i].Command, result.text())
			}
		}
	}
	r.checkRefused(before, entries, first)
	r.checkForEver(before)
	had := r.zones
	r.zones = zonesOf(r.t, r.machines[0])
	checkEntry(r.t, before, r.machines[0], had, r.zones, entries)
	checkDelegated(r.t, before, r.machines[0])
	checkOwners(r.t, r.machines[0])
}

// checkSums compares the sums that were kept up to date with those counted anew,
// and those of machines that came from a snapshot with those that never did.
func (r *run) checkSums() {
	want := r.machines[0].Checksum()
	for i, m := range r.machines {
		if m.Checksum() != want {
			r.t.Fatalf("the sum of machine %d is %x, of the first %x", i, m.Checksum(), want)
		}
		if again := m.RecomputeChecksum(nil); again != want {
			r.t.Fatalf("the sum of machine %d is kept as %x, counted %x", i, want, again)
		}
	}
}

// checkRefused applies the batch without what was refused: nothing may differ. A
// step that was too early is left in, because it may move the domain in the queue.
func (r *run) checkRefused(before State, entries []Entry, results []Result) {
	var rest []Entry
	at := before.Time()
	for i, e := range entries {
		at = max(at, e.At)
		e.At = at // what a refused command said of the time counts
		_, step := e.Command.(StepKey)
		if refusal := results[i].Rejection; refusal == nil || step && refusal.Kind == apply.KindTooEarly {
			rest = append(rest, e)
		}
	}
	next, _, _ := before.Apply(r.index, rest)
	if want := r.machines[0]; !bytes.Equal(snapshot(r.t, withIndex(next, want)), snapshot(r.t, want)) {
		r.t.Fatal("a refused command left a trace")
	}
}

// checkForEver sees to it that nothing of a domain that ended comes back.
func (r *run) checkForEver(before State) {
	now := r.machines[0]
	for d := range before.Domains(ID{}) {
		if d.State == DomainLost && len(d.boundNames()) == 0 {
			continue // in the same entry it may have left, and been removed as a claim, whose ID nobody has to remember
		}
		if _, ok := now.Domain(d.ID); !ok && (!d.unproven() || len(d.boundNames()) > 0) {
			r.everIDs[d.ID] = true
			for _, n := range d.boundNames() {
				r.everBound[n] = true
			}
		}
	}
	for id := range r.everIDs {
		if _, ok := now.Domain(id); ok || !now.IsTombstoned(id) {
			r.t.Fatalf("ID %s came back", id)
		}
	}
	for d := range now.Domains(ID{}) {
		for _, n := range d.boundNames() {
			if r.everBound[n] {
				r.t.Fatalf("bound name %s came back with domain %s", n, d.ID)
			}
		}
	}
}

func (r *run) publish() {
	together, delta := r.together.Finish()
	r.together = nil
	if !bytes.Equal(snapshot(r.t, together), snapshot(r.t, r.machines[0])) || together.Checksum() != r.machines[0].Checksum() {
		r.t.Fatal("entries applied together make another machine than one by one")
	}
	if delta.check = false; fmt.Sprint(delta) != fmt.Sprint(r.delta) {
		r.t.Fatalf("entries applied together changed %v, one by one %v", delta, r.delta)
	}
	e := r.tree.Edit()
	r.machines[0].Publish(e, r.published, r.delta)
	e.Commit()
	r.published, r.delta = r.machines[0], Delta{}
	if diff := r.tree.Diff(filled(r.machines[0])); diff != nil {
		r.t.Fatalf("the index published change by change differs:\n%s", strings.Join(diff[:min(len(diff), 5)], "\n"))
	}
	checkZones(r.t, r.published, r.tree)
}

func (r *run) finish() {
	if r.together != nil {
		r.publish()
	}
	want := snapshot(r.t, r.machines[0])
	for i, m := range r.machines {
		if !bytes.Equal(snapshot(r.t, m), want) {
			r.t.Fatalf("machine %d differs from the first", i)
		}
	}
	checkMachine(r.t, r.machines[0])
}
