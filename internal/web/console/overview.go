package console

import (
	"cmp"
	"net/url"
	"slices"

	"authd/api"
	"authd/api/english"
)

// An overviewPage is the data of the console's start page, which lists what needs attention, the
// most urgent first.
type overviewPage struct {
	Title          string
	Text           string
	Todo           []attentionItem
	MoreURL        string // the full list, or "" if Todo is complete
	NumDomains     int
	Counts         []filterLink
	Rotations      []rotationRow
	NumRunning     int
	Nodes          []nodeRow
	Leader         string
	RemainingSteps []api.Issue
	FirstSteps     *gettingStartedGuide // set only while the platform has no domains
}

// An attentionItem is a domain or an issue that needs attention.
type attentionItem struct {
	ID          string // of the element, which keeps the focus while other items come and go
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

// numRecentRotations is how many of the latest rotations the overview lists even if they have ended.
const numRecentRotations = 5

func (req *request) serveOverview() error {
	status, err := req.GetStatus(req.ctx)
	if err != nil {
		return err
	}
	p := overviewPage{
		Leader:     status.LeaderID,
		NumDomains: status.Domains.Total,
		Counts:     domainFilterLinks(nil, &status.Domains)[1:],
	}
	for _, f := range brokenDomainFilters {
		f.AllTenants = true
		f.NeedsAttention = true // or the customers who have left would fill the page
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
	if !status.VerificationDisabled { // a demo needs no reminders
		p.RemainingSteps = status.IssuesOf(api.IssueInfo)
	}
	for _, row := range nodeRows(&status) {
		row.PeerAddress = "" // shown only on the cluster page
		p.Nodes = append(p.Nodes, row)
	}
	issues, err := req.issueItems(&status)
	if err != nil {
		return err
	}
	// The cluster's issues affect all customers, so they come first among items of equal urgency.
	p.Todo = append(issues, p.Todo...)
	rotations, err := req.ListRotations(req.ctx)
	if err != nil {
		return err
	}
	for i, r := range rotations {
		if isInProgress(r) {
			p.NumRunning++
		}
		if isInProgress(r) || i < numRecentRotations {
			p.Rotations = append(p.Rotations, newRotationRow(r))
		}
	}
	slices.SortStableFunc(p.Todo, func(a, b attentionItem) int {
		return slices.Index(badgeClassesByUrgency, a.Badge.Class) - slices.Index(badgeClassesByUrgency, b.Badge.Class)
	})
	p.Title, p.Text = overviewHeadline(numDomains, len(p.Todo)-numDomains, p.MoreURL != "")
	if req.token.Role == "admin" && p.NumDomains == 0 {
		if p.FirstSteps, err = req.loadGettingStartedGuide(); err != nil {
			return err
		}
	}
	return req.render("/", "overview", p)
}

// badgeClassesByUrgency lists the CSS classes of badges, the most urgent first.
var badgeClassesByUrgency = []string{"bad", "warn", "wait"}

// overviewHeadline returns the heading and the summary of the overview page. n is the number of
// domains that need attention, and others that of the other issues. hasMore is set if there may be
// more than n such domains.
func overviewHeadline(n, others int, hasMore bool) (title, text string) {
	need := " need attention"
	if n+others == 1 {
		need = " needs attention"
	}
	switch {
	case n > 0 && others > 0:
		title = english.Count(n, "domain") + " and " + english.Count(others, "other issue") + need
	case n > 0:
		title = english.Count(n, "domain") + need
	case others > 0:
		title = english.Count(others, "issue") + need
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
		ID:          "domain-" + d.ID,
		Badge:       domainBadge(&d),
		Name:        d.Name,
		Path:        "/domains/" + d.ID,
		ActionLabel: "View",
		ActionURL:   "/domains/" + d.ID,
	}
	if d.Status == api.StatusNeedsCustomer {
		t.ActionLabel = "Add a setup link"
		t.ActionURL += "/setup-link"
		t.IsPost = true
	}
	t.Text = d.WorstProblem()
	return t
}

var issueBadges = map[api.IssueSeverity]badge{
	api.IssueCritical: {"bad", "Act now"},
	api.IssueWarning:  {"warn", "Act soon"},
}

// issueItems returns an item for each critical issue and warning, for a page that lists them.
func (req *request) issueItems(status *api.Status) (list []attentionItem, err error) {
	for _, issue := range status.IssuesOf(api.IssueCritical, api.IssueWarning) {
		path := issuePath(issue)
		if issue.Kind == api.IssueCompromisedKeys {
			if path, err = req.emergencyPath(path); err != nil {
				return nil, err
			}
		}
		item := attentionItem{
			ID:          string(issue.Kind) + "-" + url.PathEscape(issue.Subject),
			Badge:       issueBadges[issue.Severity],
			Name:        cmp.Or(issue.Subject, "Platform"),
			Path:        path,
			Text:        localizeTimes(req.now, issue.Message) + " " + issue.Remedy,
			ActionLabel: "View",
			ActionURL:   path,
		}
		if issue.Kind != api.IssueNoLeader {
			list = append(list, item)
			continue
		}
		// This issue waits before it wakes anyone, but the reader is awake. Little else can be
		// repaired until it is, so it comes first, and replaces the notice that other pages have.
		item.Badge = issueBadges[api.IssueCritical]
		item.Text = "This page may be out of date. " + item.Text
		list = slices.Insert(list, 0, item)
		req.frame.IsLeaderless = false
	}
	return list, nil
}

// emergencyPath returns the page of the emergency that is in progress, the list of rotations if there
// are several, or fallback if there is none.
func (req *request) emergencyPath(fallback string) (string, error) {
	list, err := req.ListRotations(req.ctx)
	list = slices.DeleteFunc(list, func(r api.Rotation) bool { return !r.Emergency || !isInProgress(r) })
	switch len(list) {
	case 0:
		return fallback, err
	case 1:
		return "/rotations/" + list[0].ID, nil
	}
	return "/rotations", nil
}

// isInProgress reports whether r still has keys to switch or to revoke.
func isInProgress(r api.Rotation) bool { return r.FinishedAt == nil || r.Revoking }

// issuePath returns the page that shows what an issue affects.
func issuePath(issue api.Issue) string {
	switch issue.Kind {
	case api.IssueCompromisedKeys:
		return "/domains?problem=key_compromised"
	case api.IssueRotationStalled:
		if issue.Subject == api.SubjectKeyBacklog {
			return "/domains?problem=key_delayed"
		}
		return "/domains?rotation_due=1"
	case api.IssueStolenKeyCopies:
		return "/domains?problem=stolen_key_published"
	case api.IssueManyDomainsFailing:
		if issue.Subject == api.SubjectSuspendedTenants {
			return "/domains?problem=tenant_suspended&status=needs_operator"
		}
		return "/domains?problem=dkim_failing"
	case api.IssueFallbackUnusable:
		return "/pools/" + url.PathEscape(issue.Subject)
	case api.IssueWebhookFailing:
		return "/webhooks#" + issue.Subject
	}
	return "/cluster"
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
