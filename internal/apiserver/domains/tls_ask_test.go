package domains_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state/health"
)

func TestTLSAskAllowsOnlyTrackingHosts(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.ObserveRecords(h.AddDomain("acme", "customer.example", api.ModeCNAME), health.Good)
	for domain, want := range map[string]int{
		"links.customer.example":           http.StatusOK,
		"LINKS.Customer.example":           http.StatusOK,
		"links.customer.example.":          http.StatusOK,
		"www.links.customer.example":       http.StatusForbidden,
		"customer.example":                 http.StatusForbidden,
		"links.stranger.example":           http.StatusForbidden,
		"192.0.2.1":                        http.StatusForbidden, // a browser that sends no SNI
		"*.customer.example":               http.StatusForbidden,
		"a b":                              http.StatusForbidden,
		strings.Repeat("a.", 300) + "test": http.StatusForbidden,
	} {
		a := h.DoAs("tls_proxy", "GET", "/v1/tls/certificate-allowed?domain="+url.QueryEscape(domain), "")
		if a.Code != want || want != http.StatusOK && a.Problem.Field != "domain" {
			t.Errorf("GET /v1/tls/certificate-allowed for %q = %d %s, want %d", domain, a.Code, a.Body, want)
		}
	}
	for _, query := range []string{"", "?domain=",
		"?host=links.customer.example", "?domain=" + strings.Repeat("a", 2000)} {
		if a := h.DoAs("tls_proxy", "GET", "/v1/tls/certificate-allowed"+query, ""); a.Code/100 != 4 {
			t.Errorf("GET /v1/tls/certificate-allowed%.40s = %d %s, want 4xx", query, a.Code, a.Body)
		}
	}
}

// One A record is enough to point a name at a web server, so it must not be enough to obtain a
// certificate.
func TestTLSAskRequiresVerificationAndQuota(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	ask := func(domain string) servertest.Response {
		return h.DoAs("tls_proxy", "GET", "/v1/tls/certificate-allowed?domain="+domain, "")
	}
	claim := h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.ObserveRecords(claim, health.Bad, health.Bad, health.Bad, health.Bad, health.Good)
	if a := ask("links.customer.example"); a.Code != http.StatusForbidden {
		t.Errorf("tracking host of an unproven domain = %d %s, want 403", a.Code, a.Body)
	}
	for n := range 51 {
		name := fmt.Sprintf("n%d.customer.example", n)
		h.AddDomain("acme", name, api.ModeCNAME)
		h.ObserveAllRecords(name, "acme")
		a := ask("links." + name)
		overQuota := n == 50
		if (a.Code == http.StatusOK) == overQuota {
			t.Errorf("host %d below one registered domain = %d %s, want 200 only for the first 50", n+1, a.Code, a.Body)
		}
		asksToWait := a.Problem.Code == api.CodeTooEarly && a.Problem.RetryAt != nil
		if overQuota && !asksToWait {
			t.Errorf("host %d below one registered domain = %d %s, want too_early with a time", n+1, a.Code, a.Body)
		}
	}
	h.AdvanceTime(7*24*time.Hour + time.Hour)
	if a := ask("links.n50.customer.example"); a.Code != http.StatusOK {
		t.Errorf("host 51 a week later = %d %s, want 200", a.Code, a.Body)
	}
}

func TestPoolStoresAndValidatesCAA(t *testing.T) {
	h := newFixture(t)
	p := servertest.Decode[api.Pool](h,
		h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"tracking":["192.0.2.80"],"caa":["letsencrypt.org"]}`))
	if len(p.CAA) != 1 || p.CAA[0] != "letsencrypt.org" {
		t.Errorf("CAA = %q, want letsencrypt.org", p.CAA)
	}
	a := h.Do("PATCH", "/v1/pools/default", `{"caa":["ca.example","0 issue \"ca.example\""]}`)
	if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "caa[1]" {
		t.Errorf("PATCH with a whole CAA record as an issuer = %d %s, want 422 for field caa[1]", a.Code, a.Body)
	}
}
