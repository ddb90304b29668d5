package mail

import (
	"bytes"
	"fmt"
	"net/mail"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/publicsuffix"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// startInbox starts an inbox that verifies each message on arrival with [verifyAlignedDKIM].
func startInbox(l *testnet.Lab) *testbed.Inbox {
	l.Helper()
	in := testbed.StartInbox(l, testbed.InboxAddress)
	in.Verify = func(text []byte, from string) error { return verifyAlignedDKIM(l.T, text, from) }
	return in
}

// verifyAlignedDKIM verifies all DKIM signatures of a message, and looks up their keys every time.
// At least one must belong to the organizational domain of the From address.
func verifyAlignedDKIM(t *testing.T, text []byte, from string) error {
	address, err := mail.ParseAddress(strings.ReplaceAll(from, "\r\n", ""))
	if err != nil {
		return err
	}
	signers, err := testbed.NewVerifier(t, testbed.Msgauth, nil).Verify(text)
	if err != nil {
		return err
	}
	_, domain, _ := strings.Cut(address.Address, "@")
	orgDomain, _ := publicsuffix.EffectiveTLDPlusOne(domain) // on error, no signature aligns
	for _, signer := range signers {
		if org, err := publicsuffix.EffectiveTLDPlusOne(signer); err == nil && org == orgDomain {
			return nil
		}
	}
	return fmt.Errorf("no signature is aligned with %s", domain)
}

// A mailSender is an application that sends mail through one of the lab's mail servers. It retries
// after temporary failures.
type mailSender struct {
	*testbed.MailHost
	inbox              *testbed.Inbox
	acceptedMessageIDs []string // IDs of the messages that the server accepted
	mustNotArriveIDs   []string // IDs of the messages that must not be delivered
	numDeferrals       int      // number of 4xx replies
}

// sendOnceViaSMTP submits one message from the given domain over SMTP. It alternates between a
// local and a remote source address.
func (s *mailSender) sendOnceViaSMTP(from string) error {
	return s.composeAndSend(from, func(mailFrom string, text []byte) error {
		local := []string{"127.0.0.1", testbed.RemoteClient}[len(s.acceptedMessageIDs)%2]
		return testbed.Submit(local, s.SubmissionAddress(), "", mailFrom, text)
	})
}

// sendViaEximCommand submits one message with Exim's command, as programs on the mail server do. The
// command always accepts the message, which then stays in the queue until it can be signed.
func (s *mailSender) sendViaEximCommand(from string) error {
	return s.composeAndSend(from, func(mailFrom string, text []byte) error {
		cmd := s.Command("/usr/sbin/exim4", "-f", mailFrom, testbed.Recipient)
		cmd.Stdin = bytes.NewReader(bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")))
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("exim4: %w: %s", err, out)
		}
		return nil
	})
}

// sloppyMailReplacer rewrites a message the way careless programs write it: with a folded header,
// 8-bit text, a long line and trailing white space.
var sloppyMailReplacer = strings.NewReplacer("Subject: Your order", "Subject:Ihre\r\n\tBestellung  f\xfcr",
	"Thank you.", "Danke sch\xf6n. \t\r\n.\r\n"+strings.Repeat("long ", 199)+"\r\n\r\n \r\n")

// composeAndSend composes a message from the given domain and passes it to transmit. If that
// succeeds, it records the message ID.
func (s *mailSender) composeAndSend(from string, transmit func(mailFrom string, text []byte) error) error {
	id := fmt.Sprintf("<%d.%s@%s>", len(s.acceptedMessageIDs), s.Software, from)
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: "+testbed.Recipient+
		"\r\nSubject: Your order %d\r\nDate: %s\r\nMessage-ID: %s\r\n"+
		"MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\r\nThank you.\r\n",
		from, len(s.acceptedMessageIDs), time.Now().Format(time.RFC1123Z), id)
	if s.Software == "milter" {
		text = sloppyMailReplacer.Replace(text)
	}
	err := transmit("bounces@"+from, []byte(text))
	if err == nil {
		s.acceptedMessageIDs = append(s.acceptedMessageIDs, id)
	}
	return err
}

// sendUntilReplyMatches sends messages until the result of one satisfies matches. The retries allow
// for a mail server that has not yet learned of a recent change.
func (s *mailSender) sendUntilReplyMatches(from string, matches func(error) bool) error {
	for deadline := time.Now().Add(testbed.Timeout); ; time.Sleep(100 * time.Millisecond) {
		if err := s.sendOnceViaSMTP(from); matches(err) {
			return nil
		} else if time.Now().After(deadline) {
			return fmt.Errorf("timed out waiting for the expected reply to mail from %s; last result: %v", from, err)
		}
	}
}

// sendWithRetry sends one message, and retries for up to testbed.Timeout while the mail server
// defers it. Exim gets every third message through its command.
func (s *mailSender) sendWithRetry(from string) error {
	if s.Software == "exim" && len(s.acceptedMessageIDs)%3 == 2 {
		return s.sendViaEximCommand(from)
	}
	for deadline := time.Now().Add(testbed.Timeout); ; time.Sleep(100 * time.Millisecond) {
		err := s.sendOnceViaSMTP(from)
		if !testbed.IsDeferral(err) || time.Now().After(deadline) {
			return err
		}
		s.numDeferrals++
	}
}

// sendUntilReceivedMatches sends messages until one arrives that satisfies matches, and returns its
// arrival time.
func (s *mailSender) sendUntilReceivedMatches(from string, matches func(testbed.Message) bool) (time.Time, error) {
	first := len(s.acceptedMessageIDs)
	for deadline := time.Now().Add(testbed.Timeout); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if err := s.sendWithRetry(from); err != nil {
			return time.Time{}, err
		}
		for _, id := range s.acceptedMessageIDs[first:] {
			if r, ok := s.inbox.Lookup(id); ok && matches(r) {
				return r.ArrivedAt, nil
			}
		}
	}
	return time.Time{}, fmt.Errorf("%s: none of %d sent messages arrived and matched",
		from, len(s.acceptedMessageIDs)-first)
}
