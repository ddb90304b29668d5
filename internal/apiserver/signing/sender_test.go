package signing_test

import (
	"net/http"
	"testing"

	"authd/cluster/state/accounts"
)

// Whoever sends through a mail server can write any address into From:. So a limit that several tenants
// share does not say who is sending.
func TestTokenThatSeveralTenantsShareDoesNotSayWhoSends(t *testing.T) {
	const from, named = "/v1/dkim/send.customer.example", "/v1/tenants/acme/dkim/send.customer.example"
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	for what, c := range map[string]struct {
		limit             accounts.AccessToken
		alone, withTenant int
	}{
		"no limit":              {accounts.AccessToken{}, http.StatusForbidden, http.StatusOK},
		"one tenant":            {accounts.AccessToken{Tenant: "acme"}, http.StatusOK, http.StatusOK},
		"another tenant":        {accounts.AccessToken{Tenant: "globex"}, http.StatusNotFound, http.StatusNotFound},
		"a pool":                {accounts.AccessToken{Pools: []string{"default"}}, http.StatusForbidden, http.StatusOK},
		"another pool":          {accounts.AccessToken{Pools: []string{"both"}}, http.StatusForbidden, http.StatusNotFound},
		"a pool, checked From:": {accounts.AccessToken{Pools: []string{"default"}, EnforcesFrom: true}, http.StatusOK, http.StatusOK},
	} {
		t.Run(what, func(t *testing.T) {
			h := h.in(t)
			h.Tokens = map[string]string{}
			c.limit.Scope = accounts.ScopeSigner
			h.AddToken(c.limit)
			if a := h.As("signer", "GET", from, ""); a.Code != c.alone {
				t.Errorf("without a tenant: %d %s", a.Code, a.Body)
			}
			if a := h.As("signer", "GET", named, ""); a.Code != c.withTenant {
				t.Errorf("with one: %d %s", a.Code, a.Body)
			}
		})
	}
}
