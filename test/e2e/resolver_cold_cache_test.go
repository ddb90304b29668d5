package e2e_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
)

// maxColdCacheQueries limits the queries that a resolver may send to resolve one customer's key. It
// is twice the highest median that was measured for authd.
const maxColdCacheQueries = 42

var coldCacheCustomers = []string{"customer.test.", "customer2.test."}

// TestColdResolverUpstreamQueries counts the queries that unbound sends, with an empty cache, to
// resolve a DKIM record in each mode, and then that of a second customer.
func TestColdResolverUpstreamQueries(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	binary := l.buildAuthd("lab")
	for _, mode := range []string{"delegated", "cname"} {
		l.Run(mode, func(t *testing.T) {
			world := startInternetEnv((&lab{T: t, dir: t.TempDir()}).startAuthdDev(binary))
			var names []string
			var zones []string
			for _, c := range coldCacheCustomers {
				domain := strings.TrimSuffix(c, ".")
				if mode == "delegated" {
					domain = "send." + domain
				}
				d := world.addDomain(domain, mode)
				zones = append(zones, d.customerRecords())
				names = append(names, world.waitActiveKeyRecordName(domain))
			}
			world.startDefaultCustomerZones(zones[0], zones[1])
			world.waitForReplication(1, 2, 3)
			world.startUnbound(rootHints, "qname-minimisation: yes")
			for _, name := range names {
				world.relayedQueries.reset()
				r, err := queryDNS("udp", resolverAddress, name, dns.TypeTXT)
				queries := world.relayedQueries.snapshot()
				isTXT := func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeTXT }
				if err != nil || !slices.ContainsFunc(r.Answer, isTXT) {
					t.Fatalf("query for %s = %v, %v; want a TXT record\nupstream queries: %v", name, r, err, queries)
				}
				if len(queries) > maxColdCacheQueries {
					t.Errorf("resolver sent %d queries for %s, want at most %d: %v",
						len(queries), name, maxColdCacheQueries, queries)
				}
				world.relayedQueries.waitUntilIdle(200 * time.Millisecond) // it goes on in the background
			}
		})
	}
}

// waitActiveKeyRecordName waits until domain has an active key, which can take a while on a busy
// machine, and returns the DNS name of its TXT record.
func (c *cluster) waitActiveKeyRecordName(domain string) (name string) {
	c.Helper()
	c.eventually(labSettleTimeout, "a key of "+domain, func() error {
		for _, k := range c.getDomain(1, domain).Keys {
			if k.Stage == api.KeyActive {
				name = k.Selector + "._domainkey." + domain + "."
				return nil
			}
		}
		return errors.New("the domain has no active key")
	})
	return name
}

// rootZone is the lab's root zone without its SOA record. It delegates two top-level domains.
const rootZone = `@ NS a.root.example.
a.root.example. A 192.0.2.10
a.root.example. AAAA 2001:db8::10
test. NS a.nic.test.
a.nic.test. A 192.0.2.11
a.nic.test. AAAA 2001:db8::11
example. NS a.nic.example.
a.nic.example. A 192.0.2.12
a.nic.example. AAAA 2001:db8::12
`

// rootHints is the root hints file for the lab's resolvers.
const rootHints = `. 3600 NS a.root.example.
a.root.example. 3600 A 192.0.2.10
a.root.example. 3600 AAAA 2001:db8::10
`

// nsRecords returns an NS RRset with a TTL of one day, in zone file format.
func nsRecords(owner string, targets []string) (text string) {
	for _, t := range targets {
		text += fmt.Sprintf("%s 86400 NS %s\n", owner, t)
	}
	return text
}

// hostAddressRecords returns A and AAAA records for host number n in the lab's networks, in zone
// file format.
func hostAddressRecords(owner string, n int) string {
	return fmt.Sprintf("%s A 192.0.2.%d\n%s AAAA 2001:db8::%d\n", owner, n, owner, n)
}
