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

func TestLimitedPoolRejectsOtherTenants(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"other"}`)
	limited := `{"spf":["ip4:203.0.113.7"],"mx":[{"preference":10,"host":"mx.example."}],"tenants":["other"]}`
	pool := servertest.Decode[api.Pool](env, env.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", limited))
	if !slices.Equal(pool.AllowedTenants, []string{"other"}) || pool.Warnings != nil {
		t.Errorf("pool = %+v, want the tenant other and no warnings", pool)
	}
	claim := func(scope, pool string) servertest.Response {
		env.Helper()
		return env.DoAs(scope, "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"acme","domain":"send.customer.example","mode":"cname","pool":%q}`, pool))
	}
	numIDs := env.NumGeneratedIDs
	limitedResp := claim("tenant:acme", "dedicated")
	missingResp := claim("tenant:acme", "nothing")
	if limitedResp.Code != http.StatusUnprocessableEntity || limitedResp.Problem.Field != "pool" ||
		strings.Replace(limitedResp.Problem.Detail, "dedicated", "nothing", 1) != missingResp.Problem.Detail {
		t.Errorf("error for another tenant's pool = %+v, want the same as for a missing pool, %+v", limitedResp.Problem, missingResp.Problem)
	}
	if resp := claim("admin", "dedicated"); resp.Code != http.StatusUnprocessableEntity || !strings.Contains(resp.Problem.Detail, "does not allow tenant") {
		t.Errorf("adding the domain as admin = %d %s, want 422 does not allow tenant", resp.Code, resp.Body)
	}
	if env.NumGeneratedIDs != numIDs {
		t.Error("an ID was generated for a domain that the pool rejects")
	}
	out := servertest.Decode[api.ImportBatchResult](env, env.MustDo(http.StatusOK, "POST", "/v1/import",
		`{"items":[{"line":1,"tenant":"acme","domain":"send.customer.example","mode":"cname","pool":"dedicated"}]}`))
	if out.RejectedCount != 1 || out.Results[0].Problem.Field != "pool" {
		t.Errorf("import = %+v, want one item rejected for the field pool", out)
	}

	// Domains that are already in the pool when it is limited stay, and a warning names them.
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", `{"tenants":[]}`)
	for i := range platform.MaxDomainsInWarning + 2 {
		env.MustDo(http.StatusCreated, "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"acme","domain":"send.customer%d.example","mode":"cname","pool":"dedicated"}`, i))
	}
	pool = servertest.Decode[api.Pool](env, env.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", limited))
	if len(pool.Warnings) != 1 || strings.Count(pool.Warnings[0], "of tenant acme") != platform.MaxDomainsInWarning || !strings.HasSuffix(pool.Warnings[0], ", 2 more") {
		t.Errorf("Warnings = %q, want one that names %d domains and 2 more", pool.Warnings, platform.MaxDomainsInWarning)
	}
	for _, bad := range []string{`["nobody"]`, `["other","other"]`, `"other"`, `[1]`} {
		env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/pools/dedicated", `{"tenants":`+bad+`}`)
	}
	if resp := env.DoAs("tenant:acme", "GET", "/v1/pools", ""); resp.Code != http.StatusForbidden {
		t.Errorf("GET /v1/pools with a tenant token = %d, want 403", resp.Code)
	}
}

// A pending domain must not show a deletion time if its pool keeps pending domains.
func TestNoDeleteTimeIfPoolKeepsPendingDomains(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/ses", `{"tenants":["acme"],"keep_pending":true}`)
	const body = `{"tenant":"acme","domain":"customer.example","mode":"cname","pool":"ses"}`
	d := servertest.Decode[api.Domain](env, env.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
	if d.State != api.DomainPending || d.DeleteAt != nil {
		t.Errorf("domain is %s with DeleteAt %s, want pending with none", d.State, d.DeleteAt)
	}
}
