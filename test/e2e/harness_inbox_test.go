package e2e_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/mail"
	"net/smtp"
	"net/textproto"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-msgauth/dkim"
	"golang.org/x/net/publicsuffix"
)

// inboxAddress is the IP address to which the lab's mail servers relay all mail.
const inboxAddress = "127.0.0.60"

const (
	recipientAddress = "someone@receiver.example"
	// remoteClientAddress is the source address of an application that does not run on the mail
	// server.
	remoteClientAddress = "192.0.2.70"
)

// An smtpInbox is the SMTP server of all recipients. It verifies each message on arrival and looks
// up the DKIM keys every time. Mailboxes that begin with "gone" do not exist.
type smtpInbox struct {
	pendingVerifications sync.WaitGroup
	verify               func(text []byte, from string) error
	deferAllMail         atomic.Bool // makes the server defer all mail

	mu           sync.Mutex // guards messagesByID
	messagesByID map[string]*receivedMessage
}

// maxRetainedMessageSize is the size in bytes above which the text of a verified message is
// discarded to save memory.
const maxRetainedMessageSize = 10_000

// A receivedMessage is a message that arrived at the inbox.
type receivedMessage struct {
	arrivedAt       time.Time
	text            []byte
	signingKeyNames []string // "selector.domain" of each signature
	verifyErr       error    // result of verifying the signatures

	client   string // the IP address from which it came
	helo     string // the name that the client gave
	mailFrom string // the envelope sender
}

func (l *lab) startInbox() *smtpInbox {
	l.Helper()
	l.runProgram("ip", "addr", "add", inboxAddress+"/8", "dev", "lo")
	listener, err := net.Listen("tcp", inboxAddress+":25")
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { listener.Close() })
	in := &smtpInbox{verify: verifyAlignedDKIM, messagesByID: map[string]*receivedMessage{}}
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			go in.serveSMTP(c)
		}
	}()
	return in
}

// serveSMTP implements the part of SMTP that a mail server needs to deliver mail (RFC 5321, section
// 4.5.1).
func (in *smtpInbox) serveSMTP(conn net.Conn) {
	client, _, _ := net.SplitHostPort(conn.RemoteAddr().String()) // empty for a Unix socket
	c := textproto.NewConn(conn)
	defer c.Close()
	reply := func(line string) { _ = c.PrintfLine("%s", line) } // if the write fails, so does the next read
	reply("220 inbox")
	var helo, mailFrom string
	for {
		line, err := c.ReadLine()
		if err != nil {
			return
		}
		switch verb, _, _ := strings.Cut(strings.ToUpper(line), " "); verb {
		case "EHLO":
			_, helo, _ = strings.Cut(line, " ")
			reply("250-inbox")
			// Do not offer 8BITMIME: it makes some mail servers re-encode signed mail.
			reply("250 SMTPUTF8")
		case "MAIL":
			if in.deferAllMail.Load() {
				reply("451 try again later")
				continue
			}
			_, mailFrom, _ = strings.Cut(line, "<")
			mailFrom, _, _ = strings.Cut(mailFrom, ">")
			reply("250 ok")
		case "RCPT":
			if strings.Contains(line, "<gone") {
				reply("550 5.1.1 no such user")
				continue
			}
			reply("250 ok")
		case "QUIT":
			reply("221 bye")
			return
		case "DATA":
			reply("354 go on")
			text, err := io.ReadAll(c.DotReader())
			if err != nil {
				return
			}
			in.recordMessage(client, helo, mailFrom, bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n")))
			fallthrough
		default:
			reply("250 ok")
		}
	}
}

// signatureTagPatterns extract the s= (selector) and d= (domain) tags from a DKIM-Signature field.
var signatureTagPatterns = map[string]*regexp.Regexp{
	"s": regexp.MustCompile(`(?:^|;)\s*s=([^;\s]+)`),
	"d": regexp.MustCompile(`(?:^|;)\s*d=([^;\s]+)`),
}

// headerValues returns the values of all header fields with the given name. It does not use
// net/mail, which rejects the malformed headers that some tests send.
func headerValues(text []byte, name string) (values []string) {
	header, _, _ := bytes.Cut(text, []byte("\r\n\r\n"))
	for _, match := range regexp.MustCompile(`(?i)(?:^|\n)`+name+
		`[ \t]*:[ \t]*((?:[^\n]*\n[ \t])*[^\r\n]*)`).FindAllSubmatch(header, -1) {
		values = append(values, string(match[1]))
	}
	return values
}

// recordMessage stores a message and verifies it in the background, so that the SMTP reply is not
// delayed.
func (in *smtpInbox) recordMessage(client, helo, mailFrom string, text []byte) {
	r := &receivedMessage{arrivedAt: time.Now(), text: text, client: client, helo: helo, mailFrom: mailFrom}
	for _, signature := range headerValues(text, "DKIM-Signature") {
		selector := signatureTagPatterns["s"].FindStringSubmatch(signature)
		domain := signatureTagPatterns["d"].FindStringSubmatch(signature)
		if selector != nil && domain != nil {
			r.signingKeyNames = append(r.signingKeyNames, selector[1]+"."+domain[1])
		}
	}
	in.mu.Lock()
	in.messagesByID[strings.Join(headerValues(text, "Message-ID"), " ")] = r
	in.mu.Unlock()
	in.pendingVerifications.Go(func() {
		err := in.verify(text, strings.Join(headerValues(text, "From"), " "))
		in.mu.Lock()
		defer in.mu.Unlock()
		r.verifyErr = err
		if err == nil && len(text) > maxRetainedMessageSize {
			r.text = nil
		}
	})
}

// verifyAlignedDKIM verifies all DKIM signatures of a message, as a receiver does. At least one
// must belong to the organizational domain of the From address. It retries temporary lookup
// failures for long enough to outlast two consecutive outages of the nodes.
func verifyAlignedDKIM(text []byte, from string) error {
	address, err := mail.ParseAddress(strings.ReplaceAll(from, "\r\n", ""))
	if err != nil {
		return err
	}
	_, domain, _ := strings.Cut(address.Address, "@")
	for deadline := time.Now().Add(labSettleTimeout + labStartTimeout); ; time.Sleep(500 * time.Millisecond) {
		results, err := dkim.VerifyWithOptions(bytes.NewReader(text), &dkim.VerifyOptions{LookupTXT: lookupTXT})
		if err != nil {
			return err
		}
		orgDomain, _ := publicsuffix.EffectiveTLDPlusOne(domain) // on error, no signature aligns
		aligned := false
		for _, v := range results {
			if err == nil && v.Err != nil {
				err = fmt.Errorf("verify signature by %s: %w", v.Domain, v.Err)
			}
			signer, _ := publicsuffix.EffectiveTLDPlusOne(v.Domain)
			aligned = aligned || signer == orgDomain && signer != ""
		}
		switch {
		case len(results) == 0:
			return errUnsigned
		case err != nil && dkim.IsTempFail(errors.Unwrap(err)) && time.Now().Before(deadline):
			continue
		case err == nil && !aligned:
			return fmt.Errorf("no signature is aligned with %s", domain)
		}
		return err
	}
}

var errUnsigned = errors.New("message is not signed")

// lookupMessage returns the message with the given Message-ID and reports whether it has arrived.
func (in *smtpInbox) lookupMessage(id string) (r receivedMessage, ok bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if found := in.messagesByID[id]; found != nil {
		return *found, true
	}
	return r, false
}

// A mailSender is an application that sends mail through one of the lab's mail servers. It retries
// after temporary failures.
type mailSender struct {
	*mailHost
	inbox              *smtpInbox
	acceptedMessageIDs []string // IDs of the messages that the server accepted
	mustNotArriveIDs   []string // IDs of the messages that must not be delivered
	numDeferrals       int      // number of 4xx replies
}

// sendOnceViaSMTP submits one message from the given domain over SMTP. It alternates between a
// local and a remote source address.
func (s *mailSender) sendOnceViaSMTP(from string) error {
	return s.composeAndSend(from, func(mailFrom string, text []byte) error {
		local := []string{"127.0.0.1", remoteClientAddress}[len(s.acceptedMessageIDs)%2]
		return submitSMTP(local, s.address+":25", "", mailFrom, text)
	})
}

// sendViaSendmail submits one message with the sendmail command, as programs on the mail server do.
// The command always accepts the message, which then stays in the queue until it can be signed.
func (s *mailSender) sendViaSendmail(from string) error {
	return s.composeAndSend(from, func(mailFrom string, text []byte) error {
		cmd := s.hostCommand(s.sendmailPath, "-f", mailFrom, recipientAddress)
		if s.name != "milter" || len(s.acceptedMessageIDs)%2 == 0 {
			// Some programs end lines with a bare LF.
			text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
		}
		cmd.Stdin = bytes.NewReader(text)
		out, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Errorf("%s: %w: %s", s.sendmailPath, err, out)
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
	id := fmt.Sprintf("<%d.%s@%s>", len(s.acceptedMessageIDs), s.name, from)
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: "+recipientAddress+
		"\r\nSubject: Your order %d\r\nDate: %s\r\nMessage-ID: %s\r\n"+
		"MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\r\nThank you.\r\n",
		from, len(s.acceptedMessageIDs), time.Now().Format(time.RFC1123Z), id)
	if s.name == "milter" {
		text = sloppyMailReplacer.Replace(text)
	}
	err := transmit("bounces@"+from, []byte(text))
	if err == nil {
		s.acceptedMessageIDs = append(s.acceptedMessageIDs, id)
	}
	return err
}

// submitSMTP sends a message to server from the source address local. It authenticates as the user
// login unless that is empty.
func submitSMTP(local, server, login, mailFrom string, text []byte) error {
	c, err := (&net.Dialer{
		LocalAddr: &net.TCPAddr{IP: net.ParseIP(local)},
		Timeout:   labSettleTimeout,
	}).Dial("tcp", server)
	if err != nil {
		return err
	}
	client, err := smtp.NewClient(c, server)
	if err != nil {
		return err
	}
	defer client.Close()
	if login != "" {
		if err := client.Auth(insecurePlainAuth(login)); err != nil {
			return err
		}
	}
	if err := errors.Join(client.Mail(mailFrom), client.Rcpt(recipientAddress)); err != nil {
		return err
	}
	data, err := client.Data()
	if err != nil {
		return err
	}
	if _, err := data.Write(text); err != nil {
		return err
	}
	return data.Close() // returns the server's reply to the whole message
}

// isTemporarySMTPError reports whether err is a 4xx reply.
func isTemporarySMTPError(err error) bool {
	var smtpErr *textproto.Error
	return errors.As(err, &smtpErr) && smtpErr.Code/100 == 4
}

// isPermanentSMTPError reports whether err is a 5xx reply.
func isPermanentSMTPError(err error) bool {
	var smtpErr *textproto.Error
	return errors.As(err, &smtpErr) && smtpErr.Code/100 == 5
}

// sendUntilReplyMatches sends messages until the result of one satisfies matches. The retries allow
// for a mail server that has not yet learned of a recent change.
func (s *mailSender) sendUntilReplyMatches(from string, matches func(error) bool) error {
	for deadline := time.Now().Add(labSettleTimeout); ; time.Sleep(100 * time.Millisecond) {
		if err := s.sendOnceViaSMTP(from); matches(err) {
			return nil
		} else if time.Now().After(deadline) {
			return fmt.Errorf("timed out waiting for the expected reply to mail from %s; last result: %v", from, err)
		}
	}
}

// sendWithRetry sends one message, and retries for up to labSettleTimeout while the mail server
// defers it. Every third message is submitted with the sendmail command.
func (s *mailSender) sendWithRetry(from string) error {
	if len(s.acceptedMessageIDs)%3 == 2 {
		return s.sendViaSendmail(from)
	}
	for deadline := time.Now().Add(labSettleTimeout); ; time.Sleep(100 * time.Millisecond) {
		err := s.sendOnceViaSMTP(from)
		if !isTemporarySMTPError(err) || time.Now().After(deadline) {
			return err
		}
		s.numDeferrals++
	}
}

// sendUntilReceivedMatches sends messages until one arrives that satisfies matches, and returns its
// arrival time.
func (s *mailSender) sendUntilReceivedMatches(from string, matches func(receivedMessage) bool) (time.Time, error) {
	first := len(s.acceptedMessageIDs)
	for deadline := time.Now().Add(labSettleTimeout); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if err := s.sendWithRetry(from); err != nil {
			return time.Time{}, err
		}
		for _, id := range s.acceptedMessageIDs[first:] {
			if r, ok := s.inbox.lookupMessage(id); ok && matches(r) {
				return r.arrivedAt, nil
			}
		}
	}
	return time.Time{}, fmt.Errorf("%s: none of %d sent messages arrived and matched",
		from, len(s.acceptedMessageIDs)-first)
}
