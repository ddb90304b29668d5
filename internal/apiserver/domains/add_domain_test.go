package domains_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// A platform's application knows only the account's ID and the text that the customer typed.
func TestAddDomainReturnsSetupLink(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"setup_base_url":"https://setup.acme.example"}`)
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"7731","name":"Initech"}`)
	const body = `{"tenant":"7731","from":"  Info@Initech.example "}`
	first := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
	if first.Domain.Name != "initech.example" || first.Mode != api.ModeCNAME || first.Tenant != "7731" {
		t.Errorf("added domain = %+v, want initech.example in mode cname for tenant 7731", first)
	}
	if len(first.Records) != 5 {
		t.Errorf("added domain = %+v, want 5 records", first)
	}
	if first.SetupURLWarning != "" {
		t.Errorf("added domain = %+v, want no warning", first)
	}
	secret, ok := strings.CutPrefix(first.SetupURL, "https://setup.acme.example/s/")
	h.Tokens["link"] = secret
	a := h.DoAs("link", "GET", "/v1/setup", "")
	if !ok || a.Code != http.StatusOK {
		t.Fatalf("GET /v1/setup with link %s = %d %s, want 200", first.SetupURL, a.Code, a.Body)
	}
	if servertest.Decode[api.Setup](h, a).TenantName != "Initech" {
		t.Errorf("GET /v1/setup with link %s = %d %s, want the tenant Initech", first.SetupURL, a.Code, a.Body)
	}
	again := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains", body))
	if again.ID != first.ID || again.SetupURL == "" {
		t.Errorf("repeated request returned domain %s with link %q, want %s with a link",
			again.ID, again.SetupURL, first.ID)
	}
	if a := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"delegated"}`); a.Code != http.StatusOK {
		t.Errorf("switch to delegated mode = %d %s, want 200", a.Code, a.Body)
	}
	again = servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains", body))
	if again.ID != first.ID || again.Mode != api.ModeDelegated || again.Domain.Name != "send.initech.example" {
		t.Errorf("request repeated after a mode change returned %s in mode %s, want %s in mode delegated",
			again.ID, again.Mode, first.ID)
	}
	other := servertest.Decode[api.AddDomainResult](h,
		h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"initech.example"}`))
	if other.ID == first.ID {
		t.Error("another tenant got the same domain, want its own")
	}
}

// A customer can have domains for several related names. The typed name selects the domain,
// regardless of which ones exist.
func TestAddDomainIgnoresRelatedDomains(t *testing.T) {
	h := newFixture(t)
	h.AddTenants("7731")
	const typed = `{"tenant":"7731","from":"ada@initech.example"}`
	first := servertest.Decode[api.AddDomainResult](h,
		h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"7731","from":"send.initech.example"}`))
	second := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", typed))
	if "send."+second.Domain.Name != first.Domain.Name || second.Mode != api.ModeCNAME {
		t.Errorf("POST %s returned %s in mode %s, want the parent of %s in mode cname",
			typed, second.Domain.Name, second.Mode, first.Domain.Name)
	}
	again := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains", typed))
	if again.ID != second.ID {
		t.Errorf("repeated POST %s returned %s, want %s", typed, again.Domain.Name, second.Domain.Name)
	}
}

func TestRejectedAddDomainChangesNothing(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	for body, code := range map[string]string{
		`{"tenant":"acme","from":"x.p-dns.test"}`:                   api.CodeConflict,
		`{"tenant":"acme","from":"customer.example","pool":"nope"}`: api.CodeInvalid,
		`{"tenant":"acme","from":"a.example","domain":"b.example"}`: api.CodeInvalid,
		`{"tenant":"new","from":"customer.example"}`:                api.CodeNotFound,
		`{"tenant":"globex","from":"customer.example"}`:             api.CodeTenantSuspended,
	} {
		before := h.EncodedState()
		if a := h.Do("POST", "/v1/domains", body); a.Problem.Code != code {
			t.Errorf("POST %s = %d %s, want code %s", body, a.Code, a.Body, code)
		}
		if string(before) != string(h.EncodedState()) {
			t.Errorf("POST %s changed the state, want no change", body)
		}
	}
	a := h.DoAs("app", "POST", "/v1/domains", `{"from":"customer.example"}`)
	if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "tenant" {
		t.Errorf("adding a domain without a tenant = %d %s, want 422 for field tenant", a.Code, a.Body)
	}
	if d := servertest.Decode[api.AddDomainResult](h, h.DoAs("app", "POST", "/v1/domains",
		`{"tenant":"acme","from":"customer.example"}`)); d.Tenant != "acme" || d.SetupURLWarning == "" {
		t.Errorf("added domain = %+v, want tenant acme and a warning", d)
	}
}

func TestAddExistingDomainIgnoresNoField(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/other", `{}`)
	const fields = `"tenant":"acme","from":"customer.example"`
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{`+fields+`}`)
	a := h.MustDo(http.StatusConflict, "POST", "/v1/domains", `{`+fields+`,"pool":"other"}`)
	if a.Problem.Field != "pool" {
		t.Errorf("POST with another pool = %s, want an error for field pool", a.Body)
	}
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{`+fields+`,"mode":"delegated"}`)
}
