package state

import (
	"math/rand/v2"
	"slices"
	"testing"

	"authd/api"
	"authd/internal/testenv"
	"authd/state/health"
	"authd/zone"
)

// countEvents returns the number of events of a type that follow the event seq.
func (f *fixture) countEvents(typ string, seq uint64) (n int) {
	for e := range f.st.AuditLog().EventsAfter(seq) {
		if e.Type == typ {
			n++
		}
	}
	return n
}

// A customer must repair exactly what has once worked, whichever records they never added.
func TestNeedsRepairWhileWhatWorkedIsBroken(t *testing.T) {
	const good, bad = health.Good, health.Bad
	first := testenv.Get(t, 0)
	numRepairs := 0 // that leave the setup unfinished
	for seed := first; seed < first+30; seed++ {
		r := rand.New(rand.NewPCG(seed, 0))
		f := newFixtureRequiringVerification(t)
		found := []health.Result{good, good, good, good, good}
		neverAdded := 1 + r.IntN(len(found)-1)
		found[neverAdded] = bad
		id := f.addCheckedDomain(zone.ModeCNAME, found...)
		var broken [5]bool
		for step, was := 0, false; step < 20; step++ {
			seq := lastEventSeq(f.st)
			isSilent := r.IntN(5) == 0
			if i := r.IntN(len(found)); isSilent {
				f.mustApply(f.newSilentCheck(id, false))
			} else {
				if j := slices.Index(broken[:], true); j >= 0 && r.IntN(2) == 0 {
					i = j
				}
				if found[i] == good {
					found[i], broken[i] = bad, true
				} else if i != neverAdded || step > 10 {
					found[i], broken[i] = good, false
				}
				f.mustApply(f.newDNSCheck(id, found...))
			}
			f.runFor([]int64{1, hour, day + hour}[r.IntN(3)])
			d, want := f.domain(id), isSilent || slices.Contains(broken[:], true)
			events := f.countEvents(api.EventDomainNeedsRepair, seq)
			if d.NeedsRepair() != want || want && !was && events == 0 || !want && events > 0 {
				t.Fatalf("AUTHD_SEED=%d, step %d: NeedsRepair() = %t with %d events, want %t; problems: %v",
					seed, step, d.NeedsRepair(), events, want, d.Problems())
			}
			if was && !want && d.Status() == health.NeedsCustomer {
				numRepairs++
			}
			was = want
		}
		f.checkInvariants()
	}
	if numRepairs < 30 {
		t.Errorf("%d repairs left a record missing, want at least 30", numRepairs)
	}
}

// A From name keeps its past when it moves in the list. Version 4 took its problem for a new one.
func TestNeedsRepairFollowsFromNames(t *testing.T) {
	const broken, other = "a.shop.test", "b.shop.test"
	for _, version := range []uint16{4, MaxStorageVersion} {
		f := newVerifyingFixtureAt(t, version)
		id := f.addVerifiedDomain(1, "shop.test", "acme", "shop.test", broken, other)
		c := f.newDNSCheck(id)
		i := slices.IndexFunc(c.Check.Findings, func(f health.Finding) bool { return f.Subject == health.FromName(0) })
		c.Check.Findings[i].Result = health.Bad
		c.Check.Findings[i].Advice.Code = "dmarc-strict-alignment"
		f.mustApply(c)
		seq := lastEventSeq(f.st)
		f.mustApply(newSetFromNames(id, other, broken))
		isRepeated := f.countEvents(api.EventDomainNeedsRepair, seq) > 0
		if got := f.domain(id).NeedsRepair(); !got || isRepeated != (version == 4) {
			t.Errorf("version %d: NeedsRepair() = %t after the move, with another event: %t", version, got, isRepeated)
		}
		f.mustApply(newSetFromNames(id, other))
		if f.domain(id).NeedsRepair() {
			t.Errorf("version %d: NeedsRepair() = true without the broken name", version)
		}
	}
}

// Version 4 keeps the flag while any record is missing. The raise keeps it only for what is broken.
func TestRegressionOfVersion4IsConverted(t *testing.T) {
	const good, bad = health.Good, health.Bad
	for bounce, want := range map[health.Result]bool{good: false, bad: true} {
		f := newVerifyingFixtureAt(t, 4)
		id := f.addCheckedDomain(zone.ModeCNAME, good, good, good, good, bad)
		f.mustApply(f.newSilentCheck(id, false))
		f.mustApply(f.newDNSCheck(id, good, good, good, bounce, bad))
		f.runFor(day)
		if !f.domain(id).NeedsRepair() {
			t.Fatal("NeedsRepair() = false in version 4, want true")
		}
		restored := *f
		restored.restoreAndSweep(f.st)
		seq := lastEventSeq(f.st)
		f.mustApply(SetStorageVersion{newestVersion})
		f.settle()
		if events := f.eventsAfter(id, seq); len(events) > 0 {
			t.Errorf("events of the conversion = %q, want none", events)
		}
		for name, f := range map[string]*fixture{"raise": f, "restore": &restored} {
			if got := f.domain(id).NeedsRepair(); got != want {
				t.Errorf("NeedsRepair() after the %s = %t, want %t", name, got, want)
			}
			f.mustApply(f.newDNSCheck(id, good, good, good, good, bad))
			if f.domain(id).NeedsRepair() {
				t.Errorf("NeedsRepair() after the %s and a repair = true, want false", name)
			}
		}
	}
}
