package dnscheck

import (
	"context"
	"strings"
	"testing"

	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

func TestFromNamesGetTheirOwnDMARCLookup(t *testing.T) {
	const relaxed, strict = "v=DMARC1; p=reject", "v=DMARC1; p=reject; adkim=s"
	st, d := newTestDomain(t)
	d.Name = parseNameOrEmpty("send.eu.customer.test")
	d.RegisteredDomain = parseNameOrEmpty("customer.test")
	d.FromNames = []dnsdata.Name{d.RegisteredDomain, d.Name.Parent(), d.Name, childName(d.Name, "news")}
	for _, tt := range []struct{ top, eu, send, unaligned string }{
		{relaxed, "-", "-", ""},
		{strict, "-", "-", "customer eu news"},
		{strict, relaxed, "-", "customer news"},
		{relaxed, strict, strict, "eu"},
		{relaxed, relaxed + "; psd=n", "-", "customer"},
		{relaxed, strict + "; psd=y", "-", "customer eu news"},
		{"-", "-", strict, "news"},
		{"unknown", "-", "-", "customer eu news"},
		{strict, "-", "unknown", "customer eu news"},
	} {
		c := newChecker(txtProber{
			"_dmarc.customer.test":         {tt.top},
			"_dmarc.eu.customer.test":      {tt.eu},
			"_dmarc.send.eu.customer.test": {tt.send},
		}, st, d)
		var got []string
		for _, f := range c.checkFromNames(t.Context()) {
			if f.Result != health.Good {
				i, _ := f.Subject.FromIndex()
				got = append(got, d.FromNames[i].FirstLabel())
			}
		}
		if strings.Join(got, " ") != tt.unaligned {
			t.Errorf("%+v: the unaligned names are %q", tt, got)
		}
	}
}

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
