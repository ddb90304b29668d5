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

// A routeRoleCase describes which roles besides admin may call a route.
type routeRoleCase struct {
	// permittedRoles is a space-separated list of the permitted roles. "staff" implies support.
	// "link" means a setup link, and "anyone" means that no token is needed.
	permittedRoles string
	// body is a valid request body.
	body string
}

// routeRoleCases returns every route of the API, by pattern. A new operation must be added here
// with its permitted roles.
func routeRoleCases() map[string]routeRoleCase {
	const domainPath = "/v1/domains/{domain}"
	return map[string]routeRoleCase{
		"GET /health":                 {permittedRoles: "anyone"},
		"GET /metrics":                {permittedRoles: "read metrics"},
		"GET /openapi.json":           {permittedRoles: "anyone"},
		"GET /openapi-operators.json": {permittedRoles: "anyone"},
		"GET /ready":                  {permittedRoles: "anyone"},

		"GET /v1/audit":                           {permittedRoles: "staff"},
		"GET /v1/cluster":                         {permittedRoles: "staff"},
		"POST /v1/cluster/kek":                    {},
		"GET /v1/cluster/backup":                  {permittedRoles: "backup"},
		"POST /v1/cluster/restore":                {},
		"POST /v1/cluster/backup/confirm":         {permittedRoles: "backup"},
		"POST /v1/cluster/time-confirmation":      {},
		"POST /v1/cluster/consistency-check":      {},
		"POST /v1/cluster/invitations":            {},
		"POST /v1/cluster/leader":                 {},
		"POST /v1/cluster/nodes/{id}/address":     {},
		"DELETE /v1/cluster/nodes/{id}":           {},
		"PATCH /v1/cluster/nodes/{id}":            {},
		"GET /v1/cluster/settings":                {permittedRoles: "staff"},
		"PATCH /v1/cluster/settings":              {},
		"POST /v1/import":                         {},
		"POST /v1/import/recover-ids":             {},
		"GET /v1/tokens":                          {permittedRoles: "staff"},
		"POST /v1/tokens":                         {},
		"POST /v1/tokens/{id}/revoke-compromised": {},
		"DELETE /v1/tokens/{id}":                  {},
		"GET /v1/tokens/self":                     {permittedRoles: "read app signer backup tls_proxy metrics"},
		"GET /v1/overview":                        {permittedRoles: "read app"},
		"GET /v1/nameservers":                     {permittedRoles: "staff"},
		"GET /v1/nameservers/{nameserver}":        {permittedRoles: "staff"},
		"PATCH /v1/nameservers/{nameserver}":      {},
		"DELETE /v1/nameservers/{nameserver}":     {},
		"GET /v1/nameservers/{nameserver}/config": {},
		"GET /v1/pools":                           {permittedRoles: "staff"},
		"GET /v1/pools/{pool}":                    {permittedRoles: "staff"},
		"PATCH /v1/pools/{pool}":                  {},
		"DELETE /v1/pools/{pool}":                 {},
		"GET /v1/issues":                          {permittedRoles: "staff"},
		"GET /v1/zones":                           {permittedRoles: "staff"},
		"GET /v1/zones/{zone}":                    {permittedRoles: "staff"},
		"PUT /v1/zones/{zone}":                    {},
		"DELETE /v1/zones/{zone}":                 {},
		"GET /v1/zones/{zone}/delegation":         {permittedRoles: "staff"},
		"GET /v1/zones/{zone}/records":            {permittedRoles: "staff"},
		"PATCH /v1/zones/{zone}/records":          {},

		"GET /v1/tenants":                           {permittedRoles: "read app"},
		"POST /v1/tenants":                          {},
		"GET /v1/tenants/{tenant}/senders/{domain}": {permittedRoles: "read app"},
		"GET /v1/tenants/{tenant}":                  {permittedRoles: "read app"},
		"PATCH /v1/tenants/{tenant}":                {permittedRoles: "app"},

		"GET /v1/domains":                                {permittedRoles: "read app"},
		"POST /v1/domains":                               {permittedRoles: "app", body: `{"tenant":"acme","from":"customer9.example"}`},
		"GET " + domainPath:                              {permittedRoles: "read app"},
		"GET " + domainPath + "/record-snippet":          {permittedRoles: "read app"},
		"GET " + domainPath + "/domain-connect-template": {permittedRoles: "read app"},
		"GET " + domainPath + "/details":                 {permittedRoles: "staff"},
		"GET " + domainPath + "/records":                 {permittedRoles: "read app"},
		"PATCH " + domainPath:                            {permittedRoles: "app", body: `{"dmarc_policy":""}`},
		"DELETE " + domainPath:                           {permittedRoles: "app"},
		"POST " + domainPath + "/setup-links":            {permittedRoles: "support app", body: `{}`},
		"DELETE " + domainPath + "/setup-links":          {permittedRoles: "app"},
		"POST " + domainPath + "/verify":                 {permittedRoles: "support app"},
		"POST " + domainPath + "/restore":                {permittedRoles: "app"},
		"POST " + domainPath + "/rotate":                 {permittedRoles: "app", body: `{}`},
		"POST " + domainPath + "/transfer":               {},
		"PUT " + domainPath + "/from-domains":            {permittedRoles: "app", body: `{"from_domains":["a.test"]}`},
		"PATCH " + domainPath + "/records":               {},

		"GET /v1/domain-connect": {permittedRoles: "staff"},
		"PUT /v1/domain-connect": {},

		"GET /v1/appearance":          {permittedRoles: "anyone"},
		"PATCH /v1/appearance":        {},
		"GET /v1/setup":               {permittedRoles: "link"},
		"POST /v1/setup/check":        {permittedRoles: "link"},
		"POST /v1/setup/request-link": {permittedRoles: "link"},
		"PUT /v1/setup/mode":          {permittedRoles: "link", body: `{"mode":"cname"}`},

		"GET /v1/webhooks":              {permittedRoles: "app"},
		"POST /v1/webhooks":             {permittedRoles: "app", body: `{"url":"https://hooks.example/"}`},
		"GET /v1/webhooks/{id}":         {permittedRoles: "app"},
		"DELETE /v1/webhooks/{id}":      {permittedRoles: "app"},
		"POST /v1/webhooks/{id}/secret": {permittedRoles: "app"},
		"POST /v1/webhooks/{id}/replay": {permittedRoles: "app"},
		"POST /v1/webhooks/{id}/test":   {permittedRoles: "app"},

		"GET /v1/rotations":              {permittedRoles: "staff"},
		"POST /v1/rotations":             {},
		"POST /v1/rotations/emergency":   {},
		"GET /v1/rotations/{id}":         {permittedRoles: "staff"},
		"POST /v1/rotations/{id}/cancel": {},

		"GET /v1/tls/certificate-allowed": {permittedRoles: "read tls_proxy"},
		"POST /v1/dmarc-reports":          {permittedRoles: "signer"},
		"GET /v1/alignment":               {permittedRoles: "signer"},
		"POST /v1/signatures":             {permittedRoles: "signer"},
		"POST /v1/dkim/changes/ack":       {permittedRoles: "signer"},
		"GET /v1/dkim/changes":            {permittedRoles: "signer"},
		"GET /v1/dkim/{domain}":           {permittedRoles: "signer"},
	}
}

// buildRequest returns a request for the route, with path parameters that refer to d and to the
// given rotation.
func (c routeRoleCase) buildRequest(pattern string, d api.Domain, rotation string) (method, path, body string) {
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

func (env *testEnv) callAs(role, method, path, body string) servertest.Response {
	env.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // makes a long poll end immediately
	r := servertest.NewRequest(method, path, body).WithContext(ctx)
	r.Header.Set("Content-Type", "application/json")
	if role != "" {
		r.Header.Set("Authorization", "Bearer "+env.Tokens[role])
	}
	return env.Send(r)
}

// For every route and role, a forbidden call must be rejected before the request is parsed, and a
// permitted call must not be rejected because of its role.
func TestEveryRouteEnforcesRoles(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.Tokens["link"] = env.AddSetupLink(env.AddDelegatedDomain("globex", "send.globex.example").ID) // separate domain, since the calls delete the first
	routes := routeRoleCases()
	served := slices.Sorted(maps.Values(env.Handler.Routes().Patterns()))
	listed := slices.Sorted(maps.Keys(routes))
	if !slices.Equal(served, listed) {
		t.Fatalf("the API has the routes\n%s\nwant the same in routeRoleCases, which has\n%s", strings.Join(served, "\n"), strings.Join(listed, "\n"))
	}
	for pattern, c := range routes {
		method, path, body := c.buildRequest(pattern, d, "x")
		want := http.StatusUnauthorized
		if strings.HasPrefix(path, "/v1/dkim") && !strings.HasPrefix(path, "/v1/dkim/changes") {
			want = http.StatusForbidden
		}
		if resp := env.callAs("", method, path, body); (resp.Code == want) != (c.permittedRoles != "anyone") {
			t.Errorf("%s without a token = %d, want %d if and only if the route needs a token", pattern, resp.Code, want)
		}
		for _, role := range []string{"staff", "signer", "backup", "tls_proxy", "metrics", "app", "link"} {
			roles := strings.Fields(c.permittedRoles)
			allowed := c.permittedRoles == "anyone" || slices.Contains(roles, role) || role == "staff" && slices.Contains(roles, "staff")
			resp := env.callAs(role, method, path, body)
			if denied := resp.Code == http.StatusForbidden && strings.Contains(resp.Body.String(), "the token's role"); denied == allowed {
				t.Errorf("%s with role %s = %d %s, want allowed = %t", pattern, role, resp.Code, resp.Body, allowed)
			}
		}
		// An admin may call all other routes, but only a setup link identifies the domain of a
		// setup page.
		if c.permittedRoles == "link" {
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
	for pattern, c := range routeRoleCases() {
		if !strings.Contains(pattern, "{domain}") || !slices.Contains(strings.Fields(c.permittedRoles), "signer") {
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
