package signing_test

import (
	"net/http"
	"net/url"
	"testing"

	"authd/api"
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
	for _, domain := range []string{"xn--bcher-kva.example", "BÜCHER.example",
		"news.bücher.example.", "bücher。example", "Bank.CO.uk"} {
		checkAlignment(t, env, "globex", domain, "", api.AlignmentForeignFrom)
		checkAlignment(t, env, "globex", "unknown.example", domain, api.AlignmentForeignMailFrom)
	}
	checkAlignment(t, env, "globex", "shop.co.uk", "shop.co.uk", api.AlignmentUnknownDomain)
	for _, query := range []string{"", "from=localhost",
		"from=a..example", "from=a.example&mail_from=%5B192.0.2.1%5D"} {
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
		env.Tokens = map[string]string{}
		tt.token.Role = accounts.RoleSigner
		env.AddToken(tt.token)
		checkAlignment(t, env, "globex", "customer.example", "", api.AlignmentForeignFrom)
		checkAlignment(t, env, "", "customer.example", "", api.AlignmentForeignFrom)
		checkAlignment(t, env, "acme", "send.customer.example", "", tt.owner)
	}
}

// All tenants share the fallback domain's key, so each may use only its own address there.
func TestAlignmentOfFallbackAddresses(t *testing.T) {
	env := newTestEnv(t)
	env.AddFallbackAddress("default", "notify.platform.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", `{"spf":["ip4:192.0.2.9"]}`)
	env.AddFallbackAddress("dedicated", "notify.reseller.example")
	env.AddDelegatedDomain("globex", "send.globex.example")
	const own = "via-acme@notify.platform.example"
	for _, tt := range []struct {
		tenant, from, mailFrom string
		want                   api.AlignmentResult
	}{
		{"acme", own, "", api.AlignmentFallbackAddress},
		{"acme", own, "bounce.notify.platform.example", api.AlignmentFallbackAddress},
		{"acme", own, "bounce.send.globex.example", api.AlignmentForeignMailFrom},
		{"globex", own, "", api.AlignmentForeignFrom},
		{"", "via-@notify.platform.example", "", api.AlignmentForeignFrom},
		{"nobody", "via-nobody@notify.platform.example", "", api.AlignmentForeignFrom},
		{"acme", "notify.platform.example", "", api.AlignmentForeignFrom},
		{"acme", "via-acme@x.notify.platform.example", "", api.AlignmentForeignFrom},
		{"acme", "via-acme@notify.reseller.example", "", api.AlignmentForeignFrom},
		{"acme", "a@other.example", "bounce.notify.platform.example", api.AlignmentForeignMailFrom},
	} {
		checkAlignment(t, env, tt.tenant, tt.from, tt.mailFrom, tt.want)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	checkAlignment(t, env, "acme", own, "", api.AlignmentForeignFrom)
}

func TestAlignmentOfClaims(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	checkAlignment(t, env, "acme", "shop.example", "", api.AlignmentUnknownDomain)
	env.AddDomain("acme", "shop.example", api.ModeCNAME)
	checkAlignment(t, env, "acme", "shop.example", "", api.AlignmentOwnDomain)
	checkAlignment(t, env, "globex", "shop.example", "", api.AlignmentUnknownDomain)
}

func TestAlignmentNeedsCurrentData(t *testing.T) {
	env := newTestEnv(t)
	env.NodeCondition.NoLeader = true
	resp := env.DoAs("signer", "GET", "/v1/alignment?tenant=acme&from=new.example", "")
	if resp.Code != http.StatusServiceUnavailable {
		t.Errorf("GET /v1/alignment without a leader = %d %s, want 503", resp.Code, resp.Body)
	}
}
