package e2e_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/smtp"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// TestMailWhileEverythingChanges sends mail of two tenants through Postfix, whose mail the agent signs itself. First they log in. Meanwhile keys rotate, nodes
// die, the agent and Postfix end at any moment, the agent gets new tokens, and receivers are away. Another implementation verifies each
// message, and the signatures must be by the sender's own domain.
//
//	AUTHD_MAIL=1h go test ./internal/e2e -run MailWhileEverythingChanges -v -timeout 2h
func TestMailWhileEverythingChanges(t *testing.T) {
	if !requirePython(t) || !requireMailServers(t) {
		return
	}
	l := enterLab(t)
	if l == nil {
		return
	}
	length, err := time.ParseDuration(os.Getenv("AUTHD_MAIL"))
	if err != nil {
		length = 10 * time.Second
	}
	m := startMailLab(l, mailCustomers(2), (*mailLab).postfixAlone)
	m.customers = append(m.customers, &mailCustomer{from: m.team, domain: m.team, id: m.teamID})
	for i, c := range m.customers {
		c.rotate = waysToRotate[0]
		if c.mode == "delegated" { // with CNAMEs, each further emergency revokes the key that retired first, although mail may be on its way
			c.rotate = waysToRotate[i%2]
		}
		m.verifyDomain(c.id, "verified")
		m.all(func(s *sender) error { return s.send(c.from) })
	}
	v := l.startVerifier()
	m.inbox.verify = func(text []byte, _ string) error { return v.verify(text) }

	streams, over := m.streams(), time.Now().Add(length)
	var sending sync.WaitGroup
	for _, s := range streams {
		sending.Go(func() { s.sendUntil(over) })
	}
	said := m.changes(over)
	sending.Wait()
	m.judgeStreams(streams)
	m.Logf("meanwhile: %s", said)
}

// roundTime passes in each round of changes, so that next keys are ready. After maxRounds, nodes would need new certificates, which are not
// valid yet for a receiver's clock.
const (
	roundTime = 8 * time.Hour
	maxRounds = 140
)

// changes does to the platform and its mail server what may happen to them, over and over.
func (m *mailLab) changes(over time.Time) (said string) {
	m.Helper()
	m.nextKeysReady(roundTime)
	rotated, rounds, began := 0, 0, time.Now()
	for ; rounds == 0 || time.Now().Before(over); rounds++ {
		time.Sleep(time.Until(began.Add(over.Sub(began) * time.Duration(rounds) / maxRounds)))
		m.passes(time.Duration(rounds+1) * roundTime)
		killed, other := 1+rounds%labNodes, 1+(rounds+1)%labNodes
		m.inbox.away.Store(true) // signed mail waits on the mail server while its key is replaced
		for i, c := range m.customers {
			if i == len(m.customers)/2 {
				m.kill(killed)
			}
			if m.rotatesIfReady(c, other) {
				rotated++
			}
		}
		m.inbox.away.Store(false)
		m.serve(killed)
		s := m.senders[0]
		s.agent.SignalAndWait(syscall.SIGKILL)
		old := s.token
		s.keyless = !s.keyless // nodes sign in every other round
		s.newToken()
		m.call(other, "DELETE", "/v1/tokens/"+old+"?wait=served", nil, nil)
		s.restartPostfix()
		m.Logf("%s: round %d is over, with %d rotations so far", time.Now().Format(time.TimeOnly), rounds+1, rotated)
	}
	if rotated < len(m.customers) {
		m.Errorf("only %d rotations", rotated)
	}
	return fmt.Sprintf("%d rotations, and %d times each: a killed node, a killed agent, a new token, a restart of Postfix", rotated, rounds)
}

// rotatesIfReady replaces a customer's key. Customers with CNAMEs have no next key for some weeks after two rotations.
func (m *mailLab) rotatesIfReady(c *mailCustomer, node int) bool {
	m.Helper()
	ready := func(k keyReply) bool { return k.Stage == "standby" && k.ReadyAt != "" }
	if !slices.ContainsFunc(m.domain(node, c.domain).Keys, ready) {
		return false
	}
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if _, err := m.cli(node, append([]string{"rotate", c.domain}, c.rotate...)...); err == nil {
			return true
		} // otherwise there is no leader, or the nodes have not noticed that time has passed
	}
	return false
}

// mailStream is a program that sends mail in its own way, one message after the other.
type mailStream struct {
	*mailLab
	way    string
	give   func(s *mailStream, bounce string, text []byte) error
	local  string // its address
	client *smtp.Client
	tried  int
	sent   []sentMail
	later  int           // messages that the mail server did not take then
	since  time.Time     // the first of them after one that it took
	waited time.Duration // the longest time in which it took none
	err    error
}

// sentMail is a message that the mail server took, or perhaps took.
type sentMail struct {
	id       string
	customer *mailCustomer
	taken    bool
	refused  bool // nobody may get it
}

func (m *mailLab) streams() []*mailStream {
	return []*mailStream{
		{mailLab: m, way: "smtp", give: (*mailStream).speak, local: "127.0.0.1"},
		{mailLab: m, way: "elsewhere", give: (*mailStream).speak, local: elsewhere},
		{mailLab: m, way: "sendmail", give: (*mailStream).pipe},
	}
}

const (
	// mailPause is between two messages of a program.
	mailPause = 250 * time.Millisecond
	// mailsPerConnection come from different customers.
	mailsPerConnection = 7
)

// careless are messages as careless programs write them.
var careless = []string{
	"From: Shop <news@FROM>\r\nTo: someone@receiver.example\r\nSubject: Your order\r\nMessage-ID: <ID>\r\n\r\nThank you.\r\n",
	// Text in two character sets, without a word about it
	"From: Gesch\xe4ft <news@FROM>\r\nTo: M\xfcller <someone@receiver.example>\r\nSubject: Für Sie, f\xfcr Sie\r\nMessage-ID: <ID>\r\n\r\nDanke schön. Danke sch\xf6n.\r\n",
	// Folded fields, white space that nobody sees, and names in any form
	"from:news@FROM\r\nTO:  \"Some, one\"\r\n\t <someone@receiver.example>  \r\nSubject :\tYour  order \t\r\n \t\r\n is here\r\nmessage-id: <ID>\r\nX-Shop:\r\n\r\n\r\n Thank \t you. \t\r\n\r\n \r\n\t\r\n",
	// Dots, which SMTP doubles, and a long line
	"Message-ID: <ID>\r\nFrom: \"news@other.test\" <news@FROM>\r\nSubject: =?utf-8?q?F=C3=BCr_Sie?=\r\nMIME-Version: 1.0\r\nContent-Type: text/html\r\n\r\n.\r\n..\r\n. .\r\n" + strings.Repeat("<b>", 1500) + "\r\n.",
	// Nothing but a header
	"From: Shop <news@FROM>\r\nSender: other@receiver.example\r\nReply-To: a@FROM,\r\n b@FROM\r\nMessage-ID: <ID>\r\n",
	// Comments, several authors, and a long header
	"From: (the) news@FROM (shop), \"Second, author\"\r\n <other@FROM>\r\nReferences:" + strings.Repeat("\r\n <1234567890@receiver.example>", 200) + "\r\nMessage-ID: <ID>\r\n\r\nThank you.\r\n",
	// Much text
	"From: Shop <news@FROM>\r\nMessage-ID: <ID>\r\n\r\n" + strings.Repeat("Thank you.  \t Thank you.\r\n\r\n", 10_000),
	// Names that lack quotes
	"From: news@FROM <news@FROM>\r\nReply-To: Shop, Inc. <news@FROM>\r\nMessage-ID: <ID>\r\n\r\nThank you.\r\n",
	// Fields in the body, and a name that seems to be another's
	"From: =?utf-8?q?=0D=0AFrom=3A_x=40other.test?= <news@FROM>\r\nMessage-ID: <ID>\r\n\r\nFrom: <x@other.test>\r\nFrom x@other.test\r\n\r\nFrom: <x@other.test>\r\n",
}

// forged are messages that nobody may sign: another customer is in From: too.
var forged = []string{
	"From: news@FROM\r\nMessage-ID: <ID>\r\nFrom: news@shop0.test\r\n\r\nThank you.\r\n",
	"From: news@FROM, news@shop0.test\r\nMessage-ID: <ID>\r\n\r\nThank you.\r\n",
}

// lineEnds are ways to end a line. The last two change within a message.
var lineEnds = []func(text string) string{
	func(text string) string { return text },
	func(text string) string { return strings.ReplaceAll(text, "\r\n", "\n") },
	func(text string) string { return strings.Replace(text, "\r\n", "\n", 2) },
	func(text string) string { return strings.ReplaceAll(text, "you", "y\rou") },
}

// next is a message that the program has not sent yet.
func (s *mailStream) next() (sent sentMail, text string) {
	n := s.tried
	s.tried++
	c := s.customers[n%len(s.customers)]
	texts := careless
	if n%10 == 9 && c != s.customers[0] {
		texts, sent.refused = forged, true
	}
	text, change := texts[(n+n/len(s.customers))%len(texts)], lineEnds[n/len(careless)%len(lineEnds)]
	sent.id, sent.customer = fmt.Sprintf("<%d.%s@%s>", n, s.way, c.from), c
	return sent, change(strings.NewReplacer("FROM", c.from, "<ID>", sent.id).Replace(text))
}

func (s *mailStream) sendUntil(over time.Time) {
	for ; s.err == nil && time.Now().Before(over); time.Sleep(mailPause) {
		sent, text := s.next()
		err := s.give(s, "bounces@"+sent.customer.from, []byte(text))
		switch {
		case err == nil && sent.refused && s.way != "sendmail": // which always takes a message
			s.err = fmt.Errorf("the mail server took %q", text)
		case isNever(err) && !sent.refused:
			s.err = fmt.Errorf("%.300q: %w", text, err)
		case err != nil && !isNever(err): // also if the connection ended: then nobody knows
			s.later++
			if s.since.IsZero() {
				s.since = time.Now()
			}
		default:
			if !s.since.IsZero() {
				s.waited = max(s.waited, time.Since(s.since))
			}
			s.since = time.Time{}
		}
		sent.taken = err == nil
		s.sent = append(s.sent, sent)
	}
	s.hangUp()
}

func (s *mailStream) pipe(bounce string, text []byte) error {
	c := s.senders[0].command(s.senders[0].sendmail, "-i", "-f", bounce, recipient)
	c.Stdin = bytes.NewReader(text)
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// speak sends a message over SMTP as it is, with its line ends. Some connections change their mind before a message.
func (s *mailStream) speak(bounce string, text []byte) error {
	if s.client == nil {
		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(s.local)}, Timeout: labSettle}).Dial("tcp", s.senders[0].address+":25")
		if err != nil {
			return err
		}
		if s.client, err = smtp.NewClient(c, "mx"); err != nil {
			c.Close()
			return err
		}
	}
	err := s.transaction(bounce, text)
	if err != nil || s.tried%mailsPerConnection == 0 {
		s.hangUp()
	}
	return err
}

func (s *mailStream) transaction(bounce string, text []byte) error {
	if s.tried%mailsPerConnection == 3 {
		if err := errors.Join(s.client.Mail("other@other.test"), s.client.Reset()); err != nil {
			return err
		}
	}
	if err := errors.Join(s.client.Mail(bounce), s.client.Rcpt(recipient)); err != nil {
		return err
	}
	wire := s.client.Text
	if err := wire.PrintfLine("DATA"); err != nil {
		return err
	}
	if _, _, err := wire.ReadResponse(354); err != nil {
		return err
	}
	doubled := bytes.ReplaceAll(append([]byte("\n"), text...), []byte("\n."), []byte("\n.."))[1:]
	if err := wire.PrintfLine("%s\r\n.", bytes.TrimSuffix(doubled, []byte("\r\n"))); err != nil {
		return err
	}
	_, _, err := wire.ReadResponse(250)
	return err
}

func (s *mailStream) hangUp() {
	if s.client != nil {
		s.client.Close()
		s.client = nil
	}
}

// judgeStreams waits for all messages, and says what was wrong with them.
func (m *mailLab) judgeStreams(streams []*mailStream) {
	m.Helper()
	for _, s := range streams {
		if s.err != nil {
			m.Errorf("%s: %v", s.way, s.err)
		}
	}
	m.eventually(2*labSettle, "all messages", func() error {
		// Postfix leaves a message for minutes if it was to send it again while it still did.
		if out, err := m.senders[0].command("postqueue", "-f").CombinedOutput(); err != nil { // after a start, port 25 is open first
			return fmt.Errorf("postqueue -f: %w: %s", err, out)
		}
		for _, s := range streams {
			for _, sent := range s.sent {
				if _, ok := m.inbox.find(sent.id); !ok && sent.taken && !sent.refused {
					time.Sleep(time.Second)
					return fmt.Errorf("%s has not arrived", sent.id)
				}
			}
		}
		return nil
	})
	m.inbox.judging.Wait()
	var table strings.Builder
	table.WriteString("| Way | Messages | Unsigned | Invalid | Signed for another tenant | Later | Longest wait | Refused |\n|---|---|---|---|---|---|---|---|\n")
	for _, s := range streams {
		arrived, refused, unsigned, invalid, wrong := 0, 0, 0, 0, 0
		for _, sent := range s.sent {
			r, ok := m.inbox.find(sent.id)
			if sent.refused {
				refused++
			}
			if !ok {
				continue
			}
			arrived++
			switch {
			case sent.refused || slices.ContainsFunc(r.keys, func(key string) bool { _, by, _ := strings.Cut(key, "."); return by != sent.customer.domain }):
				wrong++
			case len(r.keys) != signatures["milter"]:
				unsigned++
			case r.err != nil:
				invalid++
			default:
				continue
			}
			m.Errorf("%s at %s, signed with %v: %v\n%.1500q", sent.id, r.at.Format(time.TimeOnly), r.keys, r.err, r.text)
		}
		fmt.Fprintf(&table, "| %s | %d | %d | %d | %d | %d | %s | %d |\n", s.way, arrived, unsigned, invalid, wrong, s.later, s.waited.Round(100*time.Millisecond), refused)
	}
	m.Logf("\n%s", table.String())
}

// verifierScript verifies all signatures of messages with dkimpy, asking one resolver. A receiver that reaches no name server tries again
// later (RFC 6376 section 6.1.2).
const verifierScript = `
import sys, time, dkim, dns.resolver
resolver = dns.resolver.Resolver(configure=False)
resolver.nameservers = [sys.argv[1]]
def txt(name, timeout=5):
    end = time.time() + 120
    while True:
        try:
            return b"".join(next(iter(resolver.resolve(name.decode("ascii"), "TXT", lifetime=timeout))).strings)
        except (dns.resolver.NoNameservers, dns.resolver.Timeout):
            if time.time() > end:
                raise
            time.sleep(0.5)
def verify(text):
    d = dkim.DKIM(text)
    count = [name.lower() for name, _ in d.headers].count(b"dkim-signature")
    if count == 0:
        return "it is unsigned"
    for i in range(count):
        if not d.verify(i, dnsfunc=txt):
            return "signature %d is invalid" % i
    return "verified"
while size := sys.stdin.buffer.readline():
    try:
        said = verify(sys.stdin.buffer.read(int(size)))
    except Exception as e:
        said = repr(e)
    print(said.replace("\n", " "), flush=True)
`

// verifier is a process that verifies messages.
type verifier struct {
	mu  sync.Mutex
	in  io.Writer
	out *bufio.Reader
}

// startVerifier starts one, and checks that it refuses what a receiver must refuse.
func (l *lab) startVerifier() *verifier {
	l.Helper()
	host, _, _ := strings.Cut(resolverAddress, ":")
	c := exec.Command(debianPython, "-c", verifierScript, host)
	in, err := c.StdinPipe()
	if err != nil {
		l.Fatal(err)
	}
	out, err := c.StdoutPipe()
	if err != nil {
		l.Fatal(err)
	}
	c.Stderr = os.Stderr
	if err := c.Start(); err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() {
		in.Close()
		_ = c.Wait()
	})
	return &verifier{in: in, out: bufio.NewReader(out)}
}

func (v *verifier) verify(text []byte) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, err := fmt.Fprintf(v.in, "%d\n%s", len(text), text); err != nil {
		return err
	}
	said, err := v.out.ReadString('\n')
	if err == nil && said != "verified\n" {
		err = errors.New(strings.TrimSpace(said))
	}
	return err
}
