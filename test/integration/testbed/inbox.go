package testbed

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/textproto"
	"regexp"
	"strings"
	"sync"
	"time"

	"authd/test/testnet"
)

// InboxAddress is the IP address to which the lab's mail servers relay all mail.
const InboxAddress = "127.0.0.60"

const (
	// Recipient is the address to which tests send mail.
	Recipient = "someone@receiver.example"
	// RemoteClient is the source address of an application that does not run on the mail
	// server. The guides' examples trust it.
	RemoteClient = "192.0.2.30"
)

// An Inbox is the SMTP server of all recipients. Mailboxes that begin with "gone" do not exist.
type Inbox struct {
	// Verify, if not nil, is called in the background with each message and its From field. It may
	// change only while no mail arrives.
	Verify func(text []byte, from string) error

	pendingVerifications sync.WaitGroup

	mu           sync.Mutex // guards messagesByID
	messagesByID map[string]*Message
}

// maxRetainedMessageSize is the size in bytes above which the text of a verified message is
// discarded to save memory.
const maxRetainedMessageSize = 10_000

// A Message is a message that arrived at the inbox.
type Message struct {
	ArrivedAt time.Time
	Text      []byte   // nil if it is long and has been verified
	KeyNames  []string // "selector.domain" of each signature
	VerifyErr error    // result of [Inbox.Verify]

	Client   string // the IP address from which it came
	Helo     string // the name that the client gave
	MailFrom string // the envelope sender
}

// StartInbox starts an inbox on port 25 of address, which is usually [InboxAddress].
func StartInbox(l *testnet.Lab, address string) *Inbox {
	l.Helper()
	if address == InboxAddress {
		l.Run("ip", "addr", "add", InboxAddress+"/8", "dev", "lo")
	}
	listener, err := net.Listen("tcp", address+":25")
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { listener.Close() })
	in := &Inbox{messagesByID: map[string]*Message{}}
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
func (in *Inbox) serveSMTP(conn net.Conn) {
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

// keyNames returns "selector.domain" for each signature of a message.
func keyNames(text []byte) (names []string) {
	for _, signature := range HeaderValues(text, "DKIM-Signature") {
		selector := signatureTagPatterns["s"].FindStringSubmatch(signature)
		domain := signatureTagPatterns["d"].FindStringSubmatch(signature)
		if selector != nil && domain != nil {
			names = append(names, selector[1]+"."+domain[1])
		}
	}
	return names
}

// HeaderValues returns the values of all header fields with the given name. It does not use
// net/mail, which rejects the malformed headers that some tests send.
func HeaderValues(text []byte, name string) (values []string) {
	header, _, _ := bytes.Cut(text, []byte("\r\n\r\n"))
	for _, match := range regexp.MustCompile(`(?i)(?:^|\n)`+name+
		`[ \t]*:[ \t]*((?:[^\n]*\n[ \t])*[^\r\n]*)`).FindAllSubmatch(header, -1) {
		values = append(values, string(match[1]))
	}
	return values
}

// recordMessage stores a message and verifies it in the background, so that the SMTP reply is not
// delayed.
func (in *Inbox) recordMessage(client, helo, mailFrom string, text []byte) {
	r := &Message{ArrivedAt: time.Now(), Text: text, Client: client, Helo: helo, MailFrom: mailFrom}
	r.KeyNames = keyNames(text)
	in.mu.Lock()
	in.messagesByID[strings.Join(HeaderValues(text, "Message-ID"), " ")] = r
	in.mu.Unlock()
	in.pendingVerifications.Go(func() {
		var err error
		if in.Verify != nil {
			err = in.Verify(text, strings.Join(HeaderValues(text, "From"), " "))
		}
		in.mu.Lock()
		defer in.mu.Unlock()
		r.VerifyErr = err
		if err == nil && len(text) > maxRetainedMessageSize {
			r.Text = nil
		}
	})
}

// Lookup returns the message with the given Message-ID and reports whether it has arrived.
func (in *Inbox) Lookup(id string) (r Message, ok bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if found := in.messagesByID[id]; found != nil {
		return *found, true
	}
	return r, false
}

// WaitFor waits until the message with the given ID has arrived, or returns an error after a
// timeout.
func (in *Inbox) WaitFor(id string) error {
	for deadline := time.Now().Add(Timeout); ; time.Sleep(100 * time.Millisecond) {
		if _, ok := in.Lookup(id); ok {
			return nil
		}
		if time.Now().After(deadline) {
			return errors.New(id + " has not arrived")
		}
	}
}

// Messages returns the messages that have arrived, in no particular order.
func (in *Inbox) Messages() (messages []Message) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, m := range in.messagesByID {
		messages = append(messages, *m)
	}
	return messages
}

// WaitUntilVerified waits until all messages that have arrived have their VerifyErr.
func (in *Inbox) WaitUntilVerified() { in.pendingVerifications.Wait() }
