package apiserver_test

import (
	"fmt"
	"net/http"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// A tenant's ID means nothing to customers, so the setup page shows its name, which may be set or
// changed later.
func TestSetupPageShowsCurrentTenantName(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"7731","domain":"bakery.example","mode":"cname"}`)
	link := env.AddSetupLink("bakery.example")
	for _, name := range []string{"", "Corner Bakery", "Bakery & Sons"} {
		if name != "" {
			env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/7731", fmt.Sprintf(`{"name":%q}`, name))
		}
		if setup := servertest.Decode[api.Setup](env, env.RequestSetup(link)); setup.TenantName != name {
			t.Errorf("account name on the setup page = %q, want %q", setup.TenantName, name)
		}
	}
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/7731", `{"name":""}`)
}
