package e2e_test

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/test/testnet"
)

// debianPython is the interpreter for which Debian's python3-dkim is installed.
const debianPython = "/usr/bin/python3"

// dkimpyVerifyFileScript verifies a message with dkimpy. Its arguments are the message file and the
// resolver's IP address.
const dkimpyVerifyFileScript = `
import sys, dkim, dns.resolver
resolver = dns.resolver.Resolver(configure=False)
resolver.nameservers, resolver.port = [sys.argv[2]], 53
def txt(name, timeout=30):
    if isinstance(name, bytes):
        name = name.decode("ascii")
    return b"".join(next(iter(resolver.resolve(name, "TXT", lifetime=timeout))).strings)
with open(sys.argv[1], "rb") as f:
    print("verified" if dkim.verify(f.read(), dnsfunc=txt, timeout=30) else "refused")
`

// A signingKey is one key in the response to GET /v1/dkim/{domain}.
type signingKey struct {
	Domain     string `json:"domain"`
	Selector   string `json:"selector"`
	PrivateKey string `json:"key"`
}

// A signingKeysReply is the response to GET /v1/dkim/{domain}.
type signingKeysReply struct {
	Data struct {
		Selectors []signingKey `json:"selectors"`
	} `json:"data"`
}

// sign returns message with a DKIM signature added.
func (k *signingKey) sign(message []byte) ([]byte, error) {
	block, _ := pem.Decode([]byte(k.PrivateKey))
	if block == nil {
		return nil, fmt.Errorf("the signing key of %s is not PEM", k.Domain)
	}
	private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	var signed bytes.Buffer
	err = dkim.Sign(&signed, bytes.NewReader(message), &dkim.SignOptions{
		Domain: k.Domain, Selector: k.Selector, Signer: private.(crypto.Signer),
		HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
	})
	return signed.Bytes(), err
}

// fetchSigningKeys returns the keys that a node currently delivers to signers of domain.
func (c *cluster) fetchSigningKeys(node int, domain string) []signingKey {
	c.Helper()
	var doc signingKeysReply
	c.mustRequest(node, "GET", "/v1/dkim/"+domain, nil, &doc)
	return doc.Data.Selectors
}

// signTestMessage fetches the signing key of domain from a node, and returns a signed message and
// the key's selector.
func (c *cluster) signTestMessage(node int, domain string) (message []byte, selector string) {
	c.Helper()
	keys := c.fetchSigningKeys(node, domain)
	if len(keys) != 1 {
		c.Fatalf("node %d returned %d signing keys for %s, want 1", node, len(keys), domain)
	}
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: someone@example.test\r\nSubject: Your order\r\nDate: Thu, 1 Jan 2026 00:00:00 +0000\r\nMessage-ID: <1@%s>\r\n\r\nThank you.\r\n", domain, domain)
	message, err := keys[0].sign([]byte(text))
	if err != nil {
		c.Fatal(err)
	}
	return message, keys[0].Selector
}

// verifyDKIM verifies the signature of message with both go-msgauth and dkimpy, through the lab's
// resolver. Errors begin with desc.
func (l *lab) verifyDKIM(desc string, message []byte) error {
	l.Helper()
	results, err := dkim.VerifyWithOptions(bytes.NewReader(message), &dkim.VerifyOptions{LookupTXT: lookupTXT})
	if err != nil || len(results) != 1 {
		return fmt.Errorf("%s: go-msgauth: %d signatures, %w", desc, len(results), err)
	}
	if results[0].Err != nil {
		return fmt.Errorf("%s: go-msgauth: %w", desc, results[0].Err)
	}
	script := l.writeFile("verify.py", dkimpyVerifyFileScript)
	host, _, _ := strings.Cut(resolverAddress, ":")
	out, err := exec.Command(debianPython, script, l.writeFile("message.eml", string(message)), host).CombinedOutput()
	if err != nil || strings.TrimSpace(string(out)) != "verified" {
		return fmt.Errorf("%s: dkimpy: %v %s", desc, err, out)
	}
	return nil
}

// requireDKIMPy fails the test if python3-dkim is not installed, and skips it with -short.
func requireDKIMPy(t *testing.T) {
	t.Helper()
	testnet.RequirePrograms(t, debianPython) // skips with -short, without starting Python
	if out, err := exec.Command(debianPython, "-c", "import dkim, dns.resolver").CombinedOutput(); err != nil {
		testnet.FailUnlessShort(t, "python3-dkim is missing (%v %s): apt-get install python3-dkim python3-dnspython",
			err, out)
	}
}

// TestFirstMailVerifiesAtResolverThatAskedEarlier has a caching resolver look up the first selector
// after the customers have added their records, but before authd has found them and made a key.
func TestFirstMailVerifiesAtResolverThatAskedEarlier(t *testing.T) {
	requireDKIMPy(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	env := startInternetEnv(l.startAuthdDev(l.buildAuthd("lab")))
	env.restartWithLabResolver()
	env.mustRequest(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	delegated := env.addDomain(delegatedDomain, "delegated")
	cname := env.addDomain(cnameDomain, "cname")
	delegatedName := "k1-" + delegated.ID[:6] + "._domainkey." + delegatedDomain

	// Without a quorum, no check can verify the domains before the resolver has asked.
	env.killNode(2)
	env.killNode(3)
	env.platformNSBackends[1].set(env.dnsAddr(1))
	env.startDefaultCustomerZones(delegated.customerRecords(), cname.customerRecords())
	env.startResolver()
	env.eventually(labSettleTimeout, "the empty key record", func() error {
		if got, err := lookupTXT(cname.Records[0].Name); !slices.Equal(got, []string{"v=DKIM1; k=rsa; p="}) {
			return fmt.Errorf("got %q, %v", got, err)
		}
		return nil
	})
	if got, err := lookupTXT(delegatedName); err == nil {
		t.Fatalf("%s = %q before its zone is verified, want an error", delegatedName, got)
	}
	env.startNodeAndWait(2)
	env.startNodeAndWait(3)
	env.waitForLeader(1, 2, 3)

	for name, d := range map[string]domainResponse{delegatedName: delegated, cname.Records[0].Name: cname} {
		env.verifyDomain(d.ID, api.DomainVerified)
		// Receivers retry after SERVFAIL, but not after an empty record.
		env.eventually(labSettleTimeout, "an answer for "+name, func() error {
			_, err := lookupTXT(name)
			return err
		})
		env.waitActiveKeyRecordName(d.ID)
		message, selector := env.signTestMessage(1, d.Domain)
		if !strings.HasPrefix(name, selector+".") {
			t.Fatalf("the first selector is %s, but the resolver asked for %s", selector, name)
		}
		if err := l.verifyDKIM("first mail from "+d.Domain, message); err != nil {
			t.Error(err)
		}
	}
}

// TestOldAndNewKeysVerifyAfterRotation signs one message before and one after a rotation, in both
// modes. Two verifiers must accept both messages against every node, through a resolver that
// follows the customers' own DNS.
func TestOldAndNewKeysVerifyAfterRotation(t *testing.T) {
	requireDKIMPy(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	l.Setenv("AUTHD_LAB_CLOCK", l.writeFile("clock", "0"))
	w := startInternetEnv(l.startAuthdDev(l.buildAuthd("lab")))
	delegated := w.addDomainWithStandby(delegatedDomain, "delegated", "default")
	cname := w.addDomainWithStandby(cnameDomain, "cname", "default")
	w.startDefaultCustomerZones(delegated.customerRecords(), cname.customerRecords())
	type mail struct {
		desc    string
		message []byte
	}
	var sent []mail
	for _, domain := range []string{delegatedDomain, cnameDomain} {
		message, before := w.signTestMessage(1, domain)
		sent = append(sent, mail{domain + " signed before", message})
		w.rotateKey(domain, plannedRotation)
		message, after := w.signTestMessage(3, domain)
		if after == before {
			w.Fatalf("%s: selector after rotation = %s, want a new one", domain, before)
		}
		sent = append(sent, mail{domain + " signed after", message})
	}
	tampered := bytes.Replace(sent[0].message, []byte("Thank you."), []byte("Thank YOU."), 1)
	for node := 1; node <= numLabNodes; node++ {
		for _, f := range w.platformNSBackends {
			f.set(w.dnsAddr(node))
		}
		resolver := w.startResolver() // its cache is empty, so this node is queried
		for _, m := range sent {
			if err := l.verifyDKIM(fmt.Sprintf("%s, at node %d", m.desc, node), m.message); err != nil {
				l.Fatal(err)
			}
		}
		if l.verifyDKIM("tampered with", tampered) == nil {
			l.Fatal("tampered message verified, want an error")
		}
		resolver.SignalAndWait(syscall.SIGKILL)
	}

	// A single node without a quorum still serves signers and verifiers.
	w.killAll(1, 2, 3)
	w.startNodeAndWait(2)
	for _, f := range w.platformNSBackends {
		f.set(w.dnsAddr(2))
	}
	w.startResolver()
	for _, domain := range []string{delegatedDomain, cnameDomain} {
		message, _ := w.signTestMessage(2, domain)
		if err := l.verifyDKIM(domain+" signed with one node left", message); err != nil {
			l.Fatal(err)
		}
	}
	t.Logf("%d messages verified at each of %d nodes with go-msgauth and dkimpy", len(sent), numLabNodes)
}

// TestPostfixMailVerifiesAcrossRotation sends mail from a delegated, a CNAME and an imported domain
// through Postfix and the agent's milter, before and after a rotation. dkimpy and three other
// verifiers must accept each message, and still accept the earlier one after the rotation.
func TestPostfixMailVerifiesAcrossRotation(t *testing.T) {
	requireDKIMPy(t)
	requireMailServers(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	l.Setenv("AUTHD_LAB_CLOCK", l.writeFile("clock", "0"))
	m := &mailLab{internetEnv: startInternetEnv(l.startAuthdDev(l.buildAuthd("lab")), "shop")}
	m.startUnbound(rootHints, "cache-max-ttl: 0", "cache-max-negative-ttl: 0", "infra-host-ttl: 2")
	m.restartWithLabResolver()
	m.mustRequest(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)

	const importedDomain = cnameDomain
	domains := []string{delegatedDomain, "shop.test", importedDomain}
	delegated := m.addDomain(delegatedDomain, "delegated")
	cname := m.addDomain("shop.test", "cname")
	m.startCustomerZones(map[string]string{
		"customer.test.":     delegated.customerRecords(),
		"shop.test.":         cname.customerRecords(),
		importedDomain + ".": legacyCNAMEs,
	})
	m.writeLegacyKey("42.pem")
	m.mustRunCLI("domain", "import", l.writeFile("move.csv", legacyImportFile), "--wait")
	for _, domain := range domains {
		m.verifyDomain(m.getDomain(1, domain).ID, api.DomainVerified)
	}

	l.runProgram("ip", "addr", "add", remoteClientAddress+"/32", "dev", "lo")
	postfix := &mailSender{inbox: l.startInbox(), mailHost: m.startPostfixWithAgent()[0]}
	dkimpy := l.startDKIMPyVerifier()
	others := m.newMailHost("receiver", "127.0.0.52", "_rspamd", "opendkim").startDKIMVerifiers()
	verify := func(domain string, r receivedMessage) {
		t.Helper()
		if err := errors.Join(dkimpy.verify(r.text), others.verify(r.text, domain)); err != nil {
			t.Fatalf("verify mail from %s, signed with %q: %v", domain, r.signingKeyNames, err)
		}
	}
	// send returns the first message that arrives with other keys than oldKeys.
	send := func(domain string, oldKeys []string) (last receivedMessage) {
		t.Helper()
		_, err := postfix.sendUntilReceivedMatches(domain, func(r receivedMessage) bool {
			last = r
			return oldKeys == nil || !slices.Equal(r.signingKeyNames, oldKeys)
		})
		if err != nil {
			t.Fatal(err)
		}
		return last
	}
	for _, domain := range domains {
		before := send(domain, nil)
		verify(domain, before)
		if domain == importedDomain && before.signingKeyNames[0] != "s1."+domain {
			t.Errorf("mail from %s is signed with %q, want the imported key s1", domain, before.signingKeyNames)
		}
		m.rotateKey(domain, plannedRotation)
		after := send(domain, before.signingKeyNames)
		verify(domain, after)
		verify(domain, before)
		if dkimpy.verify(slices.Concat(after.text, []byte("P.S.\r\n"))) == nil {
			t.Error("dkimpy verified a message with a modified body, want an error")
		}
		t.Logf("verified %s and %s", before.signingKeyNames, after.signingKeyNames)
	}
}

// addDomainWithStandby adds a domain that needs no verification, and waits for its standby keys.
func (c *cluster) addDomainWithStandby(domain, mode, pool string) (d domainResponse) {
	c.Helper()
	body := map[string]any{"tenant": "acme", "from": domain, "mode": mode, "pool": pool}
	c.mustRequest(1, "POST", "/v1/domains?wait=propagated", body, &d)
	c.waitForStandbyOf(domain)
	return d
}

func (c *cluster) keysInStage(node int, domain string, stage api.KeyStage) []api.Key {
	c.Helper()
	var d api.Domain
	c.mustRequest(node, "GET", "/v1/domains/"+domain, nil, &d)
	return slices.DeleteFunc(d.Keys, func(k api.Key) bool { return k.Stage != stage })
}

func (c *cluster) waitForStandbyOf(domain string) {
	c.Helper()
	c.eventually(labSettleTimeout, "the standby keys of "+domain, func() error {
		active := c.keysInStage(1, domain, api.KeyActive)
		if standby := c.keysInStage(1, domain, api.KeyStandby); len(active) == 0 || len(standby) != len(active) {
			return fmt.Errorf("%d keys are active and %d standby", len(active), len(standby))
		}
		return nil
	})
}

// skipTime advances the clocks of all nodes, which must read the file in $AUTHD_LAB_CLOCK.
func (c *cluster) skipTime(d time.Duration) {
	c.Helper()
	text, _ := os.ReadFile(os.Getenv("AUTHD_LAB_CLOCK")) // it does not exist at first
	skipped, _ := strconv.Atoi(string(text))
	c.writeFile("clock", strconv.Itoa(skipped+int(d.Seconds())))
}

// skipTimeAndWait is like skipTime, but returns only when the leader's log entries have the new
// time. Nodes notice a skip late, because they poll the file.
func (c *cluster) skipTimeAndWait(d time.Duration) {
	c.Helper()
	clusterTime := func() time.Time {
		// Only a write advances the time of the state.
		body := txtRecordBody("clock", 60, fmt.Sprint(time.Now().UnixNano()))
		c.mustRequest(1, "PATCH", "/v1/records/p-dns.test", body, nil)
		return time.Unix(c.decodeSnapshot(c.fetchSnapshot()).Time(), 0)
	}
	want := clusterTime().Add(d)
	c.skipTime(d)
	c.eventually(labSettleTimeout, "the leader to skip "+d.String(), func() error {
		if got := clusterTime(); got.Before(want) {
			return fmt.Errorf("cluster time = %s, want at least %s", got, want)
		}
		return nil
	})
}

// These are the commands that replace the keys of a domain.
var (
	plannedRotation   = []string{"domain", "rotate"}
	emergencyRotation = []string{"rotation", "start-emergency", "--reason", "lab"}
)

// rotateKey runs a command that replaces the keys of a domain, and skips the wait for caches until
// all nodes deliver the new ones.
func (c *cluster) rotateKey(domain string, command []string) {
	c.Helper()
	c.waitForStandbyOf(domain)
	old := c.fetchSigningKeys(1, domain)
	c.skipTimeAndWait(2 * time.Hour) // a skip after an emergency would end its grace period
	c.mustRunCLI(append(slices.Clone(command), domain)...)
	skippedAt := time.Now()
	c.eventually(labSettleTimeout, "the rotation of "+domain, func() error {
		isOld := func(k signingKey) bool { return slices.Contains(old, k) }
		for node := 1; node <= numLabNodes; node++ {
			if !slices.ContainsFunc(c.fetchSigningKeys(node, domain), isOld) {
				continue
			}
			if node == 1 && time.Since(skippedAt) > 5*time.Second {
				c.skipTime(2 * time.Hour) // the wait began after the last skip
				skippedAt = time.Now()
			}
			return fmt.Errorf("node %d delivers an old key", node)
		}
		return nil
	})
}
