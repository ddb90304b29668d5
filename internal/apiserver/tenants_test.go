package apiserver_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/accounts"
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

const week = 7 * 24 * time.Hour

// suspendForWeek prepares a tenant for its deletion by the application.
func suspendForWeek(env *servertest.Env, tenant string) {
	env.Helper()
	env.MustApply(accounts.PatchTenant{ID: tenant, Suspended: new(true)})
	env.AdvanceTime(week)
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
	expect("app", "DELETE tenants/Shop", "", 409, "suspend it and wait")
	expect("app", "PATCH tenants/Shop", `{"suspended":true}`, 200, "")
	expect("app", "DELETE tenants/Shop", "", 409, env.Now.Add(week).UTC().Format(time.RFC3339))
	env.AdvanceTime(week)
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

// The test tries every history of five steps. Only the current suspension counts.
func TestApplicationDeletesOnlyLongSuspendedTenants(t *testing.T) {
	env := newTestEnv(t)
	steps := []string{"suspend", "resume", "almost a week", "a second"}
	waits := map[string]time.Duration{"almost a week": week - time.Second, "a second": time.Second}
	for n := range 1 << 10 {
		id := fmt.Sprint("t", n)
		env.MustApply(accounts.AddTenant{ID: id, Name: id})
		var history []string
		var suspendedFor time.Duration
		isSuspended := false
		for i := range 5 {
			step := steps[n>>(2*i)%len(steps)]
			history = append(history, step)
			if waits[step] == 0 {
				isSuspended = step == "suspend"
				env.MustApply(accounts.PatchTenant{ID: id, Suspended: new(isSuspended)})
			}
			env.AdvanceTime(waits[step])
			suspendedFor += waits[step]
			if !isSuspended {
				suspendedFor = 0
			}
		}
		at := servertest.Decode[api.Tenant](t, env.DoAs("app", "GET", "/v1/tenants/"+id, "")).SuspendedAt
		if (at != nil) != isSuspended || isSuspended && env.Now.Sub(*at) != suspendedFor {
			t.Fatalf("suspended_at after %q = %v at %v, want the start of the suspension", history, at, env.Now)
		}
		want, wantForAdmin := http.StatusConflict, http.StatusNoContent
		if suspendedFor >= week {
			want, wantForAdmin = http.StatusNoContent, http.StatusNotFound
		}
		if got := env.DoAs("app", "DELETE", "/v1/tenants/"+id, ""); got.Code != want {
			t.Fatalf("DELETE after %q = %d %s, want %d", history, got.Code, got.Body, want)
		}
		env.MustDo(wantForAdmin, "DELETE", "/v1/tenants/"+id, "")
	}
}

func TestLaggingNodeDeletesNoActiveTenant(t *testing.T) {
	env := servertest.New(t)
	suspendForWeek(env, "acme")
	for id, missed := range map[string]state.Command{
		"acme": accounts.PatchTenant{ID: "acme", Suspended: new(false)},
		"new":  accounts.AddTenant{ID: "new", Name: "New"},
	} {
		env.CommandBeforeNextProposal = missed
		if got := env.DoAs("app", "DELETE", "/v1/tenants/"+id, ""); got.Code != http.StatusConflict {
			t.Errorf("DELETE at a node that has missed %T = %d %s, want 409", missed, got.Code, got.Body)
		}
		env.MustDo(http.StatusOK, "GET", "/v1/tenants/"+id, "")
	}
}

func TestApplicationCanRetryDeletionOfTenant(t *testing.T) {
	env := servertest.New(t)
	suspendForWeek(env, "acme")
	for attempt := range 2 {
		r := servertest.NewRequest("DELETE", "/v1/tenants/acme", "")
		r.Header.Set("Authorization", "Bearer "+env.Tokens["app"])
		r.Header.Set(state.IdempotencyKeyHeader, "delete-tenant-acme")
		if got := env.Send(r); got.Code != http.StatusNoContent {
			t.Errorf("DELETE number %d = %d %s, want 204", attempt+1, got.Code, got.Body)
		}
	}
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
