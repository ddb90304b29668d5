package state

import (
	"iter"
	"strings"
	"testing"

	"authd/zone"
)

func joinDomainNames(domains iter.Seq[*Domain]) string {
	var names []string
	for d := range domains {
		names = append(names, d.Name.Host())
	}
	return strings.Join(names, " ")
}

func TestListDomainsByGroupTenantAndName(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	for i, domain := range []string{"well.example", "waits.example", "lacks.example"} {
		f.mustApply(newAddDomain(testID(uint64(i+1)), domain, zone.ModeCNAME, "acme"))
	}
	f.mustApply(newAddDomain(testID(4), "other.example", zone.ModeCNAME, "zeta"))
	f.verifyDomain(testID(1))
	f.mustApply(f.newDNSCheck(testID(3), StatusFound, StatusFound, StatusMissing))
	if got := joinDomainNames(f.st.DomainsInGroup(GroupMissingKeyRecord, ID{})); got != "lacks.example" {
		t.Errorf("DomainsInGroup(GroupMissingKeyRecord) = %q, want lacks.example", got)
	}
	if got := joinDomainNames(f.st.DomainsInGroup(GroupHealthy, ID{})); got != "well.example" {
		t.Errorf("DomainsInGroup(GroupHealthy) = %q, want well.example", got)
	}
	if n := f.st.DomainCountInState(DomainVerified); n != 2 {
		t.Errorf("DomainCountInState(DomainVerified) = %d, want 2", n)
	}
	if got := joinDomainNames(f.st.DomainsOfTenant("zeta", ID{})); got != "other.example" {
		t.Errorf("DomainsOfTenant(zeta) = %q, want other.example", got)
	}
	if got := joinDomainNames(f.st.DomainsOfTenant("nobody", ID{})); got != "" {
		t.Errorf("DomainsOfTenant(nobody) = %q, want none", got)
	}
	if got := joinDomainNames(f.st.DomainsSortedByName("", ID{})); got != "lacks.example other.example waits.example well.example" {
		t.Errorf("DomainsSortedByName = %q, want all four in order", got)
	}
	if got := joinDomainNames(f.st.DomainsSortedByName(mustName("waits.example"), testID(2))); got != "waits.example well.example" {
		t.Errorf("DomainsSortedByName from waits.example = %q, want the last two", got)
	}
	f.mustApply(TransferDomain{ID: testID(3), Tenant: "zeta"})
	if got := strings.Fields(joinDomainNames(f.st.DomainsOfTenant("zeta", ID{}))); len(got) != 2 {
		t.Errorf("DomainsOfTenant(zeta) after a transfer = %q, want two domains", got)
	}
}

func TestListMisconfiguredDomains(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "wrong.example", zone.ModeCNAME, "acme"))
	f.mustApply(newAddDomain(testID(2), "waits.example", zone.ModeCNAME, "acme"))
	checkMisconfigured := func(want string) {
		t.Helper()
		if got := joinDomainNames(f.st.DomainsInGroup(GroupMisconfigured, ID{})); got != want {
			t.Errorf("DomainsInGroup(GroupMisconfigured) = %q, want %q", got, want)
		}
	}
	dnsCheck := f.newDNSCheck(testID(1), StatusMissing)
	dnsCheck.Misconfiguration = MisconfigurationFound
	f.mustApply(dnsCheck)
	checkMisconfigured("wrong.example")
	if n := f.st.DomainCountInState(DomainPending); n != 2 {
		t.Errorf("DomainCountInState(DomainPending) = %d, want 2", n)
	}
	dnsCheck.Misconfiguration = MisconfigurationUnknown
	f.mustApply(dnsCheck)
	checkMisconfigured("wrong.example")
	dnsCheck.Misconfiguration = MisconfigurationNone
	f.mustApply(dnsCheck)
	checkMisconfigured("")
	dnsCheck.Misconfiguration = MisconfigurationFound
	f.mustApply(dnsCheck)
	f.verifyDomain(testID(1))
	checkMisconfigured("")
}

func TestSearchDomainsMatchesAtLabelBoundaries(t *testing.T) {
	f := newFixture(t)
	for i, domain := range []string{"send.initech.example", "initech.co.uk", "mail.initrode.test", "send.globex.example"} {
		f.mustApply(newAddDomain(testID(uint64(i+1)), domain, zone.ModeCNAME, "acme"))
	}
	matchAll := func(*Domain) bool { return true }
	for text, want := range map[string]string{
		"initech":                "send.initech.example initech.co.uk",
		"INIT":                   "send.initech.example mail.initrode.test initech.co.uk",
		"send.initech":           "send.initech.example",
		"initech.example":        "send.initech.example",
		"send.initech.example":   "send.initech.example",
		"example":                "send.globex.example send.initech.example",
		"nitech":                 "",
		".":                      "",
		"\x00\x01\xff":           "",
		strings.Repeat("a", 9e3): "",
	} {
		found, more := f.st.SearchDomains(text, 10, 100, matchAll)
		var names []string
		for _, d := range found {
			names = append(names, d.Name.Host())
		}
		if got := strings.Join(names, " "); got != want || more {
			t.Errorf("SearchDomains(%.40q) = %q, %t; want %q, false", text, got, more, want)
		}
	}
	if found, more := f.st.SearchDomains("init", 1, 100, matchAll); len(found) != 1 || !more {
		t.Errorf("SearchDomains with a limit of 1 = %d domains, more = %t; want 1, true", len(found), more)
	}
	if found, more := f.st.SearchDomains("init", 10, 2, func(*Domain) bool { return false }); len(found) != 0 || !more {
		t.Errorf("SearchDomains with a scan limit of 2 = %d domains, more = %t; want 0, true", len(found), more)
	}
}
