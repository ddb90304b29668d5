package setup_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/web/domainconnect"
	"authd/internal/web/domainconnect/domainconnecttest"
	"authd/internal/web/snippet"
	"authd/state"
	"authd/state/health"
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
	// The provider looks up the platform's key in the records that authd serves.
	lookupKey := func(name string) (texts []string) {
		for _, r := range h.servedRecords("p-dns.test") {
			if r.Name == name && r.Type == "TXT" {
				for _, v := range r.Values {
					texts = append(texts, strings.Trim(v, `"`))
				}
			}
		}
		return texts
	}
	p.FakeProvider = &domainconnect.FakeProvider{
		Name: "Example DNS", URL: s.URL, Zone: "customer.example",
		LookupTemplate: func(_ context.Context, path string) (api.DomainConnectTemplate, bool) {
			return p.template, strings.HasSuffix(path, "/"+p.template.ProviderID+"/services/"+p.template.ServiceID)
		},
		CheckSignature: func(t api.DomainConnectTemplate, query string) error {
			return domainconnecttest.CheckSignature(t, query, lookupKey)
		},
		AddRecords: func(records []api.Record) error {
			p.addedRecords = append(p.addedRecords, records...)
			return nil
		},
	}
	return p
}

// servedRecords returns the records served for a platform zone, with full names and no trailing
// dot.
func (h *fixture) servedRecords(apex string) (records []api.RRset) {
	for _, r := range servertest.Decode[api.RecordList](h,
		h.MustDo(http.StatusOK, "GET", "/v1/records/"+apex+"?include_generated=true", "")).Items {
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
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		d := h.AddDomain("acme", "send.customer.example", mode)
		h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`)
		if link := h.oneClickURL(d); link != "" {
			t.Errorf("%s: one-click URL = %s, want none because the template is unknown", mode, link)
		}
		p.template = h.getTemplate(d)
		before := h.oneClickURL(d)
		h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`) // keeps the key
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
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`)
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
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`)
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
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`)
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
	p.template = h.getTemplate(h.AddDomainWithSetupLink("globex", "customer.example", api.ModeCNAME))
	servertest.Eventually(t, "another tenant's one-click URL", func() bool { return h.GetSetup().OneClickURL != "" })
}

// The first page that a customer opens must already have the one-click URL. The URL reappears
// whenever records are missing.
func TestSetupPageOffersOneClick(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	p := h.startDNSProvider()
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings",
		`{"name":"Acme","color":"#1d56c9","setup_base_url":"https://setup.acme.example"}`)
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
	u, err := url.Parse(oneClickURL())
	if err != nil || u.Query().Get("redirect_uri") != "https://setup.acme.example/s/"+secret+"/back?language=de" {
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

func TestClearingProviderDeletesDomainConnectKey(t *testing.T) {
	h := newFixture(t)
	set := func(status int, provider string) (published []string) {
		h.MustDo(status, "PATCH", "/v1/settings", `{"domain_connect_provider":"`+provider+`"}`)
		for _, r := range h.servedRecords("p-dns.test") {
			if strings.HasPrefix(r.Name, "_dck") {
				published = append(published, r.Name)
			}
		}
		if _, stored := h.State().Nodes().Secret(state.DomainConnectSecretName); stored != (published != nil) {
			t.Errorf("with provider %q, key stored = %t, but published at %q", provider, stored, published)
		}
		return published
	}
	first := set(http.StatusOK, "Acme.example")
	cleared := set(http.StatusOK, "")
	second := set(http.StatusOK, "acme.example")
	if len(first) != 1 || cleared != nil || len(second) != 1 {
		t.Fatalf("published keys = %q, %q and %q, want one, none and one", first, cleared, second)
	}
	if first[0] == second[0] {
		t.Fatalf("the deleted key %q was published again", first[0])
	}
	for _, bad := range []string{"acme", "a b.example", strings.Repeat("a", 60) + ".example"} {
		set(http.StatusUnprocessableEntity, bad)
	}
	overwrite := servertest.RecordPatch(second[0]+"./TXT", `{"values":["x"]}`)
	h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/records/p-dns.test", overwrite)
}

func TestRejectedSettingsChangeNothing(t *testing.T) {
	h := newFixture(t)
	before := h.EncodedState()
	h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/settings", `{"name":"Acme","storage_version_pinned":true,
		"domain_connect_provider":"acme.example","dmarc_report_host":"elsewhere.example"}`)
	if !slices.Equal(h.EncodedState(), before) {
		t.Error("a rejected request changed the state")
	}
}

// New records must not be offered without a warning about the existing ones that they would break.
func TestConflictsStopOneClickAndAppearInSnippets(t *testing.T) {
	type dns = *servertest.FakeCustomerDNS
	wildcardMX := func(d dns) { d.MX = servertest.MustName("mail.customer.example") }
	silence := func(d dns) { d.Err = errors.New("no server answers") }
	nameInUse := func(d dns) {
		lookup := d.TXT
		others := map[string][]string{"k1._domainkey.shop.customer.example": {"another service"}}
		d.TXT = func(name string) []string { return append(lookup(name), others[name]...) }
	}
	for _, c := range []struct {
		mode    api.DomainMode
		change  func(dns)
		warning string
	}{
		{api.ModeCNAME, func(dns) {}, ""},
		{api.ModeDelegated, func(dns) {}, ""},
		{api.ModeCNAME, wildcardMX, "*.shop MX 10 mail.customer.example."},
		{api.ModeDelegated, wildcardMX, "People receive mail at shop.customer.example"},
		{api.ModeCNAME, silence, "could not check whether shop.customer.example relies"},
		{api.ModeDelegated, silence, "We cannot see whether there are more names below shop.customer.example"},
		{api.ModeDelegated, func(d dns) { d.NS = append(d.NS, servertest.MustName("ns1.other.example")) },
			"Other name servers answer for shop.customer.example"},
		{api.ModeCNAME, nameInUse, "Something else uses the name"},
	} {
		h := newFixture(t)
		p := h.startDNSProvider()
		h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`)
		c.change(h.DNS)
		d := h.AddDomainWithSetupLink("acme", "shop.customer.example", c.mode)
		p.template = h.getTemplate(d)
		s := h.GetSetup()
		if (s.OneClickURL == "") != (c.warning != "") {
			t.Errorf("%s, %q: one-click URL = %q, want one only without a warning", c.mode, c.warning, s.OneClickURL)
		}
		for _, format := range snippet.Formats {
			text, err := snippet.Render(s, format, snippet.Options{})
			if err != nil || !strings.Contains(text, c.warning) {
				t.Errorf("%s: Render(%s) = %q, %v, want %q", c.mode, format, text, err, c.warning)
			}
			for _, r := range s.Domain.Records {
				if s.Domain.ProblemOf(r).Code == "name_in_use" &&
					strings.Contains(text, strings.TrimSuffix(r.Value, ".")) {
					t.Errorf("Render(%s) = %q, want no record at %s, which is in use", format, text, r.Name)
				}
			}
		}
	}
}
