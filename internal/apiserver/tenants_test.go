package apiserver_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestATenantsOwnTokenAddsDomainsUpToItsBound(t *testing.T) {
	h := newHouse(t)
	add := func(scope string, n int) servertest.Response {
		h.Helper()
		return h.As(scope, "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"acme","domain":"send.customer%d.example","mode":"cname"}`, n))
	}
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme?reason=a+test", `{"max_domains":1}`)); s.MaxDomains != 1 || s.Domains != 0 {
		t.Errorf("%+v", s)
	}
	if a := add("tenant:acme", 1); a.Code != http.StatusCreated {
		t.Fatalf("%d %s", a.Code, a.Body)
	}
	drawn := h.NumIDs
	a := add("tenant:acme", 2)
	if p := a.Problem; a.Code != http.StatusConflict || p.Code != "conflict" || p.Field != "tenant" ||
		!strings.Contains(p.Detail, `tenant "acme" has 1 domains, at most 1`) || !strings.Contains(p.Detail, "ask the operator") {
		t.Errorf("%d %+v", a.Code, p)
	}
	if h.NumIDs != drawn {
		t.Error("keys were made for a domain that has no place")
	}
	if a := add("admin", 2); a.Code != http.StatusCreated {
		t.Errorf("an admin's: %d %s", a.Code, a.Body)
	}
	out := servertest.Decode[api.ImportResponse](h, h.MustDo(http.StatusOK, "POST", "/v1/import",
		`{"items":[{"line":1,"tenant":"acme","domain":"send.customer3.example","mode":"cname"}]}`))
	if out.Added != 1 {
		t.Errorf("an import: %+v", out)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_domains":4}`)
	if a := add("tenant:acme", 4); a.Code != http.StatusCreated {
		t.Errorf("after raising it: %d %s", a.Code, a.Body)
	}
	if s := servertest.Decode[api.Tenant](h, h.As("tenant:acme", "GET", "/v1/tenants/acme", "")); s.Domains != 4 || s.MaxDomains != 4 {
		t.Errorf("%+v", s)
	}
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{}`)); s.MaxDomains != 4 {
		t.Errorf("nothing given: %+v", s)
	}
	h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_domains":-1}`)
	h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_domains":20000001}`)
	h.MustDo(http.StatusNotFound, "PATCH", "/v1/tenants/nobody", `{"max_domains":1}`)
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"new","max_domains":7}`)); s.MaxDomains != 7 {
		t.Errorf("%+v", s)
	}
}

func TestATenantsOwnTokenFillsItsDomainsUpToItsBound(t *testing.T) {
	h := newHouse(t)
	token := h.AddDomain("acme", "send.customer.example", "delegated").ID
	www := "/v1/domains/" + token + "/records/www/TXT"
	text := `{"ttl":300,"values":["` + strings.Repeat("x", 9000) + `"]}`
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_bytes":1000}`)); s.MaxBytes != 1000 || s.Bytes != 0 || s.MaxDomains != 1100 {
		t.Errorf("%+v", s)
	}
	a := h.As("tenant:acme", "PUT", www, text)
	if p := a.Problem; a.Code != http.StatusConflict || p.Code != "conflict" || p.Field != "tenant" || !strings.Contains(p.Detail, "at most 1000") {
		t.Errorf("%d %+v", a.Code, p)
	}
	if a := h.As("admin", "PUT", www, text); a.Code != http.StatusOK {
		t.Errorf("an admin's: %d %s", a.Code, a.Body)
	}
	if s := servertest.Decode[api.Tenant](h, h.As("tenant:acme", "GET", "/v1/tenants/acme", "")); s.Bytes < 9000 || s.MaxBytes != 1000 {
		t.Errorf("%+v", s)
	}
	if s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_bytes":0}`)); s.MaxBytes != 1845493 {
		t.Errorf("%+v", s)
	}
	if a := h.As("tenant:acme", "PUT", www, strings.Replace(text, "x", "y", 1)); a.Code != http.StatusOK {
		t.Errorf("after raising it: %d %s", a.Code, a.Body)
	}
	h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_bytes":1073741825}`)
}

// An ID says nothing to customers. Somebody may give the tenant its name later, and another one after that.
func TestCustomersReadTheNameThatATenantHasNow(t *testing.T) {
	h := newHouse(t)
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"7731","domain":"bakery.example","mode":"cname"}`)
	link := h.AddSetupLink("bakery.example")
	for _, name := range []string{"", "Corner Bakery", "Bakery & Sons"} {
		if name != "" {
			h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/7731", fmt.Sprintf(`{"name":%q}`, name))
		}
		if s := servertest.Decode[api.Setup](h, h.RequestSetup(link)); s.Account != name {
			t.Errorf("customers read %q, not %q", s.Account, name)
		}
	}
	h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/7731", `{"name":""}`)
}
