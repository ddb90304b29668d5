package cli

import (
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// openTerminal returns a terminal with the given width, and the file that reads what it shows.
func openTerminal(t *testing.T, width uint16) (terminal, screen *os.File) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	t.Cleanup(func() { screen.Close() })
	check(unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0))
	check(unix.IoctlSetWinsize(int(screen.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: width}))
	n, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
	check(err)
	terminal, err = os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	t.Cleanup(func() { terminal.Close() })
	return terminal, screen
}

// runInTerminal returns what authd prints to a terminal with the given width.
func runInTerminal(t *testing.T, width uint16, args []string) string {
	terminal, screen := openTerminal(t, width)
	go func() {
		Run(t.Context(), args, terminal, terminal, terminal)
		terminal.Close()
	}()
	text, _ := io.ReadAll(screen) // it ends with EIO once the terminal is closed
	return strings.ReplaceAll(string(text), "\r\n", "\n")
}

func TestOutputFitsTerminal(t *testing.T) {
	env := servertest.New(t)
	d := env.AddDomain("acme", "customer.example", api.ModeCNAME)
	startAPI(t, env)(ExitOK, "nameserver", "add", "backup1", "203.0.113.53", "--yes")
	server := httptest.NewServer(env.Handler)
	defer server.Close()
	t.Setenv("AUTHD_ADDR", server.URL)
	t.Setenv("COLUMNS", "")
	for line, wantWrapped := range map[string]bool{
		"domain show " + d.ID:                     true,
		"pool set default --spf mx":               true,
		"help domain add":                         true,
		"domain list":                             false,
		"domain show -o json " + d.ID:             false,
		"domain show --records zone " + d.ID:      false,
		"domain show --records route53 " + d.ID:   false,
		"record list p-dns.test":                  false,
		"nameserver show backup1 --software knot": false,
		"completion bash":                         false,
	} {
		var piped strings.Builder
		Run(t.Context(), strings.Fields(line), strings.NewReader(""), &piped, &piped)
		got := runInTerminal(t, 50, strings.Fields(line))
		if isWrapped := got != piped.String(); isWrapped != wantWrapped {
			t.Errorf("authd %s: wrapped = %t, want %t:\n%s", line, isWrapped, wantWrapped, got)
		}
	}
}

// A script must not wait for a check, because it would use up the tenant's queries.
func TestDomainAddChecksNameOnlyAtTerminal(t *testing.T) {
	env := servertest.New(t)
	env.SetDNSVerification(true)
	env.DNS.Zone = servertest.MustName("example") // it delegates no domain
	run := startAPI(t, env)
	server := httptest.NewServer(env.Handler)
	defer server.Close()
	const warning = "does not exist in DNS"
	add := []string{"domain", "add", "--tenant", "acme"}
	if out := runInTerminal(t, 200, append(add, "a.example", "--addr", server.URL)); !strings.Contains(out, warning) {
		t.Errorf("at a terminal, domain add printed %q, want %q", out, warning)
	}
	if out := run(ExitOK, append(add, "b.example")...); strings.Contains(out, warning) {
		t.Errorf("in a script, domain add printed %q, want no check", out)
	}
	var log strings.Builder
	inherited, _ := openTerminal(t, 200)
	status := Run(t.Context(), append(add, "c.example", "--addr", server.URL), inherited, &log, &log)
	if status != ExitOK || strings.Contains(log.String(), warning) {
		t.Errorf("with only its input from a terminal, domain add = %d %q, want no check", status, &log)
	}
}
