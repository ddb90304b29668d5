package e2e_test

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
)

// legacyCNAMEs are the records that a customer added before the platform moved to authd.
const legacyCNAMEs = `s1._domainkey CNAME s1.u42.p-dns.example.
s2._domainkey CNAME s2.u42.dkim.p-dns.example.
em42 CNAME u42.p-dns.example.
url42 CNAME c.u42.p-dns.example.
`

// legacyImportFile imports the customer with [legacyCNAMEs], and the key in the file 42.pem.
const legacyImportFile = "tenant,domain,mode,cname_targets,key_file,selector,return_path_domain,tracking_domain\n" +
	"acme," + cnameDomain + ",cname,s1=s1.u42.p-dns.example;s2=s2.u42.dkim.p-dns.example;" +
	"bounce=u42.p-dns.example;tracking=c.u42.p-dns.example,42.pem,s1,em42." + cnameDomain + ",url42." + cnameDomain + "\n"

// TestMigrationFromLegacyNameServer moves a platform zone from another name server to authd. The
// customer changes no record, and mail must verify before and after the move, and after a key
// rotation.
func TestMigrationFromLegacyNameServer(t *testing.T) {
	requireDKIMPy(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	t.Setenv("AUTHD_LAB_SIGNING", "1")
	w := startInternetEnv(l.startAuthdDev(l.buildAuthd("lab")))
	w.restartWithLabResolver()
	w.mustRequest(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	w.startDefaultCustomerZones("", legacyCNAMEs)
	resolver := w.startResolver()
	checkVerifies := func(phase string, message []byte) {
		l.Helper()
		resolver.SignalAndWait(syscall.SIGKILL)
		resolver = w.startResolver() // starts with an empty cache
		if err := l.verifyDKIM(phase, message); err != nil {
			l.Fatal(err)
		}
	}

	legacyAddr := "127.0.0.41:5353"
	w.startKnot("old", legacyAddr, map[string]string{"p-dns.example.": soaRecord +
		nsRecords("@", []string{"ns1.p-dns.test.", "ns2.p-dns.test."}) +
		fmt.Sprintf("s1.u42 TXT %s\n", w.writeLegacyKey("42.pem")) +
		"u42 MX 10 mx1.p-dns.test.\nu42 TXT \"v=spf1 ip4:198.51.100.0 ip6:2001:db8:25::/48 ~all\"\n" +
		"c.u42 A 192.0.2.80\nc.u42 AAAA 2001:db8::80\n"})
	for _, f := range w.platformNSBackends {
		f.set(legacyAddr)
	}

	file := l.writeFile("move.csv", legacyImportFile)
	w.mustRunCLI("domain", "import", file, "--wait")
	if d := w.getDomain(2, cnameDomain); d.State != api.DomainVerified {
		l.Fatalf("domain imported with its key is %s, want verified", d.State)
	}
	w.mustRunCLI("domain", "import", file, "--dry-run",
		"--compare-with", legacyAddr, "--compare-node", w.dnsAddr(3))
	if out, err := w.runCLI(1, "domain", "import", file, "--dry-run",
		"--compare-with", "127.0.0.21:5353", "--compare-node", w.dnsAddr(3)); err == nil ||
		!strings.Contains(out, "REFUSED") {
		l.Fatalf("comparing with a server that refuses the zone = %v, want an error with REFUSED\n%s", err, out)
	}

	message, selector := w.signTestMessage(1, cnameDomain)
	if selector != "s1" {
		l.Fatalf("selector = %s, want s1", selector)
	}
	checkVerifies("at the old name server", message)
	for i, f := range w.platformNSBackends {
		f.set(w.dnsAddr(i + 1))
	}
	checkVerifies("after the switch", message)

	w.verifyDomain(w.getDomain(1, cnameDomain).ID, api.DomainVerified)
	w.restartWithClockOffset(2 * time.Hour) // s2 gets a key once caches have dropped the old server's answer
	w.eventually(labSettleTimeout, "a standby that all nodes serve", func() error {
		out, err := w.runCLI(2, "domain", "rotate", cnameDomain)
		if err != nil || !strings.Contains(out, "caches expire") || !strings.Contains(out, "  next  ") {
			return fmt.Errorf("authd domain rotate: %v\n%s", err, out)
		}
		return nil
	})
	w.restartWithClockOffset(5 * time.Hour)
	w.eventually(labSettleTimeout, "the rotation", func() error {
		if w.getDomain(3, cnameDomain).Keys[1].Stage != api.KeyActive {
			return errors.New("s2 is not active yet")
		}
		return nil
	})
	next, selector := w.signTestMessage(3, cnameDomain)
	if selector != "s2" {
		l.Fatalf("selector after rotation = %s, want s2", selector)
	}
	checkVerifies("after the rotation", next)
	checkVerifies("signed before the rotation", message)
}

// writeLegacyKey writes a new RSA private key to the named file, and returns the data of its TXT
// record in zone file format.
func (w *internetEnv) writeLegacyKey(name string) string {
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
	w.writeFile(name, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	text := "k=rsa; p=" + base64.StdEncoding.EncodeToString(public) // without v=DKIM1, as other providers publish it
	return fmt.Sprintf("%q %q", text[:200], text[200:])
}

// mustRunCLI runs an authd command against node 1 and logs its output. It stops the test if the
// command fails.
func (c *cluster) mustRunCLI(args ...string) {
	c.Helper()
	out, err := c.runCLI(1, args...)
	if err != nil {
		c.Fatalf("authd %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	c.Logf("authd %s:\n%s", strings.Join(args, " "), out)
}
