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
			t.Errorf("without a host for reports, customers are offered %s", offered)
		}
		settings := f.st.Settings()
		settings.DMARCReportHost = mustName("reports.p-dns.test")
		f.mustApply(SetSettings{Settings: settings})
		const shared = `*.dmarc.p-dns.test CNAME "\x06_dmarc\areports\x05p-dns\x04test\x00"`
		target := f.st.OfferedDMARCTarget(f.domain(testID(1)))
		if target != mustName(testID(1).String()+".dmarc.p-dns.test") || f.platformRecordsUnder("dmarc.p-dns.test") != shared {
			t.Errorf("%s is offered %s, of\n%s", c.domain, target, f.platformRecordsUnder("dmarc.p-dns.test"))
		}
		policy := "v=DMARC1; p=reject"
		f.mustApply(PatchDomain{ID: testID(1), DMARC: &policy})
		if got := f.st.OfferedDMARCTarget(f.domain(testID(1))); got != target {
			t.Errorf("with a policy of its own, %s is offered %s", c.domain, got)
		}
		if text, ok := f.domain(testID(1)).Answers.LookupTXT(target); text != policy {
			t.Errorf("%s has %q there, %t", c.domain, text, ok)
		}
		empty := ""
		f.mustApply(PatchDomain{ID: testID(1), DMARC: &empty})
		if text, ok := f.domain(testID(1)).Answers.LookupTXT(target); ok {
			t.Errorf("%s hides the shared policy with %q", c.domain, text)
		}
		settings.DMARCReportHost = ""
		f.mustApply(SetSettings{Settings: settings})
		if got := f.platformRecordsUnder("dmarc.p-dns.test"); got != shared {
			t.Errorf("without reports, customers' records point to\n%s", got)
		}
	}
}
