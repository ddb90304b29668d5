package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/api"
	"authd/api/english"
)

// statusCmd implements "authd status".
type statusCmd struct{ clientFlags }

func (statusCmd) Help() string {
	return `Lists issues and their remedies, most severe first, followed by the nodes and the mail servers.
The console and the alerts show the same issues.

An unhealthy node did not respond within one second, or has fenced itself from the cluster.
SERVING says whether a node answers DNS queries, which is unknown if it did not respond.

The exit status is 3 if there is a critical issue or a warning, and 1 if no node is reachable.

    authd status
`
}

func (c *statusCmd) Run(s *session) error {
	status, err := s.api.GetStatus(s.Ctx)
	if err != nil {
		return err
	}
	if err := s.printTableOrJSON(status, func(w io.Writer) { printStatus(w, &status) }); err != nil {
		return err
	}
	if len(status.IssuesOf(api.IssueCritical, api.IssueWarning)) > 0 {
		return partialSuccessError(countIssues(&status))
	}
	return nil
}

// backgroundStatus returns the cluster's status, from which commands other than "authd status" take
// warnings to add to their output. It returns an empty status if the output is JSON, or if the
// request fails, as it does with an application's token.
func (s *session) backgroundStatus() *api.Status {
	if !s.outputJSON {
		if status, err := s.api.GetStatus(s.Ctx); err == nil {
			return &status
		}
	}
	return new(api.Status)
}

// warnOf prints a warning for each of the cluster's issues for which matters returns true.
func (s *session) warnOf(issues []api.Issue, matters func(api.Issue) bool) {
	for _, i := range issues {
		if matters(i) {
			fmt.Fprintf(s.Stderr, "\nwarning: %s\n  For the remedy, run: authd status\n", i.Message)
		}
	}
}

// warnIfLeaderless prints a warning if the node has no leader, and so may lack changes.
func (s *session) warnIfLeaderless() {
	if s.outputJSON {
		return
	}
	if h, err := s.api.GetHealth(s.Ctx); err == nil && h.Node != "" && h.LeaderID == "" {
		fmt.Fprintf(s.Stderr, "\nwarning: %s knows no leader, so this may be out of date. Run: authd status\n", h.Node)
	}
}

// countIssues returns a summary of the issues and unfinished steps that [printStatus] lists, such
// as "2 warnings, 1 unfinished step".
func countIssues(s *api.Status) string {
	var counts []string
	add := func(severity api.IssueSeverity, noun string) {
		if n := len(s.IssuesOf(severity)); n > 0 {
			counts = append(counts, english.Count(n, noun))
		}
	}
	add(api.IssueCritical, "critical issue")
	add(api.IssueWarning, "warning")
	add(api.IssueInfo, "unfinished step")
	return strings.Join(counts, ", ")
}

func printStatus(w io.Writer, s *api.Status) {
	if len(s.IssuesOf(api.IssueCritical, api.IssueWarning)) == 0 {
		fmt.Fprintln(w, "No issues found.")
	}
	printIssues(w, "Critical (mail, DNS or revocation fails, or is about to):", s.IssuesOf(api.IssueCritical))
	printIssues(w, "Warning:", s.IssuesOf(api.IssueWarning))
	fmt.Fprintln(w)
	printNodes(w, s.Nodes)
	// An unhealthy node explains why a promotion or a storage version has to wait.
	allHealthy := !slices.ContainsFunc(s.Nodes, func(n api.Member) bool { return !n.Healthy && n.MarkedDown == nil })
	if voters := countVoters(s); allHealthy && voters >= 3 && voters == len(s.Nodes)-1 {
		fmt.Fprintln(w, "Nodes become voters in pairs. "+
			"Unless the non-voter is permanent, it is promoted when another node joins.")
	}
	if s.RecoveryEpoch > 0 {
		fmt.Fprintf(w, "The cluster was recovered from a single node (epoch %d). "+
			"Nodes with data from before the recovery must be replaced.\n", s.RecoveryEpoch)
	}
	v := &s.StorageVersion
	isBlocked := v.BlockedBy != "" && allHealthy
	if isBlocked || v.Pinned || v.MaxSupportedByAll > v.StorageVersion {
		printStorageVersionSummary(w, v)
	}
	if shouldShowKEKStatus(&s.KEK) {
		fmt.Fprintln(w)
		printKEKStatus(w, &s.KEK)
	}
	printSigners(w, s.Signers)
	printIssues(w, "\nUnfinished steps of the installation:", s.IssuesOf(api.IssueInfo))
}

func printIssues(w io.Writer, title string, list []api.Issue) {
	if len(list) > 0 {
		fmt.Fprintln(w, title)
	}
	for _, issue := range list {
		text := issue.Message
		if !strings.Contains(text, issue.Subject) {
			text = issue.Subject + ": " + text
		}
		fmt.Fprintf(w, "  %s\n    %s\n", text, issue.Remedy)
	}
}

func printNodes(w io.Writer, nodes []api.Member) {
	writeRow(w, "NODE", "ADDRESS", "ROLE", "HEALTHY", "SERVING", "APPLIED INDEX", "VERSION")
	for _, n := range nodes {
		role := "non-voter"
		if n.IsLeader && n.Healthy { // the others may not have noticed yet that the leader is down
			role = "leader"
		} else if n.IsVoter {
			role = "voter"
		}
		healthy := yesNo(n.Healthy)
		if n.Joining && !n.Healthy {
			healthy = "joining"
		}
		serving := yesNo(n.ServesDNS)
		if n.MarkedDown != nil {
			serving = "marked down"
		} else if !n.Healthy && n.AppliedIndex == 0 {
			serving = "unknown" // it did not respond, but may still answer DNS
		}
		writeRow(w, n.ID, n.PeerAddress, role, healthy, serving, n.AppliedIndex, n.SoftwareVersion)
	}
	for _, n := range nodes {
		if n.Withdrawn && n.Healthy && n.ServesDNS && n.MarkedDown == nil { // otherwise an issue says so
			fmt.Fprintf(w, "%s has failed recently. authd has withdrawn %s until it has worked for three minutes.\n",
				n.ID, strings.Join(n.WithdrawableAddresses, " and "))
		}
	}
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
		writeRow(w, s.Name, s.TokenID, s.State, formatTime(s.LastRequestAt), formatTime(s.SyncedAt))
	}
	if len(list) > maxSignersShown {
		fmt.Fprintf(w, "To list all %d mail servers, add -o json.\n", len(list))
	}
}
