package state

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"authd/internal/testenv"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

func TestCopiedHostCount(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.mustApply(platform.PutPool{ID: "default2", Spec: testPoolSpec()})
	copied := func(code string) Command {
		c := f.newDNSCheck(id)
		c.Check.Tips = []health.Advice{{Code: code}}
		return c
	}
	for i, step := range []struct {
		command Command
		want    [3]int
	}{
		{copied(health.CodeBounceCopied), [3]int{1, 0, 0}},
		{f.newDNSCheck(id), [3]int{}},
		{copied(health.CodeTrackingCopied), [3]int{0, 1, 0}},
		{PatchDomain{ID: id, Pool: new("default2")}, [3]int{0, 0, 1}},
		{DeleteDomain{ID: id}, [3]int{}},
	} {
		f.mustApply(step.command)
		got := [...]int{
			f.st.CopiedHostCount("default", health.Bounce),
			f.st.CopiedHostCount("default", health.Tracking),
			f.st.CopiedHostCount("default2", health.Tracking),
		}
		if got != step.want {
			t.Errorf("counts after step %d (%T) = %v, want %v", i, step.command, got, step.want)
		}
	}
}

func putPoolWithLinks(hasLinks bool) Command {
	spec := testPoolSpec()
	if !hasLinks {
		spec.TrackingAddresses = nil
	}
	return platform.PutPool{ID: "default", Spec: spec}
}

// restoreAndSweep restores a backup, and ends the sweep that follows.
func (f *fixture) restoreAndSweep(backup State) {
	f.t.Helper()
	for f.st = mustRestore(f.t, backup, f.now); f.st.IsRescheduling(); {
		f.mustApply(Reschedule{})
	}
	f.checkInvariants()
}

// Whatever else happens to a domain, a host can be renamed exactly until a check has found it, and
// nothing else changes its name. The model knows only what the checks have reported.
func TestHostsCanBeRenamedUntilFound(t *testing.T) {
	const good, bad = health.Good, health.Bad
	id := testID(1)
	outcomes := map[bool]int{}
	first := testenv.Get(t, 0)
	for seed := first; seed < first+testenv.Size[uint64](60, 1000); seed++ {
		r := rand.New(rand.NewPCG(seed, 0))
		f := newFixtureRequiringVerification(t)
		add := newAddDomain(id, "customer.test", zone.ModeCNAME, "acme")
		add.Keys = nil
		labels := [2]string{"rp", "go"}
		add.CustomerNames = CustomerNames{Bounce: labels[0], Tracking: labels[1]}
		f.mustApply(add)
		var wasFound, wasRenamed [2]bool
		backup, savedLabels, savedFound, savedRenamed := f.st, labels, wasFound, wasRenamed
		for step := range 30 {
			d := f.domain(id)
			switch n := r.IntN(16); n {
			case 0, 1, 2:
				key := []health.Result{good, bad}[r.IntN(2)]
				hosts := [2]health.Result{bad, bad}
				if i := r.IntN(4); i < 2 {
					hosts[i] = []health.Result{good, health.Partial}[r.IntN(2)]
					wasFound[i] = wasFound[i] || len(f.st.RequiredRecords(d)) > 3+i
				}
				f.mustApply(f.newDNSCheck(id, key, key, key, hosts[0], hosts[1]))
			case 3:
				f.mustApply(putPoolWithLinks(r.IntN(2) == 0))
				f.mustApply(Reschedule{})
			case 4:
				f.mustApply(DeleteDomain{ID: id})
				if f.apply(ChooseHosts{id, "x", ""}).Rejection == nil {
					t.Fatalf("AUTHD_SEED=%d: a deleted domain chose a host", seed)
				}
				f.mustApply(RestoreDomain{id})
			case 5, 6:
				f.apply(ChangeMode{id, zone.ModeDelegated})
				f.mustApply(ChangeMode{id, zone.ModeCNAME})
			case 7:
				backup, savedLabels, savedFound, savedRenamed = f.st, labels, wasFound, wasRenamed
			case 8:
				f.restoreAndSweep(backup)
				labels, wasFound, wasRenamed = savedLabels, savedFound, savedRenamed
			default:
				i := n % 2
				var chosen [2]string
				chosen[i] = fmt.Sprint("host", step)
				result := f.apply(ChooseHosts{id, chosen[0], chosen[1]})
				want := !wasFound[i]
				if result.Changed != want || f.st.IsFixedHost(d, hostSubjects[i]) == want {
					t.Fatalf("AUTHD_SEED=%d, step %d: %s; want changed %t", seed, step, result.describe(), want)
				}
				if hasNewETag := f.domain(id).ETag() != d.ETag(); hasNewETag != want {
					t.Errorf("AUTHD_SEED=%d, step %d: the ETag changed: %t, want %t", seed, step, hasNewETag, want)
				}
				if want {
					labels[i], wasRenamed[i] = chosen[i], true
				}
				outcomes[want]++
			}
			d = f.domain(id)
			got := [2]string{d.CustomerNames.Bounce, d.CustomerNames.Tracking}
			needCNAME := [2]bool{d.RequiresCNAME(health.Bounce), d.RequiresCNAME(health.Tracking)}
			if got != labels || needCNAME != wasRenamed {
				t.Fatalf("AUTHD_SEED=%d, step %d: hosts %v need CNAMEs: %v; want %v and %v",
					seed, step, got, needCNAME, labels, wasRenamed)
			}
		}
	}
	if min(outcomes[true], outcomes[false]) < 40 {
		t.Errorf("outcomes = %v, want at least 40 of each", outcomes)
	}
}

// A domain from a backup may not say which hosts were found. Only a claim can then rename one.
func TestHostsWithUnknownPast(t *testing.T) {
	const good, bad = health.Good, health.Bad
	for key, want := range map[health.Result]bool{bad: true, good: false} {
		f, id := newFixtureWithPendingCNAMEDomain(t)
		f.mustApply(f.newDNSCheck(id, key, key, key, bad, bad))
		w, d := f.st.fork(), f.domain(id)
		clear(d.hosts[:])
		w.domains.set(encodeDomain(d))
		f.st = w.State
		if result := f.apply(ChooseHosts{id, "rp", "go"}); result.Changed != want {
			t.Errorf("%s domain: %s; want changed %t", d.State, result.describe(), want)
		}
	}
}

func TestImportedHostsCannotBeRenamed(t *testing.T) {
	for name, c := range map[string]struct {
		edit           func(*AddDomain)
		hadLinks, want bool
	}{
		"sign-up":            {func(*AddDomain) {}, true, true},
		"import":             {func(c *AddDomain) { c.Imported = true }, true, false},
		"imported key":       {func(c *AddDomain) { *c = withImportedKey(*c) }, true, false},
		"links after import": {func(c *AddDomain) { *c = withImportedKey(*c) }, false, true},
		"imported name":      {func(c *AddDomain) { c.Imported, c.CustomerNames.Tracking = true, "url" }, false, false},
		"target without ID":  {func(c *AddDomain) { c.BoundTargets.Tracking = mustName("u.p-dns.test") }, false, false},
	} {
		f := newFixtureRequiringVerification(t)
		f.mustApply(putPoolWithLinks(c.hadLinks))
		add := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")
		c.edit(&add)
		f.mustApply(add)
		f.mustApply(putPoolWithLinks(true))
		f.settle()
		if got := f.apply(ChooseHosts{ID: add.ID, Tracking: "go"}); got.Changed != c.want {
			t.Errorf("%s: %s; want changed %t", name, got.describe(), c.want)
		}
	}
}

// A check that began earlier saw another name, or accepted a copy of the pool's records.
func TestRenamingHostDiscardsRunningCheck(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")).ID
	running := f.newDNSCheck(id)
	for _, label := range []string{"go", f.domain(id).CustomerNames.Tracking} {
		f.mustApply(ChooseHosts{ID: id, Tracking: label})
		f.mustReject(running, apply.KindStale, "domain")
	}
}

// A record that was a task stays one, and so does a tip. Neither becomes a breakage.
func TestRenamingHostKeepsStatus(t *testing.T) {
	const good, bad = health.Good, health.Bad
	for hadLinks, want := range map[bool]health.Status{true: health.NeedsCustomer, false: health.Ready} {
		f := newFixtureRequiringVerification(t)
		f.mustApply(putPoolWithLinks(hadLinks))
		id := f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")).ID
		check := func() Command { return f.newDNSCheck(id, good, good, good, good, bad) }
		expectAfter := func(c Command) {
			t.Helper()
			f.mustApply(c)
			f.runFor(2 * hour)
			if d := f.domain(id); d.Status() != want || d.NeedsRepair() {
				t.Errorf("after %T: status %s, NeedsRepair = %t; want %s and false", c, d.Status(), d.NeedsRepair(), want)
			}
		}
		expectAfter(check())
		expectAfter(putPoolWithLinks(true))
		expectAfter(check())
		expectAfter(ChooseHosts{ID: id, Tracking: "go"})
		if !f.domain(id).Health().AwaitsCheck() {
			t.Error("AwaitsCheck() = false for the new name")
		}
		expectAfter(check())
		f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
		f.settle()
		expectAfter(accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	}
}

// A check that an edit has overtaken counts for exactly the names that it has seen.
func TestRebasedCheckApprovesOnlyWhatItSaw(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")).ID
	kept, dropped, added := mustName("a.customer.test"), mustName("b.customer.test"), mustName("c.customer.test")
	f.mustApply(SetFromNames{id, []dnsdata.Name{kept, dropped}})
	checked := f.domain(id)
	want := map[health.Subject]bool{
		health.KeyRecord(0): true,
		health.Bounce:       true,
		health.Tracking:     false,
		health.FromName(0):  false,
		health.FromName(1):  true,
	}
	var check health.Check
	for s := range want {
		check.Findings = append(check.Findings, health.Finding{Subject: s, Result: health.Good})
	}
	f.mustApply(SetFromNames{id, []dnsdata.Name{added, kept}})
	for _, label := range []string{"go", checked.CustomerNames.Tracking} {
		f.mustApply(ChooseHosts{ID: id, Tracking: label})
		f.mustApply(f.st.RebaseDNSCheck(checked, check))
		for s, want := range want {
			if _, got := f.domain(id).Health().Present(s); got != want {
				t.Errorf("with the link host %s, Present(%d) = %t, want %t", label, s, got, want)
			}
		}
	}
}
