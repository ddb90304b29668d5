package signing_test

import (
	"net/http"
	"testing"

	"authd/state/accounts"
)

// A sender can put any address in From:, so a token limit that covers several tenants does not
// identify the sender.
func TestSharedTokenDoesNotIdentifySender(t *testing.T) {
	const plainPath, tenantPath = "/v1/dkim/send.customer.example", "/v1/dkim/send.customer.example?tenant=acme"
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for name, c := range map[string]struct {
		token                     accounts.AccessToken
		withoutTenant, withTenant int
	}{
		"no limit":       {accounts.AccessToken{}, http.StatusForbidden, http.StatusOK},
		"one tenant":     {accounts.AccessToken{Tenant: "acme"}, http.StatusOK, http.StatusOK},
		"another tenant": {accounts.AccessToken{Tenant: "globex"}, http.StatusNotFound, http.StatusNotFound},
		"checked From:":  {accounts.AccessToken{SignerEnforcesFromDomains: true}, http.StatusOK, http.StatusOK},
	} {
		t.Run(name, func(t *testing.T) {
			env := env.forSubtest(t)
			env.Tokens = map[string]string{}
			c.token.Role = accounts.RoleSigner
			env.AddToken(c.token)
			if resp := env.DoAs("signer", "GET", plainPath, ""); resp.Code != c.withoutTenant {
				t.Errorf("GET without a tenant = %d %s, want %d", resp.Code, resp.Body, c.withoutTenant)
			}
			if resp := env.DoAs("signer", "GET", tenantPath, ""); resp.Code != c.withTenant {
				t.Errorf("GET with a tenant = %d %s, want %d", resp.Code, resp.Body, c.withTenant)
			}
		})
	}
}
