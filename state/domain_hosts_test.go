package state

import (
	"fmt"
	"math/rand/v2"
	"strings"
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

// An import fixes the hosts that it names. Version 4 also fixed the default ones.
func TestWhichImportedHostsCanBeRenamed(t *testing.T) {
	for name, c := range map[string]struct {
		edit                  func(*AddDomain)
		hadLinks, want4, want bool
	}{
		"sign-up":            {func(*AddDomain) {}, true, true, true},
		"import":             {func(c *AddDomain) { c.Imported = true }, true, false, true},
		"imported key":       {func(c *AddDomain) { *c = withImportedKey(*c) }, true, false, true},
		"links after import": {func(c *AddDomain) { *c = withImportedKey(*c) }, false, true, true},
		"imported name":      {func(c *AddDomain) { c.Imported, c.CustomerNames.Tracking = true, "url" }, false, false, false},
		"target without ID":  {func(c *AddDomain) { c.BoundTargets.Tracking = mustName("u.p-dns.test") }, false, false, true},
		"target and name": {func(c *AddDomain) {
			c.BoundTargets.Tracking, c.CustomerNames.Tracking = mustName("u.p-dns.test"), "url"
		}, false, false, false},
	} {
		for version, want := range map[uint16]bool{4: c.want4, MaxStorageVersion: c.want} {
			f := newVerifyingFixtureAt(t, version)
			f.mustApply(putPoolWithLinks(c.hadLinks))
			add := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")
			c.edit(&add)
			f.mustApply(add)
			f.mustApply(putPoolWithLinks(true))
			f.settle()

			found := *f
			found.verifyDomain(add.ID)
			found.mustApply(found.newDNSCheck(add.ID, health.Bad))
			found.mustReject(ChooseHosts{ID: add.ID, Tracking: "go"}, apply.KindConflict, "tracking_domain")

			if got := f.apply(ChooseHosts{ID: add.ID, Tracking: "go"}); got.Changed != want {
				t.Errorf("%s, version %d: %s; want changed %t", name, version, got.describe(), want)
			}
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
		f.mustReject(running, apply.KindPreconditionFailed, "domain")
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
			if got := f.domain(id).Health().CountsAsWorking(s); got != want {
				t.Errorf("with the link host %s, CountsAsWorking(%d) = %t, want %t", label, s, got, want)
			}
		}
	}
}

// A web server obtains certificates only for tracking hosts. An attacker can make it ask about any
// name.
func TestTrackingHostRequiresObservedRecord(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	check := func(when string, want bool, hosts ...string) {
		t.Helper()
		for _, host := range hosts {
			if _, got := f.st.Sending().DomainOfTrackingHost(mustName(host)); got != want {
				t.Errorf("%s: DomainOfTrackingHost(%s) found = %t, want %t", when, host, got, want)
			}
		}
	}
	cname := f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")).ID
	delegated := f.mustApply(newAddDomain(testID(2), "send.other.test", zone.ModeDelegated, "acme")).ID
	check("before any record exists", false, "links-cxas.customer.test", "click.send.other.test")
	f.mustApply(f.newDNSCheck(cname, health.Bad, health.Bad, health.Bad, health.Bad, health.Good))
	check("record exists, but the domain is unproven", false, "links-cxas.customer.test")

	f.mustApply(f.newDNSCheck(cname, health.Good, health.Good, health.Good, health.Good, health.Bad))
	check("record missing", false, "links-cxas.customer.test")
	f.mustApply(f.newDNSCheck(cname, health.Bad, health.Bad, health.Bad, health.Bad, health.Good))
	check("only its own record exists", true, "links-cxas.customer.test")
	f.verifyDomain(delegated)
	check("zone delegated", true, "click.send.other.test")
	check("not a tracking host", false, "customer.test", "a.links-cxas.customer.test",
		"acme-bounce-cxas.customer.test", "links.send.other.test",
		"send.other.test", "bounce.send.other.test", "test", ".",
		strings.Repeat("a.", 100)+"test", f.domain(cname).Targets.Tracking.Name.String())

	f.mustApply(accounts.AddTenant{ID: "third"})
	f.mustApply(newAddDomain(testID(3), "send.other.test", zone.ModeDelegated, "third"))
	check("claimed by another tenant", true, "click.send.other.test")
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	check("tenant suspended", true, "links-cxas.customer.test")

	f.mustApply(f.newDNSCheck(cname, health.Good, health.Good, health.Good, health.Good, health.Bad))
	check("record points elsewhere", false, "links-cxas.customer.test")
	f.mustApply(f.newDNSCheck(cname))
	f.mustApply(DeleteDomain{ID: cname})
	f.mustApply(DeleteDomain{ID: delegated})
	check("domain deleted", true, "links-cxas.customer.test", "click.send.other.test")
	for _, id := range []ID{cname, delegated} {
		f.mustApplyBatch([]Entry{{At: f.now, Reason: "test", Command: DeleteDomain{ID: id, Immediate: true}}})
	}
	check("domain purged", false, "links-cxas.customer.test", "click.send.other.test")
}

// One customer may have many names under a registered domain, while all customers of the platform
// share the CA's rate limits.
func TestCertificatesRateLimitedPerRegisteredDomain(t *testing.T) {
	testenv.MarkSlow(t) // it adds 20,000 claims
	f := newFixtureRequiringVerification(t)
	addVerified := func(n uint64, domain string) *Domain {
		t.Helper()
		c := newAddDomain(testID(n), domain, zone.ModeCNAME, "acme")
		c.RegisteredDomain = mustName("customer.test")
		if !strings.HasSuffix(domain, "customer.test") {
			c.RegisteredDomain = mustName("other.test")
		}
		f.mustApply(c)
		f.verifyDomain(testID(n))
		return f.domain(testID(n))
	}
	checkAllowedAt := func(d *Domain, want int64, desc string) {
		t.Helper()
		if got := f.st.Sending().TrackingCertAllowedAt(d); got != want {
			t.Errorf("%s: TrackingCertAllowedAt is %d s after verification, want %d",
				desc, got-d.VerifiedAt, want-d.VerifiedAt)
		}
		if f.st.Sending().Route(d, want).TrackingDomain == "" {
			t.Errorf("%s: the route has no link host once its certificate is allowed", desc)
		}
		if want > d.VerifiedAt && f.st.Sending().Route(d, want-1).TrackingDomain != "" {
			t.Errorf("%s: the route has a link host before its certificate is allowed", desc)
		}
	}
	var all []*Domain
	for n := range uint64(2*maxWeeklyCertsPerRegisteredDomain + 1) {
		f.now += 60
		all = append(all, addVerified(n+1, fmt.Sprintf("n%d.customer.test", n)))
	}
	// Unproven claims do not count, even if they sort before the verified domains.
	var unproven []Entry
	for n := range uint64(maxTrackingHostScan) {
		c := newAddDomain(testID(n+10_000), fmt.Sprintf("a%d.customer.test", n), zone.ModeCNAME, "zeta")
		c.RegisteredDomain = mustName("customer.test")
		unproven = append(unproven, Entry{At: f.now, Command: c})
	}
	f.mustApplyBatch(unproven)
	for n, d := range all {
		want := d.VerifiedAt
		if n >= maxWeeklyCertsPerRegisteredDomain {
			want = all[n%maxWeeklyCertsPerRegisteredDomain].VerifiedAt +
				int64(n/maxWeeklyCertsPerRegisteredDomain)*certRateLimitPeriod
		}
		checkAllowedAt(d, want, d.Name.Host())
	}
	other := addVerified(5000, "n.other.test")
	checkAllowedAt(other, other.VerifiedAt, "host of another customer")
	f.now += 4 * certRateLimitPeriod
	late := addVerified(5001, "late.customer.test")
	checkAllowedAt(late, late.VerifiedAt, "host added a month later")
	checkAllowedAt(all[0], all[0].VerifiedAt, "first host, a month later")

	f.now++
	for n := range uint64(1000) {
		f.mustApplyBatch([]Entry{{At: f.now, Command: f.newDNSCheck(testID(n + 10_000))}})
	}
	checkAllowedAt(all[0], all[0].VerifiedAt, "first host, after another tenant's flood")
	checkAllowedAt(late, late.VerifiedAt, "last host before another tenant's flood")

	// A scan that went on through the waiting hosts would arrive at a later week.
	for n := range uint64(1000) {
		d := f.domain(testID(n + 10_000))
		for _, now := range []int64{f.now, f.now + 3*certRateLimitPeriod} {
			got, exact := f.st.Sending().trackingCertTime(d, now), f.st.Sending().TrackingCertAllowedAt(d)
			if (got <= now) != (exact <= now) || got > now+certRateLimitPeriod {
				t.Fatalf("trackingCertTime(%s, %d) = %d, want the verdict of %d, and at most a week's wait",
					d.Name, now, got, exact)
			}
		}
	}
}

// A former agency's names must not hold up the customer's link host for good.
func TestOperatorCanFreeCertificateQuota(t *testing.T) {
	for _, remedy := range []string{"purge", "delete when lost"} {
		f := newFixtureRequiringVerification(t)
		f.entryTemplate.Reason = "test"
		var flood []ID
		for n := range uint64(maxWeeklyCertsPerRegisteredDomain) {
			flood = append(flood, f.addDelegatedDomain(n+1, fmt.Sprintf("n%d.customer.test", n), "zeta"))
			f.verifyDomain(flood[n])
		}
		f.advanceClock(hour)
		late := f.addDelegatedDomain(100, "send.customer.test", "acme")
		f.verifyDomain(late)
		waits := func() bool { return f.st.Sending().TrackingCertAllowedAt(f.domain(late)) > f.now }
		if !waits() {
			t.Fatal("the flood has not used up the quota")
		}
		for _, id := range flood {
			if remedy != "purge" {
				gone := f.newDNSCheck(id, health.Bad)
				gone.Check.PointsToOtherTenant = true
				f.mustApply(gone)
			}
			f.mustApply(DeleteDomain{ID: id, Immediate: remedy == "purge"})
		}
		if waits() {
			t.Errorf("%s: the link host still waits", remedy)
		}
	}
}
