package cli

import (
	"strings"
	"testing"

	"authd/internal/apiserver/servertest"
)

// An unset shell variable must not widen the command to everyone's domains.
func TestDomainRestoreRejectsEmptyFilter(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	for _, flag := range []string{"--actor", "--tenant"} {
		out := run(ExitUsage, "domain", "restore", flag, "", "--within", "2h")
		if want := flag + " is empty"; !strings.Contains(out, want) {
			t.Errorf("authd domain restore with an empty %s printed %q, want %q in it", flag, out, want)
		}
	}
	run(ExitOK, "domain", "restore", "--actor", "4be0643f1d98573b", "--tenant", "acme")
	run(ExitOK, "domain", "restore", "--within", "2h")
}

func TestDomainRestoreRejectsNonPositiveWithin(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	for _, flag := range []string{"--within=0s", "--within=-1h"} {
		out := run(ExitUsage, "domain", "restore", "--tenant", "acme", flag)
		if want := "--within must be positive"; !strings.Contains(out, want) {
			t.Errorf("authd domain restore %s printed %q, want %q in it", flag, out, want)
		}
	}
}
