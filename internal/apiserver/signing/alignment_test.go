package signing_test

import (
	"net/http"
	"net/url"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state/accounts"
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
		{accounts.AccessToken{SignerEnforcesFromDomains: true}, api.AlignmentOwnDomain},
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
	for _, from := range []string{own, "a@unknown.example", "a@send.globex.example"} {
		checkAlignment(t, env, "acme", from, "", api.AlignmentTenantSuspended)
	}
}

// A tenant must not direct its bounces to another tenant's fallback address.
func TestAlignmentOfFallbackAddressInMailFrom(t *testing.T) {
	env := newTestEnv(t)
	env.AddFallbackAddress("default", "notify.platform.example")
	for _, id := range []string{"acme-eu", "acme2", "Kiss", "gone"} {
		env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+id+`"}`)
	}
	if resp := env.DoAs("admin", "DELETE", "/v1/tenants/gone", ""); resp.Code/100 != 2 {
		t.Fatalf("DELETE /v1/tenants/gone = %d %s, want success", resp.Code, resp.Body)
	}
	for _, tt := range []struct {
		tenant           string
		allowed, refused []string
	}{
		{
			"acme",
			[]string{"via-acme", "VIA-Acme", `"via-acme"`, "via-acme+via-globex", "via-acme-17", "via-acme-europe",
				"bounces", "bounces+globex", "globex", "via-nobody", "via-"},
			[]string{"via-globex", "Via-GLOBEX", "via-globex+x", "via-globex+via-acme", "via-globex-17",
				"via-globex=a=b.example", `"via-globex"`, `"via-\globex"`, " via-globex", `"via-globex@a.example"`,
				"via-globex%a.example", "a.example!via-globex", `"@a.example:via-globex"`, "via-acme-eu",
				"via-acme-eu+x", "via-acme2", "via-kiss", "via-kiß", "via-gone"},
		},
		{"acme-eu", []string{"via-acme-eu", "via-acme-eu+x"}, []string{"via-acme", "via-acme+eu", "via-acme-e"}},
		{"Kiss", []string{"via-Kiss", "via-kiss"}, []string{"via-acme"}},
	} {
		from := "via-" + tt.tenant + "@notify.platform.example"
		for _, host := range []string{"@notify.platform.example", "@Bounce.notify.platform.example"} {
			for _, localPart := range tt.allowed {
				checkAlignment(t, env, tt.tenant, from, localPart+host, api.AlignmentFallbackAddress)
			}
			for _, localPart := range tt.refused {
				checkAlignment(t, env, tt.tenant, from, localPart+host, api.AlignmentForeignFallback)
			}
		}
	}

	// The pattern means nothing in other domains, and the platform sends for all tenants.
	const other = "via-globex@notify.platform.example"
	checkAlignment(t, env, "acme", "via-acme@notify.platform.example", "via-globex@a.example", api.AlignmentFallbackAddress)
	checkAlignment(t, env, "acme", "a@a.example", other, api.AlignmentForeignMailFrom)
	checkAlignment(t, env, "platform", other, other, api.AlignmentOwnDomain)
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

func TestAlignmentSaysThatTenantIsUnknown(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.shop.example")
	for tenant, want := range map[string]bool{"acme": false, "globex": false, "Acme": true, "acme@mx.example": true} {
		resp := env.DoAs("signer", "GET", "/v1/alignment?from=shop.example&tenant="+url.QueryEscape(tenant), "")
		if got := servertest.Decode[api.AlignmentResponse](t, resp).UnknownTenant; got != want {
			t.Errorf("unknown_tenant for %s = %t, want %t", tenant, got, want)
		}
	}
}
