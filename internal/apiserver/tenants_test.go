package apiserver_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestTenantDomainQuota(t *testing.T) {
	env := newTestEnv(t)
	add := func(scope string, n int) servertest.Response {
		env.Helper()
		return env.DoAs(scope, "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"acme","domain":"send.customer%d.example","mode":"cname"}`, n))
	}
	if tenant := servertest.Decode[api.Tenant](env, env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme?reason=a+test", `{"max_domains":1}`)); tenant.MaxDomains != 1 || tenant.DomainCount != 0 {
		t.Errorf("tenant = %+v, want MaxDomains 1 and no domains", tenant)
	}
	if resp := add("tenant:acme", 1); resp.Code != http.StatusCreated {
		t.Fatalf("add first domain = %d %s, want 201", resp.Code, resp.Body)
	}
	idsBefore := env.NumGeneratedIDs
	resp := add("tenant:acme", 2)
	if p := resp.Problem; resp.Code != http.StatusConflict || p.Code != "conflict" || p.Field != "tenant" ||
		!strings.Contains(p.Detail, `tenant "acme" has 1 domain, and its own tokens can add at most 1`) || !strings.Contains(p.Detail, "ask the operator") {
		t.Errorf("add domain beyond the quota = %d %+v, want 409 that explains the quota", resp.Code, p)
	}
	if env.NumGeneratedIDs != idsBefore {
		t.Error("keys were generated for a domain beyond the quota")
	}
	if resp := add("admin", 2); resp.Code != http.StatusCreated {
		t.Errorf("add domain beyond the quota as admin = %d %s, want 201", resp.Code, resp.Body)
	}
	out := servertest.Decode[api.ImportBatchResult](env, env.MustDo(http.StatusOK, "POST", "/v1/import",
		`{"items":[{"line":1,"tenant":"acme","domain":"send.customer3.example","mode":"cname"}]}`))
	if out.AddedCount != 1 {
		t.Errorf("import beyond the quota = %+v, want 1 added", out)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_domains":4}`)
	if resp := add("tenant:acme", 4); resp.Code != http.StatusCreated {
		t.Errorf("add domain after raising the quota = %d %s, want 201", resp.Code, resp.Body)
	}
	if tenant := servertest.Decode[api.Tenant](env, env.DoAs("tenant:acme", "GET", "/v1/tenants/acme", "")); tenant.DomainCount != 4 || tenant.MaxDomains != 4 {
		t.Errorf("tenant = %+v, want 4 of 4 domains", tenant)
	}
	if tenant := servertest.Decode[api.Tenant](env, env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{}`)); tenant.MaxDomains != 4 {
		t.Errorf("tenant after an empty PATCH = %+v, want MaxDomains 4", tenant)
	}
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_domains":-1}`)
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_domains":20000001}`)
	env.MustDo(http.StatusNotFound, "PATCH", "/v1/tenants/nobody", `{"max_domains":1}`)
	if tenant := servertest.Decode[api.Tenant](env, env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"new","max_domains":7}`)); tenant.MaxDomains != 7 {
		t.Errorf("new tenant = %+v, want MaxDomains 7", tenant)
	}
}

func TestTenantByteQuota(t *testing.T) {
	env := newTestEnv(t)
	id := env.AddDomain("acme", "send.customer.example", api.ModeDelegated).ID
	records := "/v1/domains/" + id + "/records"
	text := servertest.RecordPatch("www/TXT", `{"ttl":300,"values":["`+strings.Repeat("x", 9000)+`"]}`)
	if tenant := servertest.Decode[api.Tenant](env, env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_memory_bytes":1000}`)); tenant.MaxMemoryBytes != 1000 || tenant.MemoryBytes != 0 || tenant.MaxDomains != 1100 {
		t.Errorf("tenant = %+v, want MaxBytes 1000, Bytes 0 and MaxDomains 1100", tenant)
	}
	resp := env.DoAs("tenant:acme", "PATCH", records, text)
	if p := resp.Problem; resp.Code != http.StatusConflict || p.Code != "conflict" || p.Field != "tenant" || !strings.Contains(p.Detail, "at most 1000") {
		t.Errorf("record beyond the quota = %d %+v, want 409 that explains the quota", resp.Code, p)
	}
	if resp := env.DoAs("admin", "PATCH", records, text); resp.Code != http.StatusOK {
		t.Errorf("record beyond the quota as admin = %d %s, want 200", resp.Code, resp.Body)
	}
	if tenant := servertest.Decode[api.Tenant](env, env.DoAs("tenant:acme", "GET", "/v1/tenants/acme", "")); tenant.MemoryBytes < 9000 || tenant.MaxMemoryBytes != 1000 {
		t.Errorf("tenant = %+v, want at least 9000 bytes used and MaxBytes 1000", tenant)
	}
	if tenant := servertest.Decode[api.Tenant](env, env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_memory_bytes":0}`)); tenant.MaxMemoryBytes != 1845493 {
		t.Errorf("tenant after resetting max_memory_bytes = %+v, want the default of 1845493", tenant)
	}
	if resp := env.DoAs("tenant:acme", "PATCH", records, strings.Replace(text, "x", "y", 1)); resp.Code != http.StatusOK {
		t.Errorf("record after raising the quota = %d %s, want 200", resp.Code, resp.Body)
	}
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/tenants/acme", `{"max_memory_bytes":1073741825}`)
}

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
