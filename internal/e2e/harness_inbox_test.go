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
	recipient = "someone@receiver.example"
	// elsewhere is another machine, on which an application runs.
	elsewhere = "192.0.2.70"
)

// inbox is the mail server of all recipients. It verifies each message at once, with keys that it looks up anew.
type inbox struct {
	judging sync.WaitGroup
	verify  func(text []byte, from string) error
	away    atomic.Bool // it takes no mail now

	mu  sync.Mutex // guards got
	got map[string]*received
}

// maxKept bounds the valid messages that stay in memory. A lab may take many.
const maxKept = 10_000

// received is a message that arrived.
type received struct {
	at   time.Time
	text []byte
	keys []string // with which it is signed: "selector.domain"
	err  error    // why a receiver would not accept the signatures

	mailFrom string // the envelope sender
}

func (l *lab) startInbox() *inbox {
	l.Helper()
	l.run("ip", "addr", "add", inboxAddress+"/8", "dev", "lo")
	listener, err := net.Listen("tcp", inboxAddress+":25")
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { listener.Close() })
	in := &inbox{verify: judge, got: map[string]*received{}}
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			go in.serve(textproto.NewConn(c))
		}
	}()
	return in
}

// serve speaks as much SMTP as a mail server needs to send (RFC 5321 section 4.5.1).
func (in *inbox) serve(c *textproto.Conn) {
	defer c.Close()
	say := func(line string) { _ = c.PrintfLine("%s", line) } // the next read fails too
	say("220 inbox")
	mailFrom := ""
	for {
		line, err := c.ReadLine()
		if err != nil {
			return
		}
		switch verb, _, _ := strings.Cut(strings.ToUpper(line), " "); verb {
		case "EHLO":
			say("250-inbox")
			say("250 SMTPUTF8") // and not 8BITMIME: then some mail servers encode signed mail anew
		case "MAIL":
			if in.away.Load() {
				say("451 try again later")
				continue
			}
			_, mailFrom, _ = strings.Cut(line, "<")
			mailFrom, _, _ = strings.Cut(mailFrom, ">")
			say("250 ok")
		case "QUIT":
			say("221 bye")
			return
		case "DATA":
			say("354 go on")
			text, err := io.ReadAll(c.DotReader())
			if err != nil {
				return
			}
			in.take(mailFrom, bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n")))
			fallthrough
		default:
			say("250 ok")
		}
	}
}

// signatureTag finds the selector and the domain of a signature.
var signatureTag = map[string]*regexp.Regexp{"s": regexp.MustCompile(`(?:^|;)\s*s=([^;\s]+)`), "d": regexp.MustCompile(`(?:^|;)\s*d=([^;\s]+)`)}

// headerFields finds all fields of a name. Careless programs write headers that net/mail doesn't read.
func headerFields(text []byte, name string) (values []string) {
	header, _, _ := bytes.Cut(text, []byte("\r\n\r\n"))
	for _, found := range regexp.MustCompile(`(?i)(?:^|\n)`+name+`[ \t]*:[ \t]*((?:[^\n]*\n[ \t])*[^\r\n]*)`).FindAllSubmatch(header, -1) {
		values = append(values, string(found[1]))
	}
	return values
}

// take notes a message, and verifies it behind the reply.
func (in *inbox) take(mailFrom string, text []byte) {
	r := &received{at: time.Now(), text: text, mailFrom: mailFrom}
	for _, signature := range headerFields(text, "DKIM-Signature") {
		selector, domain := signatureTag["s"].FindStringSubmatch(signature), signatureTag["d"].FindStringSubmatch(signature)
		if selector != nil && domain != nil {
			r.keys = append(r.keys, selector[1]+"."+domain[1])
		}
	}
	in.mu.Lock()
	in.got[strings.Join(headerFields(text, "Message-ID"), " ")] = r
	in.mu.Unlock()
	in.judging.Go(func() {
		err := in.verify(text, strings.Join(headerFields(text, "From"), " "))
		in.mu.Lock()
		defer in.mu.Unlock()
		if r.err = err; err == nil && len(text) > maxKept {
			r.text = nil
		}
	})
}

// judge verifies all signatures of a message, as receivers do. One of them must be by the organisation in From:. If the
// receiver cannot find a key, it tries again: the nodes may be away, twice in a row.
func judge(text []byte, from string) error {
	address, err := mail.ParseAddress(from)
	if err != nil {
		return err
	}
	_, domain, _ := strings.Cut(address.Address, "@")
	for end := time.Now().Add(labSettle + labStart); ; time.Sleep(500 * time.Millisecond) {
		results, err := dkim.VerifyWithOptions(bytes.NewReader(text), &dkim.VerifyOptions{LookupTXT: lookupTXT})
		if err != nil {
			return err
		}
		organisation, _ := publicsuffix.EffectiveTLDPlusOne(domain) // none: nothing aligns
		aligned := false
		for _, v := range results {
			if err == nil && v.Err != nil {
				err = fmt.Errorf("the signature by %s: %w", v.Domain, v.Err)
			}
			signer, _ := publicsuffix.EffectiveTLDPlusOne(v.Domain)
			aligned = aligned || signer == organisation && signer != ""
		}
		switch {
		case len(results) == 0:
			return errUnsigned
		case err != nil && dkim.IsTempFail(errors.Unwrap(err)) && time.Now().Before(end):
			continue
		case err == nil && !aligned:
			return fmt.Errorf("no signature is by %s", domain)
		}
		return err
	}
}

var errUnsigned = errors.New("it is unsigned")

// find gives a message, if it has arrived.
func (in *inbox) find(id string) (r received, ok bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if found := in.got[id]; found != nil {
		return *found, true
	}
	return r, false
}

// keysOf are the keys with which all messages from a name are signed.
func (in *inbox) keysOf(from string) map[string]bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	keys := map[string]bool{}
	for id, r := range in.got {
		if strings.HasSuffix(id, "@"+from+">") {
			for _, key := range r.keys {
				keys[key] = true
			}
		}
	}
	return keys
}

// sender is a program that sends mail through one of the mail servers. If the server says "later", it tries again.
type sender struct {
	*mailHost
	inbox   *inbox
	sent    []string // the messages' IDs
	never   []string // those of messages that must not arrive
	delayed int      // replies that said so
}

// try gives a message to the mail server over SMTP, from this machine or another one in turn.
func (s *sender) try(from string) error {
	return s.give(from, func(bounce string, text []byte) error {
		local := []string{"127.0.0.1", elsewhere}[len(s.sent)%2]
		return submit(local, s.address+":25", "", bounce, text)
	})
}

// queue gives a message to the command sendmail, as programs on the mail server do. It always takes the message, which then
// waits until it can be signed.
func (s *sender) queue(from string) error {
	return s.give(from, func(bounce string, text []byte) error {
		c := s.command(s.sendmail, "-f", bounce, recipient)
		if s.name != "milter" || len(s.sent)%2 == 0 { // some programs write the wrong line ends
			text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
		}
		c.Stdin = bytes.NewReader(text)
		out, err := c.CombinedOutput()
		if err != nil {
			return fmt.Errorf("%s: %w: %s", s.sendmail, err, out)
		}
		return nil
	})
}

// oddMail makes a message as careless programs write it: folded, with 8-bit text, long lines, and white space that nobody sees.
var oddMail = strings.NewReplacer("Subject: Your order", "Subject:Ihre\r\n\tBestellung  f\xfcr", "Thank you.", "Danke sch\xf6n. \t\r\n.\r\n"+strings.Repeat("long ", 1000)+"\r\n\r\n \r\n")

func (s *sender) give(from string, how func(bounce string, text []byte) error) error {
	id := fmt.Sprintf("<%d.%s@%s>", len(s.sent), s.name, from)
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: "+recipient+"\r\nSubject: Your order %d\r\nDate: %s\r\nMessage-ID: %s\r\n"+
		"MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\r\nThank you.\r\n", from, len(s.sent), time.Now().Format(time.RFC1123Z), id)
	if s.name == "milter" {
		text = oddMail.Replace(text)
	}
	err := how("bounces@"+from, []byte(text))
	if err == nil {
		s.sent = append(s.sent, id)
	}
	return err
}

// submit sends a message from one of this machine's addresses. login is the user's name; empty: nobody logs in.
func submit(local, server, login, bounce string, text []byte) error {
	c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(local)}, Timeout: labSettle}).Dial("tcp", server)
	if err != nil {
		return err
	}
	client, err := smtp.NewClient(c, server)
	if err != nil {
		return err
	}
	defer client.Close()
	if login != "" {
		if err := client.Auth(plainLogin(login)); err != nil {
			return err
		}
	}
	if err := errors.Join(client.Mail(bounce), client.Rcpt(recipient)); err != nil {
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
func isLater(err error) bool {
	var refusal *textproto.Error
	return errors.As(err, &refusal) && refusal.Code/100 == 4
}

// isNever says whether a mail server refuses a message for good.
func isNever(err error) bool {
	var refusal *textproto.Error
	return errors.As(err, &refusal) && refusal.Code/100 == 5
}

// says tries until the mail server's reply is of a kind. It may not have heard yet what is so now.
func (s *sender) says(from string, kind func(error) bool) error {
	for end := time.Now().Add(labSettle); ; time.Sleep(100 * time.Millisecond) {
		if err := s.try(from); kind(err) {
			return nil
		} else if time.Now().After(end) {
			return fmt.Errorf("to mail from %s, it still says %v", from, err)
		}
	}
}

// send sends a message, however long the mail server delays it. Each third one goes by the command sendmail.
func (s *sender) send(from string) error {
	if len(s.sent)%3 == 2 {
		return s.queue(from)
	}
	for end := time.Now().Add(labSettle); ; time.Sleep(100 * time.Millisecond) {
		err := s.try(from)
		if !isLater(err) || time.Now().After(end) {
			return err
		}
		s.delayed++
	}
}

// until sends messages until a good one arrives, and gives the time when it did.
func (s *sender) until(from string, good func(received) bool) (time.Time, error) {
	first := len(s.sent)
	for end := time.Now().Add(labSettle); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if err := s.send(from); err != nil {
			return time.Time{}, err
		}
		for _, id := range s.sent[first:] {
			if r, ok := s.inbox.find(id); ok && good(r) {
				return r.at, nil
			}
		}
	}
	return time.Time{}, fmt.Errorf("%s: no such message among %d", from, len(s.sent)-first)
}
