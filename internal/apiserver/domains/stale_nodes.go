package domains

import (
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

// warn adds a warning to the response if any machine may answer DNS queries without receiving
// changes, and reports whether it has. It ignores an unreachable node that is marked down.
func (f staleNodeFinder) warn(ctx context.Context) bool {
	var names []string
	for _, m := range f.memberStatus(ctx) {
		if _, down := f.replica.State().Nodes().MarkedDown(m.ID); !m.Healthy && (m.ServingDNS || !down && !m.Joining) {
			names = append(names, m.ID)
		}
		for _, issue := range m.Issues {
			switch issue.Code {
			case "duplicate_node":
				names = append(names, "the duplicate of "+issue.Subject)
			case "history_conflict":
				names = append(names, "a node with conflicting data")
			}
		}
	}
	if len(names) == 0 {
		return false
	}
	slices.Sort(names)
	req := request.FromContext(ctx)
	req.AddWarningHeader(strings.Join(req.Caller.RedactNodes(slices.Compact(names)), " and ") +
		" cannot receive changes, and may keep serving revoked keys until repaired or stopped" + req.Caller.RedactForTenant(". For the remedy, run: authd status"))
	return true
}
