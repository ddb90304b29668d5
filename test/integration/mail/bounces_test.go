package mail

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/textproto"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/test/guidetest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// strangerAddress is a host on the Internet, which neither Postfix nor the milter trusts.
const strangerAddress = "203.0.113.99"

// TestPostfixReceivesBounces runs "Receive bounces" of docs/how-to/mail-servers.md on a Postfix
// that has the milter and logins. Whatever that Postfix passes on reaches the lab's inbox.
func TestPostfixReceivesBounces(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	m := startMailLab(l, newMailCustomers(1)[:2], (*mailLab).startPostfixWithAgent)
	m.Run("ip", "addr", "add", strangerAddress+"/32", "dev", "lo")
	m.VerifyDomain(m.customers[0].domainID, api.DomainVerified)
	s := m.senders[0]
	s.Shell("postconf smtpd_error_sleep_time=0 smtpd_soft_error_limit=99 smtpd_hard_error_limit=99")
	m.enableLogins(s)
	if err := s.sendUntilReplyMatches("shop0.test", func(err error) bool { return err == nil }); err != nil {
		t.Fatal(err)
	}

	const host = "bounce.send.shop0.test"
	const bounce = "mailer-b+1@" + host
	if got := submit(s.MailHost, envelope{client: strangerAddress, to: []string{bounce}}, "<early>"); got != 0 {
		t.Fatalf("Postfix accepted %s before the guide's command", bounce)
	}
	receiveBounces(s.MailHost)

	type attempt struct {
		envelope
		wantStored  []string // the recipients of the copies in the mailbox
		wantRelayed bool
	}
	var attempts []attempt
	for _, to := range []string{
		bounce, "mailer-b@" + host, "MAILER-B+a=B_c-9@Mailer-Bounce-x.shop1.test", "mailer-b+1@mx.platform.example",
		// A variable envelope return path (VERP) contains the recipient's address.
		"mailer-b+first.last=receiver.example@" + host, "mailer-b+1-user+tag=r.test@mx.platform.example",
	} {
		for _, client := range []string{strangerAddress, testbed.RemoteClient} {
			attempts = append(attempts, attempt{envelope{client: client, to: []string{to}, port: "25"}, []string{to}, false})
		}
	}
	for _, login := range []envelope{{client: testbed.RemoteClient}, {client: strangerAddress, login: "acme"}} {
		e := login
		e.from, e.mailFrom = "news@shop0.test", bounce
		// A bounce address among the recipients must not divert outgoing mail.
		e.to = []string{bounce, testbed.Recipient}
		if e.login == "" {
			attempts = append(attempts, attempt{e, []string{bounce}, true})
		} else { // a tenant could otherwise store a copy for each recipient
			attempts = append(attempts, attempt{e, nil, true})
		}
		// Postfix writes this bounce itself, so it passes no SMTP restriction.
		e.to = []string{"gone@receiver.example"}
		attempts = append(attempts, attempt{e, []string{bounce}, false})
	}
	for i, a := range attempts {
		id := fmt.Sprintf("<%d@good.test>", i)
		submit(s.MailHost, a.envelope, id)
		s.WaitForEmptyQueue()
		m.inbox.WaitUntilVerified()
		r, relayed := m.inbox.Lookup(id)
		stored := storedBounces(s.MailHost, id)
		if !slices.EqualFunc(stored, a.wantStored, strings.EqualFold) ||
			relayed != a.wantRelayed || r.VerifyErr != nil {
			t.Errorf("%+v: stored for %q, relayed = %t, DKIM error = %v", a, stored, relayed, r.VerifyErr)
		}
	}

	hostile := []string{
		testbed.Recipient, "someone@" + host, "x-mailer-b+1@r.test", "mailer-bx@r.test", "mailer-b+1",
		"mailer-b+1@r.test", "mailer-b+1@r.test.", "mailer-b+1@[" + testbed.InboxAddress + "]",
		"mailer-b+1@" + testbed.InboxAddress, `"mailer-b+1@r.test"`, `"mailer-b+1"@r.test`, "mailer-b+1(x)@r.test",
		"mailer-b+1@r.test,someone@r.test", "mailer-b+1@r。test", "mailer-b+1%r.test", "r.test!mailer-b+1",
	}
	for _, via := range []string{host, "mx.platform.example", "localhost", "[" + s.Address + "]"} {
		for _, route := range []string{
			"mailer-b+1%r.test@VIA", "r.test!mailer-b+1@VIA", "mailer-b+1@r.test@VIA", `"mailer-b+1@r.test"@VIA`,
			"@VIA:mailer-b+1@r.test", "@r.test:mailer-b+1@VIA", "mailer-b+1!someone@VIA", "mailer-b+1/../x@VIA",
			"mailer-b+someone=r.test@VIA", "mailer-b+.r.test!someone@VIA", "mailer-b+a.b%r.test@VIA",
			"mailer-b+..@VIA", `"mailer-b+.."@VIA`, "mailer-b++.@VIA",
		} {
			hostile = append(hostile, strings.Replace(route, "VIA", via, 1))
		}
	}
	many := []string{bounce}
	for i := range 999 { // Postfix accepts 1,000 recipients
		many = append(many, fmt.Sprintf("mailer-b+%d=r.test@shop%d.test", i, i%10))
	}
	lists := [][]string{many, append([]string{bounce}, hostile...)}
	for _, to := range hostile {
		lists = append(lists, []string{to}, []string{bounce, to}, []string{to, bounce})
	}
	before := len(m.inbox.Messages())
	for i, to := range lists {
		// With a sender, Postfix could also be made to write a bounce to a victim.
		e := envelope{client: strangerAddress, mailFrom: testbed.Recipient, from: "news@shop0.test", to: to}
		submit(s.MailHost, e, fmt.Sprintf("<%d@hostile.test>", i))
	}
	askForReceipts(s.MailHost, bounce)
	s.WaitForEmptyQueue()
	for i, to := range lists {
		id := fmt.Sprintf("<%d@hostile.test>", i)
		if _, relayed := m.inbox.Lookup(id); relayed {
			t.Errorf("a stranger's message to %q was relayed", to)
		}
		if n := len(storedBounces(s.MailHost, id)); n > 1 || n == 0 && slices.Contains(to, bounce) {
			t.Errorf("a stranger's message to %.200s was stored %d times, want once", fmt.Sprint(to), n)
		}
	}
	if got := len(m.inbox.Messages()) - before; got != 0 {
		t.Errorf("a stranger made Postfix send %d messages, want none", got)
	}
}

// askForReceipts writes to an address as a stranger, and asks that the forged sender be notified of
// the delivery (RFC 3461, section 4.1). It ignores what Postfix offers, and what it refuses.
func askForReceipts(h *testbed.MailHost, to string) {
	h.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(strangerAddress)}, Timeout: testbed.Timeout}
	for _, greeting := range []string{"EHLO", "HELO"} {
		conn, err := dialer.Dial("tcp", h.Address+":25")
		if err != nil {
			h.Fatal(err)
		}
		c := textproto.NewConn(conn)
		_, _, err = c.ReadResponse(220)
		for _, command := range []struct {
			line     string
			wantCode int // 0 for any
		}{
			{greeting + " stranger.test", 250},
			{"MAIL FROM:<" + testbed.Recipient + ">", 250},
			{"RCPT TO:<" + to + "> NOTIFY=SUCCESS", 0},
			{"RCPT TO:<" + to + ">", 250},
			{"DATA", 354},
			{"Subject: Hello\r\n\r\nHello\r\n.", 250},
		} {
			if err = cmp.Or(err, c.PrintfLine("%s", command.line)); err == nil {
				_, _, err = c.ReadResponse(command.wantCode)
			}
		}
		if err := errors.Join(err, c.Close()); err != nil {
			h.Fatalf("ask for a receipt after %s: %v", greeting, err)
		}
	}
}

// receiveBounces runs the guide's command that gives Postfix a mailbox for bounces.
func receiveBounces(h *testbed.MailHost) {
	h.Helper()
	h.Connect(guidetest.Example(h.Lab, mailServersDocPath, "--bounces"))
}

// storedBounces returns the recipient of each file in the mailbox for bounces that contains id.
func storedBounces(h *testbed.MailHost, id string) (recipients []string) {
	h.Helper()
	files, _ := filepath.Glob(h.Path("/var/mail/bounces/new/*")) // the pattern is valid
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			h.Fatal(err)
		}
		if strings.Contains(string(text), id) {
			recipients = append(recipients, testbed.HeaderValues(text, "X-Original-To")[0])
		}
	}
	return recipients
}

// An envelope describes one SMTP transaction.
type envelope struct {
	client, login string // the source address, and the user if the client logs in
	from          string // the From field; if empty, the message looks like a bounce
	mailFrom      string
	to            []string
	hops          string // Received fields
	port          string // if empty, the one that the guide gives to such a client
}

// loginPort is the port on which the Postfix of [mailLab.enableLogins] takes logins from anywhere.
const loginPort = "587"

// server returns the host and port to which e is sent.
func (e envelope) server(h *testbed.MailHost) string {
	switch {
	case e.port != "":
		return h.Address + ":" + e.port
	case e.login != "":
		return h.Address + ":" + loginPort
	case e.client == strangerAddress:
		return h.Address + ":25"
	}
	return h.SubmissionAddress()
}

// submit sends a message with the given Message-ID to those recipients that the mail server
// accepts, and returns their number.
func submit(h *testbed.MailHost, e envelope, id string) (accepted int) {
	h.Helper()
	accepted, err := trySubmit(h, e, id)
	if err != nil && !errors.Is(err, errNoRecipient) {
		h.Fatalf("submit %+v to %s: %v", e, h.Software, err)
	}
	return accepted
}

var errNoRecipient = errors.New("no recipient was accepted")

func trySubmit(h *testbed.MailHost, e envelope, id string) (accepted int, err error) {
	client, err := testbed.DialSMTP(e.client, e.server(h), e.login)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	if err := client.Mail(e.mailFrom); err != nil {
		return 0, err
	}
	for _, to := range e.to {
		if err = client.Rcpt(to); err == nil {
			accepted++
		} else if !testbed.IsDeferral(err) && !testbed.IsRejection(err) {
			return 0, err
		}
	}
	if accepted == 0 {
		return 0, errors.Join(errNoRecipient, err)
	}
	data, err := client.Data()
	if err != nil {
		return 0, err
	}
	_, err = fmt.Fprintf(data, "%sFrom: %s\r\nTo: %s\r\nMessage-ID: %s\r\nSubject: Hello\r\n\r\nHello\r\n",
		e.hops, cmp.Or(e.from, "MAILER-DAEMON@receiver.example"), testbed.Recipient, id)
	return accepted, errors.Join(err, data.Close())
}
