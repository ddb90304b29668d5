package mail

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestRSAOnlySignersUseCustomersKey runs the signers that pick one RSA key from those that authd
// offers, in pools with a cosigning domain. They must sign with the customer's key, however the
// message names its sender. If the customer has no RSA key, they must not take the cosigner's.
func TestRSAOnlySignersUseCustomersKey(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	m := startEmptyMailLab(l, []string{"platform", "both", "ed"}, func(m *mailLab) []*testbed.MailHost {
		exim := testbed.StartMailHost(m.Cluster, "exim", "127.0.0.53")
		opendkim := testbed.StartMailHost(m.Cluster, "opendkim", "127.0.0.52")
		return []*testbed.MailHost{exim, opendkim}
	})
	m.CLI("tenant", "add", "platform")
	m.CLI("pool", "add", "ed", "--spf", "ip4:192.0.2.0/24", "--algorithms", "ed25519")
	records := map[string]string{}
	for _, d := range []api.NewDomain{
		{FromAddress: "platform.test", Tenant: "platform", Pool: "default", Mode: api.ModeCNAME},
		{FromAddress: "both.test", Tenant: "acme", Pool: "default", Mode: api.ModeCNAME},
		{FromAddress: "ed.test", Tenant: "acme", Pool: "ed", Mode: api.ModeCNAME},
	} {
		var added api.Domain
		m.Request(1, "POST", "/v1/domains?wait=propagated", d, &added)
		records[d.FromAddress+"."] = testbed.CustomerRecords(added)
	}
	m.ServeCustomerZones(records)
	for name := range records {
		m.VerifyDomain(strings.TrimSuffix(name, "."), api.DomainVerified)
	}
	m.CLI("pool", "set", "default", "--cosigning-domain", "platform.test")
	m.CLI("pool", "set", "ed", "--cosigning-domain", "platform.test")
	for from, want := range map[string]int{"both.test": 4, "ed.test": 3} {
		m.Eventually(testbed.Timeout, "the keys of "+from+" and of its cosigner", func() error {
			if keys := m.SigningKeys(1, from); len(keys) != want {
				return fmt.Errorf("got %d keys, want %d", len(keys), want)
			}
			return nil
		})
	}
	var page api.AuditPage
	m.Request(1, "GET", "/v1/audit?newest_first=true&limit=1", nil, &page)
	m.waitForSigners(page.Items[0].Time)

	m.forEachSender(func(s *mailSender) error {
		if err := s.sendOnceViaSMTP("ed.test"); !testbed.IsDeferral(err) {
			return fmt.Errorf("sending from a domain without an RSA key = %v, want a temporary failure", err)
		}
		var errs error
		if s.Software == "exim" {
			errs = s.sendViaEximCommand("ed.test")
			s.mustNotArriveIDs, s.acceptedMessageIDs = s.acceptedMessageIDs, nil
			errs = errors.Join(errs, s.sendViaEximCommand("both.test"))
		}
		for _, tt := range []struct{ name, mailFrom string }{
			{"Shop", "bounces@both.test"},
			{"Automatic reply", ""},
			{"=?utf-8?q?M=C3=BCller=2C_Hans?=", "bounces@both.test"},
			{"=?utf-8?q?=3Cceo=40platform=2Etest=3E?=\r\n", "bounces@both.test"},
		} {
			errs = errors.Join(errs, s.composeAndSend("both.test", func(_ string, text []byte) error {
				text = bytes.Replace(text, []byte("From: Shop"), []byte("From: "+tt.name), 1)
				return testbed.Submit("127.0.0.1", s.SubmissionAddress(), "", tt.mailFrom, text)
			}))
		}
		return errs
	})
	m.waitForAllMail()
	isOtherKey := func(name string) bool { return !strings.HasSuffix(name, ".both.test") }
	for _, s := range m.senders {
		for _, id := range s.acceptedMessageIDs {
			if r, _ := m.inbox.Lookup(id); r.VerifyErr != nil || slices.ContainsFunc(r.KeyNames, isOtherKey) {
				t.Errorf("%s is signed with %v (%v), want a valid signature by both.test alone",
					id, r.KeyNames, r.VerifyErr)
			}
		}
		for _, id := range s.mustNotArriveIDs {
			if r, ok := m.inbox.Lookup(id); ok {
				t.Errorf("%s delivered mail without an RSA key, signed with %v", s.Software, r.KeyNames)
			}
		}
	}
}
