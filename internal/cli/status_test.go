package cli

import (
	"strings"
	"testing"

	"authd/api"
)

func formatStatus(s api.Status) string {
	var b strings.Builder
	printStatus(&b, &s)
	return b.String()
}

func TestStatusGroupsIssuesBySeverity(t *testing.T) {
	issues := []api.Issue{
		{Severity: api.IssueCritical, Subject: "node-1", Message: "A.", Remedy: "B."},
		{Severity: api.IssueWarning, Message: "C.", Remedy: "D."},
		{Severity: api.IssueInfo, Message: "E.", Remedy: "F."},
	}
	const first, last = "about to):\n  node-1: A. B.\nWarning:\n  C. D.\n", "\nNot urgent:\n  E. F.\n"
	if got := formatStatus(api.Status{Issues: issues}); !strings.Contains(got, first) || !strings.HasSuffix(got, last) {
		t.Errorf("status = %q, want %q and then %q", got, first, last)
	}
	if got := formatStatus(api.Status{Issues: issues[2:]}); !strings.HasPrefix(got, "No issues found.\n") {
		t.Errorf("status with only a remaining step = %q, want no issues", got)
	}
}

func TestStatusExplainsPendingVoter(t *testing.T) {
	voter := api.Member{IsVoter: true, Healthy: true}
	for i, fourth := range []api.Member{{Healthy: true}, {}, voter} {
		got := formatStatus(api.Status{Nodes: []api.Member{voter, voter, voter, fourth}})
		if strings.Contains(got, "become voters in pairs") != (i == 0) {
			t.Errorf("status with %+v = %q, want the note only for a healthy non-voter", fourth, got)
		}
	}
}
