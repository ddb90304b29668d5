package mail

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/test/guidetest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

const mailServersDocPath = "../../../docs/how-to/mail-servers.md"

// filteringPostfixScript makes a Postfix receive mail for a postmaster, who reads it elsewhere, and
// take logins on port 587 too. It saves those settings in /etc/postfix/before.
const filteringPostfixScript = `cd /etc/postfix
chgrp postdrop /usr/sbin/postdrop; chmod g+s /usr/sbin/postdrop # as the package's install script does
printf '%s\n' 'postmaster: ` + testbed.Recipient + `' 'piped: "|/usr/sbin/sendmail -i ` + testbed.Recipient + `"' >aliases
postalias aliases
postconf myhostname=mx.platform.example mydestination=mx.platform.example alias_maps=hash:/etc/postfix/aliases
postconf -M 'submission/inet=587 inet n - n - - smtpd -o smtpd_client_restrictions=permit_sasl_authenticated,reject'
mkdir before; cp main.cf master.cf before`

// wayBackScript adds the service to which a filter that speaks SMTP hands its mail back.
const wayBackScript = `back=$(postconf -h inet_interfaces):10025
postconf -M "$back/inet=$back inet n - n - - smtpd -o content_filter= -o smtpd_proxy_filter= -o receive_override_options="
`

// forwarders are the ways in which a Postfix gets a stranger's message back from its own machine.
// Postfix is real, but its filters hand each message back unchanged.
var forwarders = []struct {
	name, script string
	mailbox      string // to which the stranger writes
	wantWarning  bool   // from "authd agent check"
}{
	{"a filter that calls sendmail", `postconf -P smtp/inet/content_filter=spam
postconf -M 'spam/unix=spam unix - n n - - pipe user=nobody argv=/usr/sbin/sendmail -oi -f ${sender} ${recipient}'`,
		"postmaster", true},
	{"a filter after the queue",
		wayBackScript + "postconf content_filter=smtp:$back receive_override_options=no_address_mappings",
		"postmaster", true},
	{"a filter before the queue", wayBackScript + "postconf -P smtp/inet/smtpd_proxy_filter=$back", "postmaster", true},
	{"a piped alias", "", "piped", false},
}

// forgedDomain belongs to the tenant acme.
const forgedDomain = "shop1.test"

// startForwardingLab starts a Postfix with the agent, and runs [filteringPostfixScript] there.
func startForwardingLab(l *testnet.Lab) *recipeLab {
	l.Helper()
	r := &recipeLab{mailLab: startMailLab(l, newMailCustomers(1)[:2], (*mailLab).startPostfixWithAgent)}
	r.postfix = r.senders[0]
	r.Run("ip", "addr", "add", strangerAddress+"/32", "dev", "lo")
	r.VerifyDomain(r.customers[1].domainID, api.DomainVerified)
	r.enableLogins(r.postfix)
	r.postfix.Shell(filteringPostfixScript)
	r.receive(r.send("acme", forgedDomain), forgedDomain)
	return r
}

// outgoingEnvelope returns the envelope of the application's mail.
func outgoingEnvelope() envelope {
	return envelope{from: "a@" + forgedDomain, mailFrom: "a@" + forgedDomain, to: []string{testbed.Recipient}}
}

// forgedEnvelope returns the envelope of a stranger who writes to recipient in a customer's name.
func forgedEnvelope(recipient string) envelope {
	return envelope{client: strangerAddress, from: "a@" + forgedDomain, mailFrom: "x@stranger.test", to: []string{recipient}}
}

// TestMilterSignsNoStrangerWithoutRecipe leaves the agent in main.cf, so that only the Received
// fields give a stranger away.
func TestMilterSignsNoStrangerWithoutRecipe(t *testing.T) {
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
	check := func(with string, h *testbed.MailHost, recipient string, applications ...string) {
		if got := r.deliverTo(h, forgedEnvelope(recipient)); len(got.KeyNames) > 0 {
			t.Errorf("with %s, a stranger's message is signed with %q", with, got.KeyNames)
		}
		for _, client := range applications {
			if got := r.deliverTo(h, outgoingEnvelope().via(client, "", "25")); got.VerifyErr != nil {
				t.Errorf("with %s, mail from the application at %s does not verify: %v", with, client, got.VerifyErr)
			}
		}
	}

	// A second Postfix signs nothing itself. It relays all mail to the first, from a trusted address.
	const privateClient = "10.0.0.7"
	r.Run("ip", "addr", "add", privateClient+"/32", "dev", "lo")
	second := testbed.StartMailHost(r.Cluster, "milter", "127.0.0.55")
	second.Shell(filteringPostfixScript + fmt.Sprintf(`
postconf smtpd_milters= non_smtpd_milters= myhostname=mx2.platform.example mydestination=mx2.platform.example
postconf relayhost=[%s] smtp_bind_address=%s mynetworks=127.0.0.0/8,%[2]s,%s`,
		r.postfix.Address, testbed.RemoteClient, privateClient))
	second.RestartPostfix()
	check("a second server", second, "postmaster@mx2.platform.example", "127.0.0.1", privateClient, testbed.RemoteClient)

	for _, f := range forwarders {
		r.postfix.Shell("cp /etc/postfix/before/* /etc/postfix\n" + f.script)
		r.postfix.RestartPostfix()
		check(f.name, r.postfix.MailHost, f.mailbox+"@mx.platform.example", "127.0.0.1", testbed.RemoteClient)
		r.postfix.WaitForEmptyQueue()
	}

	// Each forgery must have reached the milter from a trusted client, or the test would prove nothing.
	metrics, err := r.postfix.Command("curl", "-sf", metricsAddress+"/metrics").Output()
	want := fmt.Sprintf("authd_agent_messages_unsigned_total{reason=%q} %d\n", "forwarded", len(forwarders)+1)
	if err != nil || !strings.Contains(string(metrics), want) {
		t.Errorf("the agent's metrics are %s, %v, want %q", metrics, err, want)
	}
}

// TestPostfixWithFilterSignsNoStranger follows "If Postfix filters or forwards mail" of
// docs/how-to/mail-servers.md. The agent ignores Received fields, so that only the recipe protects it.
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
	r.checkFilterWarning("without a filter", false)

	for _, filter := range forwarders {
		t.Log("with", filter.name)
		r.postfix.Shell("cp /etc/postfix/before/* /etc/postfix\n" + filter.script)
		r.postfix.RestartPostfix()
		outgoing := outgoingEnvelope()
		forgery := forgedEnvelope(filter.mailbox + "@mx.platform.example")

		// The attack must work before the recipe, or its failure afterward would prove nothing.
		if got := r.deliver(forgery); got.VerifyErr != nil {
			t.Errorf("with %s, the forgery fails even without the recipe: %v", filter.name, got.VerifyErr)
		}
		r.checkFilterWarning("with "+filter.name, filter.wantWarning)

		port := r.followFilterRecipe()
		r.checkFilterWarning("after the recipe for "+filter.name, false)
		if got := r.deliver(forgery); len(got.KeyNames) > 0 {
			t.Errorf("with %s, a stranger's message is signed with %q", filter.name, got.KeyNames)
		}
		for _, e := range []envelope{
			outgoing.via("127.0.0.1", "", port),
			outgoing.via(testbed.RemoteClient, "", port),
			outgoing.via(strangerAddress, "acme", "587"),
		} {
			if got := r.deliver(e); got.VerifyErr != nil {
				t.Errorf("with %s, %+v does not verify: %v", filter.name, e, got.VerifyErr)
			}
		}
		for _, e := range []envelope{
			outgoing.via(strangerAddress, "other", "25"),
			outgoing.via(strangerAddress, "other", "587"),
			outgoing.via(strangerAddress, "other", port),
			forgery.via(strangerAddress, "", port),
		} {
			if _, err := trySubmit(r.postfix.MailHost, e, "<refused@recipe.test>"); !testbed.IsRejection(err) {
				t.Errorf("with %s, %+v got %v, want a rejection", filter.name, e, err)
			}
		}
		r.postfix.WaitForEmptyQueue()
	}

	r.postfix.Shell("cp /etc/postfix/before/* /etc/postfix; postconf content_filter=spam; rm /usr/sbin/postconf")
	r.checkFilterWarning("without Postfix", false)
}

// via returns a copy of e that a client submits to a port. The login may be empty.
func (e envelope) via(client, login, port string) envelope {
	e.client = client
	e.login = login
	e.port = port
	return e
}

// followFilterRecipe adds the guide's service to master.cf, and does what the sentences around it
// say. It returns the applications' port.
func (r *recipeLab) followFilterRecipe() (port string) {
	r.Helper()
	recipe := guidetest.ReplaceOnce(r.T, guidetest.Example(r.T, mailServersDocPath, "# /etc/postfix/master.cf"),
		"127.0.0.1", r.postfix.Address)
	r.postfix.Shell("cat >>/etc/postfix/master.cf <<'END'\n" + recipe + "END")

	lines := strings.Split(strings.TrimSpace(recipe), "\n")
	lastFive := strings.ReplaceAll(strings.Join(lines[len(lines)-5:], ""), "-o ", "587/inet/")
	section := guidetest.ReadSections(r.T, mailServersDocPath, "###")["If Postfix filters or forwards mail"]
	section = strings.Join(strings.Fields(section), " ")
	for sentence, command := range map[string]string{
		"leave the agent out of `smtpd_milters` and `non_smtpd_milters`": "postconf smtpd_milters= non_smtpd_milters=",
		"give the last five options to their services too":               "postconf -P " + lastFive,
		"Set `smtpd_sasl_auth_enable=yes` only for those services, and not in `main.cf`": "postconf -X smtpd_sasl_auth_enable\n" +
			"postconf -P 587/inet/smtpd_sasl_auth_enable=yes",
	} {
		if !strings.Contains(section, sentence) {
			r.Fatalf("%s no longer says %q", mailServersDocPath, sentence)
		}
		r.postfix.Shell(command)
	}
	r.postfix.RestartPostfix()
	return strings.Fields(lines[1])[0]
}

// deliver submits a message, and returns it once the inbox has received and verified it.
func (r *recipeLab) deliver(e envelope) testbed.Message {
	r.Helper()
	return r.deliverTo(r.postfix.MailHost, e)
}

// deliverTo is like [recipeLab.deliver] for any mail server.
func (r *recipeLab) deliverTo(h *testbed.MailHost, e envelope) testbed.Message {
	r.Helper()
	r.numMessages++
	id := fmt.Sprintf("<%d@recipe.test>", r.numMessages)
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

// checkFilterWarning runs "authd agent check", which must succeed, with a PATH that lacks postconf.
func (r *recipeLab) checkFilterWarning(when string, want bool) {
	r.Helper()
	out, err := r.postfix.Command("env", "PATH=/usr/bin:/bin", r.Binary, "agent", "check").CombinedOutput()
	words := strings.Fields(string(out))
	hasLink := slices.Contains(words, "docs/how-to/mail-servers.md#if-postfix-filters-or-forwards-mail")
	if err != nil || slices.Contains(words, "warning:") != want || hasLink != want {
		r.Errorf("%s, agent check = %v, want success, and a warning = %t:\n%s", when, err, want, out)
	}
}
