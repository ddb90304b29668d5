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

func TestPostfixWarning(t *testing.T) {
	const (
		agent  = "smtpd_milters = inet:127.0.0.1:8891\n"
		filter = "content_filter = smtp:[127.0.0.1]:10024\n"
	)
	c := milterConfig{Listen: []string{"127.0.0.1:8891", "unix:/var/spool/postfix/authd/agent.sock", "[::1]:891"}}
	for _, tt := range []struct {
		mainCf, masterCf string
		wantWarning      bool
	}{
		{filter + agent, "", true},
		{filter + "non_" + agent, "", true},
		{"smtpd_proxy_filter = 127.0.0.1:10024\n" + agent, "", true},
		{agent, "smtp/inet/content_filter = spamassassin\n", true},
		{agent, "192.0.2.25:smtp/inet/smtpd_proxy_filter = 127.0.0.1:10024\n", true},
		{filter + "smtpd_milters = inet:localhost:8891,inet:localhost:8893\n", "", true},
		{filter + "smtpd_milters = inet:localhost:8893 { inet:localhost:8891, default_action=accept }\n", "", true},
		{filter + "smtpd_milters = {inet:[::1]:891}\n", "", true},
		{filter + "smtpd_milters = unix:authd/agent.sock\n", "", true},
		{filter + "smtpd_milters = local:/authd/agent.sock\n", "", true},

		{agent, "", false},
		{"content_filter =\n" + agent, "10587/inet/content_filter = \n10587/inet/smtpd_milter_maps = \n", false},
		{filter + "smtpd_milters =\n", "10587/inet/" + agent, false},
		{filter + "smtpd_milters = inet:127.0.0.1:8892\n", "", false},
		{filter + "smtpd_milters = inet:127.0.0.1:8910, inet:127.0.0.1:18891\n", "", false},
		{filter + "smtpd_milters = unix:other/agent.socket\n", "", false},
	} {
		fakePostconf(t, fmt.Sprintf(`case $1 in -n*) printf %%s '%s' ;; -P*) printf %%s '%s' ;; esac`, tt.mainCf, tt.masterCf))
		got := c.postfixWarning(t.Context())
		if tt.wantWarning && !strings.Contains(got, "warning: Postfix has a filter") || !tt.wantWarning && got != "" {
			t.Errorf("postfixWarning() = %q, want a warning = %t for:\n%s%s", got, tt.wantWarning, tt.mainCf, tt.masterCf)
		}
	}
}

func TestPostfixWarningIfPostconfFails(t *testing.T) {
	fakePostconf(t, "exit 1")
	c := milterConfig{Listen: []string{"127.0.0.1:8891"}}
	if got := c.postfixWarning(t.Context()); !strings.Contains(got, "cannot tell") {
		t.Errorf("postfixWarning() = %q, want it to say that it cannot tell", got)
	}
	if got := new(milterConfig).postfixWarning(t.Context()); got != "" {
		t.Errorf("without a milter, postfixWarning() = %q, want none", got)
	}
}
