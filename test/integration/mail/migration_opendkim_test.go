package mail

import (
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"authd/test/guidetest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

const migrateDocPath = "../../../docs/how-to/migrate.md"

// TestMigrationBesideOpenDKIM follows steps 1 to 3 of docs/how-to/migrate.md on a mail server whose
// OpenDKIM has its customary port. The guide imports stark and oscorp, but not wayne, whose application
// therefore keeps port 25. The mail of all three must verify after each change.
func TestMigrationBesideOpenDKIM(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	m := startEmptyMailLab(l, []string{"stark", "oscorp", "wayne", "mailer"}, (*mailLab).startPostfixWithAgent)
	s := m.senders[0]
	m.CLI("pool", "set", "default", "--algorithms", "rsa") // the default, which the lab changes
	m.ServeCustomerZones(map[string]string{
		"stark.test.": "mk1._domainkey CNAME mk1.stark.dkim.mailer.test.\n" +
			"mk2._domainkey CNAME mk2.stark.dkim.mailer.test.\n",
		"mailer.test.": "mk1.stark.dkim TXT " + writeLegacyKey(m.Internet, "stark.private") + "\n",
		"oscorp.test.": "mk1._domainkey TXT " + writeLegacyKey(m.Internet, "oscorp.private") + "\n",
		"wayne.test.":  "mk1._domainkey TXT " + writeLegacyKey(m.Internet, "wayne.private") + "\n",
	})
	r := &recipeLab{mailLab: m, postfix: s}
	checkSignatures := func(when, port string, numSignatures int, domains ...string) {
		t.Helper()
		for _, domain := range domains {
			for _, client := range []string{"127.0.0.1", testbed.RemoteClient} {
				e := envelope{client: client, from: "a@" + domain, mailFrom: "b@" + domain, to: []string{testbed.Recipient}, port: port}
				want := slices.Repeat([]string{"mk1." + domain}, numSignatures)
				if got := r.deliver(e); got.VerifyErr != nil || !slices.Equal(got.KeyNames, want) {
					t.Errorf("%s, %+v is signed with %q (%v), want valid signatures with %q", when, e, got.KeyNames, got.VerifyErr, want)
				}
			}
		}
	}

	// These are the settings of many tutorials for OpenDKIM.
	opendkim := startLegacyOpenDKIM(s.MailHost, "stark", "oscorp", "wayne")
	s.Shell(freshPostfixScript + milterInMainCfScript("inet:127.0.0.1:8891") + "postconf milter_default_action=accept milter_protocol=2")
	s.RestartPostfix()
	checkSignatures("before the migration", "25", 1, "stark.test", "oscorp.test", "wayne.test")

	list := guidetest.Example(t, migrateDocPath, "tenant,domain,mode")
	list = strings.NewReplacer(".example", ".test", "/etc/opendkim/keys", l.Dir).Replace(list)
	m.CLI("domain", "import", l.WriteFile("import.csv", list), "--wait")

	// OpenDKIM signs with the same keys as the agent would, but must not be taken for it.
	setMilterSection(s.MailHost, guidetest.Example(t, mailServersDocPath, "[milter]"))
	out, err := s.Command(m.Binary, "agent", "check").CombinedOutput()
	if want := "listen 127.0.0.1:8891: the program at this address"; err == nil || !strings.Contains(string(out), want) {
		t.Errorf("at OpenDKIM's port, agent check = %v, want a failure with %q:\n%s", err, want, out)
	}

	if out, err := s.TryConnect("authd agent connect --close --yes"); err == nil || !strings.Contains(out, "agent check") {
		t.Errorf("at OpenDKIM's port, agent connect = %v, want a refusal:\n%s", err, out)
	}

	setMilterSection(s.MailHost, guidetest.Example(t, migrateDocPath, "[milter]"))
	s.Connect("authd agent connect")
	m.Eventually(testbed.Timeout, "the agent to have both keys", func() error {
		out, err := s.Command(m.Binary, "agent", "check").CombinedOutput()
		for _, key := range []string{"mk1._domainkey.stark.test", "mk1._domainkey.oscorp.test"} {
			if err != nil || !strings.Contains(string(out), key) {
				return fmt.Errorf("agent check = %v, want success and %s:\n%s", err, key, out)
			}
		}
		return nil
	})
	checkSignatures("before the applications move", "25", 1, "stark.test", "oscorp.test", "wayne.test")
	checkSignatures("after they have moved", testbed.OutgoingPort, 2, "stark.test", "oscorp.test")
	if _, err := r.trySend("", "wayne.test"); !testbed.IsDeferral(err) {
		t.Errorf("mail from a domain that is not imported got %v at the agent's port, want a deferral", err)
	}

	s.Connect("authd agent connect --close")
	const deferral = "has deferred 1 message for which no verified domain signs, last from wayne.test"
	opendkim.SignalAndWait(syscall.SIGKILL)
	s.Shell("postconf smtpd_milters=")
	r.checkAgentWarns("with a copy of OpenDKIM's address", deferral, "inet:127.0.0.1:8891, which is down")
	s.Shell(guidetest.Example(t, migrateDocPath, "non_smtpd_milters="))
	s.RestartPostfix()
	checkSignatures("without OpenDKIM", testbed.OutgoingPort, 1, "stark.test", "oscorp.test")
	r.checkAgentWarns("after the migration", deferral)
}

// startLegacyOpenDKIM starts an OpenDKIM at 127.0.0.1:8891. For each name, it signs the mail of
// NAME.test with the selector mk1, and the key in the lab's file NAME.private.
func startLegacyOpenDKIM(h *testbed.MailHost, names ...string) *testnet.Process {
	h.Helper()
	var keyTable, signingTable string
	for _, name := range names {
		keyTable += fmt.Sprintf("%[1]s %[1]s.test:mk1:%[2]s/%[1]s.private\n", name, h.Dir)
		signingTable += fmt.Sprintf("%[1]s.test %[1]s\n", name)
	}
	h.WriteHostFile("/etc/opendkim.keys", keyTable)
	h.WriteHostFile("/etc/opendkim.signing", signingTable)
	h.WriteHostFile("/etc/opendkim.conf", `Socket inet:8891@127.0.0.1
Mode s
Canonicalization relaxed/simple
OversignHeaders From
KeyTable /etc/opendkim.keys
SigningTable /etc/opendkim.signing
InternalHosts 127.0.0.1, 192.0.2.0/24
RequireSafeKeys no
`)
	p := h.Start("opendkim-"+strings.Join(names, "-"), h.Command("opendkim", "-f"))
	h.Eventually(testbed.Timeout, "OpenDKIM", func() error {
		c, err := net.Dial("tcp", "127.0.0.1:8891")
		if err != nil {
			return err
		}
		return c.Close()
	})
	return p
}

// setMilterSection replaces the last section of agent.toml, and restarts the agent.
func setMilterSection(h *testbed.MailHost, section string) {
	h.Helper()
	const path = "/etc/authd-dns-agent/agent.toml"
	config, err := os.ReadFile(h.Path(path))
	if err != nil {
		h.Fatal(err)
	}
	rest, _, _ := strings.Cut(string(config), "[milter]")
	h.WriteHostFile(path, rest+section)
	h.RestartAgent()
}
