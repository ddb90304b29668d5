package console

import (
	"cmp"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// This file presents nodes and operational issues.

type nodeRow struct {
	api.Member
	DNSBadge, DataBadge badge
	Note                string
}

// maxNormalLagEntries is how many log entries a node may trail the newest one before it is shown as
// behind. Some entries are always in transit.
const maxNormalLagEntries = 100

func newNodeRow(n api.Member, c api.Cluster) nodeRow {
	row := nodeRow{Member: n, DNSBadge: badge{"good", "Serving"}, DataBadge: badge{"", "Up to date"}}
	newest := c.AppliedIndex
	for _, other := range c.Nodes {
		newest = max(newest, other.AppliedIndex)
	}
	switch {
	case n.MarkedDown != nil:
		row.DNSBadge = badge{"off", "Marked down"}
		row.DataBadge = badge{"", "–"}
		row.Note = "Excluded from propagation checks: " + n.MarkedDown.Reason
	case n.Joining:
		row.DNSBadge = badge{"wait", "Joining"}
		row.DataBadge = badge{"wait", "Catching up"}
	case n.AppliedIndex == 0 && !n.Healthy:
		row.DNSBadge = badge{"bad", "Unreachable"}
		row.DataBadge = badge{"", "Unknown"}
	case !n.ServesDNS:
		row.DNSBadge = badge{"bad", "Not serving"}
	}
	if n.AppliedIndex > 0 && newest > n.AppliedIndex+maxNormalLagEntries {
		row.DataBadge = badge{"warn", "Lagging"}
		row.Note = i18n.FormatCount(int(newest-n.AppliedIndex), "change") + " behind"
	}
	return row
}

// urgencyBadges maps the urgency of an issue to its badge.
var urgencyBadges = map[api.Urgency]badge{api.UrgencyNow: {"bad", "Act now"}, api.UrgencySoon: {"warn", "Act soon"}, api.UrgencyLater: {"wait", "Not urgent"}}

// issueLinkPathPrefixes maps issue codes to the path of the page with details, to which the issue's
// subject is appended.
var issueLinkPathPrefixes = map[string]string{
	"emergency_rotation_stalled": "/rotations/", "rotation_paused": "/rotations/", "compromised_keys": "/domains/", "webhook_failing": "/webhooks#", "tenant_suspended": "/tenants/",
}

// listIssues returns the platform's issues, with times in the browser's time zone.
func (req *request) listIssues() ([]api.Issue, error) {
	list, err := req.Client.ListIssues(req.ctx)
	for i := range list.Items {
		list.Items[i].Message = localizeTimes(req.now, list.Items[i].Message)
	}
	return list.Items, err
}

// issueAttentionItems converts issues to items that need attention. It omits those with urgency
// "later".
func (req *request) issueAttentionItems(issues []api.Issue) (list []attentionItem) {
	for _, issue := range issues {
		if issue.Urgency != api.UrgencyLater {
			path := "/cluster"
			if prefix := issueLinkPathPrefixes[issue.Code]; prefix != "" && (issue.Code != "webhook_failing" || req.canReadAll()) {
				// Only tokens that can edit may see webhooks.
				path = strings.TrimSuffix(prefix+issue.Subject, "/")
			}
			list = append(list, attentionItem{Badge: urgencyBadges[issue.Urgency], Name: cmp.Or(issue.Subject, "Platform"), Path: path, Text: issue.Message + " " + issue.Remedy, ActionLabel: "View", ActionURL: path})
		}
	}
	return list
}

// issueBadgeAndMessage returns the badge and message of the first issue about subject, or the
// defaults if there is none.
func issueBadgeAndMessage(issues []api.Issue, subject string, defaultBadge badge, defaultText string) (badge, string) {
	for _, issue := range issues {
		if issue.Subject == subject && subject != "" {
			return urgencyBadges[issue.Urgency], issue.Message
		}
	}
	return defaultBadge, defaultText
}
