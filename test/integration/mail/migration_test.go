package mail

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// legacyCNAMEs are the records that a customer added before the platform moved to authd.
const legacyCNAMEs = `s1._domainkey CNAME s1.u42.p-dns.example.
s2._domainkey CNAME s2.u42.dkim.p-dns.example.
em42 CNAME u42.p-dns.example.
url42 CNAME c.u42.p-dns.example.
`

// legacyImportFile imports the customer with [legacyCNAMEs], and the key in the file 42.pem.
const legacyImportFile = "tenant,domain,mode,cname_targets,key_file,selector,return_path_domain,tracking_domain\n" +
	"acme," + testbed.CNAMEDomain + ",cname,s1=s1.u42.p-dns.example;s2=s2.u42.dkim.p-dns.example;" +
	"bounce=u42.p-dns.example;tracking=c.u42.p-dns.example,42.pem,s1,em42." + testbed.CNAMEDomain + ",url42." +
	testbed.CNAMEDomain + "\n"

// TestMigrationFromLegacyNameServer moves a platform zone from another name server to authd. The
// customer changes no record, and mail must verify before and after the move, and after a key
// rotation.
func TestMigrationFromLegacyNameServer(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	t.Setenv("AUTHD_LAB_SIGNING", "1")
	w := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab")))
	w.RestartWithResolver()
	w.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	w.ServeCustomerZones(map[string]string{
		"customer.test.":  "",
		"customer2.test.": legacyCNAMEs,
	})
	resolver := testbed.StartResolver(w.Lab)
	checkVerifies := func(phase string, message []byte) {
		l.Helper()
		resolver.SignalAndWait(syscall.SIGKILL)
		resolver = testbed.StartResolver(w.Lab) // starts with an empty cache
		if err := testbed.VerifyOnlySignature(l, phase, message); err != nil {
			l.Fatal(err)
		}
	}

	legacyAddr := "127.0.0.41:5353"
	testbed.StartNameServer(w.Lab, "old", legacyAddr, map[string]string{"p-dns.example.": testbed.SOA +
		testbed.NSRecords("@", []string{"ns1.p-dns.test.", "ns2.p-dns.test."}) +
		fmt.Sprintf("s1.u42 TXT %s\n", writeLegacyKey(w, "42.pem")) +
		"u42 MX 10 mx1.p-dns.test.\nu42 TXT \"v=spf1 ip4:198.51.100.0 ip6:2001:db8:25::/48 ~all\"\n" +
		"c.u42 A 192.0.2.80\nc.u42 AAAA 2001:db8::80\n"})
	for _, f := range w.NameServers {
		f.Forward(legacyAddr)
	}

	file := l.WriteFile("move.csv", legacyImportFile)
	w.CLI("domain", "import", file, "--wait")
	if d := w.GetDomain(2, testbed.CNAMEDomain); d.State != api.DomainVerified {
		l.Fatalf("domain imported with its key is %s, want verified", d.State)
	}
	w.CLI("domain", "import", file, "--dry-run",
		"--compare-with", legacyAddr, "--compare-node", w.DNSAddr(3))
	if out, err := w.TryCLI(1, "domain", "import", file, "--dry-run",
		"--compare-with", "127.0.0.21:5353", "--compare-node", w.DNSAddr(3)); err == nil ||
		!strings.Contains(out, "REFUSED") {
		l.Fatalf("comparing with a server that refuses the zone = %v, want an error with REFUSED\n%s", err, out)
	}

	message, selector := w.SignMessage(1, testbed.CNAMEDomain)
	if selector != "s1" {
		l.Fatalf("selector = %s, want s1", selector)
	}
	checkVerifies("at the old name server", message)
	for i, f := range w.NameServers {
		f.Forward(w.DNSAddr(i + 1))
	}
	checkVerifies("after the switch", message)

	w.VerifyDomain(w.GetDomain(1, testbed.CNAMEDomain).ID, api.DomainVerified)
	w.RestartWithClockOffset(2 * time.Hour) // s2 gets a key once caches have dropped the old server's answer
	w.Eventually(testbed.Timeout, "a standby that all nodes serve", func() error {
		out, err := w.TryCLI(2, "domain", "rotate", testbed.CNAMEDomain)
		if err != nil || !strings.Contains(out, "caches expire") || !strings.Contains(out, "  next  ") {
			return fmt.Errorf("authd domain rotate: %v\n%s", err, out)
		}
		return nil
	})
	w.RestartWithClockOffset(5 * time.Hour)
	w.Eventually(testbed.Timeout, "the rotation", func() error {
		if w.GetDomain(3, testbed.CNAMEDomain).Keys[1].Stage != api.KeyActive {
			return errors.New("s2 is not active yet")
		}
		return nil
	})
	next, selector := w.SignMessage(3, testbed.CNAMEDomain)
	if selector != "s2" {
		l.Fatalf("selector after rotation = %s, want s2", selector)
	}
	checkVerifies("after the rotation", next)
	checkVerifies("signed before the rotation", message)
}

// writeLegacyKey writes a new RSA private key to the named file, and returns the data of its TXT
// record in zone file format.
func writeLegacyKey(w *testbed.Internet, name string) string {
	w.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		w.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		w.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		w.Fatal(err)
	}
	w.WriteFile(name, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	text := "k=rsa; p=" + base64.StdEncoding.EncodeToString(public) // without v=DKIM1, as other providers publish it
	return fmt.Sprintf("%q %q", text[:200], text[200:])
}
