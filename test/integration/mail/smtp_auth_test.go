package mail

import (
	"bufio"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/test/guidetest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestMilterRejectsForgedSenders logs in to Postfix (SMTP AUTH) and tries pairs of From: and
// MAIL FROM. A receiver evaluates DMARC for whatever arrives, with pyspf and go-msgauth. The
// forgeries first go to a port without the milter, to show that they pass through SPF unless the
// milter stops them.
func TestMilterRejectsForgedSenders(t *testing.T) {
	testnet.RequirePrograms(t, "/usr/lib/python3/dist-packages/spf.py")
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	// The tenant acme has send.shop0.test (delegated) and shop1.test (CNAME mode). The tenant other
	// has team.shop1.test.
	m := startMailLab(l, newMailCustomers(1)[:2], (*mailLab).startPostfixWithAgent)
	for _, id := range []string{m.customers[0].domainID, m.customers[1].domainID, m.otherTenantSubdomainID} {
		m.VerifyDomain(id, api.DomainVerified)
	}
	s := m.senders[0]
	s.Shell(`echo 'trusted_logins = ["billing"]' >>/etc/authd-dns-agent/agent.toml`)
	s.RestartAgent()
	s.Shell("postconf -P smtp/inet/mynetworks=" + testbed.RemoteClient)
	m.enableLogins(s)
	bounceHost := func(domain string) string {
		for _, r := range m.GetDomain(1, domain).Records {
			if strings.Contains(r.Value, ".bounce.") {
				return strings.TrimSuffix(r.Name, ".")
			}
		}
		return "bounce." + domain
	}
	delegated := "b@" + bounceHost("send.shop0.test")
	cname := "b@" + bounceHost("shop1.test")
	nested := "b@" + bounceHost(m.otherTenantSubdomain)

	count := 0
	// send returns "rejected", "deferred", or the mechanisms by which the message passes DMARC. Without
	// a login, the message bypasses the milter.
	send := func(login, from, mailFrom string) string {
		count++
		id := fmt.Sprintf("<%d@forgery.test>", count)
		text := "From: " + from + "\r\nTo: " + testbed.Recipient +
			"\r\nMessage-ID: " + id + "\r\nSubject: Invoice\r\n\r\nPay here.\r\n"
		server := s.Address + ":25"
		if login != "" {
			server = s.Address + ":" + loginPort
		}
		err := testbed.Submit(testbed.RemoteClient, server, login, mailFrom, []byte(text))
		switch {
		case testbed.IsRejection(err):
			return "rejected"
		case testbed.IsDeferral(err):
			return "deferred"
		case err == nil:
			err = m.inbox.WaitFor(id)
		}
		if err != nil {
			return err.Error()
		}
		m.inbox.WaitUntilVerified()
		r, _ := m.inbox.Lookup(id)
		return fmt.Sprintf("spf=%t dkim=%t", m.passesAlignedSPF(r), r.VerifyErr == nil)
	}
	const (
		both    = "spf=true dkim=true"
		onlySPF = "spf=true dkim=false"
	)
	for login, domain := range map[string]string{"acme": "send.shop0.test", "other": m.otherTenantSubdomain} {
		m.Eventually(testbed.Timeout, "signed mail from "+domain, func() error {
			if got := send(login, "a@"+domain, "b@"+bounceHost(domain)); got != both {
				return errors.New(got)
			}
			return nil
		})
	}
	type attempt struct{ login, from, mailFrom, want string }
	checkAttempts := func(attempts []attempt) {
		for _, a := range attempts {
			if got := send(a.login, a.from, a.mailFrom); got != a.want {
				t.Errorf("login %s, From: %q, MAIL FROM <%s>: got %s, want %s",
					a.login, a.from, a.mailFrom, got, a.want)
			}
		}
	}
	checkAttempts([]attempt{
		{"", "ceo@news.shop0.test", delegated, onlySPF},
		{"billing", "ceo@news.shop0.test", delegated, "deferred"},
		{"billing", "ceo@shop1.test", nested, both},

		{"acme", "ceo@shop0.test", delegated, both},
		{"acme", "ceo@news.shop0.test", delegated, "rejected"},
		{"acme", "ceo@shop1.test", cname, both},
		{"acme", "ceo@shop1.test", "", "spf=false dkim=true"},

		{"other", "ceo@stranger.test", nested, "rejected"},
		{"other", "ceo@stranger.test", "", "rejected"},
		{"nobody", "ceo@stranger.test", "b@stranger.test", "rejected"},
		{"other", "ceo@news.shop0.test", delegated, "rejected"},
		{"other", "ceo@shop0.test", delegated, "rejected"},
		{"other", "ceo@shop0.test", "", "rejected"},
		{"nobody", "ceo@shop1.test", cname, "rejected"},
		{"other", "ceo@shop1.test", nested, "rejected"},
		{"acme", "ceo@" + m.otherTenantSubdomain, cname, "rejected"},
		{"other", "ceo@p-dns.test", nested, "rejected"},
		{"other", "ceo@" + m.otherTenantSubdomain, delegated, "rejected"},
		{"other", "ceo@" + m.otherTenantSubdomain, strings.ToUpper(delegated) + ".", "rejected"},
		{"other", "ceo@" + m.otherTenantSubdomain, "@stranger.test:" + delegated, "rejected"},
		{"other", "ceo@" + m.otherTenantSubdomain, `"` + delegated + `"`, "rejected"},
		{"other", "ceo@" + m.otherTenantSubdomain, strings.Replace(delegated, "@", "%", 1), "rejected"},
		{"other", "ceo@SHOP1.test.", nested, "rejected"},
		{"other", "ceo@ｓhop1。test", nested, "rejected"},
		{"other", `"a@stranger.test"@shop1.test`, nested, "rejected"},
		{"other", "<@stranger.test:ceo@shop1.test>", nested, "rejected"},
		{"other", "a@" + m.otherTenantSubdomain + ", ceo@shop1.test", nested, "rejected"},
		{"other", "Board: ceo@shop1.test;", nested, "rejected"},
		{"other", "ceo@shop1.test <a@" + m.otherTenantSubdomain + ">", nested, "rejected"},
		{"other", "a@" + m.otherTenantSubdomain + "\r\nFrom : ceo@shop1.test", nested, "rejected"},
	})

	// All tenants share the fallback domain, but not their addresses there.
	m.CLI("tenant", "add", "new")
	m.CLI("pool", "set", "default", "--fallback-address", "via-{tenant}@shop1.test")
	m.WaitForReplication(1, 2, 3)
	_, fallbackBounceHost, _ := strings.Cut(cname, "@")
	checkAttempts([]attempt{
		{"new", "via-new@shop1.test", "via-new+1@" + fallbackBounceHost, both},
		{"new", "via-new@shop1.test", "via-other@shop1.test", "rejected"},
		{"new", "via-new@shop1.test", `"Via-Other+1"@` + fallbackBounceHost, "rejected"},
	})

	// A suspended tenant sends nothing, although the milter has its key.
	m.Request(1, "PATCH", "/v1/tenants/other?wait=propagated", map[string]any{"suspended": true}, nil)
	checkAttempts([]attempt{{"other", "ceo@" + m.otherTenantSubdomain, nested, "rejected"}})
	m.Request(1, "PATCH", "/v1/tenants/other?wait=propagated", map[string]any{"suspended": false}, nil)
	m.Eventually(testbed.Timeout, "signed mail after the suspension", func() error {
		if got := send("other", "ceo@"+m.otherTenantSubdomain, nested); got != both {
			return errors.New(got)
		}
		return nil
	})

	// A removed domain no longer signs, but its SPF record is still served.
	m.Request(1, "DELETE", "/v1/domains/send.shop0.test?wait=propagated", nil, nil)
	checkAttempts([]attempt{
		{"", "ceo@news.shop0.test", delegated, onlySPF},
		{"other", "ceo@news.shop0.test", delegated, "rejected"},
		{"billing", "ceo@shop0.test", delegated, "deferred"},
		{"acme", "ceo@shop0.test", delegated, "deferred"},
	})

	// A deleted tenant's login stays rejected.
	m.Request(1, "DELETE", "/v1/tenants/new?wait=propagated", nil, nil)
	checkAttempts([]attempt{{"new", "via-new@shop1.test", "", "rejected"}})

	m.KillAll(1, 2, 3)
	checkAttempts([]attempt{
		{"other", "ceo@shop1.test", cname, "deferred"},
		{"other", "ceo@stranger.test", nested, "deferred"},
	})
}

// poolSPFAddress is authorized by the SPF record of the lab's pool. SPF is evaluated as if all mail
// came from it.
const poolSPFAddress = "198.51.100.0"

// passesAlignedSPF reports whether r passes DMARC through SPF, with relaxed alignment.
func (m *mailLab) passesAlignedSPF(r testbed.Message) bool {
	m.Helper()
	organization := func(address string) string {
		domain := strings.ToLower(address[strings.LastIndex(address, "@")+1:])
		org, _ := publicsuffix.EffectiveTLDPlusOne(strings.TrimRight(domain, ".>;")) // "" aligns with no domain
		return org
	}
	org := organization(r.MailFrom)
	if org == "" || !slices.ContainsFunc(testbed.HeaderValues(r.Text,
		"From"), func(from string) bool { return organization(from) == org }) {
		return false
	}
	return testbed.CheckSPF(m.T, poolSPFAddress, r.MailFrom) == "pass"
}

// enableLogins makes the Postfix of s accept every login, adds a service for logins, and connects that
// as the guide says.
func (m *mailLab) enableLogins(s *mailSender) {
	m.Helper()
	s.Shell(m.saslScript() + "postconf smtpd_sasl_auth_enable=yes\n" + loginServiceScript)
	s.Connect(guidetest.Example(m.T, mailServersDocPath, "--logins"))
}

// loginServiceScript adds a service with the restrictions that Debian's master.cf suggests for submission.
const loginServiceScript = "postconf -M '" + loginPort + "/inet=" + loginPort + " inet n - y - - smtpd " +
	"-o smtpd_relay_restrictions= -o smtpd_recipient_restrictions=permit_sasl_authenticated,reject'\n"

// saslScript starts a SASL server that accepts every login, and returns the command that makes Postfix
// use it.
func (m *mailLab) saslScript() string {
	return "postconf smtpd_sasl_type=dovecot smtpd_sasl_path=inet:" + m.startFakeDovecot() + "\n"
}

// startFakeDovecot starts a SASL server for Postfix that speaks version 1.1 of Dovecot's
// authentication protocol and accepts every password. It returns the server's address.
func (m *mailLab) startFakeDovecot() (address string) {
	m.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() { ln.Close() })
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go serveDovecotAuth(c)
		}
	}()
	return ln.Addr().String()
}

func serveDovecotAuth(c net.Conn) {
	defer c.Close()
	fmt.Fprint(c, "VERSION\t1\t1\nMECH\tPLAIN\tplaintext\nSPID\t1\nCUID\t1\nDONE\n")
	for lines := bufio.NewScanner(c); lines.Scan(); {
		fields := strings.Split(lines.Text(), "\t")
		if fields[0] != "AUTH" {
			continue
		}
		_, text, _ := strings.Cut(lines.Text(), "resp=")
		login, _ := base64.StdEncoding.DecodeString(text) // Postfix has validated the encoding
		fmt.Fprintf(c, "OK\t%s\tuser=%s\n", fields[1], strings.Split(string(login), "\x00")[1])
	}
}
