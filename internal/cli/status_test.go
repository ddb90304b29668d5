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
	const first = "about to):\n  node-1: A.\n    B.\nWarning:\n  C.\n    D.\n"
	const last = "\nUnfinished steps of the installation:\n  E.\n    F.\n"
	if got := formatStatus(api.Status{Issues: issues}); !strings.Contains(got, first) || !strings.HasSuffix(got, last) {
		t.Errorf("status = %q, want %q and then %q", got, first, last)
	}
	if got := formatStatus(api.Status{Issues: issues[2:]}); !strings.HasPrefix(got, "No issues found.\n") {
		t.Errorf("status with only a remaining step = %q, want no issues", got)
	}
}

func TestStatusCountsEveryEntry(t *testing.T) {
	warning, step := api.Issue{Severity: api.IssueWarning}, api.Issue{Severity: api.IssueInfo}
	for want, issues := range map[string][]api.Issue{
		"2 warnings, 2 unfinished steps": {warning, warning, step, step},
		"1 critical issue, 1 warning":    {{Severity: api.IssueCritical}, warning},
	} {
		if got := countIssues(&api.Status{Issues: issues}); got != want {
			t.Errorf("countIssues(%+v) = %q, want %q", issues, got, want)
		}
	}
}

func TestStatusSaysNotServingOnlyIfNodeSaidSo(t *testing.T) {
	for want, node := range map[string]api.Member{
		"yes no":     {Healthy: true},
		"no no":      {AppliedIndex: 7}, // it is fenced
		"no yes":     {AppliedIndex: 7, ServesDNS: true},
		"no unknown": {},
	} {
		got := strings.Join(strings.Fields(formatStatus(api.Status{Nodes: []api.Member{node}})), " ")
		if !strings.Contains(got, "non-voter "+want+" ") {
			t.Errorf("status with %+v = %q, want %q under HEALTHY and SERVING", node, got, want)
		}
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
