package console

import (
	"context"
	"fmt"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/internal/i18n"
)

// A clusterPage is the data of the page that shows the nodes, name servers and mail servers.
type clusterPage struct {
	Leader      string
	Title, Text string
	Rows        []nodeRow
	Todo        []attentionItem
	Zones       []zoneRow
	Secondaries []secondaryRow
	Servers     []mailServerRow
}

// A nodeRow is the table row for a node.
type nodeRow struct {
	api.Member
	DNSBadge, DataBadge badge
	Note                string
}

// maxNormalLagEntries is how many log entries a node may trail the newest one before it is shown as
// behind. Some entries are always in transit.
const maxNormalLagEntries = 100

func nodeRows(status *api.Status) (rows []nodeRow) {
	newest := status.AppliedIndex
	for _, n := range status.Nodes {
		newest = max(newest, n.AppliedIndex)
	}
	for _, n := range status.Nodes {
		row := nodeRow{Member: n, DNSBadge: badge{"good", "Serving"}, DataBadge: badge{"", "Up to date"}}
		if !n.ServesDNS {
			row.DNSBadge = badge{"bad", "Not serving"}
		}
		switch lag := newest - n.AppliedIndex; {
		case n.MarkedDown != nil:
			row.DNSBadge = badge{"off", "Marked down"}
			row.DataBadge = badge{"", "–"}
			row.Note = "Excluded from propagation checks: " + n.MarkedDown.Reason
		case n.Joining:
			row.DNSBadge = badge{"wait", "Joining"}
			row.DataBadge = badge{"wait", "Catching up"}
		case !n.Healthy && n.AppliedIndex == 0:
			row.DNSBadge = badge{"bad", "Unreachable"}
			row.DataBadge = badge{"", "Unknown"}
		case !n.Healthy:
			row.DataBadge = badge{"bad", "Fenced"}
		case lag > maxNormalLagEntries:
			row.DataBadge = badge{"warn", "Lagging"}
			row.Note = english.Count(int(lag), "change") + " behind"
		case status.LeaderID == "":
			row.DataBadge = badge{"", "Unknown"} // the unreachable nodes may have newer data
		}
		rows = append(rows, row)
	}
	return rows
}

// A mailServerRow is the table row for a mail server.
type mailServerRow struct {
	api.Signer
	Badge                badge
	LastRequest, Message string
}

// maxMailServerRows limits the mail servers on the cluster page.
const maxMailServerRows = 100

func newMailServerRow(s api.Signer, now time.Time) mailServerRow {
	row := mailServerRow{Signer: s, LastRequest: "Unknown"}
	if s.LastRequestAt != nil {
		row.LastRequest = capitalize(formatDayWithTimeIfToday(now, *s.LastRequestAt))
	}
	if s.SyncedAt != nil {
		row.Message = "Synced with key changes as of " + formatDayWithTimeIfToday(now, *s.SyncedAt) + "."
	}
	switch s.State {
	case api.SignerCurrent:
		row.Badge = badge{"good", "Current"}
	case api.SignerOnDemand:
		row.Badge = badge{"", "On demand"}
		row.Message = "Fetches keys as it needs them."
	case api.SignerBehind:
		row.Badge = badge{"warn", "Behind"}
	case api.SignerSilent:
		row.Badge = badge{"warn", "Silent"}
	}
	return row
}

// A secondaryRow is the table row for a secondary name server.
type secondaryRow struct {
	api.NameServer
	Badge   badge
	Message string
}

// newSecondaryRow returns the row for s. It describes the secondary's state, unless there is an
// issue about it.
func newSecondaryRow(s api.NameServer, issues []api.Issue) secondaryRow {
	row := secondaryRow{NameServer: s}
	switch s.State {
	case api.SecondaryPending:
		row.Badge = badge{"wait", "Pending"}
		row.Message = "Not serving all platform zones yet."
	case api.SecondaryDeleting:
		row.Badge = badge{"wait", "Deleting"}
		row.Message = "Keep it running until its NS records have expired from resolver caches."
	case api.SecondaryMarkedDown:
		row.Badge = badge{"off", "Marked down"}
		row.Message = "Excluded from propagation checks."
	default:
		row.Badge = badge{"good", "Serving"}
		row.Message = "Up to date."
		if len(s.Zones) == 0 {
			row.Badge = badge{"", "Unknown"}
			row.Message = "No leader has reported on it."
		}
	}
	for _, issue := range issues {
		if issue.Kind == api.IssueSecondaryBehind && issue.Subject == s.Name {
			row.Badge = issueBadges[issue.Severity]
			row.Message = issue.Message
		}
	}
	return row
}

type zoneRow struct {
	api.Zone
	Check *api.ParentDelegationCheck // nil if the parent zone was not checked
}

func (req *request) serveCluster() error {
	c, err := req.GetStatus(req.ctx)
	if err != nil {
		return err
	}
	p := clusterPage{Leader: c.LeaderID, Rows: nodeRows(&c)}
	if p.Todo, err = req.issueItems(&c); err != nil {
		return err
	}
	numServing, qualifier := 0, ""
	for _, n := range c.Nodes {
		if n.ServesDNS {
			numServing++
		} else if !n.Healthy && n.AppliedIndex == 0 {
			qualifier = "at least " // it did not respond, but may still answer DNS
		}
	}
	p.Text = fmt.Sprintf("DNS is served by %s%d of %s.", qualifier, numServing, english.Count(len(c.Nodes), "node"))
	p.Zones, err = req.zoneRows(false)
	if err != nil {
		return err
	}
	servers, err := req.ListNameservers(req.ctx)
	if err != nil {
		return err
	}
	for _, s := range servers {
		if s.IsSecondary {
			p.Secondaries = append(p.Secondaries, newSecondaryRow(s, c.Issues))
		}
	}
	for _, s := range c.Signers[:min(len(c.Signers), maxMailServerRows)] {
		p.Servers = append(p.Servers, newMailServerRow(s, req.now))
	}
	p.Title, _ = overviewHeadline(0, len(p.Todo), false)
	return req.render("/cluster", "cluster", p)
}

// zoneRows returns the platform zones. If checkParents is true, it also queries their parents' name
// servers.
func (req *request) zoneRows(checkParents bool) (rows []zoneRow, err error) {
	zones, err := req.ListZones(req.ctx)
	if err != nil {
		return nil, err
	}
	for _, z := range zones {
		row := zoneRow{Zone: z}
		if checkParents {
			ctx, cancel := context.WithTimeout(req.ctx, 10*time.Second)
			if check, err := req.CheckZoneDelegation(ctx, z.Zone); err == nil {
				row.Check = &check
			}
			cancel()
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// A zoneDelegationPage is the data of the page that shows the delegations of the platform zones.
type zoneDelegationPage struct{ Zones []zoneRow }

// serveZoneDelegation queries the name servers of the parent zones and shows the result.
func (req *request) serveZoneDelegation() error {
	zones, err := req.zoneRows(true)
	if err != nil {
		return err
	}
	return req.render("/cluster", "delegation", zoneDelegationPage{zones})
}

// Badge returns the badge that shows whether the zone's delegation is correct.
func (z zoneRow) Badge() badge {
	switch {
	case z.Check == nil:
	case z.Check.Status == "match":
		return badge{"good", "OK"}
	case z.Check.Status == "mismatch":
		return badge{"bad", "Mismatch"}
	}
	return badge{"wait", "Unknown"}
}

// Message returns the details of the delegation check.
func (z zoneRow) Message() string {
	if z.Check == nil {
		return "The parent zone’s name servers could not be queried."
	}
	if z.Check.Status == "unknown" {
		return i18n.ToSentence("the parent zone could not be queried: " + z.Check.Detail)
	}
	return i18n.ToSentence(z.Check.Detail)
}
