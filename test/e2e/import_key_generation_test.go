package e2e_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/testenv"
)

// TestImportDoesNotWaitForKeys imports many customers, whose keys are generated once they are
// verified. All other records must be served at once.
func TestImportDoesNotWaitForKeys(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	count := testenv.Size(2000, 20_000)
	w := startInternetEnv(l.startAuthdDev(l.buildAuthd("")))
	w.restartWithLabResolver()
	w.mustRequest(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	var file strings.Builder
	file.WriteString("tenant,domain,mode\n")
	for i := range count - 1 {
		fmt.Fprintf(&file, "t%d,customer%d.example,cname\n", i%100, i)
	}
	fmt.Fprintf(&file, "acme,%s,cname\n", cnameDomain)

	start := time.Now()
	w.mustRunCLI("domain", "import", l.writeFile("many.csv", file.String()), "--wait")
	importDuration := time.Since(start)
	for _, i := range []int{0, count / 2, count - 2} {
		d := w.getDomain(1, fmt.Sprintf("customer%d.example", i))
		w.checkBounceHost(d)
	}
	ready := w.getDomain(1, cnameDomain)
	w.checkBounceHost(ready)
	l.Logf("%d customers: imported after %s, and answered by all nodes after %s",
		count, importDuration, time.Since(start))

	w.startDefaultCustomerZones("", ready.customerRecords())
	w.startResolver()
	start = time.Now()
	w.verifyDomain(ready.ID, api.DomainVerified)
	checkDuration := time.Since(start)
	w.eventually(labSettleTimeout, "the key of a verified customer", func() error {
		if len(w.fetchSigningKeys(2, cnameDomain)) == 0 {
			return errors.New("the domain has no signing key")
		}
		return nil
	})
	l.Logf("a customer could sign after %s, of which the DNS check took %s", time.Since(start), checkDuration)
	if n := w.countDomainsWithoutKeys(); n != count-1 {
		l.Errorf("%d domains have no key, want all %d whose records are missing", n, count-1)
	}
}

// checkBounceHost checks that every node serves an MX record for the bounce host of d.
func (w *internetEnv) checkBounceHost(d domainResponse) {
	w.Helper()
	for _, r := range d.Records {
		if !strings.Contains(r.Value, ".bounce.") {
			continue
		}
		for node := 1; node <= numLabNodes; node++ {
			reply, err := queryDNS("udp", w.dnsAddr(node), dns.Fqdn(r.Value), dns.TypeMX)
			if err != nil || len(reply.Answer) == 0 {
				w.Fatalf("node %d: MX query for %s: error %v, reply %v; want an answer", node, r.Value, err, reply)
			}
		}
		return
	}
	w.Fatalf("%s has records %+v, want a bounce host among them", d.Domain, d.Records)
}

// countDomainsWithoutKeys returns the number of domains that are waiting for their first key.
func (w *internetEnv) countDomainsWithoutKeys() (n int) {
	w.Helper()
	for _, raw := range w.listItems(1, "/v1/domains") {
		var d domainResponse
		w.decodeJSON(raw, &d)
		if len(d.Keys) == 0 {
			n++
		}
	}
	return n
}
