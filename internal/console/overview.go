package console

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

// An overviewPage is the data of the console's start page, which lists what needs attention, the
// most urgent first.
type overviewPage struct {
	Title            string
	Text             string
	Todo             []attentionItem
	MoreURL          string // the full list, or "" if Todo is complete
	NumDomains       int
	Counts           []filterLink
	Rotations        []rotationRow
	NumRunning       int
	Nodes            []nodeRow
	Leader           string
	LowUrgencyIssues []string             // messages of the issues with urgency "later"
	FirstSteps       *gettingStartedGuide // set only while the platform has no domains
	CanViewAudit     bool
}

// An attentionItem is a domain or an issue that needs attention.
type attentionItem struct {
	Badge       badge
	Name        string
	Path        string
	Text        string
	ActionLabel string // text of a link, or of a form's button if IsPost is set
	ActionURL   string
	IsPost      bool
}

// brokenDomainFilters selects the domains for which a person must act, except those that are being
// deleted or whose customer has yet to finish the setup.
var brokenDomainFilters = []api.DomainFilter{
	{State: api.DomainVerified, Status: api.StatusNeedsOperator},
	{State: api.DomainPending, Status: api.StatusNeedsOperator},
	{State: api.DomainLost},
	{State: api.DomainVerified, Status: api.StatusNeedsCustomer},
}

// maxOverviewDomains limits the domains that the overview lists for each filter.
const maxOverviewDomains = 10

func (req *request) serveOverview() error {
	if !req.canReadAll() {
		return req.render("", "error", errorPage{Title: "This token cannot use the console", Text: "You are signed in as " + req.frame.TokenDescription + ". Sign in with a token that has role admin, support or read."})
	}
	overview, err := req.Client.GetOverview(req.ctx)
	if err != nil {
		return err
	}
	p := overviewPage{
		NumDomains:   overview.Total,
		Counts:       domainFilterLinks(api.DomainFilter{}, &overview)[1:],
		CanViewAudit: req.canReadAll(),
	}
	for _, f := range brokenDomainFilters {
		list, err := req.ListDomainsPage(req.ctx, f, "", maxOverviewDomains)
		if err != nil {
			return err
		}
		for _, d := range list.Items {
			p.Todo = append(p.Todo, req.domainAttentionItem(d))
		}
		if list.NextCursor != "" && p.MoreURL == "" {
			p.MoreURL = urlWithQuery("/domains", url.Values{"state": {string(f.State)}, "status": {string(f.Status)}})
		}
	}
	numDomains := len(p.Todo)
	c, err := req.Client.GetCluster(req.ctx)
	if err != nil {
		return err
	}
	p.Leader = c.LeaderID
	issues, err := req.listIssues()
	if err != nil {
		return err
	}
	for _, issue := range issues {
		if issue.Urgency == api.UrgencyLater && !c.Settings.VerificationDisabled {
			// A cluster without verification is a demo, which needs no such reminders.
			p.LowUrgencyIssues = append(p.LowUrgencyIssues, issue.Message+" "+issue.Remedy)
		}
	}
	for _, n := range c.Nodes {
		row := newNodeRow(n, c)
		row.PeerAddress = "" // shown only on the cluster page
		p.Nodes = append(p.Nodes, row)
	}
	p.Todo = append(p.Todo, req.issueAttentionItems(issues)...)
	rotations, err := req.ListRotations(req.ctx)
	if err != nil {
		return err
	}
	for _, r := range rotations {
		if r.FinishedAt == nil {
			p.NumRunning++
		}
		if len(p.Rotations) < 5 {
			p.Rotations = append(p.Rotations, newRotationRow(r))
		}
	}
	slices.SortStableFunc(p.Todo, func(a, b attentionItem) int {
		return slices.Index(badgeClassesByUrgency, a.Badge.Class) - slices.Index(badgeClassesByUrgency, b.Badge.Class)
	})
	p.Title, p.Text = overviewHeadline(numDomains, len(p.Todo)-numDomains, p.MoreURL != "")
	if req.isAdmin() && overview.Total == 0 {
		if p.FirstSteps, err = req.loadGettingStartedGuide(); err != nil {
			return err
		}
	}
	return req.render("/", "overview", p)
}

// badgeClassesByUrgency lists the CSS classes of badges, the most urgent first.
var badgeClassesByUrgency = []string{"bad", "warn", "wait"}

// overviewHeadline returns the heading and the summary of the overview page, which lists n domains
// and others further items. hasMore is set if there may be more such domains.
func overviewHeadline(n, others int, hasMore bool) (title, text string) {
	text = "Sorted by urgency."
	need := func(n int) string { return ifElse(n == 1, " needs", " need") + " attention" }
	switch {
	case n > 0 && others > 0:
		title = i18n.FormatCount(n, "domain") + " and " + i18n.FormatCount(others, "other issue") + " need attention"
	case n > 0:
		title = i18n.FormatCount(n, "domain") + need(n)
	case others > 0:
		title = i18n.FormatCount(others, "issue") + need(others)
	default:
		title = "Nothing needs attention"
		text = "No issues were detected."
	}
	if hasMore && n > 0 {
		title = "At least " + title
	}
	return title, text
}

// domainAttentionItem returns the item that describes the problem of d and offers an action.
func (req *request) domainAttentionItem(d api.Domain) attentionItem {
	t := attentionItem{
		Badge:       statusBadges[d.Status],
		Name:        d.Name,
		Path:        "/domains/" + d.ID,
		ActionLabel: "View",
		ActionURL:   "/domains/" + d.ID,
	}
	if d.Status == api.StatusNeedsCustomer && req.canReadAll() {
		t.ActionLabel = "Add a setup link"
		t.ActionURL = t.ActionURL + "/setup-link"
		t.IsPost = true
	}
	t.Text = d.WorstProblem()
	return t
}

// A clusterPage is the data of the page that shows the nodes, name servers and mail servers.
type clusterPage struct {
	api.Cluster
	Title, Text string
	Rows        []nodeRow
	Todo        []attentionItem
	Zones       []zoneRow
	Secondaries []secondaryRow
	Servers     []mailServerRow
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
	}
	row.Badge, row.Message = issueBadgeAndMessage(issues, s.Name, row.Badge, row.Message)
	return row
}

type zoneRow struct {
	api.Zone
	Check *api.ParentDelegationCheck // nil if the parent zone was not checked
}

func (req *request) serveCluster() error {
	c, err := req.Client.GetCluster(req.ctx)
	if err != nil {
		return err
	}
	p := clusterPage{Cluster: c}
	numServing := 0
	for _, n := range c.Nodes {
		row := newNodeRow(n, c)
		p.Rows = append(p.Rows, row)
		if n.ServesDNS {
			numServing++
		}
	}
	p.Text = fmt.Sprintf("%d of %s %s serving DNS.", numServing, i18n.FormatCount(len(c.Nodes), "node"), ifElse(numServing == 1, "is", "are"))
	p.Zones, err = req.zoneRows(false)
	if err != nil {
		return err
	}
	issues, err := req.listIssues()
	if err != nil {
		return err
	}
	secondaries, err := req.Client.ListNameservers(req.ctx)
	if err != nil {
		return err
	}
	for _, s := range secondaries {
		if s.IsSecondary {
			p.Secondaries = append(p.Secondaries, newSecondaryRow(s, issues))
		}
	}
	for _, s := range c.Signers[:min(len(c.Signers), maxMailServerRows)] {
		p.Servers = append(p.Servers, newMailServerRow(s, req.now))
	}
	p.Todo = req.issueAttentionItems(issues)
	p.Title = ifElse(len(p.Todo) == 0, "No issues need attention", i18n.FormatCount(len(p.Todo), "issue")+ifElse(len(p.Todo) == 1, " needs", " need")+" attention")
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

// gettingStartedGuide is the data of the guide that a platform sees until it adds its first domain.
type gettingStartedGuide struct {
	Zones           []zoneRow
	NumSignerTokens int
}

func (req *request) loadGettingStartedGuide() (*gettingStartedGuide, error) {
	zones, err := req.zoneRows(false)
	if err != nil {
		return nil, err
	}
	s := &gettingStartedGuide{Zones: zones}
	for t, err := range req.ListTokens(req.ctx) {
		if err != nil {
			return nil, err
		}
		if t.Role == "signer" {
			s.NumSignerTokens++
		}
	}
	return s, nil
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
	if z.Check == nil {
		return badge{"wait", "Unknown"}
	}
	switch z.Check.Status {
	case "match":
		return badge{"good", "OK"}
	case "mismatch":
		return badge{"bad", "Mismatch"}
	}
	return badge{"wait", "Unknown"}
}

// Message returns the details of the delegation check.
func (z zoneRow) Message() string {
	if z.Check == nil {
		return "The parent zone’s name servers could not be queried."
	}
	return i18n.ToSentence(z.Check.Detail)
}
