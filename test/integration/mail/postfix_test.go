package mail

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"authd/test/guidetest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestPostfixGuide checks what docs/how-to/mail-servers.md says of its Postfix: which ways out are
// closed, and that nothing but signing depends on authd.
func TestPostfixGuide(t *testing.T) {
	testnet.RequirePrograms(t, "php", "msmtp", "openssl", debianPython)
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startForwardingLab(l)
	r.checkOpenWaysAreNamed()
	r.checkPHP()
	r.checkCustomersRelay()

	const monitoring = "192.0.2.40"
	r.Run("ip", "addr", "add", monitoring+"/32", "dev", "lo")
	r.postfix.Shell(guidetest.Example(t, mailServersDocPath, "mynetworks="+monitoring))
	r.postfix.RestartPostfix()
	for _, client := range []string{"127.0.0.1", testbed.RemoteClient} {
		if _, err := trySubmit(r.postfix.MailHost, outgoingEnvelope().via(client, "", "25"), r.newMessageID()); err == nil {
			t.Errorf("port 25 relays for %s", client)
		}
	}
	if out, err := r.cronCommand("nobody", r.newMessageID()).CombinedOutput(); !strings.Contains(string(out), "not allowed") {
		t.Errorf("sendmail as another user than root = %v, %s, want a refusal", err, out)
	}

	checkOtherMailArrives := func(when string) {
		r.deliver(forgedEnvelope(postmaster))
		r.deliver(envelope{client: monitoring, from: "alerts@" + unknownDomain, to: []string{testbed.Recipient}, port: "25"})
		id := r.newMessageID()
		if out, err := r.cronCommand("root", id).CombinedOutput(); err != nil {
			t.Fatalf("%s, root's sendmail = %v: %s", when, err, out)
		}
		r.waitForVerdict(id)
	}
	r.KillAll(1, 2, 3)
	checkOtherMailArrives("without a node")
	r.postfix.StopAgent()
	checkOtherMailArrives("without the agent")
	if _, err := r.trySend("", forgedDomain); !testbed.IsDeferral(err) || !strings.Contains(err.Error(), "Service unavailable") {
		t.Errorf("without the agent, a customer's mail got %v, want the deferral that the guide names", err)
	}
}

// cronCommand returns the command with which cron would send a job's output to root.
func (r *recipeLab) cronCommand(user, id string) *exec.Cmd {
	cmd := r.postfix.Command("setpriv", "--reuid", user, "--regid", "nogroup", "--clear-groups", "/usr/sbin/sendmail", "-i", "root")
	cmd.Stdin = strings.NewReader("From: root (Cron Daemon)\nMessage-ID: " + id + "\n\nOutput\n")
	return cmd
}

// checkOpenWaysAreNamed undoes each part of the guide in turn, and expects "authd agent check" to say so.
func (r *recipeLab) checkOpenWaysAreNamed() {
	r.checkAgentWarns("after the guide")
	for command, want := range map[string]string{
		"postconf non_smtpd_milters=" + r.agentMilter():   "main.cf names the agent",
		"postconf -MX 10587/inet 587/inet":                "never calls the agent",
		"postconf -PX smtp/inet/mynetworks":               "smtp/inet does not call the agent, so the clients in mynetworks",
		"postconf -PX smtp/inet/smtpd_sasl_auth_enable":   "smtp/inet does not call the agent, so clients that log in",
		"postconf -M '465/inet=465 inet n - n - - smtpd'": "465/inet does not call the agent",
		"postconf -X authorized_submit_users":             "the command sendmail",
	} {
		r.postfix.Shell(command)
		r.checkAgentWarns("after "+command, want)
		r.postfix.Shell("cp /etc/postfix/before/* /etc/postfix")
	}
	r.postfix.Shell("postconf -X authorized_submit_users; mv /usr/sbin/postconf /run")
	r.checkAgentWarns("without Postfix")
	r.postfix.Shell("mv /run/postconf /usr/sbin; cp /etc/postfix/before/* /etc/postfix")
}

// checkPHP calls PHP's mail() as a web server's user, with the guide's line in php.ini.
func (r *recipeLab) checkPHP() {
	line := guidetest.ReplaceOnce(r.T, guidetest.Example(r.T, mailServersDocPath, "sendmail_path"), "127.0.0.1", r.postfix.Address)
	r.postfix.WriteHostFile("/etc/php.ini", line)
	mail := func(from, id, arguments string) error {
		program := fmt.Sprintf(`exit(mail(%q, "Hi", "Hello\r\n.\r\nBye", ["From" => "Shop <a@%s>", "Message-ID" => %q], %q) ? 0 : 1);`,
			testbed.Recipient, from, id, arguments)
		out, err := r.postfix.Command("setpriv", "--reuid=www-data", "--regid=www-data", "--clear-groups", "--reset-env",
			"php", "-c", "/etc/php.ini", "-r", program).CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	for arguments, want := range map[string]string{"": "bounces@platform.example", "-fb@" + forgedDomain: "b@" + forgedDomain} {
		id := r.newMessageID()
		if err := mail(forgedDomain, id, arguments); err != nil {
			r.Fatalf("mail() with %q: %v", arguments, err)
		}
		if got := r.receive(id, forgedDomain); got.MailFrom != want || !strings.Contains(string(got.Text), "Bye") {
			r.Errorf("mail() with %q sent MAIL FROM <%s>, want <%s> and the whole text:\n%s", arguments, got.MailFrom, want, got.Text)
		}
	}
	if err := mail("unlisted."+forgedDomain, r.newMessageID(), ""); err == nil {
		r.Error("mail() reports success for a message that the milter defers")
	}
}

// checkCustomersRelay runs the example of docs/how-to/application.md against a second Postfix, which
// relays only after STARTTLS and a login.
func (r *recipeLab) checkCustomersRelay() {
	relay := &mailSender{MailHost: testbed.StartMailHost(r.Cluster, "milter", "127.0.0.55")}
	r.enableLogins(relay)
	relay.Shell(`cd /etc/postfix
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt \
    -subj /CN=relay -addext subjectAltName=IP:` + relay.Address + `
postconf myhostname=relay.customer.test smtpd_tls_key_file=$PWD/tls.key smtpd_tls_cert_file=$PWD/tls.crt
postconf -P 587/inet/smtpd_milters= 587/inet/smtpd_tls_security_level=encrypt`)
	relay.RestartPostfix()
	page, err := os.ReadFile("../../../docs/how-to/application.md")
	example := regexp.MustCompile("(?s)```python\n(.*?)```").FindSubmatch(page)
	if example == nil {
		r.Fatalf("the guide has no example in Python: %v", err)
	}
	send := func(host, caFile, id string) ([]byte, error) {
		cmd := exec.Command(debianPython, "-c", string(example[1])+`
import email, sys
send_through_relay(email.message_from_file(sys.stdin), sys.argv[1], "jane", "secret")`, host)
		cmd.Env = []string{"SSL_CERT_FILE=" + caFile}
		cmd.Stdin = strings.NewReader("From: jane@customer.test\nTo: " + testbed.Recipient + "\nMessage-ID: " + id + "\n\nHello\n")
		return cmd.CombinedOutput()
	}
	id := r.newMessageID()
	certificate := relay.Path("/etc/postfix/tls.crt")
	if out, err := send(relay.Address, certificate, id); err != nil {
		r.Fatalf("send through the customer's relay: %v\n%s", err, out)
	}
	hops := testbed.HeaderValues(r.waitForVerdict(id).Text, "Received")
	if len(hops) != 1 || !strings.Contains(hops[0], "by relay.customer.test (Postfix) with ESMTPSA") {
		r.Errorf("the message has the Received fields %q, want only that of the customer's relay", hops)
	}
	if _, err := send(relay.Address, r.CAFile(), r.newMessageID()); err == nil {
		r.Error("the example gives the password to a relay whose certificate it cannot verify")
	}
}

// TestPostfixMovesAgentOutOfMainCf starts with the agent in main.cf, and takes the guide's steps while
// a customer's mail leaves, and incoming mail and that of cron wait.
func TestPostfixMovesAgentOutOfMainCf(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startForwardingLab(l)
	h := r.postfix.MailHost
	h.Shell(milterInMainCfScript(r.agentMilter()))
	h.RestartPostfix()
	traffic := r.startTraffic()
	traffic.waitForMore(outgoingMail)
	r.waitForIssues("from outside its trusted_networks, last from "+strangerAddress, "last from mx.platform.example")

	h.AddOutgoingPort(r.agentMilter())
	h.RestartPostfix()
	traffic.waitForMore(outgoingMail)
	traffic.outgoingPort.Store(testbed.OutgoingPort)
	traffic.waitForMore(outgoingMail)
	h.Shell("postconf smtpd_milters= non_smtpd_milters=")
	h.CloseOtherWaysOut()
	h.RestartPostfix()
	h.Shell("postqueue -f")
	traffic.waitForMore(outgoingMail, incomingMail)
	h.RestartAgent()
	traffic.waitForMore(outgoingMail, incomingMail)
	traffic.stop()

	for kind, ids := range traffic.acceptedIDs {
		for _, id := range ids {
			if got := r.waitForVerdict(id); (got.VerifyErr == nil) != (kind == outgoingMail) {
				t.Errorf("%s is signed with %q, and verification = %v", id, got.KeyNames, got.VerifyErr)
			}
		}
	}
	r.checkAgentWarns("after the move")
}

// A mailKind is one of the flows of mail through a Postfix.
type mailKind string

const (
	outgoingMail mailKind = "outgoing"
	incomingMail mailKind = "incoming"
	cronMail     mailKind = "cron"
)

// A mailTraffic keeps sending mail of each kind. Like real senders, it repeats a message until
// Postfix accepts it. A rejection fails the test.
type mailTraffic struct {
	*recipeLab
	outgoingPort atomic.Value // a string
	stop         func()

	mu          sync.Mutex // guards acceptedIDs
	acceptedIDs map[mailKind][]string
}

func (r *recipeLab) startTraffic() *mailTraffic {
	traffic := &mailTraffic{recipeLab: r, acceptedIDs: map[mailKind][]string{}}
	traffic.outgoingPort.Store("25")
	var isStopped atomic.Bool
	var senders sync.WaitGroup
	suffix := strings.TrimPrefix(r.newMessageID(), "<")
	for _, kind := range []mailKind{outgoingMail, incomingMail, cronMail} {
		senders.Go(func() {
			for n := 0; !isStopped.Load(); time.Sleep(200 * time.Millisecond) {
				id := fmt.Sprintf("<%s.%d.%s", kind, n, suffix)
				if err := traffic.submit(kind, id); testbed.IsRejection(err) {
					r.Errorf("%s is rejected: %v", id, err)
				} else if err == nil {
					n++
					traffic.mu.Lock()
					traffic.acceptedIDs[kind] = append(traffic.acceptedIDs[kind], id)
					traffic.mu.Unlock()
				}
			}
		})
	}
	traffic.stop = func() {
		isStopped.Store(true)
		senders.Wait()
	}
	r.Cleanup(traffic.stop)
	return traffic
}

func (traffic *mailTraffic) submit(kind mailKind, id string) error {
	e := forgedEnvelope(postmaster)
	switch kind {
	case cronMail:
		return traffic.cronCommand("root", id).Run()
	case outgoingMail:
		e = outgoingEnvelope().via(testbed.RemoteClient, "", traffic.outgoingPort.Load().(string))
	}
	_, err := trySubmit(traffic.postfix.MailHost, e, id)
	return err
}

// waitForMore waits until Postfix has accepted a message of each kind that was begun after the call.
func (traffic *mailTraffic) waitForMore(kinds ...mailKind) {
	traffic.Helper()
	for _, kind := range kinds {
		count := func() int {
			traffic.mu.Lock()
			defer traffic.mu.Unlock()
			return len(traffic.acceptedIDs[kind])
		}
		want := count() + 2
		traffic.Eventually(testbed.Timeout, "more "+string(kind)+" mail", func() error {
			if got := count(); got < want {
				return fmt.Errorf("Postfix has accepted %d messages, want %d", got, want)
			}
			return nil
		})
	}
}
