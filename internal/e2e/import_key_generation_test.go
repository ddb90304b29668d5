package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// fewCustomers is how many are imported if nobody asks for figures.
const fewCustomers = 2000

// TestImportDoesNotWaitForKeys imports many customers, whose keys are made afterwards. All other records
// are answered at once, and a customer who adds the records gets the next key.
//
//	AUTHD_LAB_IMPORT=50000 go test ./internal/e2e -run ImportDoesNotWait -v
func TestImportDoesNotWaitForKeys(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	count := fewCustomers
	if n, err := strconv.Atoi(os.Getenv("AUTHD_LAB_IMPORT")); err == nil {
		count = n
	}
	w := startWorld(l.startDev(l.build("")))
	w.serveWithResolver()
	w.call(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)
	var file strings.Builder
	file.WriteString("tenant,domain,mode\n")
	for i := range count - 1 {
		fmt.Fprintf(&file, "t%d,customer%d.example,cname\n", i%100, i)
	}
	fmt.Fprintf(&file, "acme,%s,cname\n", cnameDomain)

	began := time.Now()
	w.must("domain", "import", l.write("many.csv", file.String()), "--wait")
	imported := time.Since(began)
	for _, i := range []int{0, count / 2, count - 2} {
		d := w.domain(1, fmt.Sprintf("customer%d.example", i))
		w.answersBounce(d)
	}
	ready := w.domain(1, cnameDomain)
	w.answersBounce(ready)
	l.Logf("%d customers: imported after %s, and answered by all nodes after %s", count, imported, time.Since(began))

	w.customers("", ready.customerRecords())
	w.resolve()
	waiting := w.keyless()
	began = time.Now()
	w.verifyDomain(ready.ID, "verified")
	checked := time.Since(began)
	w.eventually(labSettle, "the key of a verified customer", func() error {
		if len(w.signingKeys(2, cnameDomain)) == 0 {
			return errors.New("it has none")
		}
		return nil
	})
	l.Logf("with %d keys to be made, a customer signed after %s; %s of this was the DNS check", waiting, time.Since(began), checked)
	left := w.keyless()
	if left == 0 {
		l.Fatal("all keys were made meanwhile, so this shows nothing")
	}
	if count == fewCustomers {
		return
	}
	began = time.Now()
	time.Sleep(10 * time.Second)
	made := left - w.keyless()
	if made == 0 {
		l.Fatal("no more keys are made")
	}
	each := time.Since(began) / time.Duration(made)
	l.Logf("%s for each key: %d take about %s", each, count, (each * time.Duration(count)).Round(time.Minute))
}

// answersBounce checks that each node answers a customer's bounce host.
func (w *world) answersBounce(d domainReply) {
	w.Helper()
	for _, r := range d.Records {
		if !strings.Contains(r.Value, ".bounce.") {
			continue
		}
		for node := 1; node <= labNodes; node++ {
			if reply, err := ask("udp", w.dns(node), dns.Fqdn(r.Value), dns.TypeMX); err != nil || len(reply.Answer) == 0 {
				w.Fatalf("node %d does not answer MX of %s: %v %v", node, r.Value, err, reply)
			}
		}
		return
	}
	w.Fatalf("%s has no bounce host: %+v", d.Domain, d.Records)
}

// keyless counts the domains that wait for their first key.
func (w *world) keyless() (n int) {
	w.Helper()
	for _, raw := range w.items(1, "/v1/domains") {
		var d domainReply
		w.decode(raw, &d)
		if len(d.Keys) == 0 {
			n++
		}
	}
	return n
}
