package setup_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"image"
	"image/png"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/setup"
	"authd/internal/web/logo"
	"authd/internal/web/snippet"
	"authd/state"
	"authd/zone/dnsdata"
)

// The registry answers for a mistyped domain. Its zone must not be taken for the customer's.
func TestSetupOfUnregisteredDomain(t *testing.T) {
	h := newFixture(t)
	for _, tt := range []struct {
		name, registry, want string
		mode                 api.DomainMode
	}{
		{"shpo.example", "example", "shpo.example", api.ModeCNAME},
		{"send.sohp.example", "example", "sohp.example", api.ModeDelegated},
		{"shop.test", ".", "shop.test", api.ModeCNAME},
	} {
		h.DNS.Zone = servertest.MustName(tt.registry)
		d := h.AddDomainWithSetupLink("acme", tt.name, tt.mode)
		h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
		if s := h.GetSetup(); s.Zone != tt.want || s.FromDomain != tt.want {
			t.Errorf("%s: zone = %q, From domain = %q, want %q for both", tt.name, s.Zone, s.FromDomain, tt.want)
		}
	}
}

func TestSetupShowsAccountZoneAndProvider(t *testing.T) {
	h := newFixture(t)
	h.DNS.RespondingServer = "ns1.dns-parking.com"
	d := h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
	s := h.GetSetup()
	if s.TenantName != "Acme" || s.FromDomain != "customer.example" || s.Zone != "customer.example" {
		t.Errorf("setup = %+v, want Acme sending as customer.example, from that zone", s)
	}
	if !slices.Equal(s.AvailableModes, []api.DomainMode{api.ModeDelegated, api.ModeCNAME}) {
		t.Errorf("setup = %+v, want both modes", s)
	}
	if len(s.Domain.Keys) > 0 || s.Domain.Pool != "" {
		t.Errorf("setup = %+v, want no keys or pool", s)
	}
	h.AdvanceTime(time.Minute)
	h.GetSetup()
	if id, _ := state.ParseID(d.ID); !slices.Contains(h.RequestedDNSChecks, id) {
		t.Error("opening the page did not request a DNS check")
	}
	numRequested := len(h.RequestedDNSChecks)
	for range 5 {
		s = h.GetSetup()
	}
	if len(h.RequestedDNSChecks) != numRequested {
		t.Errorf("%d DNS checks were requested after reloading the page, want still %d",
			len(h.RequestedDNSChecks), numRequested)
	}
	if s.DNSProvider != "Hostinger" || s.ProviderHints == nil {
		t.Fatalf("provider = %q with hints %+v, want Hostinger with hints", s.DNSProvider, s.ProviderHints)
	}
	if s.ProviderHints.HelpURL == "" {
		t.Errorf("hints = %+v, want a help URL", s.ProviderHints)
	}
	if s.ProviderHints.FieldLabels["CNAME"] != "Target" {
		t.Errorf("hints = %+v, want the label Target for CNAME records", s.ProviderHints)
	}
	if !s.ProviderHints.DelegationUnsupported {
		t.Errorf("hints = %+v, want delegation unsupported", s.ProviderHints)
	}
}

// An attacker with a free account can claim names and open their setup pages, so the pages must not
// reveal who is a customer. A verified domain's page does report other tenants that send from the
// same addresses, wherever their records are.
func TestSetupHidesOtherTenantsFromClaims(t *testing.T) {
	for _, c := range []struct {
		name, other string
		listed      string // by both
		overlaps    bool
	}{
		{"send.customer.example", "send.customer.example", "", true},
		{"news.customer.example", "customer.example", "", false},
		{"news.customer.example", "customer.example", "news.customer.example", true},
		{"customer.example", "news.customer.example", "", false},
		{"customer.example", "news.customer.example", "customer.example", true},
		{"news.customer.example", "send.customer.example", "", false},
		{"news.customer.example", "send.customer.example", "customer.example", true},
		{"send.customer.example", "send.globex.example", "", false},
	} {
		t.Run(c.name+" beside "+c.other, func(t *testing.T) {
			h := newFixture(t)
			list := func(domain string) {
				if c.listed != "" {
					body := `{"from_domains":["` + c.listed + `"]}`
					h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+domain+"/from-domains", body)
				}
			}
			h.AddDomainWithSetupLink("acme", c.name, api.ModeCNAME)
			list(c.name)
			before := h.GetSetup()
			h.AddDomain("globex", c.other, api.ModeCNAME)
			list(c.other)
			h.ObserveAllRecords(c.other, "globex")
			s := h.GetSetup()
			if s.UsedByOtherTenant || !slices.EqualFunc(s.Domain.Records, before.Domain.Records, func(a, b api.Record) bool { return a.Name == b.Name && a.Value == b.Value }) && c.name != c.other {
				t.Errorf("claim's page after another tenant's domain was verified:\n%+v\nwant it to reveal nothing, as before:\n%+v", s, before)
			}
			h.ObserveAllRecords(c.name, "acme")
			if s := h.GetSetup(); s.UsedByOtherTenant != c.overlaps {
				t.Errorf("UsedByOtherTenant with both verified = %t, want %t", s.UsedByOtherTenant, c.overlaps)
			}
		})
	}
}

func TestSetupHidesOperatorsProblems(t *testing.T) {
	h := newFixture(t)
	h.DNS.Blocked = true
	h.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME)
	d := h.GetSetup().Domain
	text := servertest.MustJSON(t, d)
	if d.Status != api.StatusNeedsOperator || !d.HasProblem("platform_problem") {
		t.Errorf("domain = %s, want platform_problem, for the operator", text)
	}
	if strings.Contains(text, "authd") {
		t.Errorf("domain = %s, want no commands", text)
	}
}

func TestCustomerCanChangeMode(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
	a := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"cname"}`)
	s := servertest.Decode[api.Setup](h, a)
	if a.Code != http.StatusOK || s.Domain.Mode != api.ModeCNAME {
		t.Fatalf("mode change = %d %s, want 200 with the mode cname", a.Code, a.Body)
	}
	if s.Domain.ID != d.ID || s.Domain.Records[0].Type != "CNAME" {
		t.Fatalf("mode change = %d %s, want CNAME records for the same ID", a.Code, a.Body)
	}
	if a := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"delegated"}`); a.Code != http.StatusTooManyRequests {
		t.Errorf("immediate second mode change = %d %s, want 429", a.Code, a.Body)
	}
	if a := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"cname"}`); a.Code != http.StatusOK {
		t.Errorf("setting the current mode = %d %s, want 200", a.Code, a.Body)
	}
	// A check of the new records follows the change.
	if last := h.ProposalActors[len(h.ProposalActors)-2]; last.ID != "setup-link:"+d.ID {
		t.Errorf("actor = %+v, want setup-link:%s", last, d.ID)
	}
	for body, field := range map[string]string{
		`{"mode":"txt"}`:                 "mode",
		`{}`:                             "mode",
		`{"mode":"cname","pool":"both"}`: "pool",
	} {
		a := h.DoAs("link", "PUT", "/v1/setup/mode", body)
		if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != field {
			t.Errorf("PUT %s = %d %s, want 422 for field %s", body, a.Code, a.Body, field)
		}
	}
	h.AddDomainWithSetupLink("acme", "whole.example", api.ModeCNAME)
	if s := h.GetSetup(); !slices.Equal(s.AvailableModes, []api.DomainMode{api.ModeDelegated, api.ModeCNAME}) {
		t.Errorf("modes for a registered domain = %v, want delegated and cname", s.AvailableModes)
	}
}

func TestSetupCheckVerifies(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
	check := func() api.Setup {
		t.Helper()
		a := h.DoAs("link", "POST", "/v1/setup/check", "")
		if a.Code != http.StatusOK {
			t.Fatalf("POST /v1/setup/check = %d %s, want 200", a.Code, a.Body)
		}
		return servertest.Decode[api.Setup](h, a)
	}
	if s := check(); s.Domain.State != api.DomainPending || s.Domain.Records[0].Status != api.RecordMissing {
		t.Errorf("domain without records = %+v, want it checked and pending with a missing record", s.Domain)
	}
	for _, r := range d.Records {
		h.DNS.NS = append(h.DNS.NS, servertest.MustName(r.Value))
	}
	h.SetTime(h.Now.Add(setup.MinDNSCheckInterval))
	s := check()
	if s.Domain.State != api.DomainVerified || s.Domain.Records[0].Status != api.RecordFound {
		t.Errorf("setup with all records = %+v, want it verified, with its record found", s)
	}
	if !slices.Equal(s.AvailableModes, []api.DomainMode{api.ModeDelegated}) {
		t.Errorf("setup with all records = %+v, want only the current mode", s)
	}
	h.SetTime(h.Now.Add(setup.MinDNSCheckInterval))
	h.DNS.Err = fmt.Errorf("time-out")
	if s := check(); s.Domain.State != api.DomainVerified {
		t.Errorf("domain after a check without answers = %+v, want it still verified", s.Domain)
	}
}

// One NS record or two CNAMEs are enough to verify a domain, but the page must keep asking for the rest.
// The customer presses "Check now", saves the records, and presses it again. A browser without
// scripts gives up its request at each further press.
func TestEarlyCheckWaitsForItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFixture(t)
		d := h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
		press := func(ctx context.Context) {
			r := httptest.NewRequestWithContext(ctx, "POST", "/v1/setup/check", nil)
			r.Header.Set("Authorization", "Bearer "+h.Tokens["link"])
			h.Handler.ServeHTTP(httptest.NewRecorder(), r)
		}
		start := time.Now()
		press(t.Context())
		for _, r := range d.Records {
			h.DNS.NS = append(h.DNS.NS, servertest.MustName(r.Value))
		}
		ctx, hangUp := context.WithCancel(t.Context())
		var second sync.WaitGroup
		second.Go(func() { press(ctx) })
		synctest.Wait()
		hangUp()
		press(t.Context())
		if got := h.GetSetup().Domain.State; got != api.DomainPending || time.Since(start) != 0 {
			t.Errorf("the third press returns after %s with a %s domain, want no wait and no check", time.Since(start), got)
		}
		second.Wait()
		if got := h.GetSetup().Domain.State; got != api.DomainVerified || time.Since(start) != setup.MinDNSCheckInterval {
			t.Errorf("the domain is %s after %s, want verified after %s", got, time.Since(start), setup.MinDNSCheckInterval)
		}
	})
}

func TestSetupIncompleteUntilAllRecordsFound(t *testing.T) {
	for _, c := range []struct {
		mode          api.DomainMode
		count, enough int // numbers of records
	}{{api.ModeDelegated, 2, 1}, {api.ModeCNAME, 5, 2}} {
		t.Run(string(c.mode), func(t *testing.T) {
			h := newFixture(t)
			records := h.AddDomainWithSetupLink("acme", "send.customer.example", c.mode).Records
			if len(records) != c.count {
				t.Fatalf("records = %+v, want %d", records, c.count)
			}
			h.DNS.CNAMEs = map[string]string{}
			for i, r := range records {
				if c.mode == api.ModeCNAME {
					h.DNS.CNAMEs[r.Name] = r.Value
				} else {
					h.DNS.NS = append(h.DNS.NS, servertest.MustName(r.Value))
				}
				h.AdvanceTime(setup.MinDNSCheckInterval)
				checked := servertest.Decode[api.Setup](h, h.DoAs("link", "POST", "/v1/setup/check", ""))
				h.RunKeyJobs()
				for source, s := range map[string]api.Setup{"the check": checked, "the page after it": h.GetSetup()} {
					found := 0
					for _, r := range s.Domain.Records {
						if r.Status == api.RecordFound {
							found++
						}
					}
					if (s.Domain.State == api.DomainVerified) != (i+1 >= c.enough) {
						t.Errorf("%s with %d of %d records = %+v, want it verified with %d",
							source, i+1, len(records), s.Domain, c.enough)
					}
					if found != i+1 {
						t.Errorf("%s with %d of %d records = %+v, want those records found",
							source, i+1, len(records), s.Domain)
					}
					if (s.Domain.Status == api.StatusReady) != (found == len(records)) {
						t.Errorf("%s with %d of %d records = %+v, want it ready only with all",
							source, i+1, len(records), s.Domain)
					}
				}
			}
		})
	}
}

// Customers must get the same instructions from the page and from the platform's staff.
func TestSnippetMatchesSetupPage(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		h := newFixture(t)
		h.DNS.RespondingServer = "ns1.gandi.net"
		d := h.AddDomainWithSetupLink("acme", "send.customer.example", mode)
		if got := h.GetSetup().FromDomain; mode == api.ModeCNAME && got != d.Name {
			t.Errorf("From domain before an admin lists the parent = %s, want %s", got, d.Name)
		}
		h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+d.ID+"/from-domains", `{"from_domains":["customer.example"]}`)
		want, err := snippet.Render(h.GetSetup(), "text", snippet.Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := h.Snippet(d.ID, "text"); got != want || !strings.Contains(got, "send mail as customer.example\n") {
			t.Errorf("%s: snippet =\n%s\nwant the page's instructions for customer.example:\n%s", mode, got, want)
		}
	}
}

// Customers copy values out of the advice, so they must have the form that the provider expects.
func TestAdviceTrailingDotDependsOnProvider(t *testing.T) {
	for server, dot := range map[string]bool{"ns1.gandi.net": true, "ns1.dns-parking.com": false} {
		h := newFixture(t)
		h.DNS.RespondingServer = server
		h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
		s := servertest.Decode[api.Setup](h, h.DoAs("link", "POST", "/v1/setup/check", ""))
		for _, r := range s.Domain.Records {
			remedy := s.Domain.ProblemOf(r).Remedy
			if strings.HasSuffix(remedy, r.Value) != dot || s.NeedsTrailingDot != dot {
				t.Errorf("%s: NeedsTrailingDot = %t with advice %q, want trailing dot = %t in both",
					server, s.NeedsTrailingDot, remedy, dot)
			}
		}
	}
}

func TestAppearanceIsValidated(t *testing.T) {
	h := newFixture(t)
	if a := servertest.Decode[api.Appearance](h, h.Do("GET", "/v1/settings", "")); a.Name != "K" ||
		a.Color != "#1d56c9" {
		t.Errorf("default appearance = %+v, want name K and color %s", a, "#1d56c9")
	}
	svg := `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 9 9">` + strings.Repeat(" ", 38_000) + `</svg>`
	hugeLogo := logo.SVGPrefix + base64.StdEncoding.EncodeToString([]byte(svg))
	logo := func(width, height int) string {
		var b bytes.Buffer
		if err := png.Encode(&b, image.NewGray(image.Rect(0, 0, width, height))); err != nil {
			t.Fatal(err)
		}
		return logo.PNGPrefix + base64.StdEncoding.EncodeToString(b.Bytes())
	}
	good := api.Appearance{
		Name:            "Acmé",
		Color:           "#1d56c9",
		Logo:            logo(64, 64),
		HomeURL:         "https://acme.example/",
		ReturnURL:       "https://app.acme.example/mail?x=1",
		HelpContact:     "help@acme.example",
		Tagline:         "It is yours.",
		TaglineLanguage: "en",
		SetupBaseURL:    "https://setup.acme.example/",
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", servertest.MustJSON(t, good))
	got := servertest.Decode[api.Appearance](h, h.Do("GET", "/v1/settings", ""))
	good.SetupBaseURL = "https://setup.acme.example"
	if got != good {
		t.Errorf("appearance = %+v, want %+v", got, good)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"tagline":""}`) // a client may know only some fields
	got = servertest.Decode[api.Appearance](h, h.Do("GET", "/v1/settings", ""))
	good.Tagline, good.TaglineLanguage = "", ""
	if got != good {
		t.Errorf("appearance after removing the tagline = %+v, want %+v", got, good)
	}
	h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/settings", `{"tagline_language":"de"}`)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	link := servertest.Decode[map[string]any](h,
		h.MustDo(http.StatusCreated, "POST", "/v1/domains/"+d.ID+"/setup-links", `{}`))
	if url := link["url"].(string); url != "https://setup.acme.example/s/"+link["secret"].(string) {
		t.Errorf("link URL = %s, want https://setup.acme.example/s/ and the secret", url)
	}
	for _, bad := range []struct {
		field  string
		change func(*api.Appearance)
	}{
		{"name", func(a *api.Appearance) { a.Name = " " }},
		{"name", func(a *api.Appearance) { a.Name = "a\nb" }},
		{"color", func(a *api.Appearance) { a.Color = "red" }},
		{"color", func(a *api.Appearance) { a.Color = "#1d56c9;}" }},
		{"home_url", func(a *api.Appearance) { a.HomeURL = "javascript:alert(1)" }},
		{"home_url", func(a *api.Appearance) { a.HomeURL = "http://acme.example/" }},
		{"return_url", func(a *api.Appearance) { a.ReturnURL = "https://user@acme.example/" }},
		{"return_url", func(a *api.Appearance) { a.ReturnURL = "//acme.example/" }},
		{"help_contact", func(a *api.Appearance) { a.HelpContact = "help@acme.example?bcc=x@y.example" }},
		{"help_contact", func(a *api.Appearance) { a.HelpContact = "ask us" }},
		{"setup_base_url", func(a *api.Appearance) { a.SetupBaseURL = "https://acme.example/setup" }},
		{"setup_base_url", func(a *api.Appearance) { a.SetupBaseURL = "acme.example" }},
		{"tagline_language", func(a *api.Appearance) { a.Tagline, a.TaglineLanguage = "It is yours.", "" }},
		{"tagline_language", func(a *api.Appearance) { a.Tagline, a.TaglineLanguage = "It is yours.", "tlh" }},
		{"logo", func(a *api.Appearance) { a.Logo = "https://acme.example/logo.png" }},
		{"logo", func(a *api.Appearance) { a.Logo = logo(32, 64) }},
		{"logo", func(a *api.Appearance) { a.Logo = hugeLogo }},
		{"tagline", func(a *api.Appearance) { a.Tagline, a.TaglineLanguage = strings.Repeat("x", 5000), "en" }},
	} {
		a := good
		bad.change(&a)
		r := h.Do("PATCH", "/v1/settings", servertest.MustJSON(t, a))
		if r.Code != http.StatusUnprocessableEntity || r.Problem.Field != bad.field {
			t.Errorf("PATCH %+v = %d %s, want 422 for field %s", a, r.Code, r.Body, bad.field)
		}
	}
}

// The platform's own site does not have to be allowed for each tenant.
func TestPlatformSiteMayEmbedAllPages(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"return_url":"https://app.p-dns.test/domains?from=authd"}`)
	for tenant, want := range map[string]string{"acme": "https://app.p-dns.test", "globex": "https://app.p-dns.test"} {
		h.AddDomain(tenant, tenant+".example", api.ModeCNAME)
		got := strings.Join(servertest.Decode[api.Setup](h,
			h.RequestSetup(h.AddSetupLink(tenant+".example"))).FrameAncestors, " ")
		if got != want {
			t.Errorf("frame ancestors for %s = %s, want %s", tenant, got, want)
		}
	}
}

// The origin of the return URL ends up in the Content-Security-Policy.
func TestFrameAncestorsMustBeOrigins(t *testing.T) {
	h := newFixture(t)
	for _, bad := range []string{
		"*", "'none'", "https:", "https://", "http://acme.example", "https://u@acme.example",
		"https://acme.example; script-src *", "https://acme.example https://b.example",
		"https://*", "https://*.acme.example", "https://acme.example,b", "https://acme.example;sandbox",
	} {
		a := h.Do("PATCH", "/v1/settings", fmt.Sprintf(`{"return_url":%q}`, bad))
		if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "return_url" {
			t.Errorf("PATCH with return URL %q = %d %s, want 422 for that field", bad, a.Code, a.Body)
		}
	}
	h.AddDomain("acme", "acme.example", api.ModeCNAME)
	for _, origin := range []string{"https://app.acme.example:8443", "http://127.0.0.1:3000", "http://localhost:3000"} {
		h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"return_url":"`+origin+`/mail?x"}`)
		got := servertest.Decode[api.Setup](h, h.RequestSetup(h.AddSetupLink("acme.example"))).FrameAncestors
		if !slices.Equal(got, []string{origin}) {
			t.Errorf("frame ancestors = %q, want only %s", got, origin)
		}
	}
}

func BenchmarkSetup(b *testing.B) {
	h := newFixture(&testing.T{})
	h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeCNAME)
	for b.Loop() {
		h.GetSetup()
	}
}

// A tenant can create a link for each of its domains, so all its customers share one rate limit.
func TestCustomerChangesShareTenantLimit(t *testing.T) {
	h := newFixture(t)
	st := h.State()
	acme, _ := st.Accounts().Tenant("acme")
	h.Handler.RateLimiter().Spend(setup.CustomerLimitKeyPrefix+"acme", acme.HourlyChangeLimit(), h.Now)
	h.Handler.RateLimiter().ChargeTenantExtra(setup.CustomerLimitKeyPrefix,
		1, acme, float64(10*acme.HourlyChangeLimit())) // as if used up by its other customers
	h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
	if a := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"cname"}`); a.Code != http.StatusTooManyRequests {
		t.Errorf("mode change over the customers' limit = %d %s, want 429", a.Code, a.Body)
	}
	a := h.DoAs("app", "POST", "/v1/domains", `{"tenant":"acme","from":"more.customer.example","mode":"cname"}`)
	if a.Code != http.StatusCreated {
		t.Errorf("change by the application = %d %s, want 201", a.Code, a.Body)
	}
	h.AddDomainWithSetupLink("globex", "mail.customer.example", api.ModeDelegated)
	if a := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"cname"}`); a.Code != http.StatusOK {
		t.Errorf("mode change by another tenant's customer = %d %s, want 200", a.Code, a.Body)
	}
}

// A customer who deletes a conflicting record and checks again must no longer see the conflict.
func TestSetupCheckRefreshesConflicts(t *testing.T) {
	h := newFixture(t)
	h.DNS.NS = []dnsdata.Name{servertest.MustName("ns1.old-host.example")}
	h.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
	s := h.GetSetup()
	if len(s.Conflicts) != 1 {
		t.Fatalf("conflicts = %+v, want one", s.Conflicts)
	}
	h.DNS.NS = nil
	s = servertest.Decode[api.Setup](h, h.DoAs("link", "POST", "/v1/setup/check", ""))
	if len(s.Conflicts) > 0 {
		t.Errorf("conflicts after the record was deleted = %+v, want none", s.Conflicts)
	}
}

// A platform's own page forwards the Accept-Language header of the customer's browser.
func TestAdviceHonorsAcceptLanguage(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME)
	h.DNS.CNAMEs = map[string]string{d.Records[0].Name + ".customer.example": d.Records[0].Value}
	for language, want := range map[string]string{"": "In your DNS panel", "de-AT": "In Ihren DNS-Einstellungen"} {
		h.AdvanceTime(setup.MinDNSCheckInterval)
		for _, c := range [][3]string{
			{"link", "GET", "/v1/setup"},
			{"link", "POST", "/v1/setup/check"},
			{"app", "GET", "/v1/domains"},
			{"app", "GET", "/v1/domains/" + d.ID},
			{"app", "POST", "/v1/domains/" + d.ID + "/verify"},
			{"app", "GET", "/v1/tenants/acme/senders/customer.example"},
		} {
			r := httptest.NewRequest(c[1], c[2], nil)
			r.Header.Set("Authorization", "Bearer "+h.Tokens[c[0]])
			r.Header.Set("Accept-Language", language)
			if body := h.Send(r).Body.String(); !strings.Contains(body, want) {
				t.Errorf("%s %s in %q = %s, want %q", c[1], c[2], language, body, want)
			}
		}
	}
}

func TestLinkURLIncludesLanguage(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"setup_base_url":"https://setup.acme.example"}`)
	l := servertest.Decode[api.SetupLink](h, h.Do("POST", "/v1/domains/"+d.ID+"/setup-links", `{"language":"pt-br"}`))
	if !strings.HasSuffix(l.URL, string(l.Secret)+"?language=pt-BR") {
		t.Errorf("link URL = %s, want it to end with ?language=pt-BR", l.URL)
	}
	a := h.Do("POST", "/v1/domains/"+d.ID+"/setup-links", `{"language":"tlh"}`)
	if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "language" ||
		!strings.Contains(a.Problem.Detail, "en, de, es, fr, ja, pt-BR") {
		t.Errorf("link with an unknown language = %d %s, want 422 listing the languages", a.Code, a.Body)
	}
}

// The snippet must contain exactly the records that authd requires.
func TestZoneFileSnippetHasRequiredRecords(t *testing.T) {
	h := newFixture(t)
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		d := h.AddDomain("acme", "send.initech.example", mode)
		text := h.Snippet(d.ID, "zone")
		var got, want []string
		for line := range strings.Lines(text) {
			f := strings.SplitN(strings.Join(strings.Fields(line), " "), " ", 5)
			if len(f) == 5 && !strings.HasPrefix(line, ";") {
				got = append(got, strings.TrimSuffix(f[0], ".")+" "+f[3]+" "+f[4])
			}
		}
		for _, r := range d.Records {
			want = append(want, r.Name+" "+r.Type+" "+r.Value)
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) || len(want) < 2 {
			t.Errorf("%s: snippet has records\n%s\nwant\n%s", mode, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}
}
