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

// A routeSpec describes which scopes besides admin may call a route.
type routeSpec struct {
	// scopes is a space-separated list of the permitted scopes. "read" implies support, and
	// "tenant" implies app unless [isDeniedToApp] holds. "link" means a setup link, and "anyone"
	// means that no token is needed.
	scopes string
	// body is a valid request body for a write that tenants may make. With it, a request for
	// another tenant's object reaches the ownership check.
	body string
}

// allRoutes returns every route of the API, by pattern. A new operation must be added here with its
// permitted scopes.
func allRoutes() map[string]routeSpec {
	const domainPath = "/v1/domains/{domain}"
	return map[string]routeSpec{
		"GET /health":                 {scopes: "anyone"},
		"GET /metrics":                {scopes: "read metrics"},
		"GET /openapi.json":           {scopes: "anyone"},
		"GET /openapi-operators.json": {scopes: "anyone"},
		"GET /ready":                  {scopes: "anyone"},

		"GET /v1/audit":                                 {scopes: "support tenant"},
		"GET /v1/audit/reads":                           {scopes: "read"},
		"GET /v1/events":                                {scopes: "tenant"},
		"GET /v1/cluster":                               {scopes: "read"},
		"GET /v1/cluster/kek":                           {scopes: "read"},
		"POST /v1/cluster/kek":                          {},
		"GET /v1/cluster/storage-version":               {scopes: "read"},
		"PATCH /v1/cluster/storage-version":             {},
		"GET /v1/cluster/snapshot":                      {scopes: "backup"},
		"POST /v1/cluster/snapshot":                     {},
		"POST /v1/cluster/snapshot/saved":               {scopes: "backup"},
		"PUT /v1/cluster/authority":                     {},
		"POST /v1/cluster/check":                        {},
		"POST /v1/cluster/invitations":                  {},
		"POST /v1/cluster/leader":                       {},
		"POST /v1/cluster/nodes":                        {},
		"DELETE /v1/cluster/nodes/{id}":                 {},
		"PATCH /v1/cluster/nodes/{id}":                  {},
		"GET /v1/cluster/settings":                      {scopes: "read"},
		"PATCH /v1/cluster/settings":                    {},
		"POST /v1/import":                               {},
		"POST /v1/import/ids":                           {},
		"GET /v1/tokens":                                {scopes: "support"},
		"POST /v1/tokens":                               {},
		"POST /v1/tokens/{id}/compromise":               {},
		"DELETE /v1/tokens/{id}":                        {},
		"GET /v1/tokens/self":                           {scopes: "read tenant signer backup edge metrics vendor"},
		"GET /v1/overview":                              {scopes: "read tenant"},
		"GET /v1/search":                                {scopes: "read tenant"},
		"GET /v1/servers":                               {scopes: "read"},
		"GET /v1/servers/{server}":                      {scopes: "read"},
		"PUT /v1/servers/{server}":                      {},
		"PATCH /v1/servers/{server}":                    {},
		"DELETE /v1/servers/{server}":                   {},
		"GET /v1/servers/{server}/config":               {},
		"GET /v1/signers":                               {scopes: "read"},
		"DELETE /v1/signers/{name}":                     {},
		"GET /v1/pools":                                 {scopes: "read"},
		"GET /v1/preflight/{name}":                      {scopes: "read tenant"},
		"GET /v1/explain/{from}":                        {scopes: "read tenant"},
		"GET /v1/pools/{pool}":                          {scopes: "read"},
		"PATCH /v1/pools/{pool}":                        {},
		"DELETE /v1/pools/{pool}":                       {},
		"PUT /v1/pools/{pool}/tenants/{tenant}":         {},
		"DELETE /v1/pools/{pool}/tenants/{tenant}":      {},
		"GET /v1/wrong":                                 {scopes: "read"},
		"GET /v1/zones":                                 {scopes: "read"},
		"GET /v1/zones/{zone}":                          {scopes: "read"},
		"PUT /v1/zones/{zone}":                          {},
		"DELETE /v1/zones/{zone}":                       {},
		"GET /v1/zones/{zone}/parent":                   {scopes: "read"},
		"GET /v1/zones/{zone}/records":                  {scopes: "read"},
		"PUT /v1/zones/{zone}/records/{name}/{type}":    {},
		"PATCH /v1/zones/{zone}/records":                {},
		"GET /v1/zones/{zone}/records/{name}/{type}":    {scopes: "read"},
		"PATCH /v1/zones/{zone}/records/{name}/{type}":  {},
		"DELETE /v1/zones/{zone}/records/{name}/{type}": {},

		"GET /v1/tenants":            {scopes: "read tenant"},
		"POST /v1/tenants":           {},
		"GET /v1/tenants/{tenant}":   {scopes: "read tenant"},
		"PATCH /v1/tenants/{tenant}": {scopes: "app"},

		"GET /v1/domains":                                 {scopes: "read tenant"},
		"POST /v1/domains":                                {scopes: "tenant", body: `{"tenant":"acme","from":"customer9.example"}`},
		"GET " + domainPath:                               {scopes: "read tenant"},
		"GET " + domainPath + "/snippet":                  {scopes: "read tenant"},
		"GET " + domainPath + "/template":                 {scopes: "read tenant"},
		"GET " + domainPath + "/one-click":                {scopes: "read"},
		"GET " + domainPath + "/grants":                   {scopes: "read tenant"},
		"GET " + domainPath + "/timeline":                 {scopes: "read tenant"},
		"GET " + domainPath + "/records":                  {scopes: "read tenant"},
		"GET " + domainPath + "/keys/{selector}":          {scopes: "read tenant"},
		"PATCH " + domainPath:                             {scopes: "tenant", body: `{"labels":{"a":"b"}}`},
		"DELETE " + domainPath:                            {scopes: "tenant"},
		"POST " + domainPath + "/links":                   {scopes: "support tenant", body: `{}`},
		"DELETE " + domainPath + "/links":                 {scopes: "tenant"},
		"POST " + domainPath + "/verify":                  {scopes: "support tenant"},
		"POST " + domainPath + "/restore":                 {scopes: "tenant"},
		"POST " + domainPath + "/rotate":                  {scopes: "tenant", body: `{}`},
		"POST " + domainPath + "/keys":                    {scopes: "tenant", body: `{}`},
		"POST " + domainPath + "/keys/{selector}/revoke":  {scopes: "tenant", body: `{"reason":"x"}`},
		"PATCH " + domainPath + "/records":                {scopes: "tenant", body: `{"items":[]}`},
		"PUT " + domainPath + "/records/{name}/{type}":    {scopes: "tenant", body: `{"ttl":300,"values":["192.0.2.1"]}`},
		"DELETE " + domainPath + "/records/{name}/{type}": {scopes: "tenant"},
		"GET " + domainPath + "/records/{name}/{type}":    {scopes: "read tenant"},
		"PATCH " + domainPath + "/records/{name}/{type}":  {scopes: "tenant", body: `{"add":["192.0.2.2"]}`},

		"GET /v1/domain-connect": {scopes: "read"},
		"PUT /v1/domain-connect": {},

		"GET /v1/appearance":   {scopes: "anyone"},
		"PATCH /v1/appearance": {},
		"GET /v1/setup":        {scopes: "link"},
		"POST /v1/setup/check": {scopes: "link"},
		"POST /v1/setup/link":  {scopes: "link"},
		"PUT /v1/setup/way":    {scopes: "link", body: `{"mode":"cname"}`},

		"GET /v1/webhooks":              {scopes: "tenant"},
		"POST /v1/webhooks":             {scopes: "tenant", body: `{"url":"https://hooks.example/"}`},
		"GET /v1/webhooks/{id}":         {scopes: "tenant"},
		"DELETE /v1/webhooks/{id}":      {scopes: "tenant"},
		"GET /v1/webhooks/{id}/secret":  {scopes: "tenant"},
		"POST /v1/webhooks/{id}/secret": {scopes: "tenant"},
		"POST /v1/webhooks/{id}/replay": {scopes: "tenant"},
		"POST /v1/webhooks/{id}/test":   {scopes: "tenant"},

		"GET /v1/rotations":              {scopes: "read tenant"},
		"POST /v1/rotations":             {scopes: "tenant", body: `{"scope":{"tenant":"acme"}}`},
		"GET /v1/rotations/{id}":         {scopes: "read tenant"},
		"GET /v1/rotations/{id}/domains": {scopes: "read tenant"},
		"PATCH /v1/rotations/{id}":       {scopes: "tenant", body: `{"state":"aborted"}`},

		"GET /v1/tls/ask":                            {scopes: "read edge"},
		"POST /v1/reports":                           {scopes: "signer"},
		"GET /v1/alignment":                          {scopes: "signer"},
		"POST /v1/signatures":                        {scopes: "signer"},
		"GET /v1/tokens/{id}/signatures":             {scopes: "read"},
		"POST /v1/dns-checks/confirm":                {},
		"GET /v1/tenants/{tenant}/dkim/{domain}":     {scopes: "signer tenant"},
		"POST /v1/signers/{name}/in-use":             {scopes: "tenant signer vendor", body: `{"items":[]}`},
		"PUT /v1/signers/{name}/records/{domain}":    {scopes: "vendor"},
		"DELETE /v1/signers/{name}/records/{domain}": {},
		"POST /v1/signers/{name}/allow":              {},
		"GET /v1/dkim/changes":                       {scopes: "tenant signer vendor"},
		"GET /v1/dkim/{domain}":                      {scopes: "signer tenant"},
		"GET /v1/dkim/{domain}/{selector}":           {scopes: "signer tenant"},
	}
}

// buildRequest returns a request for the route, with path parameters that refer to d and to the
// given rotation.
func (c routeSpec) buildRequest(pattern string, d api.Domain, rotation string) (method, path, body string) {
	method, path, _ = strings.Cut(pattern, " ")
	id := "x"
	if strings.HasPrefix(path, "/v1/rotations") {
		id = rotation
	}
	domain := d.ID
	if strings.HasPrefix(path, "/v1/dkim") {
		domain = d.Domain
	}
	return method, strings.NewReplacer("{domain}", domain, "{tenant}", d.Tenant, "{id}", id,
		"{selector}", d.Keys[0].Selector, "{name}", "held", "{type}", "A", "{zone}", "p-dns.test", "{pool}", "default", "{server}", "ns1").Replace(path), c.body
}

// isDeniedToApp reports whether a route that tenants may call is denied to the scope app. Those are
// the routes that read private keys or the audit log, or that publish records or keys.
func isDeniedToApp(pattern string) bool {
	if !strings.HasPrefix(pattern, "GET ") && (strings.Contains(pattern, "/records") || strings.HasSuffix(pattern, "/keys")) {
		return true
	}
	return strings.Contains(pattern, "/dkim") || strings.HasSuffix(pattern, "/in-use") || pattern == "GET /v1/audit" || pattern == "GET /v1/events"
}

func (env *testEnv) callAs(scope, method, path, body string) servertest.Response {
	env.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // makes an event stream end immediately
	r := servertest.NewRequest(method, path, body).WithContext(ctx)
	r.Header.Set("Content-Type", "application/json")
	if scope != "" {
		r.Header.Set("Authorization", "Bearer "+env.Tokens[scope])
	}
	return env.Send(r)
}

// For every route and scope, a forbidden call must be rejected before the request is parsed, and a
// permitted call must not be rejected because of its scope.
func TestEveryRouteEnforcesScopes(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.Tokens["link"] = env.AddSetupLink(env.AddDelegatedDomain("globex", "send.globex.example").ID) // separate domain, since the calls delete the first
	routes := allRoutes()
	served := slices.Sorted(maps.Keys(env.Handler.Routes().AccessByPattern()))
	listed := slices.Sorted(maps.Keys(routes))
	if !slices.Equal(served, listed) {
		t.Fatalf("the API has the routes\n%s\nwant the same in allRoutes, which has\n%s", strings.Join(served, "\n"), strings.Join(listed, "\n"))
	}
	for pattern, c := range routes {
		method, path, body := c.buildRequest(pattern, d, "x")
		want := http.StatusUnauthorized
		if strings.HasPrefix(path, "/v1/dkim") && path != "/v1/dkim/changes" {
			want = http.StatusForbidden
		}
		if resp := env.callAs("", method, path, body); (resp.Code == want) != (c.scopes != "anyone") {
			t.Errorf("%s without a token = %d, want %d if and only if the route needs a token", pattern, resp.Code, want)
		}
		for _, scope := range []string{"read", "support", "signer", "backup", "edge", "metrics", "vendor", "tenant", "app", "link"} {
			token := scope
			if scope == "tenant" {
				token = "tenant:acme"
			}
			scopes := strings.Fields(c.scopes)
			allowed := c.scopes == "anyone" || slices.Contains(scopes, scope) || scope == "support" && slices.Contains(scopes, "read") ||
				scope == "app" && slices.Contains(scopes, "tenant") && !isDeniedToApp(pattern)
			resp := env.callAs(token, method, path, body)
			if denied := resp.Code == http.StatusForbidden && strings.Contains(resp.Body.String(), "the token's scope"); denied == allowed {
				t.Errorf("%s with scope %s = %d %s, want allowed = %t", pattern, scope, resp.Code, resp.Body, allowed)
			}
		}
		// An admin may call all other routes, but only a setup link identifies the domain of a
		// setup page.
		if c.scopes == "link" {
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
	env.MustDo(http.StatusOK, "PUT", "/v1/domains/"+d.ID+"/records/held/A", `{"ttl":300,"values":["192.0.2.1"]}`)
	rotation := servertest.Decode[api.BulkRotation](env, env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"acme"}}`))
	hook := accounts.AddWebhook{Webhook: accounts.Webhook{ID: "x", URL: "https://hooks.example/", Tenant: "acme"}}
	if results, _, err := env.Propose(t.Context(), cluster.Actor{ID: "test"}, hook); err != nil || results[0].Rejection != nil {
		t.Fatalf("Propose = %v, %v; want success", results, err)
	}
	before, numCalls := env.Snapshot(), 0
	for pattern, c := range allRoutes() {
		_, path, _ := strings.Cut(pattern, " ")
		addressed := strings.Contains(path, "{") && !strings.Contains(path, "/preflight/") && !strings.Contains(path, "/explain/") && !strings.Contains(path, "/signers/") || pattern == "POST /v1/rotations"
		if !addressed || !slices.Contains(strings.Fields(c.scopes), "tenant") {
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
	if numCalls < 30 {
		t.Errorf("tested %d routes, want at least 30", numCalls)
	}
	if !bytes.Equal(before, env.Snapshot()) {
		t.Error("another tenant's requests changed the state")
	}
}
