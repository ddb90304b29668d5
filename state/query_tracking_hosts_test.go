package state

import (
	"fmt"
	"strings"
	"testing"

	"authd/state/accounts"
	"authd/state/health"
	"authd/zone"
)

// A web server obtains certificates only for tracking hosts. An attacker can make it ask about any
// name.
func TestTrackingHostRequiresObservedRecord(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	check := func(when string, want bool, hosts ...string) {
		t.Helper()
		for _, host := range hosts {
			if _, got := f.st.DomainOfTrackingHost(mustName(host)); got != want {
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
	if testing.Short() {
		t.Skip("adds 20,000 claims; run make test-all")
	}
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
		if got := f.st.TrackingCertAllowedAt(d); got != want {
			t.Errorf("%s: TrackingCertAllowedAt is %d s after verification, want %d",
				desc, got-d.VerifiedAt, want-d.VerifiedAt)
		}
		if f.st.Route(d, want).TrackingDomain == "" {
			t.Errorf("%s: the route has no link host once its certificate is allowed", desc)
		}
		if want > d.VerifiedAt && f.st.Route(d, want-1).TrackingDomain != "" {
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
			got, exact := f.st.trackingCertTime(d, now), f.st.TrackingCertAllowedAt(d)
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
		waits := func() bool { return f.st.TrackingCertAllowedAt(f.domain(late)) > f.now }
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
