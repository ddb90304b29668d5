package console

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"authd/api"
)

// A domainPage is the data of the page for one domain.
type domainPage struct {
	api.Domain
	Details    api.DomainDetails
	Path       string
	Badge      badge
	Summary    string
	PoolPath   string // empty if the token may not see the pool
	Problems   []problemRow
	Keys       keyChart
	Rows       []recordRow
	Tenant     api.Tenant
	History    []eventRow
	Commands   []command
	WasChecked bool // the page answers a request for a DNS check
}

type recordRow struct {
	api.Record
	Badge badge
}

// A problemRow presents one problem of a domain.
type problemRow struct {
	Badge                  badge
	Message, Party, Remedy string
	Until                  string // the deadline of a problem that ends by itself
}

var (
	severityBadges = map[api.Severity]badge{
		api.SeverityBlocking: {"bad", "Stops mail"},
		api.SeverityWarning:  {"warn", "Warning"},
		api.SeverityTip:      {"off", "Tip"},
	}
	partyLabels = map[api.ResponsibleParty]string{
		api.ResponsibleCustomer: "Customer",
		api.ResponsibleOperator: "Operator",
		api.ResponsibleNone:     "Nobody",
	}
)

// problemRows returns a row for each distinct problem.
func (req *request) problemRows(problems []api.DomainProblem) (rows []problemRow) {
	for _, p := range problems {
		row := problemRow{severityBadges[p.Severity], p.Summary(), partyLabels[p.Responsible], p.Remedy, ""}
		if p.Responsible == api.ResponsibleNone && p.Until != nil {
			row.Until = formatDayWithTimeIfToday(req.now, *p.Until)
		}
		if !slices.Contains(rows, row) {
			rows = append(rows, row)
		}
	}
	return rows
}

func (req *request) serveDomain() error { return req.renderDomain(false) }

// redirectToDomain answers a browser that refreshes the result of a form.
func (req *request) redirectToDomain() error {
	return req.redirect("/domains/" + url.PathEscape(req.r.PathValue("domain")))
}

// serveDNSCheck checks the customer's DNS and shows the domain with the result.
func (req *request) serveDNSCheck() error {
	if _, err := req.VerifyDomain(req.ctx, req.r.PathValue("domain")); err != nil {
		return err
	}
	return req.renderDomain(true)
}

// These limit the events on a domain's page and on its history page.
const (
	maxRecentEvents  = 8
	maxHistoryEvents = 1000
)

func (req *request) renderDomain(wasChecked bool) error {
	details, err := req.GetDomainDetails(req.ctx, req.r.PathValue("domain"))
	if err != nil {
		return err
	}
	d := details.Domain
	tenant, err := req.GetTenant(req.ctx, d.Tenant)
	if err != nil {
		return err
	}
	canSign := d.State == api.DomainVerified && !tenant.Suspended
	p := domainPage{
		Domain:     d,
		Details:    details,
		Path:       "/domains/" + d.ID,
		Badge:      statusBadges[d.Status],
		Summary:    "Mail can be sent.",
		PoolPath:   req.poolPath(d.Pool),
		Problems:   req.problemRows(d.Problems),
		Keys:       newKeyChart(details.Keys, canSign, req.now),
		Tenant:     tenant,
		Commands:   domainCommands(d),
		WasChecked: wasChecked,
	}
	if !d.CanSend() {
		p.Summary = strings.TrimSpace("A problem stops mail. " + deletionNotice(&d, req.now))
	}
	for _, r := range d.Records {
		p.Rows = append(p.Rows, recordRow{r, recordBadge(&r)})
	}
	if p.History, _, err = req.domainHistory(d.ID, maxRecentEvents); err != nil {
		return err
	}
	return req.render("/domains", "domain", p)
}

// deletionNotice returns a sentence that says when d will be deleted, or "" if it will not.
func deletionNotice(d *api.Domain, now time.Time) string {
	switch {
	case d.DeleteAt == nil:
		return ""
	case d.State == api.DomainDeleting:
		return "You can restore the domain until " + formatDayWithTimeIfToday(now, *d.DeleteAt) + "."
	}
	return "Unless the records are added, the domain will be deleted " + formatOnDay(now, *d.DeleteAt) + "."
}

func ifElse(cond bool, yes, no string) string {
	if cond {
		return yes
	}
	return no
}

// A historyPage is the data of the page that lists a domain's retained events.
type historyPage struct {
	Name, Path string
	Events     []eventRow
	Complete   bool
}

func (req *request) serveDomainHistory() error {
	d, err := req.GetDomain(req.ctx, req.r.PathValue("domain"))
	if err != nil {
		return err
	}
	p := historyPage{Name: d.Name, Path: "/domains/" + d.ID}
	if p.Events, p.Complete, err = req.domainHistory(d.ID, maxHistoryEvents); err != nil {
		return err
	}
	return req.render("/domains", "history", p)
}

// domainHistory returns the latest events of a domain, newest first, and reports whether they reach
// back to its creation.
func (req *request) domainHistory(id string, limit int) (rows []eventRow, isComplete bool, err error) {
	page, err := req.ListLatestAuditEvents(req.ctx, api.AuditFilter{Domain: id}, 0, limit)
	if err != nil {
		return nil, false, err
	}
	names := req.loadTokenNotes()
	for _, e := range page.Items {
		rows = append(rows, newEventRow(req.now, e, names))
		isComplete = isComplete || e.Type == api.EventDomainAdded
	}
	return rows, isComplete, nil
}
