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
	"strings"
	"sync"
)

// A mailStream is a client that submits one message after another, over SMTP or through sendmail.
type mailStream struct {
	*mailLab
	name          string
	submitMessage func(s *mailStream, mailFrom string, text []byte) error
	localIP       string // source address for SMTP
	client        *smtp.Client
	numAttempts   int
}

func (m *mailLab) newMailStreams() []*mailStream {
	return []*mailStream{
		{mailLab: m, name: "smtp", submitMessage: (*mailStream).sendViaSMTP, localIP: "127.0.0.1"},
		{mailLab: m, name: "elsewhere", submitMessage: (*mailStream).sendViaSMTP, localIP: remoteClientAddress},
		{mailLab: m, name: "sendmail", submitMessage: (*mailStream).sendViaSendmail},
	}
}

// mailsPerConnection is the number of messages that share an SMTP connection.
const mailsPerConnection = 7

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
	s.numAttempts++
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

// isKeyRejection reports whether err, from [dkimpyVerifier.verify], says that the first signature's
// key is revoked or replaced. Other errors, such as NXDOMAIN or a dead verifier, do not prove that.
func isKeyRejection(err error) bool {
	return err != nil && err.Error() == "signature 0 is invalid"
}

// A dkimpyVerifier is a running [dkimpyVerifyStreamScript]. It is safe for concurrent use.
type dkimpyVerifier struct {
	mu  sync.Mutex
	in  io.Writer
	out *bufio.Reader
}

// startDKIMPyVerifier starts a verifier that uses the lab's resolver and exits when the test ends.
func (l *lab) startDKIMPyVerifier() *dkimpyVerifier {
	l.Helper()
	return l.startVerifierScript(dkimpyVerifyStreamScript)
}

// startVerifierScript is like startDKIMPyVerifier, for any script with the same protocol.
func (l *lab) startVerifierScript(script string) *dkimpyVerifier {
	l.Helper()
	host, _, _ := strings.Cut(resolverAddress, ":")
	c := exec.Command(debianPython, "-c", script, host)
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
