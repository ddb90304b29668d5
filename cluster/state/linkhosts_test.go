package state

import (
	"fmt"
	"strings"
	"testing"

	"authd/cluster/state/accounts"
	"authd/zone"
)

// A web server gets certificates for these names alone. So each name here is one that somebody could ask for.
func TestOnlyHostsWhoseRecordWasFoundLeadLinks(t *testing.T) {
	w := unverified(t)
	must := func(when string, want bool, hosts ...string) {
		t.Helper()
		for _, host := range hosts {
			if _, got := w.m.DomainOfTrackingHost(name(host)); got != want {
				t.Errorf("%s: %s leads links: %t", when, host, got)
			}
		}
	}
	alias := w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme")).ID
	cut := w.must(domainOf(tok(2), "send.other.test", zone.ModeDelegated, "acme")).ID
	must("before the records are there", false, "links-cxas.customer.test", "click.send.other.test")
	w.must(w.seen(alias, StatusMissing, StatusMissing, StatusMissing, StatusMissing, StatusFound))
	must("with its own record, in a domain that was never proven", false, "links-cxas.customer.test")

	w.must(w.seen(alias, StatusFound, StatusFound, StatusFound, StatusFound, StatusMissing))
	must("without its own record", false, "links-cxas.customer.test")
	w.must(w.seen(alias, StatusMissing, StatusMissing, StatusMissing, StatusMissing, StatusFound))
	must("with its own record alone", true, "links-cxas.customer.test")
	w.prove(cut)
	must("when the delegation is there", true, "click.send.other.test")
	must("whoever is asked about", false, "customer.test", "a.links-cxas.customer.test", "acme-bounce-cxas.customer.test", "links.send.other.test",
		"send.other.test", "bounce.send.other.test", "test", ".", strings.Repeat("a.", 100)+"test", w.domain(alias).Targets.Tracking.Name.String())

	w.must(accounts.AddTenant{ID: "third"})
	w.must(domainOf(tok(3), "send.other.test", zone.ModeDelegated, "third"))
	must("although another tenant wants the name", true, "click.send.other.test")
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	must("while the tenant may not send", true, "links-cxas.customer.test")

	w.must(w.seen(alias, StatusFound, StatusFound, StatusFound, StatusFound, StatusWrong))
	must("when the record leads elsewhere", false, "links-cxas.customer.test")
	w.must(w.seen(alias))
	w.must(DeleteDomain{ID: alias})
	w.must(DeleteDomain{ID: cut})
	must("after the customer was removed", false, "links-cxas.customer.test", "click.send.other.test")
}

// Somebody has many names below one registered domain. The CA's limits are for all customers of the platform.
func TestNewLinkHostsBelowOneDomainHaveAPace(t *testing.T) {
	if testing.Short() {
		t.Skip("it has 20,000 claims: make test-all runs it")
	}
	w := unverified(t)
	prove := func(n uint64, domain string) *Domain {
		t.Helper()
		c := domainOf(tok(n), domain, zone.ModeCNAME, "acme")
		c.RegisteredDomain = name("customer.test")
		if !strings.HasSuffix(domain, "customer.test") {
			c.RegisteredDomain = name("other.test")
		}
		w.must(c)
		w.prove(tok(n))
		return w.domain(tok(n))
	}
	from := func(d *Domain, want int64, what string) {
		t.Helper()
		if got := w.m.CertificateAllowedAt(d); got != want {
			t.Errorf("%s may have a certificate %d s after it was verified, want %d", what, got-d.VerifiedAt, want-d.VerifiedAt)
		}
	}
	var all []*Domain
	for n := range uint64(2*weeklyLinkHosts + 1) {
		w.at += 60
		all = append(all, prove(n+1, fmt.Sprintf("n%d.customer.test", n)))
	}
	// Claims stand before the others, and are not counted.
	var unproven []Entry
	for n := range uint64(maxLinkHosts) {
		c := domainOf(tok(n+10_000), fmt.Sprintf("a%d.customer.test", n), zone.ModeCNAME, "zeta")
		unproven = append(unproven, Entry{At: w.at, Command: c})
	}
	w.all(unproven)
	for n, d := range all {
		want := d.VerifiedAt
		if n >= weeklyLinkHosts {
			want = all[n%weeklyLinkHosts].VerifiedAt + int64(n/weeklyLinkHosts)*linkHostWeek
		}
		from(d, want, d.Name.Host())
	}
	other := prove(5000, "n.other.test")
	from(other, other.VerifiedAt, "a host of another customer")
	w.at += 4 * linkHostWeek
	late := prove(5001, "late.customer.test")
	from(late, late.VerifiedAt, "one more after a month")
	from(all[0], all[0].VerifiedAt, "the first one, as before")
}
