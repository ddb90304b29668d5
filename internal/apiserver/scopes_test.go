package apiserver_test

import (
	"bytes"
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// A routeScopeCase describes which scopes besides admin may call a route.
type routeScopeCase struct {
	// permittedScopes is a space-separated list of the permitted scopes. "read" implies support.
	// "link" means a setup link, and "anyone" means that no token is needed.
	permittedScopes string
	// body is a valid request body.
	body string
}

// routeScopeCases returns every route of the API, by pattern. A new operation must be added here
// with its permitted scopes.
func routeScopeCases() map[string]routeScopeCase {
	const domainPath = "/v1/domains/{domain}"
	return map[string]routeScopeCase{
		"GET /health":                 {permittedScopes: "anyone"},
		"GET /metrics":                {permittedScopes: "read metrics"},
		"GET /openapi.json":           {permittedScopes: "anyone"},
		"GET /openapi-operators.json": {permittedScopes: "anyone"},
		"GET /ready":                  {permittedScopes: "anyone"},

		"GET /v1/audit":                           {permittedScopes: "support"},
		"GET /v1/cluster":                         {permittedScopes: "read"},
		"POST /v1/cluster/kek":                    {},
		"GET /v1/cluster/backup":                  {permittedScopes: "backup"},
		"POST /v1/cluster/restore":                {},
		"POST /v1/cluster/backup/confirm":         {permittedScopes: "backup"},
		"POST /v1/cluster/time-confirmation":      {},
		"POST /v1/cluster/consistency-check":      {},
		"POST /v1/cluster/invitations":            {},
		"POST /v1/cluster/leader":                 {},
		"POST /v1/cluster/nodes/{id}/address":     {},
		"DELETE /v1/cluster/nodes/{id}":           {},
		"PATCH /v1/cluster/nodes/{id}":            {},
		"GET /v1/cluster/settings":                {permittedScopes: "read"},
		"PATCH /v1/cluster/settings":              {},
		"POST /v1/import":                         {},
		"POST /v1/import/recover-ids":             {},
		"GET /v1/tokens":                          {permittedScopes: "support"},
		"POST /v1/tokens":                         {},
		"POST /v1/tokens/{id}/revoke-compromised": {},
		"DELETE /v1/tokens/{id}":                  {},
		"GET /v1/tokens/self":                     {permittedScopes: "read app signer backup tls_proxy metrics"},
		"GET /v1/overview":                        {permittedScopes: "read app"},
		"GET /v1/nameservers":                     {permittedScopes: "read"},
		"GET /v1/nameservers/{nameserver}":        {permittedScopes: "read"},
		"PATCH /v1/nameservers/{nameserver}":      {},
		"DELETE /v1/nameservers/{nameserver}":     {},
		"GET /v1/nameservers/{nameserver}/config": {},
		"GET /v1/pools":                           {permittedScopes: "read"},
		"GET /v1/pools/{pool}":                    {permittedScopes: "read"},
		"PATCH /v1/pools/{pool}":                  {},
		"DELETE /v1/pools/{pool}":                 {},
		"GET /v1/issues":                          {permittedScopes: "read"},
		"GET /v1/zones":                           {permittedScopes: "read"},
		"GET /v1/zones/{zone}":                    {permittedScopes: "read"},
		"PUT /v1/zones/{zone}":                    {},
		"DELETE /v1/zones/{zone}":                 {},
		"GET /v1/zones/{zone}/delegation":         {permittedScopes: "read"},
		"GET /v1/zones/{zone}/records":            {permittedScopes: "read"},
		"PATCH /v1/zones/{zone}/records":          {},

		"GET /v1/tenants":                           {permittedScopes: "read app"},
		"POST /v1/tenants":                          {},
		"GET /v1/tenants/{tenant}/senders/{domain}": {permittedScopes: "read app"},
		"GET /v1/tenants/{tenant}":                  {permittedScopes: "read app"},
		"PATCH /v1/tenants/{tenant}":                {permittedScopes: "app"},

		"GET /v1/domains":                                {permittedScopes: "read app"},
		"POST /v1/domains":                               {permittedScopes: "app", body: `{"tenant":"acme","from":"customer9.example"}`},
		"GET " + domainPath:                              {permittedScopes: "read app"},
		"GET " + domainPath + "/record-snippet":          {permittedScopes: "read app"},
		"GET " + domainPath + "/domain-connect-template": {permittedScopes: "read app"},
		"GET " + domainPath + "/details":                 {permittedScopes: "read"},
		"GET " + domainPath + "/records":                 {permittedScopes: "read app"},
		"PATCH " + domainPath:                            {permittedScopes: "app", body: `{"dmarc_policy":""}`},
		"DELETE " + domainPath:                           {permittedScopes: "app"},
		"POST " + domainPath + "/setup-links":            {permittedScopes: "support app", body: `{}`},
		"DELETE " + domainPath + "/setup-links":          {permittedScopes: "app"},
		"POST " + domainPath + "/verify":                 {permittedScopes: "support app"},
		"POST " + domainPath + "/restore":                {permittedScopes: "app"},
		"POST " + domainPath + "/rotate":                 {permittedScopes: "app", body: `{}`},
		"POST " + domainPath + "/transfer":               {},
		"PUT " + domainPath + "/from-domains":            {permittedScopes: "app", body: `{"from_domains":["a.test"]}`},
		"PATCH " + domainPath + "/records":               {},

		"GET /v1/domain-connect": {permittedScopes: "read"},
		"PUT /v1/domain-connect": {},

		"GET /v1/appearance":          {permittedScopes: "anyone"},
		"PATCH /v1/appearance":        {},
		"GET /v1/setup":               {permittedScopes: "link"},
		"POST /v1/setup/check":        {permittedScopes: "link"},
		"POST /v1/setup/request-link": {permittedScopes: "link"},
		"PUT /v1/setup/mode":          {permittedScopes: "link", body: `{"mode":"cname"}`},

		"GET /v1/webhooks":              {permittedScopes: "app"},
		"POST /v1/webhooks":             {permittedScopes: "app", body: `{"url":"https://hooks.example/"}`},
		"GET /v1/webhooks/{id}":         {permittedScopes: "app"},
		"DELETE /v1/webhooks/{id}":      {permittedScopes: "app"},
		"POST /v1/webhooks/{id}/secret": {permittedScopes: "app"},
		"POST /v1/webhooks/{id}/replay": {permittedScopes: "app"},
		"POST /v1/webhooks/{id}/test":   {permittedScopes: "app"},

		"GET /v1/rotations":              {permittedScopes: "read"},
		"POST /v1/rotations":             {},
		"POST /v1/rotations/emergency":   {},
		"GET /v1/rotations/{id}":         {permittedScopes: "read"},
		"POST /v1/rotations/{id}/cancel": {},

		"GET /v1/tls/certificate-allowed": {permittedScopes: "read tls_proxy"},
		"POST /v1/dmarc-reports":          {permittedScopes: "signer"},
		"GET /v1/alignment":               {permittedScopes: "signer"},
		"POST /v1/signatures":             {permittedScopes: "signer"},
		"POST /v1/dkim/changes/ack":       {permittedScopes: "signer"},
		"GET /v1/dkim/changes":            {permittedScopes: "signer"},
		"GET /v1/dkim/{domain}":           {permittedScopes: "signer"},
	}
}

// buildRequest returns a request for the route, with path parameters that refer to d and to the
// given rotation.
func (c routeScopeCase) buildRequest(pattern string, d api.Domain, rotation string) (method, path, body string) {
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
		"{zone}", "p-dns.test", "{pool}", "default", "{nameserver}", "ns1").Replace(path), c.body
}

func (env *testEnv) callAs(scope, method, path, body string) servertest.Response {
	env.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // makes a long poll end immediately
	r := servertest.NewRequest(method, path, body).WithContext(ctx)
	r.Header.Set("Content-Type", "application/json")
	if scope != "" {
		r.Header.Set("Authorization", "Bearer "+env.TokensByScope[scope])
	}
	return env.Send(r)
}

// For every route and scope, a forbidden call must be rejected before the request is parsed, and a
// permitted call must not be rejected because of its scope.
func TestEveryRouteEnforcesScopes(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.TokensByScope["link"] = env.AddSetupLink(env.AddDelegatedDomain("globex", "send.globex.example").ID) // separate domain, since the calls delete the first
	routes := routeScopeCases()
	served := slices.Sorted(maps.Keys(env.Handler.Routes().AccessByPattern()))
	listed := slices.Sorted(maps.Keys(routes))
	if !slices.Equal(served, listed) {
		t.Fatalf("the API has the routes\n%s\nwant the same in routeScopeCases, which has\n%s", strings.Join(served, "\n"), strings.Join(listed, "\n"))
	}
	for pattern, c := range routes {
		method, path, body := c.buildRequest(pattern, d, "x")
		want := http.StatusUnauthorized
		if strings.HasPrefix(path, "/v1/dkim") && !strings.HasPrefix(path, "/v1/dkim/changes") {
			want = http.StatusForbidden
		}
		if resp := env.callAs("", method, path, body); (resp.Code == want) != (c.permittedScopes != "anyone") {
			t.Errorf("%s without a token = %d, want %d if and only if the route needs a token", pattern, resp.Code, want)
		}
		for _, scope := range []string{"read", "support", "signer", "backup", "tls_proxy", "metrics", "app", "link"} {
			scopes := strings.Fields(c.permittedScopes)
			allowed := c.permittedScopes == "anyone" || slices.Contains(scopes, scope) || scope == "support" && slices.Contains(scopes, "read")
			resp := env.callAs(scope, method, path, body)
			if denied := resp.Code == http.StatusForbidden && strings.Contains(resp.Body.String(), "the token's scope"); denied == allowed {
				t.Errorf("%s with scope %s = %d %s, want allowed = %t", pattern, scope, resp.Code, resp.Body, allowed)
			}
		}
		// An admin may call all other routes, but only a setup link identifies the domain of a
		// setup page.
		if c.permittedScopes == "link" {
			if resp := env.callAs("admin", method, path, body); resp.Code != http.StatusForbidden {
				t.Errorf("%s as admin = %d %s, want 403", pattern, resp.Code, resp.Body)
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
	for pattern, c := range routeScopeCases() {
		if !strings.Contains(pattern, "{domain}") || !slices.Contains(strings.Fields(c.permittedScopes), "signer") {
			continue
		}
		numCalls++
		method, path, body := c.buildRequest(pattern, d, "")
		for caller, want := range map[string]int{"acme's signer": http.StatusOK, "globex's signer": http.StatusNotFound} {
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
