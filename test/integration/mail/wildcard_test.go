package mail

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestSignersFollowWildcard lists *.desk.test in mail.desk.test, so the signing domain is not even a
// parent of the From domain. rspamd, Exim and the milter must sign, and a receiver must pass DMARC.
func TestSignersFollowWildcard(t *testing.T) {
	testnet.RequirePrograms(t, "/usr/share/perl5/Mail/DMARC.pm")
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	m := startEmptyMailLab(l, []string{"desk"}, func(m *mailLab) []*testbed.MailHost {
		rspamd := testbed.StartMailHost(m.Cluster, "rspamd", "127.0.0.51")
		exim := testbed.StartMailHost(m.Cluster, "exim", "127.0.0.53")
		return append(m.startPostfixWithAgent(), rspamd, exim)
	})
	d := m.AddDomain("mail.desk.test", "cname")
	m.ServeCustomerZones(map[string]string{"desk.test.": testbed.CustomerRecords(d) + `_dmarc TXT "v=DMARC1; p=reject"` + "\n"})
	m.VerifyDomain(d.ID, api.DomainVerified)
	m.CLI("domain", "set", d.ID, "--from-domains", "mail.desk.test,*.desk.test")
	const from = "acme.desk.test"
	m.Eventually(testbed.Timeout, "the approval of "+from, func() error {
		var sender api.Sender
		if m.Request(1, "GET", "/v1/tenants/"+d.Tenant+"/senders/"+from, nil, &sender); sender.Action != api.ActionSend {
			return fmt.Errorf("action = %s (%+v), want send", sender.Action, sender.Problem)
		}
		return nil
	})
	m.forEachSender(func(s *mailSender) error { return s.sendWithRetry(from) })
	m.waitForAllMail()
	verifier := testbed.NewVerifier(m.T, testbed.Msgauth, testbed.LookupTXT)
	for _, s := range m.senders {
		r, _ := m.inbox.Lookup(s.acceptedMessageIDs[0])
		signers, err := verifier.Verify(r.Text)
		if err != nil || len(signers) == 0 {
			m.Fatalf("%s: valid signatures = %q, %v; want some", s.Software, signers, err)
		}
		if got := m.evaluateDMARC(from, signers[0]); got != "pass" {
			m.Errorf("%s: DMARC for %s with a signature of %s = %s, want pass", s.Software, from, signers[0], got)
		}
	}
	if got := m.evaluateDMARC(from, "other.test"); got != "fail" {
		m.Errorf("DMARC for %s with a stranger's signature = %s, want fail", from, got)
	}
}

// evaluateDMARC returns the result of Mail::DMARC for a message that fails SPF, and has a valid
// signature of the domain signer.
func (m *mailLab) evaluateDMARC(from, signer string) string {
	m.Helper()
	suffixes, in, out := filepath.Join(m.Dir, "suffixes"), filepath.Join(m.Dir, "in.json"), filepath.Join(m.Dir, "out.json")
	message := fmt.Sprintf(`[{"From": %q, "Signer": %q, "MailFrom": %[1]q}]`, from, signer)
	if err := errors.Join(os.WriteFile(suffixes, []byte("test\n"), 0o600), os.WriteFile(in, []byte(message), 0o600)); err != nil {
		m.Fatal(err)
	}
	m.Run("/usr/bin/perl", "../../../internal/dnscheck/testdata/receiver.pl", "192.0.2.100", suffixes, in, out)
	var results []struct{ DMARC string }
	text, err := os.ReadFile(out)
	if err = cmp.Or(err, json.Unmarshal(text, &results)); err != nil {
		m.Fatal(err)
	}
	return results[0].DMARC
}
