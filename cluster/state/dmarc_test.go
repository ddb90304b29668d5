package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/zone"
)

// platformRecordsUnder formats the records of p-dns.test at and below host, one per line.
func (f *fixture) platformRecordsUnder(host string) string {
	f.t.Helper()
	p, _ := f.st.PlatformConfig().ZoneByApex(mustName("p-dns.test"))
	var list []string
	for _, s := range p.ServedRRsets() {
		if s.Owner.In(mustName(host)) {
			for _, data := range s.Data {
				list = append(list, fmt.Sprintf("%s %s %q", s.Owner.Host(), s.Type, data))
			}
		}
	}
	slices.Sort(list)
	return strings.Join(list, "\n")
}

// Each customer points to a DMARC target that is specific to its domain. The target serves the
// shared policy unless the domain has its own, and keeps working if the report host is removed.
func TestEachDomainHasOwnDMARCTarget(t *testing.T) {
	for _, c := range []struct {
		domain string
		mode   zone.Mode
	}{{"customer.test", zone.ModeCNAME}, {"send.customer.test", zone.ModeDelegated}} {
		f := newFixture(t)
		f.mustApply(newAddDomain(testID(1), c.domain, c.mode, "acme"))
		if offered := f.st.OfferedDMARCTarget(f.domain(testID(1))); offered != "" {
			t.Errorf("OfferedDMARCTarget without a report host = %s, want none", offered)
		}
		settings := f.st.Settings()
		settings.DMARCReportHost = mustName("reports.p-dns.test")
		f.mustApply(SetSettings{Settings: settings})
		const shared = `*.dmarc.p-dns.test CNAME "\x06_dmarc\areports\x05p-dns\x04test\x00"`
		target := f.st.OfferedDMARCTarget(f.domain(testID(1)))
		if target != mustName(testID(1).String()+".dmarc.p-dns.test") || f.platformRecordsUnder("dmarc.p-dns.test") != shared {
			t.Errorf("%s: OfferedDMARCTarget = %s, want its own name under the shared wildcard; records:\n%s", c.domain, target, f.platformRecordsUnder("dmarc.p-dns.test"))
		}
		policy := "v=DMARC1; p=reject"
		f.mustApply(PatchDomain{ID: testID(1), DMARC: &policy})
		if got := f.st.OfferedDMARCTarget(f.domain(testID(1))); got != target {
			t.Errorf("%s: OfferedDMARCTarget with its own policy = %s, want %s", c.domain, got, target)
		}
		if text, ok := f.domain(testID(1)).Answers.LookupTXT(target); text != policy {
			t.Errorf("%s: LookupTXT(target) = %q, %t; want %q", c.domain, text, ok, policy)
		}
		empty := ""
		f.mustApply(PatchDomain{ID: testID(1), DMARC: &empty})
		if text, ok := f.domain(testID(1)).Answers.LookupTXT(target); ok {
			t.Errorf("%s: LookupTXT(target) after clearing the policy = %q, want none", c.domain, text)
		}
		settings.DMARCReportHost = ""
		f.mustApply(SetSettings{Settings: settings})
		if got := f.platformRecordsUnder("dmarc.p-dns.test"); got != shared {
			t.Errorf("want the shared wildcard to remain without a report host; records:\n%s", got)
		}
	}
}
