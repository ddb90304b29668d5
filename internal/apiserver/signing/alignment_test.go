package signing_test

import (
	"net/http"
	"net/url"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

func checkAlignment(t *testing.T, env *testEnv, tenant, from, mailFrom string, want api.AlignmentResult) {
	t.Helper()
	path := "/v1/alignment?" + url.Values{"tenant": {tenant}, "from": {from}, "mail_from": {mailFrom}}.Encode()
	resp := env.DoAs("signer", "GET", path, "")
	if resp.Code != http.StatusOK || servertest.Decode[api.AlignmentResponse](t, resp).Result != want {
		t.Errorf("GET %s = %d %s, want %s", path, resp.Code, resp.Body, want)
	}
}

func TestAlignmentNormalizesNames(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.xn--bcher-kva.example")
	env.AddDelegatedDomain("acme", "send.bank.co.uk")
	for _, domain := range []string{"xn--bcher-kva.example", "BÜCHER.example", "news.bücher.example.", "bücher。example", "Bank.CO.uk"} {
		checkAlignment(t, env, "globex", domain, "", api.AlignmentForeignFrom)
		checkAlignment(t, env, "globex", "unknown.example", domain, api.AlignmentForeignMailFrom)
	}
	checkAlignment(t, env, "globex", "shop.co.uk", "shop.co.uk", api.AlignmentUnknownDomain)
	for _, query := range []string{"", "from=localhost", "from=a..example", "from=a.example&mail_from=%5B192.0.2.1%5D"} {
		if resp := env.DoAs("signer", "GET", "/v1/alignment?"+query, ""); resp.Code/100 != 4 {
			t.Errorf("GET /v1/alignment?%s = %d %s, want a client error", query, resp.Code, resp.Body)
		}
	}
}

func TestAlignmentIgnoresTokenLimits(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for _, tt := range []struct {
		token accounts.AccessToken
		owner api.AlignmentResult
	}{
		{accounts.AccessToken{Tenant: "globex"}, api.AlignmentForeignFrom},
		{accounts.AccessToken{Pools: []string{"both"}, SignerEnforcesFromDomains: true}, api.AlignmentOwnDomain},
	} {
		env.TokensByScope = map[string]string{}
		tt.token.Scope = accounts.ScopeSigner
		env.AddToken(tt.token)
		checkAlignment(t, env, "globex", "customer.example", "", api.AlignmentForeignFrom)
		checkAlignment(t, env, "", "customer.example", "", api.AlignmentForeignFrom)
		checkAlignment(t, env, "acme", "send.customer.example", "", tt.owner)
	}
}

func TestAlignmentOfFromRewriteDomainsAndClaims(t *testing.T) {
	env := newFromRewriteEnv(t)
	env.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example") // creates acme.notify.example
	checkAlignment(t, env, "acme", "acme.notify.example", "acme.notify.example", api.AlignmentOwnDomain)
	checkAlignment(t, env, "acme", "notify.example", "acme.notify.example", api.AlignmentForeignFrom)
	checkAlignment(t, env, "acme", "globex.notify.example", "acme.notify.example", api.AlignmentForeignFrom)
	checkAlignment(t, env, "globex", "acme.notify.example", "", api.AlignmentForeignFrom)

	checkAlignment(t, env, "acme", "shop.example", "", api.AlignmentUnknownDomain)
	env.AddDomain("acme", "shop.example", api.ModeCNAME)
	checkAlignment(t, env, "acme", "shop.example", "", api.AlignmentOwnDomain)
	checkAlignment(t, env, "globex", "shop.example", "", api.AlignmentUnknownDomain)
}

func TestAlignmentNeedsCurrentData(t *testing.T) {
	env := newTestEnv(t)
	env.NodeIssues = []cluster.Issue{{Code: "no_leader", Message: "there is no leader"}}
	if resp := env.DoAs("signer", "GET", "/v1/alignment?tenant=acme&from=new.example", ""); resp.Code != http.StatusServiceUnavailable {
		t.Errorf("GET /v1/alignment without a leader = %d %s, want 503", resp.Code, resp.Body)
	}
}
