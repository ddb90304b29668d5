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
	r.postfix.Connect(guidetest.Example(t, mailServersDocPath, "--keep "+monitoring))
	for _, client := range []string{"127.0.0.1", testbed.RemoteClient} {
		if _, err := trySubmit(r.postfix.MailHost, outgoingEnvelope().via(client, "", "25"), r.newMessageID()); err == nil {
			t.Errorf("port 25 relays for %s", client)
		}
	}
	if out, err := r.cronCommand("www-data", r.newMessageID()).CombinedOutput(); !strings.Contains(string(out), "not allowed") {
		t.Errorf("sendmail as a user who is not kept = %v, %s, want a refusal", err, out)
	}

	checkOtherMailArrives := func(when string) {
		r.deliver(forgedEnvelope(postmaster))
		r.deliver(envelope{client: monitoring, from: "alerts@" + unknownDomain, to: []string{testbed.Recipient}, port: "25"})
		for _, user := range []string{"root", "nobody"} {
			id := r.newMessageID()
			if out, err := r.cronCommand(user, id).CombinedOutput(); err != nil {
				t.Fatalf("%s, sendmail as %s = %v: %s", when, user, err, out)
			}
			r.waitForVerdict(id)
		}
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
		"postconf non_smtpd_milters=" + r.agentMilter():   "main.cf names the signing milter",
		"postconf -PX smtp/inet/mynetworks":               "smtp/inet passes outgoing mail on unsigned",
		"postconf -PX smtp/inet/smtpd_sasl_auth_enable":   "smtp/inet passes outgoing mail on unsigned",
		"postconf -M '465/inet=465 inet n - n - - smtpd'": "log in to Postfix's service 465/inet",
		"postconf -X authorized_submit_users":             "the command sendmail",
	} {
		r.postfix.Shell(command)
		r.checkAgentWarns("after "+command, want)
		r.postfix.Shell("cp /etc/postfix/before/* /etc/postfix")
	}
	for command, want := range map[string]string{
		"postconf -MX 10587/inet; postfix reload":      "no port has the agent sign",
		"postconf receive_override_options=no_milters": "must change: 587/inet/receive_override_options",
	} {
		r.postfix.Shell(command)
		r.Eventually(testbed.Timeout, "agent check to fail after "+command, func() error {
			out, err := r.postfix.Command(r.Binary, "agent", "check").CombinedOutput()
			if err == nil || !strings.Contains(string(out), want) {
				return fmt.Errorf("agent check = %v, want a failure with %q:\n%s", err, want, out)
			}
			return nil
		})
		r.postfix.Shell("cp /etc/postfix/before/* /etc/postfix")
	}
	r.postfix.RestartPostfix()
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

// releasedRecipeScript has the steps for Postfix in the guide of v0.19.0, for a milter at $milter. Like
// many operators, it has given the service for logins only the first of the recipe's options.
const releasedRecipeScript = `postconf -M "10587/inet=10587 inet n - n - - smtpd \
  -o smtpd_client_restrictions=permit_mynetworks,reject -o smtpd_milters=$milter -o milter_default_action=tempfail \
  -o smtpd_milter_maps= -o content_filter= -o smtpd_proxy_filter= -o receive_override_options="
postconf -P 587/inet/smtpd_milters=$milter smtp/inet/mynetworks= smtp/inet/smtpd_sasl_auth_enable=no
useradd --system --user-group --create-home --home-dir /var/mail/bounces --shell /usr/sbin/nologin mailer-b
echo '/^mailer-b(\+[a-z0-9.+=_-]+)?@[a-z0-9.-]+$/ take_bounce' >/etc/postfix/bounces
postconf disable_mime_output_conversion=yes authorized_submit_users=root smtpd_restriction_classes=take_bounce \
  'take_bounce=check_sasl_access static:REJECT, check_recipient_access static:{REDIRECT mailer-b@localhost}, permit' \
  'smtpd_relay_restrictions=permit_mynetworks check_recipient_access regexp:/etc/postfix/bounces permit_sasl_authenticated defer_unauth_destination' \
  smtpd_discard_ehlo_keywords=dsn,silent-discard 'transport_maps=pipemap:{regexp:/etc/postfix/bounces, static:virtual:}' \
  virtual_mailbox_domains= virtual_mailbox_base=/var/mail virtual_mailbox_maps=static:bounces/ \
  virtual_uid_maps=static:$(id -u mailer-b) virtual_gid_maps=static:$(id -g mailer-b)
`

// TestConnectAfterEarlierGuides runs "authd agent connect" on a Postfix that was set up by the guide
// of v0.18.0, which named the agent in main.cf, and on one that was set up by the guide of v0.19.0.
// Mail of all kinds flows meanwhile, and a tenant keeps trying to send as another.
func TestConnectAfterEarlierGuides(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startForwardingLab(l)
	h := r.postfix.MailHost
	setUp := func(script string) {
		h.Shell(freshPostfixScript + "postconf alias_maps=hash:/etc/postfix/aliases smtpd_sasl_auth_enable=yes\n" +
			r.saslScript() + loginServiceScript + script + "postconf milter_default_action=accept")
		h.RestartPostfix()
	}
	connect := func(flags string) string { // unlike h.Connect, it leaves Postfix to reload
		out, err := h.TryConnect("authd agent connect --yes " + flags)
		if err != nil {
			t.Fatalf("authd agent connect %s: %v\n%s", flags, err, out)
		}
		return out
	}
	finish := func(traffic *mailTraffic) {
		traffic.waitForMore(outgoingMail, tenantMail, incomingMail)
		h.StopAgent()
		traffic.waitForMore(incomingMail)
		h.RestartAgent()
		traffic.waitForMore(outgoingMail, tenantMail)
		traffic.stop()
		for kind, ids := range traffic.acceptedIDs {
			for _, id := range ids {
				isCustomers := kind == outgoingMail || kind == tenantMail
				if got := r.waitForVerdict(id); kind == forgedMail || (got.VerifyErr == nil) != isCustomers {
					t.Errorf("%s has arrived, signed with %q, and verification = %v", id, got.KeyNames, got.VerifyErr)
				}
			}
		}
	}

	setUp(milterInMainCfScript(r.agentMilter()))
	traffic := r.startTraffic("25")
	traffic.waitForMore(outgoingMail, tenantMail)
	r.waitForIssues("from outside its trusted_networks, last from "+strangerAddress, "last from mx.platform.example")
	connect("")
	traffic.outgoingPort.Store(testbed.OutgoingPort)
	traffic.waitForMore(outgoingMail)
	connect("--close")
	h.Shell("postqueue -f")
	finish(traffic)
	r.checkAgentWarns("after the guide of v0.18.0")

	setUp("milter=" + r.agentMilter() + "\n" + releasedRecipeScript)
	traffic = r.startTraffic(testbed.OutgoingPort)
	traffic.waitForMore(outgoingMail, tenantMail) // signing goes on without the command
	const hideSTARTTLS = "postconf -P 10587/inet/smtpd_tls_security_level=none && postfix reload"
	if out := connect(""); !strings.Contains(out, hideSTARTTLS) {
		t.Errorf("authd agent connect printed no %q:\n%s", hideSTARTTLS, out)
	}
	finish(traffic)
	r.checkAgentWarns("after the guide of v0.19.0", hideSTARTTLS)
	h.Shell(hideSTARTTLS)
	r.checkAgentWarns("without STARTTLS")
	if out := connect("--close --bounces mailer-b"); !strings.Contains(out, "needs no change") {
		t.Errorf("authd agent connect does not accept the recipe for bounces:\n%s", out)
	}
	e := outgoingEnvelope().via(strangerAddress, "acme", loginPort)
	e.to = []string{"mailer-b+1@r.test", "mailer-b+2@r.test"}
	if n := submit(h, e, r.newMessageID()); n > 0 {
		t.Errorf("Postfix accepts %d bounce addresses from a tenant, want none", n)
	}
}

// A mailKind is one of the flows of mail through a Postfix.
type mailKind string

const (
	outgoingMail mailKind = "outgoing"
	tenantMail   mailKind = "tenant" // from a client that logs in
	forgedMail   mailKind = "forged" // from a client that logs in as another tenant
	incomingMail mailKind = "incoming"
	cronMail     mailKind = "cron"
)

// A mailTraffic keeps sending mail of each kind. Like real senders, it repeats a message until
// Postfix accepts it. The rejection of any but forged mail fails the test.
type mailTraffic struct {
	*recipeLab
	outgoingPort atomic.Value // a string
	stop         func()

	mu          sync.Mutex // guards acceptedIDs
	acceptedIDs map[mailKind][]string
}

// startTraffic starts the senders. The application begins with the given port.
func (r *recipeLab) startTraffic(outgoingPort string) *mailTraffic {
	traffic := &mailTraffic{recipeLab: r, acceptedIDs: map[mailKind][]string{}}
	traffic.outgoingPort.Store(outgoingPort)
	var isStopped atomic.Bool
	var senders sync.WaitGroup
	suffix := strings.TrimPrefix(r.newMessageID(), "<")
	for _, kind := range []mailKind{outgoingMail, tenantMail, forgedMail, incomingMail, cronMail} {
		senders.Go(func() {
			for n := 0; !isStopped.Load(); time.Sleep(200 * time.Millisecond) {
				id := fmt.Sprintf("<%s.%d.%s", kind, n, suffix)
				if err := traffic.submit(kind, id); testbed.IsRejection(err) && kind != forgedMail {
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
	case tenantMail:
		e = outgoingEnvelope().via(strangerAddress, "acme", loginPort)
	case forgedMail:
		e = outgoingEnvelope().via(strangerAddress, "other", loginPort)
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
