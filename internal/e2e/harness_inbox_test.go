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

// inboxAddress is where the lab's mail servers send everything.
const inboxAddress = "127.0.0.60"

const (
	recipientAddress = "someone@receiver.example"
	// elsewhere is another machine, on which an application runs.
	remoteClientAddress = "192.0.2.70"
)

// inbox is the mail server of all recipients. It verifies each message at once, with keys that it looks up anew.
type smtpInbox struct {
	verifications sync.WaitGroup
	verify        func(text []byte, from string) error
	unavailable   atomic.Bool // it takes no mail now

	mu       sync.Mutex // guards got
	messages map[string]*receivedMessage
}

// maxKept bounds the valid messages that stay in memory. A lab may take many.
const maxRetainedMessageSize = 10_000

// received is a message that arrived.
type receivedMessage struct {
	arrivedAt time.Time
	text      []byte
	keys      []string // with which it is signed: "selector.domain"
	err       error    // why a receiver would not accept the signatures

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
	in := &smtpInbox{verify: verifyAlignedDKIM, messages: map[string]*receivedMessage{}}
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			go in.serveSMTP(textproto.NewConn(c))
		}
	}()
	return in
}

// serve speaks as much SMTP as a mail server needs to send (RFC 5321 section 4.5.1).
func (in *smtpInbox) serveSMTP(c *textproto.Conn) {
	defer c.Close()
	reply := func(line string) { _ = c.PrintfLine("%s", line) } // the next read fails too
	reply("220 inbox")
	mailFrom := ""
	for {
		line, err := c.ReadLine()
		if err != nil {
			return
		}
		switch verb, _, _ := strings.Cut(strings.ToUpper(line), " "); verb {
		case "EHLO":
			reply("250-inbox")
			reply("250 SMTPUTF8") // and not 8BITMIME: then some mail servers encode signed mail anew
		case "MAIL":
			if in.unavailable.Load() {
				reply("451 try again later")
				continue
			}
			_, mailFrom, _ = strings.Cut(line, "<")
			mailFrom, _, _ = strings.Cut(mailFrom, ">")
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
			in.recordMessage(mailFrom, bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n")))
			fallthrough
		default:
			reply("250 ok")
		}
	}
}

// signatureTag finds the selector and the domain of a signature.
var signatureTagPatterns = map[string]*regexp.Regexp{"s": regexp.MustCompile(`(?:^|;)\s*s=([^;\s]+)`), "d": regexp.MustCompile(`(?:^|;)\s*d=([^;\s]+)`)}

// headerFields finds all fields of a name. Careless programs write headers that net/mail doesn't read.
func headerValues(text []byte, name string) (values []string) {
	header, _, _ := bytes.Cut(text, []byte("\r\n\r\n"))
	for _, match := range regexp.MustCompile(`(?i)(?:^|\n)`+name+`[ \t]*:[ \t]*((?:[^\n]*\n[ \t])*[^\r\n]*)`).FindAllSubmatch(header, -1) {
		values = append(values, string(match[1]))
	}
	return values
}

// take notes a message, and verifies it behind the reply.
func (in *smtpInbox) recordMessage(mailFrom string, text []byte) {
	r := &receivedMessage{arrivedAt: time.Now(), text: text, mailFrom: mailFrom}
	for _, signature := range headerValues(text, "DKIM-Signature") {
		selector, domain := signatureTagPatterns["s"].FindStringSubmatch(signature), signatureTagPatterns["d"].FindStringSubmatch(signature)
		if selector != nil && domain != nil {
			r.keys = append(r.keys, selector[1]+"."+domain[1])
		}
	}
	in.mu.Lock()
	in.messages[strings.Join(headerValues(text, "Message-ID"), " ")] = r
	in.mu.Unlock()
	in.verifications.Go(func() {
		err := in.verify(text, strings.Join(headerValues(text, "From"), " "))
		in.mu.Lock()
		defer in.mu.Unlock()
		if r.err = err; err == nil && len(text) > maxRetainedMessageSize {
			r.text = nil
		}
	})
}

// judge verifies all signatures of a message, as receivers do. One of them must be by the organisation in From:. If the
// receiver cannot find a key, it tries again: the nodes may be away, twice in a row.
func verifyAlignedDKIM(text []byte, from string) error {
	address, err := mail.ParseAddress(from)
	if err != nil {
		return err
	}
	_, domain, _ := strings.Cut(address.Address, "@")
	for deadline := time.Now().Add(labSettleTimeout + labStartTimeout); ; time.Sleep(500 * time.Millisecond) {
		results, err := dkim.VerifyWithOptions(bytes.NewReader(text), &dkim.VerifyOptions{LookupTXT: lookupTXT})
		if err != nil {
			return err
		}
		orgDomain, _ := publicsuffix.EffectiveTLDPlusOne(domain) // none: nothing aligns
		aligned := false
		for _, v := range results {
			if err == nil && v.Err != nil {
				err = fmt.Errorf("the signature by %s: %w", v.Domain, v.Err)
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
			return fmt.Errorf("no signature is by %s", domain)
		}
		return err
	}
}

var errUnsigned = errors.New("it is unsigned")

// find gives a message, if it has arrived.
func (in *smtpInbox) lookupMessage(id string) (r receivedMessage, ok bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if found := in.messages[id]; found != nil {
		return *found, true
	}
	return r, false
}

// keysOf are the keys with which all messages from a name are signed.
func (in *smtpInbox) keysUsedBy(from string) map[string]bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	keys := map[string]bool{}
	for id, r := range in.messages {
		if strings.HasSuffix(id, "@"+from+">") {
			for _, key := range r.keys {
				keys[key] = true
			}
		}
	}
	return keys
}

// sender is a program that sends mail through one of the mail servers. If the server says "later", it tries again.
type mailSender struct {
	*mailHost
	inbox         *smtpInbox
	sent          []string // the messages' IDs
	mustNotArrive []string // those of messages that must not arrive
	numDeferrals  int      // replies that said so
}

// try gives a message to the mail server over SMTP, from this machine or another one in turn.
func (s *mailSender) sendOnceViaSMTP(from string) error {
	return s.composeAndSend(from, func(mailFrom string, text []byte) error {
		local := []string{"127.0.0.1", remoteClientAddress}[len(s.sent)%2]
		return submitSMTP(local, s.address+":25", "", mailFrom, text)
	})
}

// queue gives a message to the command sendmail, as programs on the mail server do. It always takes the message, which then
// waits until it can be signed.
func (s *mailSender) sendViaSendmail(from string) error {
	return s.composeAndSend(from, func(mailFrom string, text []byte) error {
		cmd := s.hostCommand(s.sendmail, "-f", mailFrom, recipientAddress)
		if s.name != "milter" || len(s.sent)%2 == 0 { // some programs write the wrong line ends
			text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
		}
		cmd.Stdin = bytes.NewReader(text)
		out, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Errorf("%s: %w: %s", s.sendmail, err, out)
		}
		return nil
	})
}

// oddMail makes a message as careless programs write it: folded, with 8-bit text, long lines, and white space that nobody sees.
var sloppyMailReplacer = strings.NewReplacer("Subject: Your order", "Subject:Ihre\r\n\tBestellung  f\xfcr", "Thank you.", "Danke sch\xf6n. \t\r\n.\r\n"+strings.Repeat("long ", 1000)+"\r\n\r\n \r\n")

func (s *mailSender) composeAndSend(from string, transmit func(mailFrom string, text []byte) error) error {
	id := fmt.Sprintf("<%d.%s@%s>", len(s.sent), s.name, from)
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: "+recipientAddress+"\r\nSubject: Your order %d\r\nDate: %s\r\nMessage-ID: %s\r\n"+
		"MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\r\nThank you.\r\n", from, len(s.sent), time.Now().Format(time.RFC1123Z), id)
	if s.name == "milter" {
		text = sloppyMailReplacer.Replace(text)
	}
	err := transmit("bounces@"+from, []byte(text))
	if err == nil {
		s.sent = append(s.sent, id)
	}
	return err
}

// submit sends a message from one of this machine's addresses. login is the user's name; empty: nobody logs in.
func submitSMTP(local, server, login, mailFrom string, text []byte) error {
	c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(local)}, Timeout: labSettleTimeout}).Dial("tcp", server)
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
	return data.Close() // with the reply to the whole message
}

// isLater says whether a mail server wants a message later.
func isTemporarySMTPError(err error) bool {
	var smtpErr *textproto.Error
	return errors.As(err, &smtpErr) && smtpErr.Code/100 == 4
}

// isNever says whether a mail server refuses a message for good.
func isPermanentSMTPError(err error) bool {
	var smtpErr *textproto.Error
	return errors.As(err, &smtpErr) && smtpErr.Code/100 == 5
}

// says tries until the mail server's reply is of a kind. It may not have heard yet what is so now.
func (s *mailSender) sendUntilReply(from string, matches func(error) bool) error {
	for deadline := time.Now().Add(labSettleTimeout); ; time.Sleep(100 * time.Millisecond) {
		if err := s.sendOnceViaSMTP(from); matches(err) {
			return nil
		} else if time.Now().After(deadline) {
			return fmt.Errorf("to mail from %s, it still says %v", from, err)
		}
	}
}

// send sends a message, however long the mail server delays it. Each third one goes by the command sendmail.
func (s *mailSender) sendWithRetry(from string) error {
	if len(s.sent)%3 == 2 {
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

// until sends messages until a good one arrives, and gives the time when it did.
func (s *mailSender) sendUntilReceived(from string, matches func(receivedMessage) bool) (time.Time, error) {
	first := len(s.sent)
	for deadline := time.Now().Add(labSettleTimeout); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if err := s.sendWithRetry(from); err != nil {
			return time.Time{}, err
		}
		for _, id := range s.sent[first:] {
			if r, ok := s.inbox.lookupMessage(id); ok && matches(r) {
				return r.arrivedAt, nil
			}
		}
	}
	return time.Time{}, fmt.Errorf("%s: no such message among %d", from, len(s.sent)-first)
}
