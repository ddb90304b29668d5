package state

import (
	"iter"
	"slices"
	"strings"
	"testing"

	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

func joinDomainNames(domains iter.Seq[*Domain]) string {
	var names []string
	for d := range domains {
		names = append(names, d.Name.Host())
	}
	return strings.Join(names, " ")
}

func TestListDomainsByStatusTenantAndName(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	for i, domain := range []string{"well.example", "waits.example", "lacks.example"} {
		f.mustApply(newAddDomain(testID(uint64(i+1)), domain, zone.ModeCNAME, "acme"))
	}
	f.mustApply(newAddDomain(testID(4), "other.example", zone.ModeCNAME, "zeta"))
	f.verifyDomain(testID(1))
	f.mustApply(f.newDNSCheck(testID(3), health.Good, health.Good, health.Bad))
	for s, want := range map[health.Status]int{health.Ready: 1, health.Waiting: 0, health.NeedsCustomer: 3} {
		list := slices.Collect(f.st.Lists().DomainsWithStatus(s, ID{}))
		if n := f.st.Lists().DomainCountWithStatus(s); n != want || len(list) != want || n > 0 && list[0].Status() != s {
			t.Errorf("status %s: counted %d and listed %v, want %d", s, n, list, want)
		}
	}
	for _, s := range []DomainState{DomainPending, DomainVerified} {
		list := slices.Collect(f.st.Lists().DomainsInState(s, ID{}))
		if n := f.st.Lists().DomainCountInState(s); n != 2 || len(list) != 2 || list[0].State != s {
			t.Errorf("state %s: counted %d and listed %v, want 2", s, n, list)
		}
	}
	if got := joinDomainNames(f.st.DomainsOfTenant("zeta", ID{})); got != "other.example" {
		t.Errorf("DomainsOfTenant(zeta) = %q, want other.example", got)
	}
	if got := joinDomainNames(f.st.DomainsOfTenant("nobody", ID{})); got != "" {
		t.Errorf("DomainsOfTenant(nobody) = %q, want none", got)
	}
	got := joinDomainNames(f.st.Lists().DomainsSortedByName("", ID{}))
	if got != "lacks.example other.example waits.example well.example" {
		t.Errorf("DomainsSortedByName = %q, want all four in order", got)
	}
	if got := joinDomainNames(f.st.Lists().DomainsSortedByName(mustName("waits.example"),
		testID(2))); got != "waits.example well.example" {
		t.Errorf("DomainsSortedByName from waits.example = %q, want the last two", got)
	}
}

func TestHostOfSortKey(t *testing.T) {
	long := strings.Repeat(strings.Repeat("a", 62)+".", 4) + "b"
	for _, host := range []string{"a.b", "send.shop.co.uk", "_x.xn--bcher-kva.example", long} {
		n, err := dnsdata.ParseHost(host)
		if err != nil {
			t.Fatal(err)
		}
		if got := hostOfSortKey(n.SortKey()); got != host {
			t.Errorf("hostOfSortKey(%q) = %q, want %q", n.SortKey(), got, host)
		}
	}
}
