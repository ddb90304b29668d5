package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/zone"
)

// recordsAt shows the records of a platform zone at a name and below it.
func (w *world) recordsAt(host string) string {
	w.t.Helper()
	p, _ := w.m.PlatformConfig().ZoneByApex(name("p-dns.test"))
	var list []string
	for _, s := range p.ServedRRsets() {
		if s.Owner.In(name(host)) {
			for _, data := range s.Data {
				list = append(list, fmt.Sprintf("%s %s %q", s.Owner.Host(), s.Type, data))
			}
		}
	}
	slices.Sort(list)
	return strings.Join(list, "\n")
}

// Customers copy the name of their own domain. It has the shared policy until somebody sets another, and goes on if no host takes reports.
func TestEachDomainHasANameForItsPolicy(t *testing.T) {
	for _, c := range []struct {
		domain string
		mode   zone.Mode
	}{{"customer.test", zone.ModeCNAME}, {"send.customer.test", zone.ModeDelegated}} {
		w := newWorld(t)
		w.must(domainOf(tok(1), c.domain, c.mode, "acme"))
		if offered := w.m.OfferedDMARCTarget(w.domain(tok(1))); offered != "" {
			t.Errorf("without a host for reports, customers are offered %s", offered)
		}
		chosen := w.m.Settings()
		chosen.DMARCReportHost = name("reports.p-dns.test")
		w.must(SetSettings{Settings: chosen})
		const shared = `*.dmarc.p-dns.test CNAME "\x06_dmarc\areports\x05p-dns\x04test\x00"`
		own := w.m.OfferedDMARCTarget(w.domain(tok(1)))
		if own != name(tok(1).String()+".dmarc.p-dns.test") || w.recordsAt("dmarc.p-dns.test") != shared {
			t.Errorf("%s is offered %s, of\n%s", c.domain, own, w.recordsAt("dmarc.p-dns.test"))
		}
		policy := "v=DMARC1; p=reject"
		w.must(PatchDomain{ID: tok(1), DMARC: &policy})
		if is := w.m.OfferedDMARCTarget(w.domain(tok(1))); is != own {
			t.Errorf("with a policy of its own, %s is offered %s", c.domain, is)
		}
		if text, ok := w.domain(tok(1)).Answers.LookupTXT(own); text != policy {
			t.Errorf("%s has %q there, %t", c.domain, text, ok)
		}
		none := ""
		w.must(PatchDomain{ID: tok(1), DMARC: &none})
		if text, ok := w.domain(tok(1)).Answers.LookupTXT(own); ok {
			t.Errorf("%s hides the shared policy with %q", c.domain, text)
		}
		chosen.DMARCReportHost = ""
		w.must(SetSettings{Settings: chosen})
		if got := w.recordsAt("dmarc.p-dns.test"); got != shared {
			t.Errorf("without reports, customers' records point to\n%s", got)
		}
	}
}
