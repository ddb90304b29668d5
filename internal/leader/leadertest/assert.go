package leadertest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"authd/cluster"
	"authd/zone/dnsdata"
)

const day = 24 * time.Hour

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func parseName(t testing.TB, text string) dnsdata.Name {
	t.Helper()
	n, err := dnsdata.ParseName(text)
	must(t, err)
	return n
}

// IssueKinds returns the kind and subject of each issue, separated by commas.
func IssueKinds(list []cluster.Issue) string {
	var parts []string
	for _, issue := range list {
		parts = append(parts, strings.TrimSpace(string(issue.Kind)+" "+issue.Subject))
	}
	return strings.Join(parts, ", ")
}

// FormatIssues returns the code and message of each issue, one per line.
func FormatIssues(list []cluster.Issue) (text string) {
	for _, issue := range list {
		text += fmt.Sprintf("%s: %s (%s)\n", issue.Kind, issue.Message, issue.Cause)
	}
	return text
}
