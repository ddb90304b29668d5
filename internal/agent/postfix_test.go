package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// fakePostconf puts a script with that name into PATH. The tests in test/integration/mail use the
// real program.
func fakePostconf(t *testing.T, script string) {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "postconf"), []byte("#!/bin/sh\n"+script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
}

func TestCheckPostfix(t *testing.T) {
	const (
		defaults = "authorized_submit_users = static:anyone\nsmtpd_sasl_auth_enable = no\nsmtpd_milter_maps =\n" +
			"smtp/unix/command = smtp\nsmtp/inet/command = smtpd\n"
		agent = "smtpd_milters = inet:127.0.0.1:8891\n"
		guide = "10587/inet/command = smtpd -o a=b\n10587/inet/" + agent + "authorized_submit_users = root\n" +
			"smtp/inet/mynetworks = \nsmtp/inet/smtpd_sasl_auth_enable = no\n"
		submission = "587/inet/command = smtpd -o smtpd_client_restrictions=permit_mynetworks,reject\n"
	)
	c := postfixMilter{Listen: []string{"127.0.0.1:8891", "unix:/var/spool/postfix/authd/agent.sock", "[::1]:891"}}
	for settings, want := range map[string]string{
		agent:                                     "main.cf names",
		guide + "non_" + agent:                    "main.cf names",
		"smtpd_milters = {inet:[::1]:891}":        "main.cf names",
		"smtpd_milters = unix:authd/agent.sock":   "main.cf names",
		"smtpd_milters = local:/authd/agent.sock": "main.cf names",
		"smtpd_milters = inet:localhost:8893 { inet:localhost:8891, default_action=accept }": "main.cf names",

		guide:                                  "",
		guide + "smtpd_sasl_auth_enable = yes": "",
		guide + "smtp/inet/mynetworks = 192.0.2.40":                                "",
		guide + submission + "587/inet/" + agent:                                   "",
		guide + submission + "587/inet/smtpd_milters =":                            "",
		guide + submission:                                                         "587/inet does not call the agent, so the clients in mynetworks",
		guide + submission + "587/inet/mynetworks =\nsmtpd_sasl_auth_enable = yes": "587/inet does not call the agent, so clients that log in",
		guide + "smtp/inet/command = postscreen\nsmtpd/pass/command = smtpd":       "service smtpd/pass ",
		guide + "authorized_submit_users = static:anyone":                          "command sendmail",
		guide + "authorized_submit_users = !www-data, static:all":                  "command sendmail",

		"": "never calls",
		"smtpd_milters = inet:127.0.0.1:8910, inet:127.0.0.1:18891": "never calls",
		"smtpd_milters = unix:other/agent.socket":                   "never calls",
		"smtpd_milter_maps = cidr:/etc/postfix/milters":             "",
		"multi_instance_directories = /etc/postfix-out":             "",
	} {
		fakePostconf(t, fmt.Sprintf("printf %%s '%s'", defaults+settings))
		got := c.checkPostfix(t.Context())
		if want == "" && len(got) > 0 || want != "" && (len(got) != 1 || !strings.Contains(got[0], want)) {
			t.Errorf("checkPostfix() = %q, want %q for:\n%s", got, want, settings)
		}
	}
}

func TestCheckPostfixIfPostconfFails(t *testing.T) {
	fakePostconf(t, "exit 1")
	c := postfixMilter{Listen: []string{"127.0.0.1:8891"}}
	if got := c.checkPostfix(t.Context()); len(got) != 1 || !strings.Contains(got[0], "cannot tell") {
		t.Errorf("checkPostfix() = %q, want a warning that it cannot tell", got)
	}
	if got := new(postfixMilter).checkPostfix(t.Context()); got != nil {
		t.Errorf("without a milter, checkPostfix() = %q, want nothing", got)
	}
}
