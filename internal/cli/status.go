package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/api"
)

// statusCmd is `authd status`.
type statusCmd struct {
	clientFlags
	Compare bool `help:"Have all nodes compare their data now. They also do it every hour."`
}

func (statusCmd) Help() string {
	return `First comes what is wrong, the most urgent first, with what to do. Then come the nodes, and what is not urgent.
The console, GET /v1/wrong and the alerts have the same list.

A node that is not healthy did not answer within a second, or has left the cluster by itself. A node that is not serving does not answer
DNS.

The exit status is for monitoring: 0 if nothing is wrong, 3 if something is, and 1 if no node could be asked.

    authd status
`
}

// state is what the command found out.
type clusterStatus struct {
	Issues         []api.Issue           `json:"wrong"` // the most urgent first
	Cluster        api.Cluster           `json:"cluster"`
	KEK            api.KEKStatus         `json:"kek"`
	StorageVersion api.StorageVersion    `json:"storage_version"`
	Comparison     *api.ConsistencyCheck `json:"comparison,omitempty"`
}

func (c *statusCmd) Run(s *session) error {
	var st clusterStatus
	list, err := s.api.Issues(s.Ctx)
	if err != nil {
		return err
	}
	st.Issues = list.Items
	if st.Cluster, err = s.api.Cluster(s.Ctx); err != nil {
		return err
	}
	if st.KEK, err = s.api.KEK(s.Ctx); err != nil {
		return err
	}
	if st.StorageVersion, err = s.api.StorageVersion(s.Ctx); err != nil {
		return err
	}
	if c.Compare {
		compared, err := s.api.CheckConsistency(s.Ctx)
		if err != nil {
			return err
		}
		st.Comparison = &compared
	}
	if err := s.show(st, st.print); err != nil {
		return err
	}
	if n := len(st.urgent(api.UrgencyNow)) + len(st.urgent(api.UrgencySoon)); n > 0 || st.differs() {
		return partlyDone(plural(max(n, 1), "problem"))
	}
	return nil
}

// urgent is what is wrong, by how urgent it is.
func (st *clusterStatus) urgent(urgency string) (list []api.Issue) {
	for _, w := range st.Issues {
		if w.Urgency == urgency {
			list = append(list, w)
		}
	}
	return list
}

func (st *clusterStatus) differs() bool {
	return st.Comparison != nil && st.Comparison.Verdict != "agreed"
}

func (st *clusterStatus) print(w io.Writer) {
	now, soon := st.urgent(api.UrgencyNow), st.urgent(api.UrgencySoon)
	if len(now)+len(soon) == 0 && !st.differs() {
		fmt.Fprintln(w, "Nothing is wrong.")
	}
	printWrong(w, "Mail that worked fails, or will within a day:", now)
	printWrong(w, "Mail works. Look at this before it fails:", soon)
	if st.differs() {
		fmt.Fprintf(w, "It is not proven that all nodes have the same data (%s): docs/runbook.md says what to do.\n", st.Comparison.Verdict)
	}
	fmt.Fprintln(w)
	printNodes(w, &st.Cluster)
	for _, n := range st.Cluster.Nodes {
		if n.MarkedDown != nil {
			fmt.Fprintf(w, "Nothing waits for %s since %s: %s\n", n.ID, when(&n.MarkedDown.Since), n.MarkedDown.Reason)
		}
	}
	if st.Cluster.Epoch > 0 {
		fmt.Fprintf(w, "Epoch %d: the cluster was recovered from a single node. Disks from before are refused.\n", st.Cluster.Epoch)
	}
	down := slices.ContainsFunc(st.Cluster.Nodes, func(n api.Member) bool { return !n.Healthy && n.MarkedDown == nil }) // the version waits for it, which is no news
	if v := &st.StorageVersion; v.BlockedBy != "" && !down || v.Pinned || v.Next > v.StorageVersion {
		sayStorageVersion(w, v)
	}
	if kekMatters(&st.KEK) {
		fmt.Fprintln(w)
		printKEK(w, &st.KEK)
	}
	if c := st.Comparison; c != nil && c.Verdict == "agreed" {
		fmt.Fprintf(w, "All nodes have the same data, at index %d.\n", c.Index)
	}
	printWrong(w, "\nNot urgent:", st.urgent(api.UrgencyLater))
}

func printWrong(w io.Writer, title string, list []api.Issue) {
	if len(list) > 0 {
		fmt.Fprintln(w, title)
	}
	for _, one := range list {
		text := one.Message
		if one.Subject != "" && !strings.Contains(text, one.Subject) {
			text = one.Subject + ": " + text
		}
		fmt.Fprintf(w, "  %s %s\n", text, one.Remedy)
	}
}
