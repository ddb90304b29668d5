package signing_test

import (
	"net/http"
	"testing"
	"time"

	"authd/api"
	"authd/state/accounts"
)

// Mail may reach the servers of either pool during a move, and for as long as it stays queued. Each
// must go on signing it with the same key, whether it asks for keys or follows the feed.
func TestMoveKeepsKeys(t *testing.T) {
	const from = "shop.example"
	env := newTestEnv(t)
	d := env.AddDomain("acme", from, api.ModeCNAME)
	want := env.DomainByName(from).SigningKeys()[0].Selector
	followers := []*feedClient{
		env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true}),
		env.newFeedClient(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "acme"}),
	}
	for _, pool := range []string{"second", "third", "default"} {
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/"+pool, `{"spf":["ip4:192.0.2.0/24"]}`)
		env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"pool":"`+pool+`"}`)
		for range 3 { // A standby is ready after the first round.
			for _, follower := range followers {
				for _, f := range []*feedClient{follower, {testEnv: env, token: follower.token}} {
					f.catchUp()
					if got := f.keysByTenantAndFrom[" "+from].Selectors; len(got) != 1 || got[0].Selector != want {
						t.Errorf("in %s: the feed has the keys %+v, want %s", pool, got, want)
					}
				}
				env.Tokens["server"] = follower.token
				doc := env.GetSigningKeys("server", "/v1/dkim/"+from)
				if len(doc.Selectors) != 1 || doc.Selectors[0].Selector != want {
					t.Errorf("in %s: a key request gets %d keys (%q), want only %s",
						pool, len(doc.Selectors), doc.NoKeyReason, want)
				}
			}
			env.RunKeyJobs()
			env.AdvanceTime(2 * time.Hour)
		}
	}
}
