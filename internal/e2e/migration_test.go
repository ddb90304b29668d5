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
)

// oldCNAMEs are what a customer of the old platform added years ago.
const oldCNAMEs = `s1._domainkey CNAME s1.u42.p-dns.example.
s2._domainkey CNAME s2.u42.dkim.p-dns.example.
em42 CNAME u42.p-dns.example.
url42 CNAME c.u42.p-dns.example.
`

// TestMoveIn moves a platform to authd. Its zone is answered by an old name server first. The customer
// changes nothing, and mail verifies before, during and after the move, and after a rotation.
func TestMoveIn(t *testing.T) {
	if !requirePython(t) {
		return
	}
	l := enterLab(t)
	if l == nil {
		return
	}
	t.Setenv("AUTHD_LAB_PRIMES", l.write("primes", primes(l, 8)))
	w := startWorld(l.startDev(l.build("lab")))
	w.serveWithResolver()
	w.call(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)
	w.customers("", oldCNAMEs)
	resolver := w.resolve()
	verifies := func(what string, message []byte) {
		l.Helper()
		resolver.SignalAndWait(syscall.SIGKILL)
		resolver = w.resolve() // remembers nothing
		if err := l.verify(what, message); err != nil {
			l.Fatal(err)
		}
	}

	old := "127.0.0.41:5353"
	w.knot("old", old, map[string]string{"p-dns.example.": soa +
		nsRecords("@", []string{"ns1.p-dns.test.", "ns2.p-dns.test."}) +
		fmt.Sprintf("s1.u42 TXT %s\n", w.keyFile("42.pem")) +
		"u42 MX 10 mx1.p-dns.test.\nu42 TXT \"v=spf1 ip4:198.51.100.0 ip6:2001:db8:25::/48 ~all\"\n" +
		"c.u42 A 192.0.2.80\nc.u42 AAAA 2001:db8::80\n"})
	for _, f := range w.fronts {
		f.set(old)
	}

	file := l.write("move.csv", "tenant,domain,mode,targets,key_file,selector\nacme,"+cnameDomain+
		",cname,s1=s1.u42.p-dns.example;s2=s2.u42.dkim.p-dns.example;bounce:em42=u42.p-dns.example;click:url42=c.u42.p-dns.example,42.pem,s1\n")
	w.must("domain", "import", file, "--wait")
	if d := w.domain(2, cnameDomain); d.State != "verified" {
		l.Fatalf("a domain that moved in with its key is %s", d.State)
	}
	w.must("domain", "import", file, "--compare-with", old, "--compare-node", w.dns(3))
	if out, err := w.cli(1, "domain", "import", file, "--compare-with", "127.0.0.21:5353", "--compare-node", w.dns(3)); err == nil ||
		!strings.Contains(out, "REFUSED") {
		l.Fatalf("comparing with a server that refuses the zone: %v\n%s", err, out)
	}

	message, selector := w.sign(1, cnameDomain)
	if selector != "s1" {
		l.Fatalf("mail is signed with %s, not with s1", selector)
	}
	verifies("at the old name server", message)
	for i, f := range w.fronts {
		f.set(w.dns(i + 1))
	}
	verifies("after the switch", message)

	w.verifyDomain(w.domain(1, cnameDomain).ID, "verified")
	w.standbyConfirmed("s2")
	w.later(3 * time.Hour)
	w.eventually(labSettle, "the rotation", func() error { // time stands still until the new leader has compared its clock
		out, err := w.cli(2, "rotate", cnameDomain, "--from", "s1", "--wait")
		if err != nil {
			err = fmt.Errorf("%w\n%s", err, out)
		}
		return err
	})
	next, selector := w.sign(3, cnameDomain)
	if selector != "s2" {
		l.Fatalf("after the rotation, mail is signed with %s, not with s2", selector)
	}
	verifies("after the rotation", next)
	verifies("signed before the rotation", message)
}

// primes are some of which the lab's keys are made.
func primes(l *lab, n int) string {
	l.Helper()
	var list []string
	for range n / 2 {
		key, err := rsa.GenerateKey(rand.Reader, 2048)
		if err != nil {
			l.Fatal(err)
		}
		list = append(list, key.Primes[0].Text(16), key.Primes[1].Text(16))
	}
	return strings.Join(list, "\n")
}

// keyFile writes a new private key, and gives its TXT record as a zone file has it.
func (w *world) keyFile(name string) string {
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
	w.write(name, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	text := "k=rsa; p=" + base64.StdEncoding.EncodeToString(public) // as others write it
	return fmt.Sprintf("%q %q", text[:200], text[200:])
}

// must runs a command of the binary that has to succeed.
func (w *cluster) must(args ...string) {
	w.Helper()
	out, err := w.cli(1, args...)
	if err != nil {
		w.Fatalf("authd %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	w.Logf("authd %s:\n%s", strings.Join(args, " "), out)
}

// standbyConfirmed waits until all nodes are known to answer the next key.
func (w *world) standbyConfirmed(selector string) {
	w.Helper()
	w.eventually(labSettle, "the standby at "+selector, func() error {
		for _, k := range w.domain(1, cnameDomain).Keys {
			if k.Selector == selector && k.Stage == "standby" && k.ReadyAt != "" {
				return nil
			}
		}
		return errors.New("it is not confirmed yet")
	})
}
