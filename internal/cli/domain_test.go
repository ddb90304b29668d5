package cli

import (
	"strings"
	"testing"

	"authd/api"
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
