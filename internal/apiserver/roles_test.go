package apiserver_test

import (
	"bytes"
	"context"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// wantOperations lists the operations that each set of callers may use. It is written by hand, and
// must not be derived from the route table. A new operation needs an entry.
var wantOperations = map[string]string{
	"root": `invite-node`,
	"root admin": `update-domain import-domains
		start-rotation start-emergency cancel-rotation set-pool delete-pool set-zone delete-zone
		set-nameserver delete-nameserver get-secondary-config update-records update-settings
		add-token revoke-token revoke-compromised-token add-webhook delete-webhook test-webhook replay-webhook
		update-node set-node-address delete-node rotate-kek confirm-time`,
	"root admin app": `add-tenant update-tenant delete-tenant
		add-domain delete-domain restore-domain purge-domain rotate-key set-from-domains choose-hosts`,
	"root admin app staff": `list-tenants get-tenant get-sender list-domains get-domain verify-domain add-setup-link
		get-dmarc-totals`,
	"root admin staff": `get-domain-details list-rotations get-rotation list-pools get-pool list-zones get-zone
		check-zone-delegation list-nameservers get-nameserver list-records get-settings list-tokens
		list-webhooks get-webhook get-status list-audit-events`,
	"root admin signer": `get-signing-keys list-signing-changes sign-digest check-alignment
		submit-dmarc-report`,
	"root admin app staff signer": `get-current-token`,
	"root admin backup":           `get-backup confirm-backup report-backup-copy`,
	"root admin staff tls_proxy":  `check-certificate-allowed`,
	"root admin staff metrics":    `get-metrics`,
	"link":                        `get-setup check-setup update-setup-mode`,
	allCallers:                    `get-health get-readiness get-openapi`,
}

const allCallers = "root admin app staff signer backup tls_proxy metrics link anonymous"

// A routeCase describes how to call an operation.
type routeCase struct {
	callers []string
	body    string
}

// routeCases returns every operation of the API, by its method and path.
func (env *testEnv) routeCases() map[string]routeCase {
	bodies := map[string]string{
		"add-domain":        `{"tenant":"acme","from":"customer9.example"}`,
		"update-domain":     `{"dmarc_policy":""}`,
		"choose-hosts":      `{}`,
		"add-setup-link":    `{}`,
		"set-from-domains":  `{"from_domains":["a.test"]}`,
		"update-setup-mode": `{"mode":"cname"}`,
	}
	cases := map[string]routeCase{}
	for id, pattern := range env.Handler.Routes().Patterns() {
		c := routeCase{body: bodies[id]}
		for callers, ids := range wantOperations {
			if slices.Contains(strings.Fields(ids), id) {
				c.callers = strings.Fields(callers)
			}
		}
		cases[pattern] = c
	}
	return cases
}

// buildRequest returns a request for the route, with path parameters that refer to d and to the
// given rotation.
func (c routeCase) buildRequest(pattern string, d api.Domain, rotation string) (method, path, body string) {
	method, path, _ = strings.Cut(pattern, " ")
	id := "x"
	if strings.HasPrefix(path, "/v1/rotations") {
		id = rotation
	}
	domain := d.ID
	if strings.HasPrefix(path, "/v1/dkim") {
		domain = d.Name
	}
	return method, strings.NewReplacer("{domain}", domain, "{tenant}", d.Tenant, "{id}", id,
		"{zone}", "p-dns.test", "{pool}", "default", "{nameserver}", "ns1", "{name}", "ns1").Replace(path), c.body
}

func (env *testEnv) callAs(role, method, path, body string) servertest.Response {
	env.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if method != http.MethodPost || path != "/v1/domains" { // That waits for a key.
		cancel() // makes a long poll end immediately
	}
	r := servertest.NewRequest(method, path, body).WithContext(ctx)
	r.Header.Set("Content-Type", "application/json")
	switch role {
	case "root":
		r = r.WithContext(context.WithValue(ctx, http.LocalAddrContextKey, &net.UnixAddr{Net: "unix"}))
	case "anonymous":
	default:
		r.Header.Set("Authorization", "Bearer "+env.Tokens[role])
	}
	return env.Send(r)
}

func TestEveryOperationWithEveryRole(t *testing.T) {
	env := newTestEnv(t)
	served := slices.Sorted(maps.Keys(env.Handler.Routes().Patterns()))
	listed := strings.Fields(strings.Join(slices.Collect(maps.Values(wantOperations)), " "))
	slices.Sort(listed)
	if !slices.Equal(served, listed) {
		t.Errorf("the API has the operations\n%s\nbut wantOperations has\n%s", served, listed)
	}
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.Tokens["link"] = env.AddSetupLink(env.AddDelegatedDomain("globex", "send.globex.example").ID)
	cases := env.routeCases()
	for _, pattern := range slices.Sorted(maps.Keys(cases)) {
		method, path, body := cases[pattern].buildRequest(pattern, d, "x")
		for caller := range strings.FieldsSeq(allCallers) {
			before := env.State().Index()
			got := env.callAs(caller, method, path, body)
			isRefused := got.Code == http.StatusUnauthorized || got.Code == http.StatusForbidden
			if want := slices.Contains(cases[pattern].callers, caller); isRefused == want {
				t.Errorf("%s as %s = %d %.200s, want allowed = %t", pattern, caller, got.Code, got.Body, want)
			}
			if got.Code >= 500 {
				t.Errorf("%s as %s = %d %.200s, want no server error", pattern, caller, got.Code, got.Body)
			}
			if isRefused && env.State().Index() != before {
				t.Errorf("%s as %s was refused, but reached the log", pattern, caller)
			}
		}
	}
}

// On every route that a tenant's mail server may call, another tenant's domains must appear not to
// exist, and must stay unchanged.
func TestOtherTenantsObjectsAreNotFound(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.AddTenantSigners()
	before, numCalls := env.EncodedState(), 0
	for pattern, c := range env.routeCases() {
		if !strings.Contains(pattern, "{domain}") || !slices.Contains(c.callers, "signer") {
			continue
		}
		numCalls++
		method, path, body := c.buildRequest(pattern, d, "")
		for caller, want := range map[string]int{
			"acme's signer":   http.StatusOK,
			"globex's signer": http.StatusNotFound,
		} {
			if resp := env.DoAs(caller, method, strings.Replace(path, d.ID, d.Name, 1), body); resp.Code != want {
				t.Errorf("%s as %s = %d %s, want %d", pattern, caller, resp.Code, resp.Body, want)
			}
		}
	}
	if numCalls == 0 {
		t.Error("tested no route")
	}
	if !bytes.Equal(before, env.EncodedState()) {
		t.Error("another tenant's requests changed the state")
	}
}
