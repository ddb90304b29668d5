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
	add := func(scope string, n int) servertest.Answer {
		h.Helper()
		return h.As(scope, "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"acme","domain":"send.customer%d.example","mode":"cname"}`, n))
	}
	if s := servertest.Read[api.Tenant](h, h.Must(http.StatusOK, "PATCH", "/v1/tenants/acme?reason=a+test", `{"max_domains":1}`)); s.MaxDomains != 1 || s.Domains != 0 {
		t.Errorf("%+v", s)
	}
	if a := add("tenant:acme", 1); a.Code != http.StatusCreated {
		t.Fatalf("%d %s", a.Code, a.Body)
	}
	drawn := h.Drawn
	a := add("tenant:acme", 2)
	if p := a.Problem; a.Code != http.StatusConflict || p.Code != "conflict" || p.Field != "tenant" ||
		!strings.Contains(p.Detail, `tenant "acme" has 1 domains, at most 1`) || !strings.Contains(p.Detail, "ask the operator") {
		t.Errorf("%d %+v", a.Code, p)
	}
	if h.Drawn != drawn {
		t.Error("keys were made for a domain that has no place")
	}
	if a := add("admin", 2); a.Code != http.StatusCreated {
		t.Errorf("an admin's: %d %s", a.Code, a.Body)
	}
	out := servertest.Read[api.Imported](h, h.Must(http.StatusOK, "POST", "/v1/import",
		`{"items":[{"line":1,"tenant":"acme","domain":"send.customer3.example","mode":"cname"}]}`))
	if out.Added != 1 {
		t.Errorf("an import: %+v", out)
	}
	h.Must(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_domains":4}`)
	if a := add("tenant:acme", 4); a.Code != http.StatusCreated {
		t.Errorf("after raising it: %d %s", a.Code, a.Body)
	}
	if s := servertest.Read[api.Tenant](h, h.As("tenant:acme", "GET", "/v1/tenants/acme", "")); s.Domains != 4 || s.MaxDomains != 4 {
		t.Errorf("%+v", s)
	}
	if s := servertest.Read[api.Tenant](h, h.Must(http.StatusOK, "PATCH", "/v1/tenants/acme", `{}`)); s.MaxDomains != 4 {
		t.Errorf("nothing given: %+v", s)
	}
	h.Must(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_domains":-1}`)
	h.Must(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_domains":20000001}`)
	h.Must(http.StatusNotFound, "PATCH", "/v1/tenants/nobody", `{"max_domains":1}`)
	if s := servertest.Read[api.Tenant](h, h.Must(http.StatusCreated, "POST", "/v1/tenants", `{"id":"new","max_domains":7}`)); s.MaxDomains != 7 {
		t.Errorf("%+v", s)
	}
}

func TestATenantsOwnTokenFillsItsDomainsUpToItsBound(t *testing.T) {
	h := newHouse(t)
	token := h.Claim("acme", "send.customer.example", "delegated").ID
	www := "/v1/domains/" + token + "/records/www/TXT"
	text := `{"ttl":300,"values":["` + strings.Repeat("x", 9000) + `"]}`
	if s := servertest.Read[api.Tenant](h, h.Must(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_bytes":1000}`)); s.MaxBytes != 1000 || s.Bytes != 0 || s.MaxDomains != 1100 {
		t.Errorf("%+v", s)
	}
	a := h.As("tenant:acme", "PUT", www, text)
	if p := a.Problem; a.Code != http.StatusConflict || p.Code != "conflict" || p.Field != "tenant" || !strings.Contains(p.Detail, "at most 1000") {
		t.Errorf("%d %+v", a.Code, p)
	}
	if a := h.As("admin", "PUT", www, text); a.Code != http.StatusOK {
		t.Errorf("an admin's: %d %s", a.Code, a.Body)
	}
	if s := servertest.Read[api.Tenant](h, h.As("tenant:acme", "GET", "/v1/tenants/acme", "")); s.Bytes < 9000 || s.MaxBytes != 1000 {
		t.Errorf("%+v", s)
	}
	if s := servertest.Read[api.Tenant](h, h.Must(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_bytes":0}`)); s.MaxBytes != 1845493 {
		t.Errorf("%+v", s)
	}
	if a := h.As("tenant:acme", "PUT", www, strings.Replace(text, "x", "y", 1)); a.Code != http.StatusOK {
		t.Errorf("after raising it: %d %s", a.Code, a.Body)
	}
	h.Must(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_bytes":1073741825}`)
}

// An ID says nothing to customers. Somebody may give the tenant its name later, and another one after that.
func TestCustomersReadTheNameThatATenantHasNow(t *testing.T) {
	h := newHouse(t)
	h.Must(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"7731","domain":"bakery.example","mode":"cname"}`)
	link := h.Link("bakery.example")
	for _, name := range []string{"", "Corner Bakery", "Bakery & Sons"} {
		if name != "" {
			h.Must(http.StatusOK, "PATCH", "/v1/tenants/7731", fmt.Sprintf(`{"name":%q}`, name))
		}
		if s := servertest.Read[api.Setup](h, h.Visit(link)); s.Account != name {
			t.Errorf("customers read %q, not %q", s.Account, name)
		}
	}
	h.Must(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/7731", `{"name":""}`)
}
