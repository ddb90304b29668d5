package dnscheck

import (
	"strings"
	"testing"

	"authd/cluster/state/health"
	"authd/zone"
)

func TestFromNamesGetTheirOwnDMARCLookup(t *testing.T) {
	const relaxed, strict = "v=DMARC1; p=reject", "v=DMARC1; p=reject; adkim=s"
	st, d := newTestDomain(t)
	d.Name = parseNameOrEmpty("send.eu.customer.test")
	d.RegisteredDomain = parseNameOrEmpty("customer.test")
	d.FromNames = []zone.Name{d.RegisteredDomain, d.Name.Parent(), d.Name, childName(d.Name, "news")}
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
		c := newChecker(txtProber{"_dmarc.customer.test": {tt.top}, "_dmarc.eu.customer.test": {tt.eu}, "_dmarc.send.eu.customer.test": {tt.send}}, st, d)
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
