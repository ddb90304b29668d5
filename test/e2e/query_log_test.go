package e2e

import (
	"crypto/sha256"
	"fmt"
	"os"
	"strings"
	"testing"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// After a restart, a search for the customer's domain must still show which key dig was given.
func TestQueryLogNamesCustomerAndKey(t *testing.T) {
	markLongParallel(t)
	testnet.RequirePrograms(t, "dig")
	c := startDevCluster(t)
	// The demo rotates some examples, which fills their empty selector. Nothing rotates a new domain.
	c.AddDomain("shop.example", "cname")
	c.WaitForStandby("shop.example")
	wants := []string{"name=typo._domainkey.send.acme.example type=TXT rcode=NXDOMAIN answers=0\n"}
	if _, err := testbed.Dig(c.DNSAddr(1), "TYPO._domainkey.send.acme.example", "TXT"); err != nil {
		t.Fatal(err)
	}
	for _, r := range c.GetDomain(1, "shop.example").Records {
		if r.Purpose != api.PurposeDKIM {
			continue
		}
		texts, err := testbed.DigTXT(c.DNSAddr(1), r.Value)
		if len(texts) != 1 {
			t.Fatalf("TXT of %s = %q, %v; want one record", r.Value, texts, err)
		}
		key := fmt.Sprintf("%.16x", sha256.Sum256([]byte(texts[0])))
		if strings.HasSuffix(texts[0], "p=") {
			key = "empty"
		}
		wants = append(wants, fmt.Sprintf("name=%s type=TXT rcode=NOERROR answers=1 key=%s domain=shop.example\n",
			strings.TrimSuffix(r.Value, "."), key))
	}
	checkLog := func() error {
		log, err := os.ReadFile(c.nodePath(1, "queries.log"))
		for _, want := range append(wants, "key=empty") {
			if err == nil && !strings.Contains(string(log), want) {
				err = fmt.Errorf("the log lacks %q:\n%s", want, log)
			}
		}
		return err
	}
	c.waitFor("the query log", checkLog)
	c.restartNode(1)
	c.stopNode(1)
	if err := checkLog(); err != nil {
		t.Error(err)
	}
}
