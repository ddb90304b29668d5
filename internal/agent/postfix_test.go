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
		agent  = "smtpd_milters = inet:127.0.0.1:8891\n"
		filter = "content_filter = smtp:[127.0.0.1]:10024\n"
	)
	c := milterConfig{Listen: []string{"127.0.0.1:8891", "unix:/var/spool/postfix/authd/agent.sock", "[::1]:891"}}
	for _, tt := range []struct {
		mainCf, masterCf string
		want             string // in the warning or the error
	}{
		{filter + agent, "", "has a filter"},
		{filter + "non_" + agent, "", "has a filter"},
		{"smtpd_proxy_filter = 127.0.0.1:10024\n" + agent, "", "has a filter"},
		{agent, "smtp/inet/content_filter = spamassassin\n", "has a filter"},
		{agent, "192.0.2.25:smtp/inet/smtpd_proxy_filter = 127.0.0.1:10024\n", "has a filter"},
		{filter + "smtpd_milters = inet:localhost:8891,inet:localhost:8893\n", "", "has a filter"},
		{filter + "smtpd_milters = inet:localhost:8893 { inet:localhost:8891, default_action=accept }\n", "", "has a filter"},
		{filter + "smtpd_milters = {inet:[::1]:891}\n", "", "has a filter"},
		{filter + "smtpd_milters = unix:authd/agent.sock\n", "", "has a filter"},
		{filter + "smtpd_milters = local:/authd/agent.sock\n", "", "has a filter"},

		{agent, "", ""},
		{"content_filter =\n" + agent, "10587/inet/content_filter = \n10587/inet/smtpd_milter_maps = \n", ""},
		{filter + "smtpd_milters =\n", "10587/inet/" + agent, ""},
		{filter + "smtpd_milters = inet:127.0.0.1:8892\n", "", "never calls"},
		{filter + "smtpd_milters = inet:127.0.0.1:8910, inet:127.0.0.1:18891\n", "", "never calls"},
		{filter + "smtpd_milters = unix:other/agent.socket\n", "", "never calls"},
		{"", "", "never calls"},
		{"smtpd_milters =\nsmtpd_milter_maps =\n", "", "never calls"},
		{"smtpd_milter_maps = cidr:/etc/postfix/milters\n", "", ""},
		{"multi_instance_directories = /etc/postfix-out\n", "", ""},

		{agent + "smtpd_client_connection_count_limit = 0\n", "", "may defer incoming mail"},
		{agent, "smtp/inet/smtpd_client_connection_count_limit = 0\n", "may defer incoming mail"},
		{agent, "127.0.0.1:10025/inet/smtpd_client_connection_count_limit = 0\n", ""},
		{agent, "10025/inet/smtpd_client_connection_count_limit = 0\n10025/inet/smtpd_milters =\n", ""},
		{agent + "smtpd_client_connection_count_limit = 1000\n", "", ""},
	} {
		fakePostconf(t, fmt.Sprintf(`case $1 in -n*) printf %%s '%s' ;; -P*) printf %%s '%s' ;; esac`, tt.mainCf, tt.masterCf))
		got, err := c.checkPostfix(t.Context())
		if err != nil {
			got += err.Error()
		}
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("checkPostfix() found %q, want %q for:\n%s%s", got, tt.want, tt.mainCf, tt.masterCf)
		}
	}
}

func TestCheckPostfixIfPostconfFails(t *testing.T) {
	fakePostconf(t, "exit 1")
	c := milterConfig{Listen: []string{"127.0.0.1:8891"}}
	if got, err := c.checkPostfix(t.Context()); !strings.Contains(got, "cannot tell") || err != nil {
		t.Errorf("checkPostfix() = %q, %v, want a warning that it cannot tell", got, err)
	}
	if got, err := new(milterConfig).checkPostfix(t.Context()); got != "" || err != nil {
		t.Errorf("without a milter, checkPostfix() = %q, %v, want nothing", got, err)
	}
}
