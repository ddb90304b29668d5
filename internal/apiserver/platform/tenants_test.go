package platform_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestApplicationCannotLiftAdminsSuspension(t *testing.T) {
	const suspend, lift = `{"suspended":true}`, `{"suspended":false}`
	const suspendAsApplication = `{"suspended":true,"as_application":true}`
	type patch struct{ role, body string }
	for _, tt := range []struct {
		version uint16
		patches []patch
		stands  bool
	}{
		{7, []patch{{"admin", suspend}}, true},
		{7, []patch{{"app", suspend}, {"admin", suspend}}, true},
		{7, []patch{{"admin", suspend}, {"app", suspend}}, true},
		{7, []patch{{"admin", suspend}, {"admin", suspendAsApplication}}, true},
		{7, []patch{{"app", suspend}}, false},
		{7, []patch{{"app", suspend}, {"admin", `{"name":"Renamed"}`}}, false},
		{7, []patch{{"admin", suspendAsApplication}}, false},
		{7, []patch{{"admin", suspend}, {"admin", lift}, {"app", suspend}}, false},
		{6, []patch{{"admin", suspend}}, false},
	} {
		env := servertest.NewAt(t, tt.version)
		var tenant api.Tenant
		for _, p := range tt.patches {
			resp := env.DoAs(p.role, "PATCH", "/v1/tenants/acme", p.body)
			if resp.Code != http.StatusOK {
				t.Fatalf("version %d, %v: status of %v = %d, want 200", tt.version, tt.patches, p, resp.Code)
			}
			tenant = servertest.Decode[api.Tenant](t, resp)
		}
		resp := env.DoAs("app", "PATCH", "/v1/tenants/acme", lift)
		isRefused := resp.Code == http.StatusForbidden && strings.Contains(resp.Problem.Detail, "only an admin can lift")
		if tenant.SuspendedByAdmin != tt.stands || isRefused != tt.stands || !tt.stands && resp.Code != http.StatusOK {
			t.Errorf("version %d, after %v: suspended_by_admin = %t, and lifting = %d %s; want it to stand: %t",
				tt.version, tt.patches, tenant.SuspendedByAdmin, resp.Code, resp.Problem.Detail, tt.stands)
		}
	}
}
