package setup_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state/health"
	"authd/internal/apiserver/servertest"
	"authd/internal/domainconnect"
)

// A fakeDNSProvider is the fake DNS provider of customer.example. It supports one template.
type fakeDNSProvider struct {
	*domainconnect.FakeProvider
	template     api.DomainConnectTemplate
	addedRecords []api.Record
}

func (h *fixture) startDNSProvider() *fakeDNSProvider {
	h.Handler.Setup().LimitProviderQueries(16, time.Minute)
	p := &fakeDNSProvider{}
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { p.ServeHTTP(w, r) }))
	h.Cleanup(s.Close)
	h.DNS.TXT = func(name string) []string {
		if name == "_domainconnect.customer.example" {
			return []string{strings.TrimPrefix(s.URL, "http://")}
		}
		return nil
	}
	p.FakeProvider = &domainconnect.FakeProvider{
		Name: "Example DNS", URL: s.URL, Zone: "customer.example",
		LookupTemplate: func(_ context.Context, path string) (api.DomainConnectTemplate, bool) {
			return p.template, strings.HasSuffix(path, "/"+p.template.ProviderID+"/services/"+p.template.ServiceID)
		},
		// The provider looks up the platform's key in the records that authd serves.
		LookupTXT: func(_ context.Context, name string) (texts []string, err error) {
			for _, r := range h.servedRecords("p-dns.test") {
				if r.Name == name && r.Type == "TXT" {
					for _, v := range r.Values {
						texts = append(texts, strings.Trim(v, `"`))
					}
				}
			}
			return texts, nil
		},
		AddRecords: func(records []api.Record) error { p.addedRecords = append(p.addedRecords, records...); return nil },
	}
	return p
}

// servedRecords returns the records served for a platform zone, with full names and no trailing
// dot.
func (h *fixture) servedRecords(apex string) (records []api.RRset) {
	for _, r := range servertest.Decode[api.RecordList](h, h.MustDo(http.StatusOK, "GET", "/v1/records/"+apex+"?include_generated=true", "")).Items {
		r.Name = strings.TrimSuffix(r.Name, ".")
		records = append(records, r)
	}
	return records
}

func (h *fixture) getTemplate(d api.Domain) api.DomainConnectTemplate {
	return *h.GetDetails(d.ID).DomainConnectTemplate
}

// oneClickURL returns the URL on d's setup page, once the provider's last answer has expired.
func (h *fixture) oneClickURL(d api.Domain) string {
	h.AdvanceTime(time.Hour)
	return servertest.Decode[api.Setup](h, h.RequestSetup(h.AddSetupLink(d.ID))).OneClickURL
}

func TestOneClickAddsRecords(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	p := h.startDNSProvider()
	for i, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		d := h.AddDomain("acme", "send.customer.example", mode)
		h.MustDo(map[int]int{0: http.StatusNotFound, 1: http.StatusOK}[i], "GET", "/v1/domain-connect", "")
		h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`)
		if link := h.oneClickURL(d); link != "" {
			t.Errorf("%s: one-click URL = %s, want none because the template is unknown", mode, link)
		}
		p.template = h.getTemplate(d)
		before := h.oneClickURL(d)
		h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`) // rotate the key
		for _, link := range []string{before, h.oneClickURL(d)} {
			p.addedRecords = nil
			r, err := http.PostForm(link, url.Values{"agree": {"yes"}})
			if err == nil {
				r.Body.Close()
			}
			var got, want []string
			for _, r := range p.addedRecords {
				got = append(got, fmt.Sprint(r.Name, r.Type, r.Value))
			}
			for _, r := range d.Records {
				want = append(want, fmt.Sprint(r.Name, r.Type, r.Value))
			}
			if !slices.Equal(got, want) || len(want) < 2 {
				t.Errorf("%s: %s added records %q, want %q", mode, link, got, want)
			}
		}
	}
}

// The customer's DNS names the provider's address. The error from contacting it could reveal the
// nodes' network, so it must appear only in the log.
func TestOneClickHidesProviderErrors(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.startDNSProvider()
	h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	const host = "127.0.0.1:1"
	h.DNS.TXT = func(name string) []string {
		return map[string][]string{"_domainconnect.customer.example": {host}}[name]
	}
	body := h.RequestSetup(h.AddSetupLink(d.ID)).Body.String()
	if strings.Contains(body, host) || !strings.Contains(h.LogBuffer.String(), host) {
		t.Errorf("page = %s, log = %s, want %s only in the log", body, h.LogBuffer, host)
	}
}

// The provider would delete the customer's record to make room for the CNAME.
func TestOneClickIsNotOfferedForNameInUse(t *testing.T) {
	h := newFixture(t)
	p := h.startDNSProvider()
	h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`)
	d := h.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME)
	p.template = h.getTemplate(d)
	servertest.Eventually(t, "the one-click URL", func() bool { return h.GetSetup().OneClickURL != "" })
	h.DNS.TXT = func(name string) []string { return map[string][]string{"links.customer.example": {"text"}}[name] }
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
	if s := h.GetSetup(); s.OneClickURL != "" || !s.Domain.HasProblem("name_in_use") {
		t.Errorf("one-click URL = %q with %+v, want none, because of name_in_use", s.OneClickURL, s.Domain.Problems)
	}
}

func TestSlowTenantDoesNotStarveOneClick(t *testing.T) {
	h := newFixture(t)
	p := h.startDNSProvider()
	h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`)
	lookup := h.DNS.TXT
	h.DNS.TXT = func(name string) []string {
		if strings.HasPrefix(name, "_domainconnect.slow") {
			<-t.Context().Done()
		}
		return lookup(name)
	}
	const limit = 16
	h.Handler.Setup().LimitProviderQueries(limit, time.Millisecond)
	for i := range limit + 4 {
		h.AddDomainWithSetupLink("acme", fmt.Sprintf("slow%d.example", i), api.ModeCNAME)
		h.GetSetup()
	}
	p.template = *h.GetDetails(h.AddDomain("acme", "send.globex.example", api.ModeDelegated).ID).DomainConnectTemplate
	servertest.Eventually(t, "another tenant's one-click URL", func() bool { return h.GetSetup().OneClickURL != "" })
}

func TestDomainConnectKeyRotationKeepsPreviousKey(t *testing.T) {
	h := newFixture(t)
	for i := range 4 {
		got := servertest.Decode[api.DomainConnectSettings](h, h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider_id":"Acme.example"}`))
		if got.ProviderID != "acme.example" || got.PublicKeyDNSName != fmt.Sprintf("_dck%d.p-dns.test", i+1) {
			t.Errorf("settings = %+v, want provider acme.example with key _dck%d", got, i+1)
		}
		var names []string
		for _, r := range h.servedRecords("p-dns.test") {
			if strings.HasPrefix(r.Name, "_dck") {
				names = append(names, r.Name)
			}
		}
		if want := []string{fmt.Sprintf("_dck%d.p-dns.test", i), got.PublicKeyDNSName}; !slices.Equal(names, want[min(1, max(0, 1-i)):]) {
			t.Errorf("published keys = %q, want those of %q that were created", names, want)
		}
	}
	for _, bad := range []string{`{}`, `{"provider_id":""}`, `{"provider_id":"acme"}`, `{"provider_id":"a b.example"}`, `{"provider_id":"` + strings.Repeat("a", 60) + `.example"}`} {
		h.MustDo(http.StatusUnprocessableEntity, "PUT", "/v1/domain-connect", bad)
	}
	for _, role := range []string{"staff", "app", "signer"} {
		if a := h.DoAs(role, "PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`); a.Code != http.StatusForbidden {
			t.Errorf("PUT /v1/domain-connect as %s = %d, want 403", role, a.Code)
		}
	}
}

// The first page that a customer opens must already have the one-click URL. The URL reappears
// whenever records are missing.
func TestSetupPageOffersOneClick(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	p := h.startDNSProvider()
	h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance", `{"name":"Acme","color":"#1d56c9","setup_base_url":"https://setup.acme.example"}`)
	p.template = *h.GetDetails(h.AddDomain("acme", "send.globex.example", api.ModeDelegated).ID).DomainConnectTemplate
	if p.template.ProviderName != "Acme" || p.template.SyncRedirectDomain != "setup.acme.example" {
		t.Errorf("template = %+v, want provider name Acme and redirect domain setup.acme.example", p.template)
	}
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	secret := h.AddSetupLink(d.ID)
	oneClickURL := func() string {
		t.Helper()
		r := httptest.NewRequest(http.MethodGet, "/v1/setup", nil)
		r.Header.Set("Authorization", "Bearer "+secret)
		r.Header.Set("Accept-Language", "de-AT, en;q=0.5")
		return servertest.Decode[api.Setup](h, h.Send(r)).OneClickURL
	}
	if u, err := url.Parse(oneClickURL()); err != nil || u.Query().Get("redirect_uri") != "https://setup.acme.example/s/"+secret+"/back?language=de" {
		t.Errorf("one-click URL = %s, %v, want a redirect back to the page in German", u, err)
	}
	for _, c := range []struct {
		name    string
		status  health.Result
		offered bool
	}{
		{"records found", health.Good, false},
		{"records deleted", health.Bad, true},
		{"records found again", health.Good, false},
	} {
		h.ObserveRecords(d, c.status)
		if offered := oneClickURL() != ""; offered != c.offered {
			t.Errorf("%s: one-click offered = %t, want %t", c.name, offered, c.offered)
		}
	}
}

// These requests propose several commands. If one is rejected, the others must not be applied.
func TestRejectedMultiCommandRequestChangesNothing(t *testing.T) {
	h := newFixture(t)
	h.Do("PATCH", "/v1/records/p-dns.test", servertest.RecordPatch("_dck1/CNAME", `{"ttl":300,"values":["elsewhere.example."]}`))
	for _, r := range [][3]string{
		{"PUT", "/v1/domain-connect", `{"provider_id":"acme.example"}`},
		{"PATCH", "/v1/cluster/settings", `{"brand_label":"a b","storage_version_pinned":true}`},
		{"POST", "/v1/tenants", `{"id":"new","name":"a\u0007"}`},
	} {
		before := h.State().Index()
		if a := h.Do(r[0], r[1], r[2]); a.Code/100 != 4 || h.State().Index() != before {
			t.Errorf("%s %s = %d %s with applied index %d, want 4xx and index %d", r[0], r[1], a.Code, a.Body, h.State().Index(), before)
		}
	}
}
