package domains_test

import (
	"net/http"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// Receivers do not send reports to a platform host that does not accept them.
func TestDMARCPolicyRejectsUnknownPlatformReportHost(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("in/MX", `{"values":["10 mx.p-dns.test."],"ttl":300}`))
	d := h.AddDomain("acme", "send.customer.example", api.ModeCNAME)
	for policy, status := range map[string]int{
		"v=DMARC1; p=none; rua=mailto:a@shop.apps.p-dns.test":                           http.StatusUnprocessableEntity,
		"v=DMARC1; p=none; rua=mailto:a@customer.example; ruf=mailto:a@Shop.P-DNS.test": http.StatusUnprocessableEntity,
		"v=DMARC1; p=none; rua=mailto:a@in.p-dns.test,mailto:b@in.p-dns.test":           http.StatusOK,
		"v=DMARC1; p=none; rua=mailto:a@customer.example":                               http.StatusOK,
		"": http.StatusOK,
	} {
		a := h.Do("PATCH", "/v1/domains/"+d.ID, `{"dmarc_policy":"`+policy+`"}`)
		if a.Code != status || status != http.StatusOK && a.Problem.Field != "dmarc_policy" {
			t.Errorf("PATCH with policy %q = %d %s, want %d", policy, a.Code, a.Body, status)
		}
	}
	a := h.Import(`{"tenant":"acme","domain":"other.example","mode":"cname","dmarc_policy":"v=DMARC1; p=none; rua=mailto:a@shop.p-dns.test"}`)
	if a.Problem == nil || a.Problem.Field != "dmarc_policy" {
		t.Errorf("adding a domain with an unknown report host = %+v, want a rejection of dmarc_policy", a)
	}
}
