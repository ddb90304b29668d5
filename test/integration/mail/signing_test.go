package mail

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A mailCustomer sends mail from fromDomain, which is signed with the keys of the authd domain
// named signingDomain.
type mailCustomer struct {
	fromDomain, signingDomain, mode string
	domainID                        string
}

// newMailCustomers returns four customers per round, alternating between delegated and CNAME mode.
func newMailCustomers(rounds int) (customers []*mailCustomer) {
	for i := range 4 * rounds {
		c := &mailCustomer{fromDomain: fmt.Sprintf("shop%d.test", i), mode: "cname"}
		c.signingDomain = c.fromDomain
		if i%2 == 0 {
			c.signingDomain, c.mode = "send."+c.fromDomain, "delegated"
		}
		customers = append(customers, c)
	}
	return customers
}

// A mailLab is a cluster with up to four mail servers, each configured as
// docs/how-to or examples/keyfiles describes.
type mailLab struct {
	*testbed.Internet
	inbox                   *testbed.Inbox
	customers               []*mailCustomer
	senders                 []*mailSender
	keySwitchDelaysByServer map[string][]time.Duration // by mail server: time from a switch to the first message with the new key

	otherTenantSubdomain, otherTenantSubdomainID string // another tenant's domain, below a customer's domain
}

// TestMailIsAlwaysSigned sends mail through the agent's milter and Debian's rspamd, OpenDKIM and
// Exim while customers are added, keys rotate and nodes are down. Every delivered message must have
// a signature that an independent implementation verifies. OpenDKIM gets its keys from
// examples/keyfiles.
func TestMailIsAlwaysSigned(t *testing.T) {
	testnet.RequirePrograms(t, "curl", "openssl")
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	messages := testenv.Size(0, 500) // with 0, send only what the scenarios need
	m := startMailLab(l, newMailCustomers(1+messages/500), (*mailLab).startAllMailServers)
	m.checkDeletedMailDeferred()
	m.checkUnknownSenders()
	for _, c := range m.customers {
		m.verifyAndSend(c)
	}
	m.checkBulkFieldsSigned()
	m.checkOversigning()
	m.checkMalformedAuthors()
	m.runAgentChecks()
	m.checkMailWaitsForSecret()
	m.checkTenantSuspension()
	m.replaceAgentTokens() // the old tokens must not delay a revocation
	m.rotateFourTimes(m.customers[:len(m.customers)/2])
	m.KillNode(1)
	m.sendFromAllCustomers()
	for m.numSent() < messages {
		m.sendFromAllCustomers()
	}
	m.checkSigningWithNodesDown()
	m.checkAgentKeyCacheExpiry()
	m.deleteKeyFiles()
	m.checkRevokedTokensDeferMail()
	m.checkDeliveredMail()
}

// startMailLab starts a cluster, and calls startServers to start the mail servers. It adds the
// customers and publishes their records, but does not verify them.
func startMailLab(l *testnet.Lab, customers []*mailCustomer, startServers func(*mailLab) []*testbed.MailHost) *mailLab {
	l.Helper()
	var names []string
	for _, c := range customers {
		names = append(names, strings.TrimSuffix(c.fromDomain, ".test"))
	}
	m := startEmptyMailLab(l, names, startServers)
	m.customers = customers
	records := map[string]string{}
	for _, c := range customers {
		d := m.AddDomain(c.signingDomain, c.mode)
		m.Request(1, "PUT", "/v1/domains/"+d.ID+"/from-domains",
			api.FromDomains{FromDomains: slices.Compact([]string{c.signingDomain, c.fromDomain})}, nil)
		c.domainID, records[c.fromDomain+"."] = d.ID, testbed.CustomerRecords(d)
	}
	records[customers[1].fromDomain+"."] += m.addOtherTenantSubdomain(customers[1].fromDomain)
	m.ServeCustomerZones(records)
	return m
}

// startEmptyMailLab is like startMailLab, but has no customers. It delegates the given labels below
// test to the customers' name server, which the caller must start.
func startEmptyMailLab(l *testnet.Lab, names []string, startServers func(*mailLab) []*testbed.MailHost) *mailLab {
	l.Helper()
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	l.Setenv("AUTHD_LAB_CLOCK", filepath.Join(l.Dir, "clock"))
	m := &mailLab{
		Internet:                testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab")), names...),
		keySwitchDelaysByServer: map[string][]time.Duration{},
	}
	testbed.StartResolver(m.Lab, "cache-max-ttl: 0", "cache-max-negative-ttl: 0", "infra-host-ttl: 2")
	m.RestartWithResolver()
	m.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)

	m.CLI("pool", "set", "default", "--algorithms", "rsa,ed25519")
	m.inbox = startInbox(l)
	l.Run("ip", "addr", "add", testbed.RemoteClient+"/32", "dev", "lo")
	for _, h := range startServers(m) {
		m.senders = append(m.senders, &mailSender{MailHost: h, inbox: m.inbox})
	}
	return m
}

// startAllMailServers starts each of the mail server setups in docs/how-to/mail-servers.md and
// other-signers.md.
func (m *mailLab) startAllMailServers() []*testbed.MailHost {
	m.Helper()
	exim := testbed.StartMailHost(m.Cluster, "exim", "127.0.0.53")
	return append(m.startAllMilters(), exim)
}

// startAllMilters starts three Postfix servers, which sign with rspamd, OpenDKIM and the agent.
func (m *mailLab) startAllMilters() []*testbed.MailHost {
	m.Helper()
	rspamd := testbed.StartMailHost(m.Cluster, "rspamd", "127.0.0.51")
	opendkim := testbed.StartMailHost(m.Cluster, "opendkim", "127.0.0.52")
	return append([]*testbed.MailHost{rspamd, opendkim}, m.startPostfixWithAgent()...)
}

// startPostfixWithAgent starts one Postfix server that uses the agent as its milter.
func (m *mailLab) startPostfixWithAgent() []*testbed.MailHost {
	m.Helper()
	return []*testbed.MailHost{testbed.StartMailHost(m.Cluster, "milter", "127.0.0.54")}
}

// forEachSender calls fn concurrently for the sender of each mail server, and stops the test if a
// call fails.
func (m *mailLab) forEachSender(fn func(s *mailSender) error) {
	m.Helper()
	errs := make([]error, len(m.senders))
	var wg sync.WaitGroup
	for i, s := range m.senders {
		wg.Go(func() { errs[i] = fn(s) })
	}
	wg.Wait()
	for i, err := range errs {
		if err != nil {
			m.Errorf("%s: %v", m.senders[i].Software, err)
		}
	}
	if m.Failed() {
		m.FailNow()
	}
}

// sendFromAllCustomers sends one message from each customer through each mail server.
func (m *mailLab) sendFromAllCustomers() {
	m.Helper()
	for _, c := range m.customers {
		m.forEachSender(func(s *mailSender) error { return s.sendWithRetry(c.fromDomain) })
	}
}

// numSent returns the number of messages sent through all mail servers.
func (m *mailLab) numSent() (n int) {
	for _, s := range m.senders {
		n += len(s.acceptedMessageIDs)
	}
	return n
}

// verifyAndSend verifies the domain of c, and sends a message through each mail server. They may defer
// it, but must not reject it.
func (m *mailLab) verifyAndSend(c *mailCustomer) {
	m.Helper()
	m.VerifyDomain(c.domainID, api.DomainVerified)
	m.forEachSender(func(s *mailSender) error {
		var reply error
		err := s.sendUntilReplyMatches(c.fromDomain, func(err error) bool {
			reply = err
			return err == nil || testbed.IsRejection(err)
		})
		return errors.Join(err, reply)
	})
}

// checkBulkFieldsSigned sends a newsletter through each mail server. Its signatures must be valid,
// and a change to any of its fields must break all of them.
func (m *mailLab) checkBulkFieldsSigned() {
	m.Helper()
	const fields = "List-Unsubscribe: <https://shop.test/u>\r\n" +
		"List-Unsubscribe-Post: List-Unsubscribe=One-Click\r\nFeedback-ID: news:shop:mailer\r\n"
	verifier := testbed.NewVerifier(m.T, testbed.Msgauth, testbed.LookupTXT)
	for software, r := range m.sendEdited(func(text []byte) []byte { return append([]byte(fields), text...) }) {
		if r.VerifyErr != nil {
			m.Errorf("%s: verifying a newsletter: %v", software, r.VerifyErr)
		}
		for _, name := range []string{
			"Subject", "To", "Date", "List-Unsubscribe", "List-Unsubscribe-Post", "Feedback-ID",
		} {
			forged := bytes.Replace(r.Text, []byte("\n"+name+":"), []byte("\n"+name+": forged"), 1)
			signers, err := verifier.Verify(forged)
			if len(signers) > 0 || !errors.Is(err, testbed.ErrBadSignature) {
				m.Errorf("%s does not sign %s (error: %v):\n%s", software, name, err, r.Text)
			}
		}
	}
}

// checkOversigning sends two messages through each mail server. One has all the fields that must be
// oversigned, and the other only From.
func (m *mailLab) checkOversigning() {
	m.Helper()
	const extraFields = "Cc: other@receiver.test\r\nReply-To: help@shop.test\r\n"
	optionalFields := regexp.MustCompile(`(?m)^(To|Subject|Content-Type):.*\n(\t.*\n)*`)
	verifier := testbed.NewVerifier(m.T, testbed.Msgauth|testbed.DKIMPy, testbed.LookupTXT)
	for name, edit := range map[string]func([]byte) []byte{
		"present": func(text []byte) []byte { return append([]byte(extraFields), text...) },
		"absent":  func(text []byte) []byte { return optionalFields.ReplaceAll(text, nil) },
	} {
		for software, r := range m.sendEdited(edit) {
			if err := verifier.CheckOversigned(r.Text); err != nil {
				m.Errorf("%s, with the fields %s: %v\n%s", software, name, err, r.Text)
			}
		}
	}
}

// sendEdited passes an ordinary message to edit, and sends the result through each mail server. It
// returns the messages that arrive, by the name of the server's software.
func (m *mailLab) sendEdited(edit func(text []byte) []byte) map[string]testbed.Message {
	m.Helper()
	for _, s := range m.senders {
		m.Eventually(testbed.Timeout, s.Software+" to accept a message", func() error {
			return s.composeAndSend(m.customers[0].fromDomain, func(mailFrom string, text []byte) error {
				return testbed.Submit("127.0.0.1", s.SubmissionAddress(), "", mailFrom, edit(text))
			})
		})
	}
	m.waitForAllMail()
	received := map[string]testbed.Message{}
	for _, s := range m.senders {
		received[s.Software], _ = m.inbox.Lookup(s.acceptedMessageIDs[len(s.acceptedMessageIDs)-1])
	}
	return received
}

// checkDeletedMailDeferred checks that every mail server defers mail from a domain that was
// verified, and can be restored.
func (m *mailLab) checkDeletedMailDeferred() {
	m.Helper()
	m.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": true}, nil)
	m.AddDomain("deleted.test", "cname")
	m.Request(1, "DELETE", "/v1/domains/deleted.test?wait=propagated", nil, nil)
	m.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	var details api.DomainDetails
	m.Request(1, "GET", "/v1/domains/deleted.test/details", nil, &details)
	m.waitForSigners(*details.DeletedAt) // until then, they rightly sign for a domain that has no DNS
	m.Eventually(testbed.Timeout, "all mail servers to defer mail from a deleted domain", func() error {
		for _, s := range m.senders {
			if err := s.sendOnceViaSMTP("deleted.test"); !testbed.IsDeferral(err) {
				return fmt.Errorf("%s returned %v, want a temporary failure", s.Software, err)
			}
		}
		return nil
	})
}

// rotateFourTimes rotates the keys of customers so often that two selectors sign again, with new
// keys.
func (m *mailLab) rotateFourTimes(customers []*mailCustomer) {
	m.Helper()
	for i, command := range [][]string{plannedRotation, plannedRotation, plannedRotation, emergencyRotation} {
		if i == 2 {
			last := customers[len(customers)-1]
			m.waitForSigners(m.KeysInStage(1, last.signingDomain, api.KeyActive)[0].Since)
			m.SkipTime(23 * 24 * time.Hour)
		}
		for _, c := range customers {
			m.rotateWhileSending(c, command)
		}
	}
}

// waitForSigners waits until all mail servers have the changes up to the given cluster time.
func (m *mailLab) waitForSigners(changedAt time.Time) {
	m.Helper()
	m.Eventually(testbed.Timeout, "all mail servers to be current", func() error {
		var status api.Status
		m.Request(1, "GET", "/v1/status", nil, &status)
		for _, sender := range m.senders {
			if !slices.ContainsFunc(status.Signers, func(s api.Signer) bool {
				isCurrent := s.SyncedAt != nil && s.SyncedAt.Sub(changedAt) > 18*time.Second
				return s.TokenID == sender.TokenID && isCurrent
			}) {
				return fmt.Errorf("%s is behind: %+v", sender.Software, status.Signers)
			}
		}
		return nil
	})
}

// rotateWhileSending replaces the keys of c while mail is being sent, and records how soon each mail
// server signs with the new ones.
func (m *mailLab) rotateWhileSending(c *mailCustomer, command []string) {
	m.Helper()
	oldKeys := map[string]bool{}
	for _, k := range m.SigningKeys(1, c.signingDomain) {
		oldKeys[k.Selector+"."+k.Domain] = true
	}
	hasNewKeys := func(r testbed.Message) bool {
		return !slices.ContainsFunc(r.KeyNames, func(key string) bool { return oldKeys[key] })
	}
	switchedAt := make([]time.Time, len(m.senders))
	errs := make([]error, len(m.senders))
	var sending sync.WaitGroup
	for i, s := range m.senders {
		sending.Go(func() { switchedAt[i], errs[i] = s.sendUntilReceivedMatches(c.fromDomain, hasNewKeys) })
	}
	rotateKey(m.Cluster, c.signingDomain, command)
	start := time.Now()
	sending.Wait()
	if err := errors.Join(errs...); err != nil {
		m.Fatal(err)
	}
	for i, s := range m.senders {
		m.keySwitchDelaysByServer[s.Software] = append(m.keySwitchDelaysByServer[s.Software],
			max(0, switchedAt[i].Sub(start)))
	}
	m.waitForAllMail() // before the next skip revokes keys
}

// checkSigningWithNodesDown kills the remaining nodes and checks that the agents sign with their
// cached keys, but not for an unlisted subdomain. It then restarts all nodes.
func (m *mailLab) checkSigningWithNodesDown() {
	m.Helper()
	m.KillAll(2, 3)
	m.sendFromAllCustomers()
	m.forEachSender(func(s *mailSender) error {
		if err := s.sendOnceViaSMTP("new." + m.customers[1].fromDomain); !testbed.IsDeferral(err) {
			return fmt.Errorf("sending from an unlisted name = %v, want a temporary failure", err)
		}
		return nil
	})
	m.forEachSender(func(s *mailSender) error {
		return s.sendUntilReplyMatches("stranger.test",
			testbed.IsDeferral)
	}) // an unknown domain may be a new customer
	for i := 1; i <= testbed.NumNodes; i++ {
		m.StartNode(i)
	}
}

// signaturesPerMessage is the number of signatures that each mail server adds. OpenDKIM and Exim
// sign only with RSA, and the others also with Ed25519.
var signaturesPerMessage = map[string]int{"rspamd": 2, "opendkim": 1, "exim": 1, "milter": 2}

// waitForAllMail waits until the receiver has got and verified all sent messages.
func (m *mailLab) waitForAllMail() {
	m.Helper()
	for _, s := range m.senders {
		for _, id := range s.acceptedMessageIDs {
			m.Eventually(testbed.Timeout, "the message "+id, func() error {
				if _, ok := m.inbox.Lookup(id); !ok {
					return errors.New("the message has not arrived")
				}
				return nil
			})
		}
	}
	m.inbox.WaitUntilVerified()
}

// checkDeliveredMail waits for all sent messages, checks their signatures, and logs statistics.
func (m *mailLab) checkDeliveredMail() {
	m.Helper()
	m.waitForAllMail()
	for _, s := range m.senders {
		for _, id := range s.mustNotArriveIDs {
			if r, ok := m.inbox.Lookup(id); ok {
				m.Errorf("%s from a suspended tenant was delivered, signed with %v; want no delivery",
					id, r.KeyNames)
			}
		}
	}
	var table strings.Builder
	fmt.Fprintf(&table, "| Mail server | Messages | Unsigned or invalid | Delayed | Next key: median | Longest |\n|---|---|---|---|---|---|\n")
	for _, s := range m.senders {
		bad := 0
		for _, id := range s.acceptedMessageIDs {
			r, _ := m.inbox.Lookup(id)
			switch {
			case r.VerifyErr == nil && len(r.KeyNames) != signaturesPerMessage[s.Software]:
				bad++
				m.Errorf("%s is signed with %v, want %d signatures",
					id, r.KeyNames, signaturesPerMessage[s.Software])
			case r.VerifyErr == nil:
			default:
				bad++
				m.Errorf("verifying %s, signed with %v: %v, want success", id, r.KeyNames, r.VerifyErr)
			}
		}
		last, _ := m.inbox.Lookup(s.acceptedMessageIDs[len(s.acceptedMessageIDs)-1])
		if len(last.KeyNames) == 1 {
			if err := testbed.VerifyOnlySignature(m.Lab, s.Software, last.Text); err != nil {
				m.Error(err)
			}
		}
		delays := m.keySwitchDelaysByServer[s.Software]
		slices.Sort(delays)
		fmt.Fprintf(&table, "| %s | %d | %d | %d | %.2f s | %.2f s |\n", s.Software, len(s.acceptedMessageIDs),
			bad, s.numDeferrals, delays[len(delays)/2].Seconds(), delays[len(delays)-1].Seconds())
	}
	m.Logf("%d messages\n%s", m.numSent(), table.String())
}
