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

	"authd/api"
)

// TestMailSigningSoak sends mail from two tenants through Postfix and the agent's milter. Meanwhile
// keys rotate, nodes are killed, the agent and Postfix restart, the agent's token is replaced, and
// the receiver is unreachable. dkimpy must verify every message, and every signature must be from
// the sender's own domain.
//
//	AUTHD_MAIL=1h go test ./internal/e2e -run MailSigningSoak -v -timeout 2h
func TestMailSigningSoak(t *testing.T) {
	requireDKIMPy(t)
	requireMailServers(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	duration, err := time.ParseDuration(os.Getenv("AUTHD_MAIL"))
	if err != nil {
		duration = 10 * time.Second
	}
	m := startMailLab(l, newMailCustomers(2), (*mailLab).startPostfixWithAgent)
	m.customers = append(m.customers, &mailCustomer{
		fromDomain:    m.otherTenantSubdomain,
		signingDomain: m.otherTenantSubdomain,
		domainID:      m.otherTenantSubdomainID,
	})
	for _, c := range m.customers {
		m.verifyAndSend(c)
	}
	for _, c := range m.customers {
		m.waitForStandbyOf(c.signingDomain)
	}
	m.waitForStandbyKeys(len(m.customers)) // skipped time counts only after their confirmation
	v := l.startDKIMPyVerifier()
	var checkVerifier sync.Once
	m.inbox.verify = func(text []byte, _ string) error {
		checkVerifier.Do(func() {
			if v.verify(slices.Concat(text, []byte("tampered\r\n"))) == nil {
				t.Error("dkimpy verified a message with a modified body, want an error")
			}
		})
		return v.verify(text)
	}

	streams := m.newMailStreams()
	deadline := time.Now().Add(duration)
	var sending sync.WaitGroup
	for _, s := range streams {
		sending.Go(func() { s.sendUntil(deadline) })
	}
	summary := m.injectFaultsUntil(deadline)
	sending.Wait()
	m.checkMailStreams(streams)
	m.Logf("injected: %s", summary)
}

// The nodes' clocks advance by soakRoundDuration in each round of faults, so that standby keys
// become ready. After maxSoakRounds, the nodes would need new certificates, which would not be
// valid yet by the real clock.
const (
	soakRoundDuration = 8 * time.Hour
	maxSoakRounds     = 140
)

// injectFaultsUntil runs rounds of key rotations and failures until the deadline, and returns a
// summary of them.
func (m *mailLab) injectFaultsUntil(deadline time.Time) (summary string) {
	m.Helper()
	rotated := 0
	rounds := 0
	start := time.Now()
	for ; rounds < 2 || time.Now().Before(deadline); rounds++ {
		time.Sleep(time.Until(start.Add(deadline.Sub(start) * time.Duration(rounds) / maxSoakRounds)))
		m.skipTime(soakRoundDuration)
		killed := 1 + rounds%numLabNodes
		other := 1 + (rounds+1)%numLabNodes
		m.inbox.deferAllMail.Store(true) // signed mail stays queued while its key is rotated
		for i, c := range m.customers {
			if i == len(m.customers)/2 {
				m.killNode(killed)
			}
			if m.rotateIfReady(c, other) {
				rotated++
			}
		}
		m.inbox.deferAllMail.Store(false)
		m.startNodeAndWait(killed)
		s := m.senders[0]
		s.agent.SignalAndWait(syscall.SIGKILL)
		old := s.agentTokenID
		s.usesRemoteSigning = !s.usesRemoteSigning // the nodes sign for the agent in every other round
		s.replaceAgentToken()
		m.mustRequest(other, "DELETE", "/v1/tokens/"+old+"?wait=propagated", nil, nil)
		s.restartPostfix()
		m.Logf("%s: finished round %d, with %d rotations so far", time.Now().Format(time.TimeOnly), rounds+1, rotated)
	}
	for _, c := range m.customers {
		m.eventually(labSettleTimeout, "a rotation of "+c.signingDomain, func() error {
			if len(m.keysInStage(1, c.signingDomain, api.KeyRetired)) == 0 {
				return errors.New("no key is retired")
			}
			return nil
		})
	}
	return fmt.Sprintf("%d rotations, and %d times each: a killed node, a killed agent, a new token, a restart of Postfix", rotated, rounds)
}

// rotateIfReady rotates the key of c if it has a standby key, and reports whether it did. A domain
// has none for some weeks after two rotations.
func (m *mailLab) rotateIfReady(c *mailCustomer, node int) bool {
	m.Helper()
	standby := m.keysInStage(node, c.signingDomain, api.KeyStandby)
	if len(standby) == 0 {
		return false
	}
	m.eventually(labSettleTimeout, "a leader to accept the rotation", func() error {
		_, err := m.runCLI(node, "domain", "rotate", c.signingDomain)
		return err
	})
	return m.keysInStage(node, c.signingDomain, api.KeyActive)[0].Selector == standby[0].Selector
}

// A mailStream is a client that submits one message after another, over SMTP or through sendmail.
type mailStream struct {
	*mailLab
	name          string
	submitMessage func(s *mailStream, mailFrom string, text []byte) error
	localIP       string // source address for SMTP
	client        *smtp.Client
	numAttempts   int
	submissions   []mailSubmission
	numDeferred   int           // messages that failed temporarily
	deferredSince time.Time     // start of the current run of temporary failures, or zero
	longestOutage time.Duration // longest run of temporary failures
	err           error
}

// A mailSubmission records one attempt to submit a message.
type mailSubmission struct {
	id       string
	customer *mailCustomer
	accepted bool
	forged   bool // the message must not be delivered
}

func (m *mailLab) newMailStreams() []*mailStream {
	return []*mailStream{
		{mailLab: m, name: "smtp", submitMessage: (*mailStream).sendViaSMTP, localIP: "127.0.0.1"},
		{mailLab: m, name: "elsewhere", submitMessage: (*mailStream).sendViaSMTP, localIP: remoteClientAddress},
		{mailLab: m, name: "sendmail", submitMessage: (*mailStream).sendViaSendmail},
	}
}

const (
	// mailSendInterval is the delay between two messages of a [mailStream].
	mailSendInterval = 250 * time.Millisecond
	// mailsPerConnection is the number of messages, from different customers, that share an SMTP
	// connection.
	mailsPerConnection = 7
)

// sloppyMessages are templates of unusual or malformed messages that must still be signed.
var sloppyMessages = []string{
	"From: Shop <news@FROM>\r\nTo: someone@receiver.example\r\nSubject: Your order\r\nMessage-ID: <ID>\r\n\r\nThank you.\r\n",
	// Two character sets, both undeclared.
	"From: Gesch\xe4ft <news@FROM>\r\nTo: M\xfcller <someone@receiver.example>\r\nSubject: Für Sie, f\xfcr Sie\r\nMessage-ID: <ID>\r\n\r\nDanke schön. Danke sch\xf6n.\r\n",
	// Folded fields, trailing white space, and field names in mixed case.
	"from:news@FROM\r\nTO:  \"Some, one\"\r\n\t <someone@receiver.example>  \r\nSubject :\tYour  order \t\r\n \t\r\n is here\r\nmessage-id: <ID>\r\nX-Shop:\r\n\r\n\r\n Thank \t you. \t\r\n\r\n \r\n\t\r\n",
	// Leading dots, which SMTP escapes, and a long line.
	"Message-ID: <ID>\r\nFrom: \"news@other.test\" <news@FROM>\r\nSubject: =?utf-8?q?F=C3=BCr_Sie?=\r\nMIME-Version: 1.0\r\nContent-Type: text/html\r\n\r\n.\r\n..\r\n. .\r\n" + strings.Repeat("<b>", 330) + "\r\n.",
	// No body.
	"From: Shop <news@FROM>\r\nSender: other@receiver.example\r\nReply-To: a@FROM,\r\n b@FROM\r\nMessage-ID: <ID>\r\n",
	// Comments, several authors, and a long header.
	"From: (the) news@FROM (shop), \"Second, author\"\r\n <other@FROM>\r\nReferences:" +
		strings.Repeat("\r\n <1234567890@receiver.example>", 200) + "\r\nMessage-ID: <ID>\r\n\r\nThank you.\r\n",
	// A large body.
	"From: Shop <news@FROM>\r\nMessage-ID: <ID>\r\n\r\n" + strings.Repeat("Thank you.  \t Thank you.\r\n\r\n", 10_000),
	// Display names that lack the required quotes.
	"From: news@FROM <news@FROM>\r\nReply-To: Shop, Inc. <news@FROM>\r\nMessage-ID: <ID>\r\n\r\nThank you.\r\n",
	// Header fields in the body, and a display name that decodes to another From field.
	"From: =?utf-8?q?=0D=0AFrom=3A_x=40other.test?= <news@FROM>\r\nMessage-ID: <ID>\r\n\r\nFrom: <x@other.test>\r\nFrom x@other.test\r\n\r\nFrom: <x@other.test>\r\n",
}

// forgedMessages are templates of messages that must not be signed, because their From fields also
// name another customer.
var forgedMessages = []string{
	"From: news@FROM\r\nMessage-ID: <ID>\r\nFrom: news@shop0.test\r\n\r\nThank you.\r\n",
	"From: news@FROM, news@shop0.test\r\nMessage-ID: <ID>\r\n\r\nThank you.\r\n",
}

// lineEndingVariants convert the line endings of a message. The last two mix different endings
// within one message.
var lineEndingVariants = []func(text string) string{
	func(text string) string { return text },
	func(text string) string { return strings.ReplaceAll(text, "\r\n", "\n") },
	func(text string) string { return strings.Replace(text, "\r\n", "\n", 2) },
	func(text string) string { return strings.ReplaceAll(text, "you", "y\rou") },
}

// nextMessage returns the record and the text of the stream's next message.
func (s *mailStream) nextMessage() (sent mailSubmission, text string) {
	n := s.numAttempts
	s.numAttempts++
	c := s.customers[n%len(s.customers)]
	texts := sloppyMessages
	if n%10 == 9 && c != s.customers[0] {
		texts, sent.forged = forgedMessages, true
	}
	text = texts[(n+n/len(s.customers))%len(texts)]
	convert := lineEndingVariants[n/len(sloppyMessages)%len(lineEndingVariants)]
	sent.id = fmt.Sprintf("<%d.%s@%s>", n, s.name, c.fromDomain)
	sent.customer = c
	return sent, convert(strings.NewReplacer("FROM", c.fromDomain, "<ID>", sent.id).Replace(text))
}

func (s *mailStream) sendUntil(deadline time.Time) {
	for ; s.err == nil && time.Now().Before(deadline); time.Sleep(mailSendInterval) {
		sent, text := s.nextMessage()
		err := s.submitMessage(s, "bounces@"+sent.customer.fromDomain, []byte(text))
		switch {
		case err == nil && sent.forged && s.name != "sendmail": // sendmail accepts every message
			s.err = fmt.Errorf("the mail server accepted the forged message %q, want a rejection", text)
		case isPermanentSMTPError(err) && !sent.forged:
			s.err = fmt.Errorf("%.300q: %w", text, err)
		case err != nil && !isPermanentSMTPError(err):
			// This includes a closed connection, after which the outcome is unknown.
			s.numDeferred++
			if s.deferredSince.IsZero() {
				s.deferredSince = time.Now()
			}
		default:
			if !s.deferredSince.IsZero() {
				s.longestOutage = max(s.longestOutage, time.Since(s.deferredSince))
			}
			s.deferredSince = time.Time{}
		}
		sent.accepted = err == nil
		s.submissions = append(s.submissions, sent)
	}
	s.closeSMTPClient()
}

func (s *mailStream) sendViaSendmail(mailFrom string, text []byte) error {
	c := s.senders[0].hostCommand(s.senders[0].sendmailPath, "-i", "-f", mailFrom, recipientAddress)
	c.Stdin = bytes.NewReader(text)
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// sendViaSMTP submits a message over SMTP without normalizing its line endings. Some messages are
// preceded by an aborted transaction.
func (s *mailStream) sendViaSMTP(mailFrom string, text []byte) error {
	if s.client == nil {
		c, err := (&net.Dialer{
			LocalAddr: &net.TCPAddr{IP: net.ParseIP(s.localIP)},
			Timeout:   labSettleTimeout,
		}).Dial("tcp", s.senders[0].address+":25")
		if err != nil {
			return err
		}
		if s.client, err = smtp.NewClient(c, "mx"); err != nil {
			c.Close()
			return err
		}
	}
	err := s.runSMTPTransaction(mailFrom, text)
	if err != nil || s.numAttempts%mailsPerConnection == 0 {
		s.closeSMTPClient()
	}
	return err
}

func (s *mailStream) runSMTPTransaction(mailFrom string, text []byte) error {
	if s.numAttempts%mailsPerConnection == 3 {
		if err := errors.Join(s.client.Mail("other@other.test"), s.client.Reset()); err != nil {
			return err
		}
	}
	if err := errors.Join(s.client.Mail(mailFrom), s.client.Rcpt(recipientAddress)); err != nil {
		return err
	}
	wire := s.client.Text
	if err := wire.PrintfLine("DATA"); err != nil {
		return err
	}
	if _, _, err := wire.ReadResponse(354); err != nil {
		return err
	}
	stuffed := bytes.ReplaceAll(append([]byte("\n"), text...), []byte("\n."), []byte("\n.."))[1:]
	if err := wire.PrintfLine("%s\r\n.", bytes.TrimSuffix(stuffed, []byte("\r\n"))); err != nil {
		return err
	}
	_, _, err := wire.ReadResponse(250)
	return err
}

func (s *mailStream) closeSMTPClient() {
	if s.client != nil {
		s.client.Close()
		s.client = nil
	}
}

// checkMailStreams waits for all accepted messages, checks their signatures, and logs statistics.
func (m *mailLab) checkMailStreams(streams []*mailStream) {
	m.Helper()
	for _, s := range streams {
		if s.err != nil {
			m.Errorf("%s: %v", s.name, s.err)
		}
	}
	m.eventually(2*labSettleTimeout, "all messages", func() error {
		// Flush the queue on every attempt. Postfix defers a message for minutes if a flush arrives
		// during its delivery.
		if out, err := m.senders[0].hostCommand("postqueue", "-f").CombinedOutput(); err != nil {
			// This can fail after a restart, because port 25 opens first.
			return fmt.Errorf("postqueue -f: %w: %s", err, out)
		}
		for _, s := range streams {
			for _, sent := range s.submissions {
				if _, ok := m.inbox.lookupMessage(sent.id); !ok && sent.accepted && !sent.forged {
					time.Sleep(time.Second)
					return fmt.Errorf("%s has not arrived", sent.id)
				}
			}
		}
		return nil
	})
	m.inbox.pendingVerifications.Wait()
	var table strings.Builder
	table.WriteString("| Stream | Messages | Unsigned | Invalid | Signed for another tenant | Deferred | Longest wait | Forged |\n|---|---|---|---|---|---|---|---|\n")
	for _, s := range streams {
		arrived := 0
		numForged := 0
		unsigned := 0
		invalid := 0
		wrongSigner := 0
		for _, sent := range s.submissions {
			r, ok := m.inbox.lookupMessage(sent.id)
			if sent.forged {
				numForged++
			}
			if !ok {
				continue
			}
			arrived++
			switch {
			case sent.forged || slices.ContainsFunc(r.signingKeyNames, func(key string) bool {
				_, domain, _ := strings.Cut(key, ".")
				return domain != sent.customer.signingDomain
			}):
				wrongSigner++
			case len(r.signingKeyNames) != signaturesPerMessage["milter"]:
				unsigned++
			case r.verifyErr != nil:
				invalid++
			default:
				continue
			}
			m.Errorf("%s arrived at %s, signed with %v, error %v; want only genuine mail with valid signatures of its own domain\n%.1500q", sent.id, r.arrivedAt.Format(time.TimeOnly), r.signingKeyNames, r.verifyErr, r.text)
		}
		fmt.Fprintf(&table, "| %s | %d | %d | %d | %d | %d | %s | %d |\n", s.name, arrived, unsigned,
			invalid, wrongSigner, s.numDeferred, s.longestOutage.Round(100*time.Millisecond), numForged)
	}
	m.Logf("\n%s", table.String())
}

// dkimpyVerifyStreamScript reads length-prefixed messages, verifies all their signatures with
// dkimpy, and prints one result per line. Like a real receiver, it retries if no name server is
// reachable (RFC 6376, section 6.1.2).
const dkimpyVerifyStreamScript = `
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

// A dkimpyVerifier is a running [dkimpyVerifyStreamScript]. It is safe for concurrent use.
type dkimpyVerifier struct {
	mu  sync.Mutex
	in  io.Writer
	out *bufio.Reader
}

// startDKIMPyVerifier starts a verifier that uses the lab's resolver and exits when the test ends.
func (l *lab) startDKIMPyVerifier() *dkimpyVerifier {
	l.Helper()
	host, _, _ := strings.Cut(resolverAddress, ":")
	c := exec.Command(debianPython, "-c", dkimpyVerifyStreamScript, host)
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
	return &dkimpyVerifier{in: in, out: bufio.NewReader(out)}
}

func (v *dkimpyVerifier) verify(text []byte) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, err := fmt.Fprintf(v.in, "%d\n%s", len(text), text); err != nil {
		return err
	}
	result, err := v.out.ReadString('\n')
	if err == nil && result != "verified\n" {
		err = errors.New(strings.TrimSpace(result))
	}
	return err
}
