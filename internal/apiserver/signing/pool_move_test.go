package signing_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state/accounts"
)

// The milter follows key requests, and key files follow the feed.
func TestFormerPoolsDefer(t *testing.T) {
	const from = "shop.example"
	env := newTestEnv(t)
	d := env.AddDomain("acme", from, api.ModeCNAME)
	servers := map[string]*feedClient{}
	for _, pool := range []string{"default", "second", "third"} {
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/"+pool, `{"spf":["ip4:192.0.2.0/24"]}`)
		token := accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true, Pools: []string{pool}}
		servers[pool] = env.newFeedClient(token)
		env.Tokens[pool] = servers[pool].token
	}
	visited := map[string]bool{}
	for _, current := range []string{"default", "second", "third", "default"} {
		env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"pool":"`+current+`"}`)
		env.RunKeyJobs()
		visited[current] = true
		for pool, follower := range servers {
			signs, defers := pool == current, pool != current && visited[pool]
			for _, f := range []*feedClient{follower, {testEnv: env, token: follower.token}} {
				f.catchUp()
				item := f.keysByTenantAndFrom[" "+from]
				if (len(item.Selectors) > 0) != signs || (item.NoKeyAction == api.NoKeyDeferMail) != defers {
					t.Errorf("in %s: item for %s = %+v, want keys: %t, defer: %t", current, pool, item, signs, defers)
				}
			}
			if !visited[pool] {
				if got := env.DoAs(pool, "GET", "/v1/dkim/"+from, "").Code; got != http.StatusNotFound {
					t.Errorf("in %s: key request of %s = %d, want 404", current, pool, got)
				}
				continue
			}
			for name, hasKeys := range map[string]bool{from: signs, "unlisted." + from: false} {
				doc := env.GetSigningKeys(pool, "/v1/dkim/"+name)
				if (len(doc.Selectors) > 0) != hasKeys || strings.Contains(doc.NoKeyReason, "pool") != defers {
					t.Errorf("in %s: %s gets %d keys for %s (%q), want keys: %t, the pool as reason: %t",
						current, pool, len(doc.Selectors), name, doc.NoKeyReason, hasKeys, defers)
				}
			}
		}
	}
}
