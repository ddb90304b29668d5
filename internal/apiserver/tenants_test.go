package apiserver_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// A tenant's ID means nothing to customers, so the setup page shows its name, which may be set or
// changed later.
func TestSetupPageShowsCurrentTenantName(t *testing.T) {
	env := newTestEnv(t)
	env.AddDomain("7731", "bakery.example", api.ModeCNAME)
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

func TestDeleteTenant(t *testing.T) {
	env := newTestEnv(t)
	expect := func(role, call, body string, status int, detail string) {
		t.Helper()
		method, path, _ := strings.Cut(call, " ")
		got := env.DoAs(role, method, "/v1/"+path, body)
		if got.Code != status || !strings.Contains(got.Problem.Detail, detail) {
			t.Fatalf("%s as %s = %d %s, want %d %s", call, role, got.Code, got.Body, status, detail)
		}
	}
	expectAction := func(want api.SendAction) {
		t.Helper()
		if got := env.GetSender("app", "Shop", "mailbox.example"); got.Action != want {
			t.Errorf("sender = %+v, want %s", got, want)
		}
	}
	expect("app", "POST tenants", `{"id":"default"}`, 201, "")
	expect("app", "DELETE tenants/default", "", 409, "cannot be deleted")
	fallback := env.AddFallbackAddress("default", "send.notify.example")
	expectAction(api.ActionDefer)
	expect("app", "POST tenants", `{"id":"Shop"}`, 201, "")
	expectAction(api.ActionFallback)

	d := env.AddDelegatedDomain("Shop", "send.shop.example")
	expect("app", "DELETE domains/"+d.ID, "", 200, "")
	expect("app", "DELETE tenants/Shop", "", 409, "1 domain")
	expect("admin", "POST domains/"+d.ID+"/purge?reason=left", "", 204, "")
	token := servertest.Decode[api.CreatedToken](t, env.Do("POST", "/v1/tokens", `{"role":"signer","tenant":"Shop"}`))
	expect("app", "DELETE tenants/Shop", "", 409, token.Details.ID)
	expect("admin", "DELETE tokens/"+token.Details.ID, "", 204, "")
	expect("app", "DELETE tenants/Shop", "", 204, "")

	expectAction(api.ActionReject)
	expect("app", "GET tenants/Shop", "", 404, "")
	expect("app", "PATCH tenants/Shop", `{"suspended":false}`, 404, "")
	expect("app", "POST domains", `{"tenant":"Shop","from":"shop.example"}`, 404, "")
	expect("admin", "POST tenants", `{"id":"Shop"}`, 409, "never reused")
	expect("admin", "POST tenants", `{"id":"shop"}`, 409, "never reused")
	if list := env.Do("GET", "/v1/tenants", "").Body.String(); strings.Contains(list, "Shop") {
		t.Errorf("GET /v1/tenants = %s, want no deleted tenant", list)
	}

	expect("admin", "POST domains/"+fallback.ID+"/purge?reason=left", "", 204, "")
	expect("app", "DELETE tenants/platform", "", 403, "only an admin")
	expect("admin", "DELETE tenants/platform", "", 409, "change the pool")
}

// Ignoring a limit would give a token more rights than the client has asked for, and ignoring a dry
// run would start an emergency.
func TestTokenRequestsRefuseUnknownLimits(t *testing.T) {
	env := newTestEnv(t)
	added := env.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"signer"}`)
	id := servertest.Decode[api.CreatedToken](env, added).Details.ID
	before := env.State().Index()
	for _, tt := range []struct{ path, body, field string }{
		{"/v1/tokens", `{"role":"signer","pools":["default"]}`, "pools"},
		{"/v1/tokens/" + id + "/revoke-compromised?dry_run=true", "", "dry_run"},
	} {
		resp := env.Do("POST", tt.path, tt.body)
		if resp.Code/100 != 4 || !strings.Contains(resp.Body.String(), tt.field) || env.State().Index() != before {
			t.Errorf("POST %s %s = %d %s, want a refusal of %s", tt.path, tt.body, resp.Code, resp.Body, tt.field)
		}
	}
}

func TestAuditLogHasTenantReasonAndSignerOptions(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants?reason=ticket-17", `{"id":"shop"}`)
	env.MustDo(http.StatusCreated, "POST", "/v1/tokens",
		`{"role":"signer","enforces_from":true,"key_location":"nodes"}`)
	log := env.MustDo(http.StatusOK, "GET", "/v1/audit", "").Body.String()
	for _, want := range []string{"ticket-17", "enforces_from", "key_location"} {
		if !strings.Contains(log, want) {
			t.Errorf("the audit log lacks %s: %s", want, log)
		}
	}
}
