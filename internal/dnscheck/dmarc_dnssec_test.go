package dnscheck

import (
	"context"
	"strings"
	"testing"

	"authd/cluster/state/health"
	"authd/zone"
)

// A bogusNameProber is a txtProber in which one name fails DNSSEC validation.
type bogusNameProber struct {
	txtProber
	host string
}

// IsBogus implements Prober.
func (p bogusNameProber) IsBogus(_ context.Context, q zone.Question) (bool, error) {
	return q.Name.Host() == p.host, nil
}

func TestBogusDMARCRecordIsNoted(t *testing.T) {
	st, d := newTestDomain(t)
	dns := txtProber{"_dmarc.customer.test": {"CNAME policy.test", "v=DMARC1; p=reject"}}
	for _, host := range []string{"", "_dmarc.customer.test", "policy.test"} {
		c := newChecker(bogusNameProber{dns, host}, st, d)
		c.records = make([]record, 1)
		c.records[0].Subject = health.KeyRecord(0)
		c.records[0].status = statusFound
		c.checkDMARC(t.Context(), d.Name)
		if got := joinNoteTexts(c.tips); strings.Contains(got, "DNSSEC is broken for "+host) != (host != "") {
			t.Errorf("bogus name %q: notes = %q, want a tip about exactly that name", host, got)
		}
	}
}
