package cli

import (
	"strings"
	"testing"
	"time"

	"authd/api"
)

func TestPrintDomainExplainsState(t *testing.T) {
	next := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	deleteAt := next.Add(24 * time.Hour)
	check := &api.DNSCheck{NextCheckAt: &next}
	for _, tt := range []struct {
		domain api.Domain
		want   []string
	}{
		{api.Domain{State: api.DomainPending, DeleteAt: &deleteAt, DNSCheck: check}, []string{"deleted at 2027-01-03", "next DNS check is at 2027-01-02", "authd check"}},
		{api.Domain{State: api.DomainPending, DNSCheck: check}, []string{"has not added the records yet. The next DNS check is at 2027-01-02", "authd check"}},
		{api.Domain{State: api.DomainPending, Mode: api.ModeCNAME, RegisteredDomain: "example"}, []string{"did not finish", "--preflight cname"}},
		{api.Domain{State: api.DomainDegraded, DNSCheck: check}, []string{"DNS records are missing", "next DNS check"}},
		{api.Domain{State: api.DomainDegraded, Unresolvable: true}, []string{"name servers are unreachable"}},
		{api.Domain{State: api.DomainRecordsLost}, []string{"no longer signed"}},
		{api.Domain{State: api.DomainDeleting, DeleteAt: &deleteAt}, []string{"restored until 2027-01-03"}},
		{api.Domain{State: api.DomainVerified, Records: []api.Record{
			{Name: "a1._domainkey.customer.example", Status: api.RecordMissing, Advice: "Add a CNAME record."},
			{Name: "a2._domainkey.customer.example", Status: api.RecordFound},
		}, DNSWarnings: []string{"no DMARC"}}, []string{"a1._domainkey.customer.example: missing: Add a CNAME record.", "note: no DMARC"}},
	} {
		tt.domain.Domain = "customer.example"
		var b strings.Builder
		printDomain(&b, &tt.domain, nil)
		for _, want := range tt.want {
			if !strings.Contains(b.String(), want) {
				t.Errorf("printDomain in state %s printed:\n%s\nwant output with %q", tt.domain.State, b.String(), want)
			}
		}
		if strings.Contains(b.String(), "a2._domainkey.customer.example: ") {
			t.Errorf("printDomain printed:\n%s\nwant no advice for a2, whose record was found", b.String())
		}
	}
}

func TestPrintDomainMentionsPastedKeyRecord(t *testing.T) {
	due := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	d := api.Domain{Domain: "customer.example", ID: "abc", Mode: api.ModeCNAME, State: api.DomainVerified, Records: []api.Record{
		{Name: "a1._domainkey.customer.example", Type: "CNAME", Value: "alias.test.", Status: api.RecordFound, TXTKey: "v=DKIM1; p=AAAA"},
		{Name: "a2._domainkey.customer.example", Type: "CNAME", Status: api.RecordMissing},
	}, RecordNeededForNextKey: &api.NeededRecord{CandidateNames: []string{"a2._domainkey.customer.example"}, RotationDueAt: &due}}
	var out strings.Builder
	printDomain(&out, &d, nil)
	if text := out.String(); !strings.Contains(text, "adds the DNS record a2._domainkey.customer.example. The rotation is due at 2027-01-02") ||
		!strings.Contains(text, "v=DKIM1") {
		t.Errorf("printDomain printed:\n%s\nwant the needed record with its due date, and the pasted key", text)
	}
}
