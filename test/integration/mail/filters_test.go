package mail

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

const mailServersDocPath = "../../../docs/how-to/mail-servers.md"

// postmaster reads mail elsewhere, so the lab's inbox gets it.
const postmaster = "postmaster@mx.platform.example"

// receivingPostfixScript makes a Postfix receive mail for [postmaster] and root. It saves the settings
// in /etc/postfix/before.
const receivingPostfixScript = `cd /etc/postfix
printf '%s\n' 'postmaster: ` + testbed.Recipient + `' 'root: postmaster' \
    'piped: "|/usr/sbin/sendmail -i ` + testbed.Recipient + `"' >aliases
postalias aliases
postconf alias_maps=hash:/etc/postfix/aliases
mkdir before; cp main.cf master.cf before`

// milterInMainCfScript returns commands that open the other ways out again, and make Postfix call a
// milter for all mail.
func milterInMainCfScript(milter string) string {
	return `postconf -PX smtp/inet/mynetworks smtp/inet/smtpd_sasl_auth_enable
postconf -X authorized_submit_users
postconf smtpd_milters=` + milter + ` 'non_smtpd_milters=$smtpd_milters' milter_default_action=tempfail in_flow_delay=0
`
}

// freshPostfixScript undoes all that authd and the test have changed in Postfix's two files.
const freshPostfixScript = "cp " + testbed.FreshPostfixDir + "/* /etc/postfix\n"

// wayBackScript adds the service to which a filter that speaks SMTP hands its mail back.
const wayBackScript = `back=$(postconf -h inet_interfaces):10025
postconf -M "$back/inet=$back inet n - n - - smtpd -o content_filter= -o smtpd_proxy_filter= \
    -o receive_override_options= -o smtpd_milters="
`

// forwarders are the ways in which a Postfix gets a stranger's message back from its own machine.
// Postfix is real, but its filters hand each message back unchanged.
var forwarders = []struct {
	name, script string
	mailbox      string // to which the stranger writes
}{
	{"a filter that calls sendmail", `postconf -P smtp/inet/content_filter=spam
postconf -M 'spam/unix=spam unix - n n - - pipe user=nobody argv=/usr/sbin/sendmail -oi -f ${sender} ${recipient}'
postconf authorized_submit_users=root,nobody`, "postmaster"},
	{"a filter after the queue",
		wayBackScript + "postconf content_filter=smtp:$back receive_override_options=no_address_mappings", "postmaster"},
	{"a filter before the queue", wayBackScript + "postconf -P smtp/inet/smtpd_proxy_filter=$back", "postmaster"},
	{"a piped alias", "postconf authorized_submit_users=root,nobody", "piped"},
}

// forgedDomain belongs to the tenant acme.
const forgedDomain = "shop1.test"

// startForwardingLab starts a Postfix with the agent, and runs [receivingPostfixScript] there.
func startForwardingLab(l *testnet.Lab) *recipeLab {
	l.Helper()
	r := &recipeLab{mailLab: startMailLab(l, newMailCustomers(1)[:2], (*mailLab).startPostfixWithAgent)}
	r.postfix = r.senders[0]
	r.Run("ip", "addr", "add", strangerAddress+"/32", "dev", "lo")
	r.VerifyDomain(r.customers[1].domainID, api.DomainVerified)
	r.enableLogins(r.postfix)
	r.postfix.Shell(receivingPostfixScript)
	r.receive(r.send("acme", forgedDomain), forgedDomain)
	return r
}

// agentMilter returns the address of the agent, as Postfix's settings have it.
func (r *recipeLab) agentMilter() string { return "inet:" + r.postfix.Address + ":8891" }

// outgoingEnvelope returns the envelope of the application's mail.
func outgoingEnvelope() envelope {
	return envelope{from: "a@" + forgedDomain, mailFrom: "a@" + forgedDomain, to: []string{testbed.Recipient}}
}

// forgedEnvelope returns the envelope of a stranger who writes to recipient in a customer's name.
func forgedEnvelope(recipient string) envelope {
	return envelope{client: strangerAddress, from: "a@" + forgedDomain, mailFrom: "x@stranger.test", to: []string{recipient}}
}

// TestMilterDefersForwardedStranger lets each forwarder reach the milter by mistake, so that only the
// Received fields give a stranger away.
func TestMilterDefersForwardedStranger(t *testing.T) {
	testnet.RequirePrograms(t, "curl")
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startForwardingLab(l)
	metricsAddress := r.postfix.Address + ":9301"
	r.postfix.Shell(fmt.Sprintf("sed -i '1i metrics_listen = [%q]' /etc/authd-dns-agent/agent.toml", metricsAddress))
	r.postfix.RestartAgent()
	r.receive(r.send("acme", forgedDomain), forgedDomain)
	countDeferrals := func() string {
		metrics, err := r.postfix.Command("curl", "-sf", metricsAddress+"/metrics").Output()
		count := regexp.MustCompile(`authd_agent_messages_deferred_total{reason="forwarded"} \d+`).Find(metrics)
		if count == nil {
			t.Fatalf("the agent's metrics are %s, %v, want the deferrals of forwarded mail", metrics, err)
		}
		return string(count)
	}
	var forgeries []string
	check := func(with string, h *testbed.MailHost, recipient string) {
		before := countDeferrals()
		id := r.newMessageID()
		forgeries = append(forgeries, id)
		if _, err := trySubmit(h, forgedEnvelope(recipient), id); err != nil && !testbed.IsDeferral(err) {
			t.Errorf("with %s, a stranger's message got %v, want it to wait", with, err)
		}
		r.Eventually(testbed.Timeout, "the milter to defer a forgery through "+with, func() error {
			if countDeferrals() == before {
				return errors.New(before)
			}
			return nil
		})
		h.Shell("until postsuper -d ALL; [ -z \"$(postqueue -j)\" ]; do sleep 0.1; done")
		h.RestartPostfix() // no attempt is left that the next check could count
	}

	// A second Postfix signs nothing itself. It relays all mail to the first, from a trusted address.
	const privateClient = "10.0.0.7"
	r.Run("ip", "addr", "add", privateClient+"/32", "dev", "lo")
	second := testbed.StartMailHost(r.Cluster, "milter", "127.0.0.55")
	second.Shell(receivingPostfixScript + fmt.Sprintf(`
postconf myhostname=mx2.platform.example mydestination=mx2.platform.example relayhost=[%s]:%s smtp_bind_address=%s
postconf -P smtp/inet/mynetworks=127.0.0.0/8,%[3]s,%s`,
		r.postfix.Address, testbed.OutgoingPort, testbed.RemoteClient, privateClient))
	second.RestartPostfix()
	for _, client := range []string{"127.0.0.1", privateClient, testbed.RemoteClient} {
		if got := r.deliverTo(second, outgoingEnvelope().via(client, "", "25")); got.VerifyErr != nil {
			t.Errorf("mail from the application at %s does not verify behind a relay: %v", client, got.VerifyErr)
		}
	}
	check("a second server", second, "postmaster@mx2.platform.example")

	for _, f := range forwarders {
		script := strings.ReplaceAll(f.script, "-o smtpd_milters=", "-o smtpd_milters="+r.agentMilter())
		r.postfix.Shell("cp /etc/postfix/before/* /etc/postfix\npostconf non_smtpd_milters=" + r.agentMilter() + "\n" + script)
		r.postfix.RestartPostfix()
		check(f.name, r.postfix.MailHost, f.mailbox+"@mx.platform.example")
	}
	for _, id := range forgeries {
		if got, ok := r.inbox.Lookup(id); ok {
			t.Errorf("the forgery %s has arrived, signed with %q", id, got.KeyNames)
		}
	}
}

// TestPostfixWithFilterSignsNoStranger adds each forwarder to the guide's Postfix. The agent ignores
// Received fields, so that only Postfix's settings protect it.
func TestPostfixWithFilterSignsNoStranger(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	r := startForwardingLab(l)
	r.postfix.Shell("echo 'sign_forwarded_mail = true' >>/etc/authd-dns-agent/agent.toml")
	r.postfix.RestartAgent()
	r.receive(r.send("acme", forgedDomain), forgedDomain)

	for _, filter := range forwarders {
		r.postfix.Shell("cp /etc/postfix/before/* /etc/postfix\n" + filter.script)
		r.postfix.RestartPostfix()
		outgoing := outgoingEnvelope()
		forgery := forgedEnvelope(filter.mailbox + "@mx.platform.example")
		if got := r.deliver(forgery); len(got.KeyNames) > 0 {
			t.Errorf("with %s, a stranger's message is signed with %q", filter.name, got.KeyNames)
		}
		// The milter would sign such a message, or the check above would prove nothing.
		outgoing.hops = outsideHop
		for _, e := range []envelope{
			outgoing.via("127.0.0.1", "", testbed.OutgoingPort),
			outgoing.via(testbed.RemoteClient, "", testbed.OutgoingPort),
			outgoing.via(strangerAddress, "acme", loginPort),
		} {
			if got := r.deliver(e); got.VerifyErr != nil {
				t.Errorf("with %s, %+v does not verify: %v", filter.name, e, got.VerifyErr)
			}
		}
		for _, e := range []envelope{
			outgoing.via(strangerAddress, "other", "25"),
			outgoing.via(strangerAddress, "other", loginPort),
			outgoing.via(strangerAddress, "other", testbed.OutgoingPort),
			forgery.via(strangerAddress, "", loginPort),
			forgery.via(strangerAddress, "", testbed.OutgoingPort),
		} {
			if _, err := trySubmit(r.postfix.MailHost, e, "<refused@recipe.test>"); !testbed.IsRejection(err) {
				t.Errorf("with %s, %+v got %v, want a rejection", filter.name, e, err)
			}
		}
		r.postfix.WaitForEmptyQueue()
		r.checkAgentWarns("with " + filter.name) // strangers raise no warning
	}
}

// via returns a copy of e that a client submits to a port. The login may be empty.
func (e envelope) via(client, login, port string) envelope {
	e.client = client
	e.login = login
	e.port = port
	return e
}

// newMessageID returns a Message-ID that the lab has not used.
func (r *recipeLab) newMessageID() string {
	r.numMessages++
	return fmt.Sprintf("<%d@recipe.test>", r.numMessages)
}

// deliver submits a message, and returns it once the inbox has received and verified it.
func (r *recipeLab) deliver(e envelope) testbed.Message {
	r.Helper()
	return r.deliverTo(r.postfix.MailHost, e)
}

// deliverTo is like [recipeLab.deliver] for any mail server.
func (r *recipeLab) deliverTo(h *testbed.MailHost, e envelope) testbed.Message {
	r.Helper()
	id := r.newMessageID()
	if _, err := trySubmit(h, e, id); err != nil {
		r.Fatalf("submit %+v: %v", e, err)
	}
	return r.waitForVerdict(id)
}

// waitForVerdict waits until the inbox has received and verified a message, and returns it.
func (m *mailLab) waitForVerdict(id string) testbed.Message {
	m.Helper()
	if err := m.inbox.WaitFor(id); err != nil {
		m.Fatal(err)
	}
	message, _ := m.inbox.Lookup(id)
	message.VerifyErr = m.inbox.Verify(message.Text, strings.Join(testbed.HeaderValues(message.Text, "From"), " "))
	return message
}

// checkAgentWarns runs "authd agent check" with a PATH that lacks postconf. It must succeed, with one
// warning for each of the texts, and no other.
func (r *recipeLab) checkAgentWarns(when string, texts ...string) {
	r.Helper()
	out, err := r.postfix.Command("env", "PATH=/usr/bin:/bin", r.Binary, "agent", "check").CombinedOutput()
	got := strings.Join(strings.Fields(string(out)), " ")
	isRight := err == nil && strings.Count(got, "warning:") == len(texts) && strings.HasSuffix(got, "OK") == (len(texts) == 0)
	for _, text := range texts {
		isRight = isRight && strings.Contains(got, text)
	}
	if !isRight {
		r.Errorf("%s, agent check = %v, want success, and the warnings %q:\n%s", when, err, texts, out)
	}
}
