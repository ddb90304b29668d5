package apiserver_test

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/accounts"
	"authd/zone/dnsdata"
)

// useUpAllowance renames a tenant until that gets 429, and returns the number of changes.
func useUpAllowance(env *servertest.Env, tenant string) int {
	env.Helper()
	for i := range 1000 {
		resp := env.DoAs("app", "PATCH", "/v1/tenants/"+tenant, fmt.Sprintf(`{"name":"%d"}`, env.State().Index()))
		if resp.Code == http.StatusTooManyRequests {
			return i
		}
	}
	env.Fatalf("tenant %s made 1,000 changes at once, want 429", tenant)
	return 0
}

// retryAfter returns the wait that a response asks for.
func retryAfter(t *testing.T, resp servertest.Response) time.Duration {
	t.Helper()
	seconds, _ := strconv.Atoi(resp.Header().Get("Retry-After"))
	if resp.Code != http.StatusTooManyRequests || seconds < 1 {
		t.Fatalf("response = %d %v %s, want 429 with Retry-After", resp.Code, resp.Header(), resp.Body)
	}
	return time.Duration(seconds) * time.Second
}

// Each step begins without allowance. A new write that the application may call needs a step.
func TestApplicationChangesAreLimitedByTenant(t *testing.T) {
	env := servertest.New(t)
	d := env.AddDomain("acme", "shop.example", api.ModeCNAME)
	list := func(labels string) string {
		return `{"from_domains":["` + strings.ReplaceAll(labels, " ", `.shop.example","`) + `.shop.example"]}`
	}
	const limited, free = true, false
	patterns := env.Handler.Routes().Patterns()
	tested := map[string]bool{"verify-domain": true} // it has the limit on DNS queries
	for _, step := range []struct {
		operation, body string
		isLimited       bool
	}{
		{"add-domain", `{"tenant":"acme","from":"new.example"}`, limited},
		{"add-domain", `{"tenant":"acme","from":"new.example"}`, limited}, // adds a link
		{"add-domain", `{"tenant":"globex","from":"other.example"}`, free},
		{"add-setup-link", `{}`, limited},
		{"rotate-key", "", limited},
		{"choose-hosts", `{}`, limited},
		{"set-from-domains", list("a b c d"), limited},
		{"set-from-domains", list("d c b a"), limited},
		{"set-from-domains", list("a b c"), free},
		{"set-from-domains", list("a b c"), free},
		{"set-from-domains", list("e"), limited},
		{"set-from-domains", `{"from_domains":["shop.example"]}`, free},
		{"delete-domain", "", free},
		{"restore-domain", "", limited},
		{"update-tenant", `{"name":"Other"}`, limited},
		{"update-tenant", `{"suspended":true,"name":"Spammer"}`, free},
		{"update-tenant", `{"suspended":true}`, free},
		{"update-tenant", `{"suspended":true,"name":"Another"}`, limited},
		{"update-tenant", `{"suspended":false}`, limited},
		{"add-tenant", `{"id":"empty"}`, free},
		{"delete-tenant", "", free},
		{"purge-domain", "", free},
	} {
		tested[step.operation] = true
		tenant := "acme"
		if step.operation == "delete-tenant" {
			tenant = "empty"
			suspendForWeek(env, tenant)
		}
		fill := strings.NewReplacer("{domain}", d.ID, "{tenant}", tenant).Replace
		method, path, _ := strings.Cut(fill(patterns[step.operation]), " ")
		if step.operation == "purge-domain" {
			env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID, "")
			env.AdvanceTime(4 * week)
			env.RunKeyJobs()
			path += "?reason=erasure"
		}
		useUpAllowance(env, tenant)
		env.AddToken(accounts.AccessToken{Role: accounts.RoleApp}) // another token gains nothing
		before := env.State().Index()
		resp := env.DoAs("app", method, path, step.body)
		if step.isLimited {
			if env.State().Index() != before {
				t.Fatalf("%s %s = %d, want 429 and no log entry", step.operation, step.body, resp.Code)
			}
			env.AdvanceTime(retryAfter(t, resp))
			resp = env.DoAs("app", method, path, step.body)
		}
		if resp.Code >= 300 {
			t.Fatalf("%s %s = %d %s, want success", step.operation, step.body, resp.Code, resp.Body)
		}
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"name":"An admin has no limit"}`)
	for callers, operations := range wantOperations {
		for id := range strings.FieldsSeq(operations) {
			isWrite := !strings.HasPrefix(patterns[id], "GET ")
			if isWrite && slices.Contains(strings.Fields(callers), "app") && !tested[id] {
				t.Errorf("no step says whether %s is limited", id)
			}
		}
	}
}

// Two concurrent removals must not put back each other's names for free.
func TestOvertakenRemovalIsLimited(t *testing.T) {
	env := servertest.New(t)
	id := env.StoredDomain(env.AddDomain("acme", "shop.example", api.ModeCNAME).ID).ID
	names := []dnsdata.Name{servertest.MustName("a.shop.example"), servertest.MustName("b.shop.example")}
	env.MustApply(state.SetFromNames{ID: id, Names: names})
	useUpAllowance(env, "acme")
	env.CommandBeforeNextProposal = state.SetFromNames{ID: id, Names: names[1:]}
	resp := env.DoAs("app", "PUT", "/v1/domains/shop.example/from-domains", `{"from_domains":["a.shop.example"]}`)
	retryAfter(t, resp)
}

func TestRetriesCostNoAllowance(t *testing.T) {
	for _, tt := range []struct{ method, path, body string }{
		{"POST", "/v1/domains", `{"tenant":"acme","from":"new.example"}`},
		{"POST", "/v1/domains/shop.example/setup-links", `{}`},
		{"PATCH", "/v1/tenants/acme", `{"name":"Other"}`},
	} {
		env := servertest.New(t)
		env.AddDomain("acme", "shop.example", api.ModeCNAME)
		send := func(key string) servertest.Response {
			r := servertest.NewRequest(tt.method, tt.path, tt.body)
			r.Header.Set("Authorization", "Bearer "+env.Tokens["app"])
			r.Header.Set("Idempotency-Key", key)
			return env.Send(r)
		}
		wantSuccess := func(key, replayed string) {
			t.Helper()
			if resp := send(key); resp.Code >= 300 || resp.Header().Get("Idempotent-Replayed") != replayed {
				t.Errorf("%s with key %s = %d %v, want replayed = %q", tt.path, key, resp.Code, resp.Header(), replayed)
			}
		}
		env.ProposeErr = cluster.ErrNoLeader
		send("first")
		env.ProposeErr, env.ApplyDespiteProposeErr = cluster.ErrOutcomeUnknown, true
		send("first")
		env.ProposeErr = nil
		wantSuccess("first", "true")
		if cost := useUpAllowance(env, "globex") - useUpAllowance(env, "acme"); cost != 1 {
			t.Errorf("three attempts of %s cost %d changes, want 1", tt.path, cost)
		}
		wantSuccess("first", "true")
		env.AdvanceTime(retryAfter(t, send("second")))
		wantSuccess("second", "")
	}
}

func TestAllowancesTakeMemoryOnlyForTenants(t *testing.T) {
	env := servertest.New(t)
	env.SetDNSVerification(true)
	for i := range 20 {
		env.AddToken(accounts.AccessToken{Role: accounts.RoleApp})
		env.DoAs("app", "PATCH", fmt.Sprint("/v1/tenants/nobody", i), `{"name":"Nobody"}`)
		env.DoAs("app", "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"nobody%d","from":"shop.example"}`, i))
		env.DoAs("app", "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"acme","from":"shop%d.example"}`, i))
	}
	if got := env.Handler.RateLimiter().Len(); got != 1 {
		t.Errorf("the limiter has %d buckets, want only that of acme", got)
	}
}

// The figures are those of docs/reference/limits.md.
func TestNewTenantsAllowance(t *testing.T) {
	env := servertest.New(t)
	total := useUpAllowance(env, "acme")
	if total != 100 || !env.HasMetric(`authd_api_limit_rejections_total{reason="tenant_changes"} 1`) {
		t.Errorf("%d changes at once, want 100, and one rejection in the metrics", total)
	}
	for range 60 {
		env.AdvanceTime(time.Minute)
		total += useUpAllowance(env, "acme")
	}
	if total != 960+360 {
		t.Errorf("%d changes in the first hour, want %d", total, 960+360)
	}
}

// In each simulated minute, the hostile accounts first make all the changes that they can.
func TestNewAgencyAddsDomainsBesideHostileAccounts(t *testing.T) {
	testenv.MarkSlow(t) // it makes 200,000 requests
	env := servertest.New(t)
	env.SetDNSVerification(true)
	hostileChanges := 0
	for minute := range 10 {
		for i := range 200 {
			tenant := fmt.Sprint("hostile", i)
			env.AddTenants(tenant)
			hostileChanges += useUpAllowance(env, tenant)
		}
		for i := range 50 {
			// These are the two requests of addCustomer in examples/typescript.
			tenant := env.DoAs("app", "POST", "/v1/tenants", `{"id":"agency"}`)
			body := fmt.Sprintf(`{"tenant":"agency","from":"mail.client%d-%d.example"}`, minute, i)
			domain := env.DoAs("app", "POST", "/v1/domains", body)
			if tenant.Code != http.StatusCreated || domain.Code != http.StatusCreated {
				t.Fatalf("adding %s = %d and %d %s, want 201", body, tenant.Code, domain.Code, domain.Body)
			}
		}
		env.AdvanceTime(time.Minute)
	}
	if least, most := 200*960, 200*(960+60); hostileChanges < least || hostileChanges > most {
		t.Errorf("the hostile accounts made %d changes, want %d to %d", hostileChanges, least, most)
	}
}
