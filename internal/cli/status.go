package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/api"
)

// statusCmd implements "authd status".
type statusCmd struct {
	clientFlags
}

func (statusCmd) Help() string {
	return `Lists issues and their remedies, most urgent first, followed by the nodes, the mail servers and any
non-urgent notices. The console, GET /v1/issues and the alerts report the same issues.

An unhealthy node did not respond within one second, or has fenced itself from the cluster. A node
that is not serving does not answer DNS queries.

For monitoring, the exit status is 0 if there are no issues, 3 if there are, and 1 if no node is
reachable.

    authd status
`
}

// A clusterStatus is the output of "authd status".
type clusterStatus struct {
	Issues  []api.Issue `json:"issues"` // most urgent first
	Cluster api.Cluster `json:"cluster"`
}

func (c *statusCmd) Run(s *session) error {
	var st clusterStatus
	list, err := s.api.ListIssues(s.Ctx)
	if err != nil {
		return err
	}
	st.Issues = list.Items
	if st.Cluster, err = s.api.GetCluster(s.Ctx); err != nil {
		return err
	}
	if err := s.printTableOrJSON(st, st.printTable); err != nil {
		return err
	}
	if n := len(st.issuesWithUrgency(api.UrgencyNow)) + len(st.issuesWithUrgency(api.UrgencySoon)); n > 0 {
		return partialSuccessError(pluralize(max(n, 1), "issue"))
	}
	return nil
}

// issuesWithUrgency returns the issues that have the given urgency.
func (st *clusterStatus) issuesWithUrgency(urgency api.Urgency) (list []api.Issue) {
	for _, issue := range st.Issues {
		if issue.Urgency == urgency {
			list = append(list, issue)
		}
	}
	return list
}

func (st *clusterStatus) printTable(w io.Writer) {
	now := st.issuesWithUrgency(api.UrgencyNow)
	soon := st.issuesWithUrgency(api.UrgencySoon)
	if len(now)+len(soon) == 0 {
		fmt.Fprintln(w, "No issues found.")
	}
	printIssues(w, "Critical (mail is failing, or will fail within a day):", now)
	printIssues(w, "Warning:", soon)
	fmt.Fprintln(w)
	printNodes(w, &st.Cluster)
	for _, n := range st.Cluster.Nodes {
		if n.MarkedDown != nil {
			fmt.Fprintf(w, "%s has been marked down since %s, so changes do not wait for it. Reason: %s\n", n.ID, formatTime(&n.MarkedDown.Since), n.MarkedDown.Reason)
		}
	}
	if st.Cluster.RecoveryEpoch > 0 {
		fmt.Fprintf(w, "The cluster was recovered from a single node (epoch %d). "+
			"Nodes with data from before the recovery must be replaced.\n", st.Cluster.RecoveryEpoch)
	}
	// An unhealthy node always blocks the storage version, so that is not worth reporting.
	hasUnhealthyNode := slices.ContainsFunc(st.Cluster.Nodes, func(n api.Member) bool { return !n.Healthy && n.MarkedDown == nil })
	if v := &st.Cluster.StorageVersion; v.BlockedBy != "" && !hasUnhealthyNode || v.Pinned || v.MaxSupportedByAll > v.StorageVersion {
		printStorageVersionSummary(w, v)
	}
	if shouldShowKEKStatus(&st.Cluster.KEK) {
		fmt.Fprintln(w)
		printKEKStatus(w, &st.Cluster.KEK)
	}
	printSigners(w, st.Cluster.Signers)
	printIssues(w, "\nNot urgent:", st.issuesWithUrgency(api.UrgencyLater))
}

// maxSignersShown limits the mail servers in the table.
const maxSignersShown = 20

func printSigners(w io.Writer, list []api.Signer) {
	if len(list) == 0 {
		return
	}
	fmt.Fprintln(w)
	writeRow(w, "MAIL SERVER", "TOKEN", "STATE", "LAST REQUEST", "SYNCED")
	for _, s := range list[:min(len(list), maxSignersShown)] {
		token := s.TokenID
		if s.Tracked {
			token += " (tracked)"
		}
		writeRow(w, s.Name, token, s.State, formatTime(s.LastRequestAt), formatTime(s.SyncedAt))
	}
	if len(list) > maxSignersShown {
		fmt.Fprintf(w, "To list all %d mail servers, add -o json.\n", len(list))
	}
}

func printIssues(w io.Writer, title string, list []api.Issue) {
	if len(list) > 0 {
		fmt.Fprintln(w, title)
	}
	for _, issue := range list {
		text := issue.Message
		if issue.Subject != "" && !strings.Contains(text, issue.Subject) {
			text = issue.Subject + ": " + text
		}
		fmt.Fprintf(w, "  %s %s\n", text, issue.Remedy)
	}
}
