package signing_test

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
	"authd/internal/apiserver/signing"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// Whatever an operator imports, and in whatever order: a token that is for certain tenants gets no key that signs for a domain of others, by
// any request. All other mail servers get all keys, and those without keys can have everything signed.
func TestTokensForTenantsGetNoKeyOfOthers(t *testing.T) {
	for seed := range uint64(4) {
		random := rand.New(rand.NewPCG(seed, 1))
		h := newHouse(t)
		var items []api.ImportItem
		for i := range 16 {
			k := api.NewKey{PrivateKey: api.PrivateText(keystest.Pair(random.IntN(8)).PKCS8()), Selector: "hd1"}
			item := api.NewDomain{Tenant: fmt.Sprintf("t%d", random.IntN(4)), Domain: fmt.Sprintf("send.c%d.example", i), Mode: "delegated", Keys: []api.NewKey{k}}
			if random.IntN(2) == 0 {
				item.Mode, item.Names = "cname", &api.Names{DKIM: []string{"hd1", "hd2"}}
			}
			items = append(items, api.ImportItem{NewDomain: item})
		}
		if out := servertest.Read[api.Imported](h, h.Must(http.StatusOK, "POST", "/v1/import", servertest.JSONText(t, api.Import{Items: items}))); out.Added != len(items) {
			t.Fatalf("%+v", out)
		}
		holders := map[string][]string{} // tenants by public key
		for d := range h.Machine().Domains([16]byte{}) {
			for _, k := range d.Ring().Signing() {
				holders[signing.PublicHalf(k.Payload)] = append(holders[signing.PublicHalf(k.Payload)], d.Tenant)
			}
		}
		for _, access := range []accounts.AccessToken{
			{Scope: accounts.ScopeSigner, ChecksFrom: true}, {Scope: accounts.ScopeSigner, ChecksFrom: true, Pools: []string{"default"}}, {Scope: accounts.ScopeSigner, Tenants: []string{"t0"}},
			{Scope: accounts.ScopeSigner, Tenants: []string{"t1", "t2"}, ChecksFrom: true}, {Scope: accounts.ScopeSigner, Tenants: []string{"t1"}, WithoutKeys: true}, {Scope: "tenant:t3"},
		} {
			feed := h.feedReader(access)
			feed.catchUp()
			for _, item := range items {
				tenants := access.Tenants
				if access.Scope == "tenant:t3" {
					tenants = []string{"t3"}
				}
				if len(tenants) > 0 && !slices.Contains(tenants, item.Tenant) {
					continue
				}
				n, err := zone.ParseHost(item.Domain)
				if err != nil {
					t.Fatal(err)
				}
				k, _ := h.Machine().DomainsNamed(n)[0].Ring().Active(keys.RSA2048)
				others := slices.ContainsFunc(holders[signing.PublicHalf(k.Payload)], func(tenant string) bool { return len(tenants) > 0 && !slices.Contains(tenants, tenant) })
				common := slices.ContainsFunc(holders[signing.PublicHalf(k.Payload)], func(tenant string) bool { return tenant != item.Tenant })
				all := h.Signing(string(access.Scope), "/v1/dkim/"+item.Domain)
				one := h.As(string(access.Scope), "GET", "/v1/dkim/"+item.Domain+"/hd1", "").Body.String()
				gets := strings.Contains(string(all.Key)+one, "PRIVATE KEY")
				told := len(feed.known[" "+item.Domain].Selectors) > 0
				what := fmt.Sprintf("seed %d: a token for %v, and %s, whose key the tenants %v have", seed, tenants, item.Domain, holders[signing.PublicHalf(k.Payload)])
				switch {
				case access.WithoutKeys:
					if gets || !told || len(all.Selectors) != 1 {
						t.Errorf("%s: nodes sign with %+v", what, all.Selectors)
					}
				case others && (gets || told || !strings.Contains(all.Reason, "other tenants")):
					t.Errorf("%s: the token gets it, or no reason: %q", what, all.Reason)
				case (!common || len(tenants) == 0) && (!gets || !told):
					t.Errorf("%s: the token does not get it: %q", what, all.Reason)
				}
			}
		}
	}
}
