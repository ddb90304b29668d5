package console

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
)

// A search finds every tenant, and says that there are more matches only if there are.
func TestSearchCoversAllTenants(t *testing.T) {
	env := newTestEnv(t)
	env.AddNumberedTenants(51_000)
	b := newStaffBrowser(env)
	for _, c := range []struct {
		text, tenant string
		hasMore      bool
	}{
		{"9999", "9999", false},      // the last in order
		{"shop 9999", "9999", false}, // by name
		{"1000", "1000", false},      // few matches, most of them early
		{"9", "9", true},             // thousands of others come first
		{"shop 1", "1", true},
		{"no such tenant", "", false},
	} {
		p := b.open("GET", "/search?q="+strings.ReplaceAll(c.text, " ", "+"), nil)
		if c.tenant != "" && !strings.Contains(p.source, `href="/tenants/`+c.tenant+`"`) {
			t.Errorf("the search for %q misses the tenant %s: %s", c.text, c.tenant, p.mainText)
		}
		if got := strings.Contains(p.mainText, "more matches"); got != c.hasMore {
			t.Errorf("the search for %q reports more matches: %t, want %t", c.text, got, c.hasMore)
		}
	}
}

func TestSearchCoversAllDomainsOfTenant(t *testing.T) {
	testenv.MarkSlow(t)
	env := newTestEnv(t)
	const numDomains = request.MaxScanPerPage * 5 / 4
	env.addManyDomains(numDomains)
	for n := numDomains - 20; n < numDomains; n++ { // IDs are scattered, so some of these come late
		for _, format := range []string{"customer-%d.example", "omer-%d"} {
			path := "/v1/domains?tenant=globex&q=" + fmt.Sprintf(format, n)
			got := servertest.Decode[api.DomainList](env, env.Do("GET", path, ""))
			if len(got.Items) != 1 || got.Truncated {
				t.Fatalf("GET %s finds %d domains, truncated = %t; want 1, false", path, len(got.Items), got.Truncated)
			}
		}
	}
}

func TestMailCheckSaysWhenItOmitsTenants(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	const numTenants, notice = 25, "a tenant may be missing"
	env.AddNumberedTenants(numTenants)
	b := newStaffBrowser(env)
	for i := range numTenants {
		env.AddDomain(strconv.Itoa(i), "shop.example", api.ModeCNAME)
		text := b.open("GET", "/search?q=j@shop.example", nil).mainText
		numShown := strings.Count(text, "answer that your application gets")
		if got := strings.Contains(text, notice); got != (numShown <= i) {
			t.Fatalf("the page shows %d of %d tenants, and has the notice: %t", numShown, i+1, got)
		}
	}
}
