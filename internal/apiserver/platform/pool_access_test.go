package platform_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestClosedPoolRejectsOtherTenants(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", `{"spf":["ip4:203.0.113.7"]}`)
	claim := func(role, pool string) servertest.Response {
		env.Helper()
		return env.DoAs(role, "POST", "/v1/domains",
			fmt.Sprintf(`{"tenant":"acme","from":"send.customer.example","mode":"cname","pool":%q}`, pool))
	}
	numIDs := env.NumGeneratedIDs
	limitedResp := claim("app", "dedicated")
	missingResp := claim("app", "nothing")
	if limitedResp.Code != http.StatusUnprocessableEntity || limitedResp.Problem.Field != "pool" {
		t.Errorf("error for another tenant's pool = %+v, want 422 for the field pool", limitedResp.Problem)
	}
	if strings.Replace(limitedResp.Problem.Detail, "dedicated", "nothing", 1) != missingResp.Problem.Detail {
		t.Errorf("error for another tenant's pool = %+v, want that of a missing pool, %+v",
			limitedResp.Problem, missingResp.Problem)
	}
	resp := claim("app", "dedicated")
	if resp.Code != http.StatusUnprocessableEntity || !strings.Contains(resp.Problem.Detail, "ask an admin") {
		t.Errorf("adding the domain as app = %d %s, want 422 ask an admin", resp.Code, resp.Body)
	}
	if env.NumGeneratedIDs != numIDs {
		t.Error("an ID was generated for a domain that the pool rejects")
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"pool":"dedicated"}`)
	if d := servertest.Decode[api.Domain](env, claim("app", "")); d.Pool != "dedicated" {
		t.Errorf("Pool = %q, want the tenant's pool", d.Pool)
	}
}
