package mail

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// debianPython is the interpreter for which Debian's python3-dkim is installed.
const debianPython = "/usr/bin/python3"

// TestFirstMailVerifiesAtResolverThatAskedEarlier has a caching resolver look up the first selector
// after the customers have added their records, but before authd has found them and made a key.
func TestFirstMailVerifiesAtResolverThatAskedEarlier(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	env := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab")))
	env.RestartWithResolver()
	env.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	delegated := env.AddDomain(testbed.DelegatedDomain, "delegated")
	cname := env.AddDomain(testbed.CNAMEDomain, "cname")
	delegatedName := "k1-" + delegated.ID[:6] + "._domainkey." + testbed.DelegatedDomain

	// Without a quorum, no check can verify the domains before the resolver has asked.
	env.KillNode(2)
	env.KillNode(3)
	env.NameServers[1].Forward(env.DNSAddr(1))
	env.ServeCustomerZones(map[string]string{
		"customer.test.":  testbed.CustomerRecords(delegated),
		"customer2.test.": testbed.CustomerRecords(cname),
	})
	testbed.StartResolver(env.Lab)
	env.Eventually(testbed.Timeout, "the empty key record", func() error {
		if got, err := testbed.LookupTXT(cname.Records[0].Name); !slices.Equal(got, []string{"v=DKIM1; k=rsa; p="}) {
			return fmt.Errorf("got %q, %v", got, err)
		}
		return nil
	})
	if got, err := testbed.LookupTXT(delegatedName); err == nil {
		t.Fatalf("%s = %q before its zone is verified, want an error", delegatedName, got)
	}
	env.StartNode(2)
	env.StartNode(3)
	env.WaitForLeader(1, 2, 3)

	for name, d := range map[string]api.Domain{delegatedName: delegated, cname.Records[0].Name: cname} {
		env.VerifyDomain(d.ID, api.DomainVerified)
		// Receivers retry after SERVFAIL, but not after an empty record.
		env.Eventually(testbed.Timeout, "an answer for "+name, func() error {
			_, err := testbed.LookupTXT(name)
			return err
		})
		env.WaitForActiveKey(d.ID)
		message, selector := env.SignMessage(1, d.Name)
		if !strings.HasPrefix(name, selector+".") {
			t.Fatalf("the first selector is %s, but the resolver asked for %s", selector, name)
		}
		if err := testbed.VerifyOnlySignature(l, "first mail from "+d.Name, message); err != nil {
			t.Error(err)
		}
	}
}

// TestOldAndNewKeysVerifyAfterRotation signs one message before and one after a rotation, in both
// modes. Two verifiers must accept both messages against every node, through a resolver that
// follows the customers' own DNS.
func TestOldAndNewKeysVerifyAfterRotation(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	l.Setenv("AUTHD_LAB_CLOCK", l.WriteFile("clock", "0"))
	w := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab")))
	delegated := w.AddDomain(testbed.DelegatedDomain, "delegated")
	w.WaitForStandby(testbed.DelegatedDomain)
	cname := w.AddDomain(testbed.CNAMEDomain, "cname")
	w.WaitForStandby(testbed.CNAMEDomain)
	w.ServeCustomerZones(map[string]string{
		"customer.test.":  testbed.CustomerRecords(delegated),
		"customer2.test.": testbed.CustomerRecords(cname),
	})
	type mail struct {
		desc    string
		message []byte
	}
	var sent []mail
	for _, domain := range []string{testbed.DelegatedDomain, testbed.CNAMEDomain} {
		message, before := w.SignMessage(1, domain)
		sent = append(sent, mail{domain + " signed before", message})
		rotateKey(w.Cluster, domain, plannedRotation)
		message, after := w.SignMessage(3, domain)
		if after == before {
			w.Fatalf("%s: selector after rotation = %s, want a new one", domain, before)
		}
		sent = append(sent, mail{domain + " signed after", message})
	}
	tampered := bytes.Replace(sent[0].message, []byte("Thank you."), []byte("Thank YOU."), 1)
	for node := 1; node <= testbed.NumNodes; node++ {
		for _, f := range w.NameServers {
			f.Forward(w.DNSAddr(node))
		}
		resolver := testbed.StartResolver(w.Lab) // its cache is empty, so this node is queried
		for _, m := range sent {
			if err := testbed.VerifyOnlySignature(l, fmt.Sprintf("%s, at node %d", m.desc, node),
				m.message); err != nil {
				l.Fatal(err)
			}
		}
		if testbed.VerifyOnlySignature(l, "tampered with", tampered) == nil {
			l.Fatal("tampered message verified, want an error")
		}
		resolver.SignalAndWait(syscall.SIGKILL)
	}

	// A single node without a quorum still serves signers and verifiers.
	w.KillAll(1, 2, 3)
	w.StartNode(2)
	for _, f := range w.NameServers {
		f.Forward(w.DNSAddr(2))
	}
	testbed.StartResolver(w.Lab)
	for _, domain := range []string{testbed.DelegatedDomain, testbed.CNAMEDomain} {
		message, _ := w.SignMessage(2, domain)
		if err := testbed.VerifyOnlySignature(l, domain+" signed with one node left", message); err != nil {
			l.Fatal(err)
		}
	}
	t.Logf("%d messages verified at each of %d nodes with go-msgauth and dkimpy", len(sent), testbed.NumNodes)
}

// TestPostfixMailVerifiesAcrossRotation sends mail from a delegated, a CNAME and an imported domain
// through Postfix and the agent's milter, before and after a rotation. dkimpy and three other
// verifiers must accept each message, and still accept the earlier one after the rotation.
func TestPostfixMailVerifiesAcrossRotation(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	l.Setenv("AUTHD_LAB_CLOCK", l.WriteFile("clock", "0"))
	m := &mailLab{Internet: testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab")), "shop")}
	testbed.StartResolver(m.Lab, "cache-max-ttl: 0", "cache-max-negative-ttl: 0", "infra-host-ttl: 2")
	m.RestartWithResolver()
	m.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)

	const importedDomain = testbed.CNAMEDomain
	domains := []string{testbed.DelegatedDomain, "shop.test", importedDomain}
	delegated := m.AddDomain(testbed.DelegatedDomain, "delegated")
	cname := m.AddDomain("shop.test", "cname")
	m.ServeCustomerZones(map[string]string{
		"customer.test.":     testbed.CustomerRecords(delegated),
		"shop.test.":         testbed.CustomerRecords(cname),
		importedDomain + ".": legacyCNAMEs,
	})
	writeLegacyKey(m.Internet, "42.pem")
	m.CLI("domain", "import", l.WriteFile("move.csv", legacyImportFile), "--wait")
	for _, domain := range domains {
		m.VerifyDomain(m.GetDomain(1, domain).ID, api.DomainVerified)
	}

	l.Run("ip", "addr", "add", testbed.RemoteClient+"/32", "dev", "lo")
	postfix := &mailSender{inbox: startInbox(l), MailHost: m.startPostfixWithAgent()[0]}
	dkimpy := testbed.NewVerifier(l, testbed.DKIMPy, nil)
	others := startDKIMVerifiers(m.Cluster)
	verify := func(domain string, r testbed.Message) {
		t.Helper()
		_, err := dkimpy.Verify(r.Text)
		if err := errors.Join(err, others.verify(r.Text, domain)); err != nil {
			t.Fatalf("verify mail from %s, signed with %q: %v", domain, r.KeyNames, err)
		}
	}
	// send returns the first message that arrives with other keys than oldKeys.
	send := func(domain string, oldKeys []string) (last testbed.Message) {
		t.Helper()
		_, err := postfix.sendUntilReceivedMatches(domain, func(r testbed.Message) bool {
			last = r
			return oldKeys == nil || !slices.Equal(r.KeyNames, oldKeys)
		})
		if err != nil {
			t.Fatal(err)
		}
		return last
	}
	for _, domain := range domains {
		before := send(domain, nil)
		verify(domain, before)
		if domain == importedDomain && before.KeyNames[0] != "s1."+domain {
			t.Errorf("mail from %s is signed with %q, want the imported key s1", domain, before.KeyNames)
		}
		rotateKey(m.Cluster, domain, plannedRotation)
		after := send(domain, before.KeyNames)
		verify(domain, after)
		verify(domain, before)
		if _, err := dkimpy.Verify(slices.Concat(after.Text, []byte("P.S.\r\n"))); err == nil {
			t.Error("dkimpy verified a message with a modified body, want an error")
		}
		t.Logf("verified %s and %s", before.KeyNames, after.KeyNames)
	}
}

// skipTimeAndWait is like [testbed.Cluster.SkipTime], but returns only when the leader's log
// entries have the new time. Nodes notice a skip late, because they poll the file.
func skipTimeAndWait(c *testbed.Cluster, d time.Duration) {
	c.Helper()
	clusterTime := func() time.Time {
		// Only a write advances the time of the state.
		body := testbed.SetTXTBody("clock", 60, fmt.Sprint(time.Now().UnixNano()))
		c.Request(1, "PATCH", "/v1/records/p-dns.test", body, nil)
		return time.Unix(c.State().Time(), 0)
	}
	want := clusterTime().Add(d)
	c.SkipTime(d)
	c.Eventually(testbed.Timeout, "the leader to skip "+d.String(), func() error {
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
func rotateKey(c *testbed.Cluster, domain string, command []string) {
	c.Helper()
	c.WaitForStandby(domain)
	old := c.SigningKeys(1, domain)
	skipTimeAndWait(c, 2*time.Hour) // a skip after an emergency would end its grace period
	c.CLI(append(slices.Clone(command), domain)...)
	skippedAt := time.Now()
	c.Eventually(testbed.Timeout, "the rotation of "+domain, func() error {
		isOld := func(k api.SigningKey) bool { return slices.Contains(old, k) }
		for node := 1; node <= testbed.NumNodes; node++ {
			if !slices.ContainsFunc(c.SigningKeys(node, domain), isOld) {
				continue
			}
			if node == 1 && time.Since(skippedAt) > 5*time.Second {
				c.SkipTime(2 * time.Hour) // the wait began after the last skip
				skippedAt = time.Now()
			}
			return fmt.Errorf("node %d delivers an old key", node)
		}
		return nil
	})
}
