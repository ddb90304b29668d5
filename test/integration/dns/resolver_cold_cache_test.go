package dns

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// maxColdCacheQueries limits the queries that a resolver may send to resolve one customer's key. It
// is twice the highest median that was measured for authd.
const maxColdCacheQueries = 42

var coldCacheCustomers = []string{"customer.test.", "customer2.test."}

// TestColdResolverUpstreamQueries counts the queries that unbound sends, with an empty cache, to
// resolve a DKIM record in each mode, and then that of a second customer.
func TestColdResolverUpstreamQueries(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	binary := testbed.Build(l, "lab")
	for _, mode := range []string{"delegated", "cname"} {
		t.Run(mode, func(t *testing.T) {
			world := testbed.StartInternet(testbed.StartCluster(&testnet.Lab{T: t, Dir: t.TempDir()}, binary))
			var names []string
			var zones []string
			for _, c := range coldCacheCustomers {
				domain := strings.TrimSuffix(c, ".")
				if mode == "delegated" {
					domain = "send." + domain
				}
				d := world.AddDomain(domain, mode)
				zones = append(zones, testbed.CustomerRecords(d))
				names = append(names, world.WaitForActiveKey(domain))
			}
			world.ServeCustomerZones(map[string]string{
				"customer.test.":  zones[0],
				"customer2.test.": zones[1],
			})
			world.WaitForReplication(1, 2, 3)
			testbed.StartResolver(world.Lab, "qname-minimisation: yes")
			for _, name := range names {
				world.TakeQueries()
				r, err := testbed.Query("udp", testbed.ResolverAddress, name, dns.TypeTXT)
				queries := world.TakeQueries()
				isTXT := func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeTXT }
				if err != nil || !slices.ContainsFunc(r.Answer, isTXT) {
					t.Fatalf("query for %s = %v, %v; want a TXT record\nupstream queries: %v", name, r, err, queries)
				}
				if len(queries) > maxColdCacheQueries {
					t.Errorf("resolver sent %d queries for %s, want at most %d: %v",
						len(queries), name, maxColdCacheQueries, queries)
				}
				waitUntilIdle(world)
			}
		})
	}
}

// waitUntilIdle waits until the name servers have had no query for a moment, but at most five
// seconds. Resolvers keep sending queries in the background after they have answered.
func waitUntilIdle(world *testbed.Internet) {
	for deadline := time.Now().Add(5 * time.Second); time.Now().Before(deadline); {
		time.Sleep(200 * time.Millisecond)
		if len(world.TakeQueries()) == 0 {
			return
		}
	}
}
