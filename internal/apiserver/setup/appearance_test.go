package setup_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
)

// The customers of some tenants have never heard of the platform.
func TestCustomersSeeTenantAppearance(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance", `{"name":"Platform","help_contact":"help@platform.example","home_url":"https://platform.example/","setup_base_url":"https://setup.platform.example"}`)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	customerView := func() api.Appearance {
		t.Helper()
		link := servertest.Decode[api.SetupLink](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains/"+d.ID+"/setup-links", `{}`))
		h.Tokens["link"] = string(link.Secret)
		shown := servertest.Decode[api.Setup](h, h.DoAs("link", "GET", "/v1/setup", "")).Appearance
		if got := servertest.Decode[api.Appearance](h, h.Do("GET", "/v1/appearance?tenant=acme", "")); got != shown {
			t.Errorf("tenant's appearance = %+v, want %+v as on the setup page", got, shown)
		}
		h.advanceClocks(domains.DefaultSetupLinkTTL)
		if got := servertest.Decode[api.Appearance](h, h.DoAs("link", "GET", "/v1/appearance", "")); got != shown {
			t.Errorf("appearance for an expired link = %+v, want %+v", got, shown)
		}
		return shown
	}
	platformDefault := customerView()
	for field, change := range map[string]string{
		"name": `{"help_contact":"help@acme.example"}`, "setup_base_url": `{"name":"Acme","setup_base_url":"https://setup.acme.example"}`, "home_url": `{"name":"Acme","home_url":"javascript:x"}`,
	} {
		if a := h.Do("PATCH", "/v1/appearance?tenant=acme", change); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != field {
			t.Errorf("PATCH %s = %d %s, want 422 for field %s", change, a.Code, a.Body, field)
		}
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance?tenant=acme", `{"name":"Acme","home_url":"https://acme.example/"}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance?tenant=acme", `{"color":"#00ff00"}`)
	wantCustom := api.Appearance{Name: "Acme", HomeURL: "https://acme.example/", Color: "#00ff00", SetupBaseURL: "https://setup.platform.example", TenantSpecific: true}
	if shown := customerView(); shown != wantCustom {
		t.Errorf("customers see %+v, want %+v", shown, wantCustom)
	}
	steps := servertest.Decode[api.RecordSnippet](h, h.Do("GET", "/v1/domains/"+d.ID+"/record-snippet", ""))
	if !strings.Contains(steps.Text, "Acme") || strings.Contains(strings.ToLower(steps.Text), "help@platform") {
		t.Errorf("snippet =\n%s\nwant the tenant's name and not the platform's help address", steps.Text)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance?tenant=acme", `{"name":""}`)
	if shown := customerView(); shown != platformDefault {
		t.Errorf("appearance after removing the tenant's = %+v, want %+v", shown, platformDefault)
	}
	if a := h.Do("PATCH", "/v1/appearance?tenant=nobody", `{"name":"x"}`); a.Code != http.StatusNotFound {
		t.Errorf("PATCH for an unknown tenant = %d, want 404", a.Code)
	}
}
