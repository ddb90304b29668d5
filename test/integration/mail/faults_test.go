package mail

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/test/integration/testbed"
)

// This file holds the fault scenarios of TestMailIsAlwaysSigned.

// checkUnknownSenders sends mail from domains that belong to no customer. rspamd and Exim reject it,
// and the agent's milter and OpenDKIM defer it.
func (m *mailLab) checkUnknownSenders() {
	m.Helper()
	m.AddDomain("claimed.test", "cname") // a claim makes no difference
	for _, from := range []string{"stranger.test", "claimed.test", "bücher.test", "xn--bcher-kva.test"} {
		m.forEachSender(func(s *mailSender) error {
			if s.Software == "rspamd" || s.Software == "exim" {
				return s.sendUntilReplyMatches(from, testbed.IsRejection)
			}
			return s.sendUntilReplyMatches(from, testbed.IsDeferral)
		})
	}
}

// checkMalformedAuthors sends mail whose From has, or seems to have, more than one address. Each
// server must sign it, or reject it with that cause. OpenDKIM does neither, as its guide says.
func (m *mailLab) checkMalformedAuthors() {
	m.Helper()
	domain := m.customers[1].fromDomain
	m.forEachSender(func(s *mailSender) (errs error) {
		if s.Software == "opendkim" {
			return nil
		}
		for _, author := range []string{
			"Acme, Inc. <news@DOMAIN>", "Doe, Jane <news@DOMAIN>", "news@DOMAIN, sales@DOMAIN",
			"news@DOMAIN, a@stranger.test", "a@stranger.test, News <news@DOMAIN>", `"Acme, Inc." <news@DOMAIN>`,
		} {
			// Postfix completes the word before the comma to an address only for a local client.
			for _, client := range []string{s.Address, testbed.RemoteClient} {
				id := fmt.Sprintf("<%x@%s.%s>", author, client, s.Software)
				text := "From: " + strings.ReplaceAll(author, "DOMAIN", domain) + "\r\nMessage-ID: " + id + "\r\n\r\nHello\r\n"
				err := testbed.Submit(client, s.SubmissionAddress(), "", "bounces@"+domain, []byte(text))
				namesCause := testbed.IsRejection(err) && regexp.MustCompile(`(?i)From:.* name.*quot|From:.*quote a name`).MatchString(err.Error())
				if namesCause && !strings.HasPrefix(author, `"`) {
					continue
				}
				if err == nil {
					err = m.inbox.WaitFor(id)
				}
				if err == nil {
					received, _ := m.inbox.Lookup(id)
					err = verifyAlignedDKIM(m.T, received.Text, "news@"+domain)
				}
				if err != nil {
					errs = errors.Join(errs, fmt.Errorf("From: %s, sent by %s: %w", author, client, err))
				}
			}
		}
		return errs
	})
}

// addOtherTenantSubdomain adds a subdomain of parent for a different tenant. It returns the records
// that the customer must publish.
func (m *mailLab) addOtherTenantSubdomain(parent string) (records string) {
	m.Helper()
	m.CLI("tenant", "add", "other")
	m.otherTenantSubdomain = "team." + parent
	var d api.Domain
	m.Request(1, "POST", "/v1/domains?wait=propagated",
		map[string]any{"tenant": "other", "from": m.otherTenantSubdomain, "mode": "cname", "pool": "default"}, &d)
	m.otherTenantSubdomainID = d.ID
	return testbed.CustomerRecords(d)
}

// checkTenantSuspension suspends the tenant whose domain is below another customer's domain. Its
// mail must stop, rather than be signed with the parent domain's key.
func (m *mailLab) checkTenantSuspension() {
	m.Helper()
	m.VerifyDomain(m.otherTenantSubdomainID, api.DomainVerified)
	signedByOwnDomain := func(r testbed.Message) bool {
		return len(r.KeyNames) > 0 && !slices.ContainsFunc(r.KeyNames, func(key string) bool {
			return !strings.HasSuffix(key, "."+m.otherTenantSubdomain)
		})
	}
	m.forEachSender(func(s *mailSender) error {
		before := len(s.acceptedMessageIDs)
		_, err := s.sendUntilReceivedMatches(m.otherTenantSubdomain, signedByOwnDomain)
		for i := before; err == nil && i < len(s.acceptedMessageIDs); i++ {
			// Drain the mail server's queue, because queued messages would not be signed after the
			// suspension.
			err = m.inbox.WaitFor(s.acceptedMessageIDs[i])
		}
		return err
	})
	firstUnchecked := map[*mailSender]int{}
	for _, s := range m.senders {
		firstUnchecked[s] = len(s.acceptedMessageIDs)
	}
	m.CLI("tenant", "set", "other", "--suspended", "--reason", "lab")
	m.forEachSender(func(s *mailSender) error {
		wantReply := testbed.IsRejection
		if s.Software == "opendkim" {
			wantReply = testbed.IsDeferral // OpenDKIM cannot reject a single domain
		}
		if err := s.sendUntilReplyMatches(m.otherTenantSubdomain, wantReply); err != nil {
			return err
		}
		if s.Software == "exim" {
			// Exim signs at delivery. A message that it accepted just before it learned of the
			// suspension is never delivered.
			time.Sleep(2 * time.Second)
			s.acceptedMessageIDs = slices.DeleteFunc(s.acceptedMessageIDs, func(id string) bool {
				_, arrived := m.inbox.Lookup(id)
				if !arrived {
					s.mustNotArriveIDs = append(s.mustNotArriveIDs, id)
				}
				return !arrived
			})
		}
		for _, id := range s.acceptedMessageIDs[firstUnchecked[s]:] {
			// These messages were accepted before the mail server learned of the suspension.
			if err := m.inbox.WaitFor(id); err != nil {
				return err
			}
			if r, _ := m.inbox.Lookup(id); !signedByOwnDomain(r) {
				return fmt.Errorf("%s from a suspended tenant is signed with %v, want only keys of its own domain",
					id, r.KeyNames)
			}
		}
		if s.Software != "exim" {
			return nil
		}
		if err := s.sendViaEximCommand(m.otherTenantSubdomain); err != nil {
			return err
		}
		s.mustNotArriveIDs = append(s.mustNotArriveIDs, s.acceptedMessageIDs[len(s.acceptedMessageIDs)-1])
		s.acceptedMessageIDs = s.acceptedMessageIDs[:len(s.acceptedMessageIDs)-1]
		return nil
	})
}

// replaceAgentTokens gives each agent a new token, revokes the old one, and sends more mail.
func (m *mailLab) replaceAgentTokens() {
	m.Helper()
	for _, s := range m.senders {
		old := s.TokenID
		s.ReplaceAgentToken()
		m.CLI("token", "revoke", "--yes", old)
	}
	m.sendFromAllCustomers()
}

// checkMailWaitsForSecret removes client_token_file from the agents of rspamd and Exim. Mail must be
// deferred until it is back. The recipes must not show the secret to other users either.
func (m *mailLab) checkMailWaitsForSecret() {
	m.Helper()
	m.waitForAllMail()
	for _, s := range m.senders {
		if s.Software != "rspamd" && s.Software != "exim" {
			continue
		}
		s.Shell(`secret=$(cat /etc/authd-dns-agent/client.token)
test -z "$(setpriv --reuid nobody --regid nogroup --clear-groups grep -rlsF $secret /etc/{authd-dns-agent,rspamd,exim4})"
sed -i 's/^client_token_file/#&/' /etc/authd-dns-agent/agent.toml`)
		s.RestartAgent()
		m.Eventually(testbed.Timeout, "the agent of "+s.Software+" to ask for a secret", func() error {
			out, err := s.Command("curl", "-sS", "-H", "X-Vault-Token: none", s.Address+":8200").CombinedOutput()
			if !strings.Contains(string(out), "without client_token_file") {
				return fmt.Errorf("%s (%v)", out, err)
			}
			return nil
		})
		if err := s.sendOnceViaSMTP(m.customers[1].fromDomain); !testbed.IsDeferral(err) {
			m.Errorf("sending through %s without a secret = %v, want a temporary failure", s.Software, err)
		}
		s.Shell("sed -i 's/^#client_token_file/client_token_file/' /etc/authd-dns-agent/agent.toml")
		s.RestartAgent()
	}
	m.sendFromAllCustomers()
}

// checkAgentKeyCacheExpiry keeps all nodes down for longer than agents may cache keys. All mail
// must be deferred until the nodes are back. The lease of examples/keyfiles cannot be shortened, so
// its own tests cover that.
func (m *mailLab) checkAgentKeyCacheExpiry() {
	m.Helper()
	for _, s := range m.senders {
		if s.Software != "opendkim" {
			setOfflineKeyCacheTime(s.MailHost, "30s")
		}
	}
	m.sendFromAllCustomers()
	m.KillAll(2, 3)
	from := m.customers[0].fromDomain
	m.forEachSender(func(s *mailSender) error {
		if s.Software == "opendkim" {
			return nil
		}
		if err := s.sendUntilReplyMatches(from, testbed.IsDeferral); err != nil || s.Software != "exim" {
			return err
		}
		return s.sendViaEximCommand(from) // the message waits in the mail server's queue
	})
	for i := 1; i <= testbed.NumNodes; i++ {
		m.StartNode(i)
	}
	m.sendFromAllCustomers()
}

// deleteKeyFiles deletes OpenDKIM's keys. examples/keyfiles must write them again, and no message
// may leave unsigned meanwhile.
func (m *mailLab) deleteKeyFiles() {
	m.Helper()
	for _, s := range m.senders {
		if s.Software == "opendkim" {
			s.Shell("rm /var/lib/keyfiles/*.pem")
		}
	}
	m.sendFromAllCustomers()
}

// checkRevokedTokensDeferMail revokes the tokens of all mail servers. Their agents must delete the
// keys, and mail must wait for a new token.
func (m *mailLab) checkRevokedTokensDeferMail() {
	m.Helper()
	m.waitForAllMail()
	for _, s := range m.senders {
		m.CLI("token", "revoke", "--yes", s.TokenID)
	}
	const noKeys = "shopt -s nullglob; ! find /var/lib/authd-dns-agent /var/lib/keyfiles* " +
		"-name '*.pem' -o -name '*.sealed' ! -name 'news.*' | grep ."
	for _, s := range m.senders {
		m.Eventually(testbed.Timeout, s.Software+" to delete its keys", func() error {
			return s.Command("bash", "-c", noKeys).Run()
		})
		if err := s.sendOnceViaSMTP(m.customers[1].fromDomain); !testbed.IsDeferral(err) {
			m.Errorf("sending through %s with a revoked token = %v, want a temporary failure", s.Software, err)
		}
		s.ReplaceAgentToken()
	}
	m.sendFromAllCustomers()
}

// runAgentChecks runs "authd agent check" on each mail server that has an agent.
func (m *mailLab) runAgentChecks() {
	m.Helper()
	for _, s := range m.senders {
		if s.Software == "opendkim" {
			continue
		}
		out, err := s.Command("setpriv", "--reuid=authd-dns-agent", "--regid=authd-dns-agent", "--clear-groups",
			s.Binary, "agent", "check").CombinedOutput()
		if err != nil || strings.Contains(string(out), "signed a test message") != (s.Software == "milter") {
			m.Errorf("%s: agent check = %v, want success, with a test signature only for the milter\n%s",
				s.Software, err, out)
		}
	}
}

// setOfflineKeyCacheTime sets how long the agent may keep keys while no node is reachable, and
// restarts the agent.
func setOfflineKeyCacheTime(h *testbed.MailHost, duration string) {
	h.Helper()
	h.Shell(`sed -i '1i cache_ttl = "` + duration + `"' /etc/authd-dns-agent/agent.toml`)
	h.RestartAgent()
}
