package e2e_test

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"net"
	"net/smtp"
	"strings"
)

// logsIn sends mail as clients who log in to Postfix (SMTP AUTH). They get the signatures of their own tenant alone, whatever is in From:.
func (m *mailLab) logsIn() {
	m.Helper()
	s := m.senders[0]
	s.shell("postconf smtpd_sasl_auth_enable=yes smtpd_sasl_type=dovecot smtpd_sasl_path=inet:" + m.startDovecot())
	s.restartPostfix()
	defer func() { s.login = "" }()
	one, above := m.customers[0], m.customers[1] // of the tenant acme. The other tenant's domain is below the second
	for _, c := range []struct{ login, from, signs string }{
		{"acme", one.from, one.domain}, {"other", m.team, m.team}, {"acme", m.team, above.domain}, {"other", one.from, ""}, {"nobody", one.from, ""},
	} {
		s.login = c.login
		err := s.says(c.from, func(err error) bool { return err == nil })
		if err == nil {
			err = s.inbox.arrives(s.sent[len(s.sent)-1])
		}
		if err != nil {
			m.Fatal(err)
		}
		signs := ""
		if r, _ := s.inbox.find(s.sent[len(s.sent)-1]); len(r.keys) > 0 {
			_, signs, _ = strings.Cut(r.keys[0], ".") // behind the selector
		}
		if signs != c.signs {
			m.Errorf("%s logs in, and sends as %s: %q signs, not %q", c.login, c.from, signs, c.signs)
		}
	}
}

// startDovecot plays a Dovecot that Postfix asks for each log-in, in version 1.1 of its protocol. Every password is right.
func (m *mailLab) startDovecot() (address string) {
	m.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go answerLogins(c)
		}
	}()
	return l.Addr().String()
}

func answerLogins(c net.Conn) {
	defer c.Close()
	fmt.Fprint(c, "VERSION\t1\t1\nMECH\tPLAIN\tplaintext\nSPID\t1\nCUID\t1\nDONE\n")
	for lines := bufio.NewScanner(c); lines.Scan(); {
		fields := strings.Split(lines.Text(), "\t")
		if fields[0] != "AUTH" {
			continue
		}
		_, text, _ := strings.Cut(lines.Text(), "resp=")
		login, _ := base64.StdEncoding.DecodeString(text) // Postfix has checked it
		fmt.Fprintf(c, "OK\t%s\tuser=%s\n", fields[1], strings.Split(string(login), "\x00")[1])
	}
}

// plainLogin logs a user in. That of the standard library wants TLS.
type plainLogin string

func (l plainLogin) Start(*smtp.ServerInfo) (string, []byte, error) {
	return "PLAIN", []byte("\x00" + string(l) + "\x00password"), nil
}

func (plainLogin) Next([]byte, bool) ([]byte, error) { return nil, nil }
