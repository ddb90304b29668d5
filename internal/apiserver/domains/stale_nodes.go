package domains

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"authd/cluster"
	"authd/internal/apiserver/request"
)

// A staleNodeFinder finds the machines that a revocation does not reach.
type staleNodeFinder struct {
	replica      Replica
	memberStatus func(context.Context) []cluster.MemberStatus
}

// warn adds the result of describe to the response as a warning, and reports whether there is one.
func (f staleNodeFinder) warn(ctx context.Context) bool {
	text := f.describe(ctx)
	if text != "" {
		request.FromContext(ctx).AddWarningHeader(text)
	}
	return text != ""
}

// describe names the machines that may answer DNS queries without receiving changes, or returns ""
// if there are none. It ignores an unreachable node that is marked down.
func (f staleNodeFinder) describe(ctx context.Context) string {
	var names []string
	for _, m := range f.memberStatus(ctx) {
		if _, down := f.replica.State().Nodes().MarkedDown(m.ID); !m.Healthy && (m.ServingDNS || !down && !m.Joining) {
			names = append(names, m.ID)
		}
		for _, issue := range m.Issues {
			if issue.Code == "node_diverged" {
				names = append(names, cmp.Or(issue.Subject, m.ID))
			}
		}
	}
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), " and ") +
		" cannot receive changes, and may keep serving revoked keys until repaired or stopped. For the remedy, run: authd status"
}
