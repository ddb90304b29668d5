package platform_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/servertest"
)

func TestAPoolLimitedToTenantsIsClosedToOthers(t *testing.T) {
	h := newHouse(t)
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"other"}`)
	limited := `{"spf":["ip4:203.0.113.7"],"mx":[{"preference":10,"host":"mx.example."}],"tenants":["other"]}`
	pool := servertest.Decode[api.Pool](h, h.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", limited))
	if !slices.Equal(pool.Tenants, []string{"other"}) || pool.Warnings != nil {
		t.Errorf("%+v", pool)
	}
	claim := func(scope, pool string) servertest.Response {
		h.Helper()
		return h.As(scope, "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"acme","domain":"send.customer.example","mode":"cname","pool":%q}`, pool))
	}
	drawn := h.NumIDs
	a, b := claim("tenant:acme", "dedicated"), claim("tenant:acme", "nothing")
	if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "pool" ||
		strings.Replace(a.Problem.Detail, "dedicated", "nothing", 1) != b.Problem.Detail {
		t.Errorf("a pool for others looks other than none: %+v, %+v", a.Problem, b.Problem)
	}
	if a := claim("admin", "dedicated"); a.Code != http.StatusUnprocessableEntity || !strings.Contains(a.Problem.Detail, "limited to other tenants") {
		t.Errorf("an admin's: %d %s", a.Code, a.Body)
	}
	if h.NumIDs != drawn {
		t.Error("keys were made for a domain that the pool does not take")
	}
	out := servertest.Decode[api.ImportResponse](h, h.MustDo(http.StatusOK, "POST", "/v1/import",
		`{"items":[{"line":1,"tenant":"acme","domain":"send.customer.example","mode":"cname","pool":"dedicated"}]}`))
	if out.Rejected != 1 || out.Results[0].Problem.Field != "pool" {
		t.Errorf("an import: %+v", out)
	}

	// Those that are in it when it is limited stay, and are named.
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", `{"tenants":[]}`)
	for i := range platform.MaxOutsiders + 2 {
		h.MustDo(http.StatusCreated, "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"acme","domain":"send.customer%d.example","mode":"cname","pool":"dedicated"}`, i))
	}
	pool = servertest.Decode[api.Pool](h, h.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", limited))
	if len(pool.Warnings) != 1 || strings.Count(pool.Warnings[0], "of tenant acme") != platform.MaxOutsiders || !strings.HasSuffix(pool.Warnings[0], ", 2 more") {
		t.Errorf("%q", pool.Warnings)
	}
	for _, bad := range []string{`["nobody"]`, `["other","other"]`, `"other"`, `[1]`} {
		h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/pools/dedicated", `{"tenants":`+bad+`}`)
	}
	if a := h.As("tenant:acme", "GET", "/v1/pools", ""); a.Code != http.StatusForbidden {
		t.Errorf("a tenant lists pools: %d", a.Code)
	}
}

// Nobody reads that a domain ends if its pool keeps it.
func TestDomainsThatAPoolKeepsHaveNoEnd(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/ses", `{"tenants":["acme"],"keep_pending":true}`)
	const body = `{"tenant":"acme","domain":"customer.example","mode":"cname","pool":"ses"}`
	d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
	if d.State != "pending" || d.DeleteAt != nil {
		t.Errorf("the domain is %s, and ends at %s", d.State, d.DeleteAt)
	}
}
