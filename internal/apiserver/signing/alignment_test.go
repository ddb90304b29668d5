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

func checkAlignment(t *testing.T, h *house, tenant, from, mailFrom string, want api.AlignmentResult) {
	t.Helper()
	path := "/v1/alignment?" + url.Values{"tenant": {tenant}, "from": {from}, "mail_from": {mailFrom}}.Encode()
	a := h.As("signer", "GET", path, "")
	if a.Code != http.StatusOK || servertest.Decode[api.Alignment](t, a).Result != want {
		t.Errorf("GET %s = %d %s, want %s", path, a.Code, a.Body, want)
	}
}

func TestAlignmentNormalizesNames(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.xn--bcher-kva.example")
	h.AddDelegatedDomain("acme", "send.bank.co.uk")
	for _, domain := range []string{"xn--bcher-kva.example", "BÜCHER.example", "news.bücher.example.", "bücher。example", "Bank.CO.uk"} {
		checkAlignment(t, h, "globex", domain, "", api.AlignmentForeignFrom)
		checkAlignment(t, h, "globex", "unknown.example", domain, api.AlignmentForeignMailFrom)
	}
	checkAlignment(t, h, "globex", "shop.co.uk", "shop.co.uk", api.AlignmentUnknown)
	for _, query := range []string{"", "from=localhost", "from=a..example", "from=a.example&mail_from=%5B192.0.2.1%5D"} {
		if a := h.As("signer", "GET", "/v1/alignment?"+query, ""); a.Code/100 != 4 {
			t.Errorf("GET /v1/alignment?%s = %d %s, want a client error", query, a.Code, a.Body)
		}
	}
}

func TestAlignmentIgnoresTokenLimits(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	for _, tt := range []struct {
		token accounts.AccessToken
		owner api.AlignmentResult
	}{
		{accounts.AccessToken{Tenant: "globex"}, api.AlignmentForeignFrom},
		{accounts.AccessToken{Pools: []string{"both"}, EnforcesFrom: true}, api.AlignmentOwn},
	} {
		h.Tokens = map[string]string{}
		tt.token.Scope = accounts.ScopeSigner
		h.AddToken(tt.token)
		checkAlignment(t, h, "globex", "customer.example", "", api.AlignmentForeignFrom)
		checkAlignment(t, h, "", "customer.example", "", api.AlignmentForeignFrom)
		checkAlignment(t, h, "acme", "send.customer.example", "", tt.owner)
	}
}

func TestAlignmentOfRewritesAndClaims(t *testing.T) {
	h := notifies(t)
	h.GetSigningKeys("signer", "/v1/tenants/acme/dkim/shop.example") // creates acme.notify.example
	checkAlignment(t, h, "acme", "acme.notify.example", "acme.notify.example", api.AlignmentOwn)
	checkAlignment(t, h, "acme", "notify.example", "acme.notify.example", api.AlignmentForeignFrom)
	checkAlignment(t, h, "acme", "globex.notify.example", "acme.notify.example", api.AlignmentForeignFrom)
	checkAlignment(t, h, "globex", "acme.notify.example", "", api.AlignmentForeignFrom)

	checkAlignment(t, h, "acme", "shop.example", "", api.AlignmentUnknown)
	h.AddDomain("acme", "shop.example", "cname")
	checkAlignment(t, h, "acme", "shop.example", "", api.AlignmentOwn)
	checkAlignment(t, h, "globex", "shop.example", "", api.AlignmentUnknown)
}

func TestAlignmentNeedsCurrentData(t *testing.T) {
	h := newHouse(t)
	h.NodeIssues = []cluster.Issue{{Code: "leader", Message: "there is no leader"}}
	if a := h.As("signer", "GET", "/v1/alignment?tenant=acme&from=new.example", ""); a.Code != http.StatusServiceUnavailable {
		t.Errorf("GET /v1/alignment without a leader = %d %s, want 503", a.Code, a.Body)
	}
}
