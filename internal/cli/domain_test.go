package cli

import (
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func TestPrintProblemsNamesCommonCauseOnce(t *testing.T) {
	var out strings.Builder
	printProblems(&out, []api.DomainProblem{
		{Severity: api.SeverityBlocking, Message: "Silent.", Record: "a.test"},
		{Severity: api.SeverityWarning, Message: "Silent."},
		{Severity: api.SeverityWarning, Message: "Silent.", Record: "b.test"},
		{Severity: api.SeverityWarning, Message: "Stolen.", Record: "a.test"},
		{Severity: api.SeverityWarning, Message: "Stolen.", Record: "b.test"},
	})
	const want = "\nblocking: Silent.\nwarning: a.test: Stolen.\nwarning: b.test: Stolen.\n"
	if got := out.String(); got != want {
		t.Errorf("printProblems printed %q, want %q", got, want)
	}
}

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
