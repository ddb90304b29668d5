package domains_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestTenantIDKeepsItsCase(t *testing.T) {
	for _, id := range []string{"org_9fK2", "-X_", strings.Repeat("Z", 48)} {
		h := newFixture(t)
		lower := strings.ToLower(id)
		d := h.AddDelegatedDomain(id, "send.customer.example")
		h.AddDomain(id, "other.example", api.ModeCNAME)
		token := h.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"signer","tenant":"`+id+`"}`)
		h.Tokens["own"] = servertest.Decode[map[string]any](t, token)["secret"].(string)
		for _, role := range []string{"admin", "staff"} {
			for _, path := range []string{"tenants/" + id, "tenants?q=" + lower,
				"domains?tenant=" + id, "domains/" + d.ID, "audit"} {
				got := h.DoAs(role, "GET", "/v1/"+path, "")
				if got.Code != http.StatusOK || !strings.Contains(got.Body.String(), `"`+id+`"`) {
					t.Errorf("GET %s as %s = %d %s, want %s in it", path, role, got.Code, got.Body, id)
				}
			}
		}
		h.GetSigningKeys("own", "/v1/dkim/"+d.Name+"?tenant="+id)
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+id, `{"name":"Renamed"}`)
		if got := h.Do("GET", "/v1/tenants?q="+id, ""); !strings.Contains(got.Body.String(), id) {
			t.Errorf("search for %s = %s, want the tenant", id, got.Body)
		}

		h.MustDo(http.StatusNotFound, "GET", "/v1/tenants/"+lower, "")
		h.MustDo(http.StatusConflict, "POST", "/v1/tenants", `{"id":"`+lower+`"}`)
		item := func(tenant string) string {
			return `{"tenant":"` + tenant + `","domain":"new.example","mode":"cname"}`
		}
		h.MustDo(http.StatusConflict, "POST", "/v1/tenants", `{"id":"`+lower+`"}`)
		for _, dryRun := range []bool{true, false} {
			got := h.Do("POST", "/v1/import",
				fmt.Sprintf(`{"dry_run":%t,"items":[%s,%s,%s]}`, dryRun, item(lower), item("New"), item("NEW")))
			if servertest.Decode[api.ImportBatchResult](t, got).AddedCount != 1 ||
				strings.Count(got.Body.String(), "only in case") != 2 {
				t.Errorf("import = %s, want one added item and two conflicts", got.Body)
			}
		}
	}
}
