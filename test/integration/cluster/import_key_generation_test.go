package cluster

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestImportDoesNotWaitForKeys imports many customers, whose keys are generated once they are
// verified. All other records must be served at once.
func TestImportDoesNotWaitForKeys(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	count := testenv.Size(2000, 20_000)
	w := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "")))
	w.RestartWithResolver()
	w.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	var file strings.Builder
	file.WriteString("tenant,domain,mode\n")
	for i := range count - 1 {
		fmt.Fprintf(&file, "t%d,customer%d.example,cname\n", i%100, i)
	}
	fmt.Fprintf(&file, "acme,%s,cname\n", testbed.CNAMEDomain)

	start := time.Now()
	w.CLI("domain", "import", l.WriteFile("many.csv", file.String()), "--wait")
	importDuration := time.Since(start)
	for _, i := range []int{0, count / 2, count - 2} {
		d := w.GetDomain(1, fmt.Sprintf("customer%d.example", i))
		checkBounceHost(w, d)
	}
	ready := w.GetDomain(1, testbed.CNAMEDomain)
	checkBounceHost(w, ready)
	l.Logf("%d customers: imported after %s, and answered by all nodes after %s",
		count, importDuration, time.Since(start))

	w.ServeCustomerZones(map[string]string{
		"customer.test.":  "",
		"customer2.test.": testbed.CustomerRecords(ready),
	})
	testbed.StartResolver(w.Lab)
	start = time.Now()
	w.VerifyDomain(ready.ID, api.DomainVerified)
	checkDuration := time.Since(start)
	w.Eventually(testbed.Timeout, "the key of a verified customer", func() error {
		if len(w.SigningKeys(2, testbed.CNAMEDomain)) == 0 {
			return errors.New("the domain has no signing key")
		}
		return nil
	})
	l.Logf("a customer could sign after %s, of which the DNS check took %s", time.Since(start), checkDuration)
	if n := countDomainsWithoutKeys(w); n != count-1 {
		l.Errorf("%d domains have no key, want all %d whose records are missing", n, count-1)
	}
}

// checkBounceHost checks that every node serves an MX record for the bounce host of d.
func checkBounceHost(w *testbed.Internet, d api.Domain) {
	w.Helper()
	for _, r := range d.Records {
		if !strings.Contains(r.Value, ".bounce.") {
			continue
		}
		for node := 1; node <= testbed.NumNodes; node++ {
			reply, err := testbed.Query("udp", w.DNSAddr(node), dns.Fqdn(r.Value), dns.TypeMX)
			if err != nil || len(reply.Answer) == 0 {
				w.Fatalf("node %d: MX query for %s: error %v, reply %v; want an answer", node, r.Value, err, reply)
			}
		}
		return
	}
	w.Fatalf("%s has records %+v, want a bounce host among them", d.Name, d.Records)
}

// countDomainsWithoutKeys returns the number of domains that are waiting for their first key.
func countDomainsWithoutKeys(w *testbed.Internet) (n int) {
	w.Helper()
	for _, d := range w.ListDomains(1) {
		if len(d.Keys) == 0 {
			n++
		}
	}
	return n
}
