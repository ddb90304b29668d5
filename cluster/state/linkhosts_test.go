package state

import (
	"fmt"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/zone"
)

// A web server obtains certificates only for tracking hosts. An attacker can make it ask about any
// name.
func TestTrackingHostRequiresObservedRecord(t *testing.T) {
	f := newVerifyingFixture(t)
	check := func(when string, want bool, hosts ...string) {
		t.Helper()
		for _, host := range hosts {
			if _, got := f.st.DomainOfTrackingHost(mustName(host)); got != want {
				t.Errorf("%s: %s leads links: %t", when, host, got)
			}
		}
	}
	cname := f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")).ID
	delegated := f.mustApply(newAddDomain(testID(2), "send.other.test", zone.ModeDelegated, "acme")).ID
	check("before the records are there", false, "links-cxas.customer.test", "click.send.other.test")
	f.mustApply(f.newDNSCheck(cname, StatusMissing, StatusMissing, StatusMissing, StatusMissing, StatusFound))
	check("with its own record, in a domain that was never proven", false, "links-cxas.customer.test")

	f.mustApply(f.newDNSCheck(cname, StatusFound, StatusFound, StatusFound, StatusFound, StatusMissing))
	check("without its own record", false, "links-cxas.customer.test")
	f.mustApply(f.newDNSCheck(cname, StatusMissing, StatusMissing, StatusMissing, StatusMissing, StatusFound))
	check("with its own record alone", true, "links-cxas.customer.test")
	f.verifyDomain(delegated)
	check("when the delegation is there", true, "click.send.other.test")
	check("whoever is asked about", false, "customer.test", "a.links-cxas.customer.test", "acme-bounce-cxas.customer.test", "links.send.other.test",
		"send.other.test", "bounce.send.other.test", "test", ".", strings.Repeat("a.", 100)+"test", f.domain(cname).Targets.Tracking.Name.String())

	f.mustApply(accounts.AddTenant{ID: "third"})
	f.mustApply(newAddDomain(testID(3), "send.other.test", zone.ModeDelegated, "third"))
	check("although another tenant wants the name", true, "click.send.other.test")
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	check("while the tenant may not send", true, "links-cxas.customer.test")

	f.mustApply(f.newDNSCheck(cname, StatusFound, StatusFound, StatusFound, StatusFound, StatusWrong))
	check("when the record leads elsewhere", false, "links-cxas.customer.test")
	f.mustApply(f.newDNSCheck(cname))
	f.mustApply(DeleteDomain{ID: cname})
	f.mustApply(DeleteDomain{ID: delegated})
	check("after the customer was removed", false, "links-cxas.customer.test", "click.send.other.test")
}

// One customer may have many names under a registered domain, while all customers of the platform
// share the CA's rate limits.
func TestCertificatesRateLimitedPerRegisteredDomain(t *testing.T) {
	if testing.Short() {
		t.Skip("it has 20,000 claims: make test-all runs it")
	}
	f := newVerifyingFixture(t)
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
		if got := f.st.CertificateAllowedAt(d); got != want {
			t.Errorf("%s may have a certificate %d s after it was verified, want %d", desc, got-d.VerifiedAt, want-d.VerifiedAt)
		}
	}
	var all []*Domain
	for n := range uint64(2*maxCertsPerWeek + 1) {
		f.now += 60
		all = append(all, addVerified(n+1, fmt.Sprintf("n%d.customer.test", n)))
	}
	// Unproven claims do not count, even if they sort before the verified domains.
	var unproven []Entry
	for n := range uint64(maxTrackingHostScan) {
		c := newAddDomain(testID(n+10_000), fmt.Sprintf("a%d.customer.test", n), zone.ModeCNAME, "zeta")
		unproven = append(unproven, Entry{At: f.now, Command: c})
	}
	f.mustApplyBatch(unproven)
	for n, d := range all {
		want := d.VerifiedAt
		if n >= maxCertsPerWeek {
			want = all[n%maxCertsPerWeek].VerifiedAt + int64(n/maxCertsPerWeek)*certRateLimitPeriod
		}
		checkAllowedAt(d, want, d.Name.Host())
	}
	other := addVerified(5000, "n.other.test")
	checkAllowedAt(other, other.VerifiedAt, "a host of another customer")
	f.now += 4 * certRateLimitPeriod
	late := addVerified(5001, "late.customer.test")
	checkAllowedAt(late, late.VerifiedAt, "one more after a month")
	checkAllowedAt(all[0], all[0].VerifiedAt, "the first one, as before")
}
