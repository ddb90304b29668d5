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
	"authd/cluster"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

// A routeScopeCase describes which scopes besides admin may call a route.
type routeScopeCase struct {
	// permittedScopes is a space-separated list of the permitted scopes. "read" implies support,
	// and "tenant" implies app unless [isDeniedToAppScope] holds. "link" means a setup link, and
	// "anyone" means that no token is needed.
	permittedScopes string
	// body is a valid request body for a write that tenants may make. With it, a request for
	// another tenant's object reaches the ownership check.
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

		"GET /v1/audit":                           {permittedScopes: "support tenant"},
		"GET /v1/cluster":                         {permittedScopes: "read"},
		"POST /v1/cluster/kek":                    {},
		"GET /v1/cluster/backup":                  {permittedScopes: "backup"},
		"POST /v1/cluster/restore":                {},
		"POST /v1/cluster/backup/confirm":         {permittedScopes: "backup"},
		"POST /v1/cluster/time-confirmation":      {},
		"PUT /v1/cluster/ca":                      {},
		"POST /v1/cluster/consistency-check":      {},
		"POST /v1/cluster/invitations":            {},
		"POST /v1/cluster/leader":                 {},
		"POST /v1/cluster/nodes":                  {},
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
		"GET /v1/tokens/self":                     {permittedScopes: "read tenant signer backup tls_proxy metrics"},
		"GET /v1/overview":                        {permittedScopes: "read tenant"},
		"GET /v1/nameservers":                     {permittedScopes: "read"},
		"GET /v1/nameservers/{nameserver}":        {permittedScopes: "read"},
		"PATCH /v1/nameservers/{nameserver}":      {},
		"DELETE /v1/nameservers/{nameserver}":     {},
		"GET /v1/nameservers/{nameserver}/config": {},
		"GET /v1/signers":                         {permittedScopes: "read"},
		"GET /v1/pools":                           {permittedScopes: "read"},
		"GET /v1/preflight/{name}":                {permittedScopes: "read tenant"},
		"GET /v1/mail-check/{from}":               {permittedScopes: "read tenant"},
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

		"GET /v1/tenants":  {permittedScopes: "read tenant"},
		"POST /v1/tenants": {},
		"GET /v1/tenants/{tenant}/senders/{address}": {permittedScopes: "read tenant"},
		"GET /v1/tenants/{tenant}":                   {permittedScopes: "read tenant"},
		"PATCH /v1/tenants/{tenant}":                 {permittedScopes: "app"},

		"GET /v1/domains":                                {permittedScopes: "read tenant"},
		"POST /v1/domains":                               {permittedScopes: "tenant", body: `{"tenant":"acme","from":"customer9.example"}`},
		"GET " + domainPath:                              {permittedScopes: "read tenant"},
		"GET " + domainPath + "/record-snippet":          {permittedScopes: "read tenant"},
		"GET " + domainPath + "/domain-connect-template": {permittedScopes: "read tenant"},
		"GET " + domainPath + "/one-click-setup":         {permittedScopes: "read"},
		"GET " + domainPath + "/send-as-grants":          {permittedScopes: "read tenant"},
		"GET " + domainPath + "/timeline":                {permittedScopes: "read tenant"},
		"GET " + domainPath + "/records":                 {permittedScopes: "read tenant"},
		"GET " + domainPath + "/keys/{selector}":         {permittedScopes: "read tenant"},
		"PATCH " + domainPath:                            {permittedScopes: "tenant", body: `{"labels":{"a":"b"}}`},
		"DELETE " + domainPath:                           {permittedScopes: "tenant"},
		"POST " + domainPath + "/setup-links":            {permittedScopes: "support tenant", body: `{}`},
		"DELETE " + domainPath + "/setup-links":          {permittedScopes: "tenant"},
		"POST " + domainPath + "/verify":                 {permittedScopes: "support tenant"},
		"POST " + domainPath + "/restore":                {permittedScopes: "tenant"},
		"POST " + domainPath + "/rotate":                 {permittedScopes: "tenant", body: `{}`},
		"POST " + domainPath + "/keys":                   {permittedScopes: "tenant", body: `{}`},
		"POST " + domainPath + "/keys/{selector}/revoke": {permittedScopes: "tenant", body: `{"reason":"x"}`},
		"PATCH " + domainPath + "/records":               {permittedScopes: "tenant", body: servertest.RecordPatch("held/A", `{"add":["192.0.2.2"]}`)},

		"GET /v1/domain-connect": {permittedScopes: "read"},
		"PUT /v1/domain-connect": {},

		"GET /v1/appearance":          {permittedScopes: "anyone"},
		"PATCH /v1/appearance":        {},
		"GET /v1/setup":               {permittedScopes: "link"},
		"POST /v1/setup/check":        {permittedScopes: "link"},
		"POST /v1/setup/request-link": {permittedScopes: "link"},
		"PUT /v1/setup/mode":          {permittedScopes: "link", body: `{"mode":"cname"}`},

		"GET /v1/webhooks":              {permittedScopes: "tenant"},
		"POST /v1/webhooks":             {permittedScopes: "tenant", body: `{"url":"https://hooks.example/"}`},
		"GET /v1/webhooks/{id}":         {permittedScopes: "tenant"},
		"DELETE /v1/webhooks/{id}":      {permittedScopes: "tenant"},
		"POST /v1/webhooks/{id}/secret": {permittedScopes: "tenant"},
		"POST /v1/webhooks/{id}/replay": {permittedScopes: "tenant"},
		"POST /v1/webhooks/{id}/test":   {permittedScopes: "tenant"},

		"GET /v1/rotations":              {permittedScopes: "read tenant"},
		"POST /v1/rotations":             {permittedScopes: "tenant", body: `{"scope":{"tenant":"acme"}}`},
		"GET /v1/rotations/{id}":         {permittedScopes: "read tenant"},
		"GET /v1/rotations/{id}/domains": {permittedScopes: "read tenant"},
		"PATCH /v1/rotations/{id}":       {permittedScopes: "tenant", body: `{"state":"aborted"}`},

		"GET /v1/tls/certificate-allowed":        {permittedScopes: "read tls_proxy"},
		"POST /v1/dmarc-reports":                 {permittedScopes: "signer"},
		"GET /v1/alignment":                      {permittedScopes: "signer"},
		"POST /v1/signatures":                    {permittedScopes: "signer"},
		"GET /v1/tokens/{id}/signatures":         {permittedScopes: "read"},
		"POST /v1/dns-checks/confirm-missing":    {},
		"GET /v1/tenants/{tenant}/dkim/{domain}": {permittedScopes: "signer tenant"},
		"POST /v1/signers/{name}/key-usage":      {permittedScopes: "tenant signer", body: `{"items":[]}`},
		"GET /v1/dkim/changes":                   {permittedScopes: "tenant signer"},
		"GET /v1/dkim/{domain}":                  {permittedScopes: "signer tenant"},
		"GET /v1/dkim/{domain}/{selector}":       {permittedScopes: "signer tenant"},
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
		domain = d.Domain
	}
	return method, strings.NewReplacer("{domain}", domain, "{tenant}", d.Tenant, "{address}", "help@"+d.Domain, "{id}", id,
		"{selector}", d.Keys[0].Selector, "{name}", "held", "{zone}", "p-dns.test", "{pool}", "default", "{nameserver}", "ns1").Replace(path), c.body
}

// isDeniedToAppScope reports whether a route that tenants may call is denied to the scope app.
// Those are the routes that read private keys or the audit log, or that publish records or keys.
func isDeniedToAppScope(pattern string) bool {
	if !strings.HasPrefix(pattern, "GET ") && (strings.Contains(pattern, "/records") || strings.HasSuffix(pattern, "/keys")) {
		return true
	}
	return strings.Contains(pattern, "/dkim") || strings.HasSuffix(pattern, "/key-usage") || pattern == "GET /v1/audit"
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
		if strings.HasPrefix(path, "/v1/dkim") && path != "/v1/dkim/changes" {
			want = http.StatusForbidden
		}
		if resp := env.callAs("", method, path, body); (resp.Code == want) != (c.permittedScopes != "anyone") {
			t.Errorf("%s without a token = %d, want %d if and only if the route needs a token", pattern, resp.Code, want)
		}
		for _, scope := range []string{"read", "support", "signer", "backup", "tls_proxy", "metrics", "tenant", "app", "link"} {
			token := scope
			if scope == "tenant" {
				token = "tenant:acme"
			}
			scopes := strings.Fields(c.permittedScopes)
			allowed := c.permittedScopes == "anyone" || slices.Contains(scopes, scope) || scope == "support" && slices.Contains(scopes, "read") ||
				scope == "app" && slices.Contains(scopes, "tenant") && !isDeniedToAppScope(pattern)
			resp := env.callAs(token, method, path, body)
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

// On every route that a tenant may call, another tenant's objects must appear not to exist, and
// must stay unchanged.
func TestOtherTenantsObjectsAreNotFound(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID+"/records", servertest.RecordPatch("held/A", `{"ttl":300,"values":["192.0.2.1"]}`))
	rotation := servertest.Decode[api.BulkRotation](env, env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"}}`))
	hook := accounts.AddWebhook{Webhook: accounts.Webhook{ID: "x", URL: "https://hooks.example/", Tenant: "acme"}}
	if results, _, err := env.Propose(t.Context(), cluster.Actor{ID: "test"}, hook); err != nil || results[0].Rejection != nil {
		t.Fatalf("Propose = %v, %v; want success", results, err)
	}
	before, numCalls := env.EncodedState(), 0
	for pattern, c := range routeScopeCases() {
		_, path, _ := strings.Cut(pattern, " ")
		addressed := strings.Contains(path, "{") && !strings.Contains(path, "/preflight/") && !strings.Contains(path, "/mail-check/") && !strings.Contains(path, "/signers/") || pattern == "POST /v1/rotations"
		if !addressed || !slices.Contains(strings.Fields(c.permittedScopes), "tenant") {
			continue
		}
		numCalls++
		method, path, body := c.buildRequest(pattern, d, rotation.ID)
		want := http.StatusNotFound
		if pattern == "POST /v1/rotations" {
			want = http.StatusForbidden // the body explicitly names another tenant
		}
		if resp := env.callAs("tenant:globex", method, path, body); resp.Code != want {
			t.Errorf("%s as another tenant = %d %s, want %d", pattern, resp.Code, resp.Body, want)
		}
		if resp := env.callAs("tenant:globex", method, strings.Replace(path, d.ID, d.Domain, 1), body); resp.Code != want {
			t.Errorf("%s by name as another tenant = %d %s, want %d", pattern, resp.Code, resp.Body, want)
		}
	}
	if numCalls < 25 {
		t.Errorf("tested %d routes, want at least 25", numCalls)
	}
	if !bytes.Equal(before, env.EncodedState()) {
		t.Error("another tenant's requests changed the state")
	}
}
