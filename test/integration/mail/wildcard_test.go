package mail

import (
	"fmt"
	"testing"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestSignersFollowWildcard lists *.desk.test in mail.desk.test, so the signing domain is not even a
// parent of the From domain. rspamd, Exim and the milter must sign, and a receiver must pass DMARC.
func TestSignersFollowWildcard(t *testing.T) {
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
	verifiers := startDKIMVerifiers(m.Cluster)
	for _, s := range m.senders {
		r, _ := m.inbox.Lookup(s.acceptedMessageIDs[0])
		if err := verifiers.verify(r.Text, d.Name); err != nil {
			m.Errorf("%s: %v", s.Software, err)
		}
		// The zone has no SPF record, so only the signature can pass.
		result, err := verifiers.scanWithRspamd(r.Text)
		if _, passes := result.Symbols["DMARC_POLICY_ALLOW"]; err != nil || !passes {
			m.Errorf("%s: rspamd's result = %+v, %v; want DMARC to pass", s.Software, result, err)
		}
	}
}
