package console

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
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
	Problems   []problemRow
	Keys       keyChart
	Rows       []recordRow
	Tenant     api.Tenant
	History    []eventRow
	Commands   []command
	Issues     []string // the platform's issues that can affect the domain
	WasChecked bool     // the user has just requested a DNS check
}

// FirstFromName returns the first From domain that is no wildcard, or else the domain's own name.
func (p domainPage) FirstFromName() string {
	for _, name := range p.FromDomains {
		if !strings.HasPrefix(name, "*.") {
			return name
		}
	}
	return p.Name
}

// HasDNSChecks reports whether the domain has been verified by a check of the customer's DNS. It is
// false if verification is turned off, as in the demo.
func (p domainPage) HasDNSChecks() bool {
	return p.VerifiedAt != nil && !p.HasProblem(api.ProblemVerificationDisabled)
}

type recordRow struct {
	api.Record
	Badge badge
}

// A problemRow presents one problem of a domain.
type problemRow struct {
	Badge                  badge
	Message, Party, Remedy string
	Command                string
	When                   string // follows Party, if the problem has a deadline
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
		row := problemRow{severityBadges[p.Severity], p.Summary(), partyLabels[p.Responsible], p.Remedy, p.Command, ""}
		switch {
		case p.Responsible != api.ResponsibleNone || p.Until == nil:
		case p.Code == api.ProblemDomainDeleting: // waiting does not bring the mail back
			row.Party = partyLabels[api.ResponsibleOperator]
			row.When = "before " + formatDayWithTimeIfToday(req.now, *p.Until) + ", if the domain should send again"
		default:
			row.When = "until " + formatDayWithTimeIfToday(req.now, *p.Until)
		}
		if !slices.Contains(rows, row) {
			rows = append(rows, row)
		}
	}
	return rows
}

// checkDNS checks the customer's DNS, and redirects to the domain's page.
func (req *request) checkDNS() error {
	domain := req.r.PathValue("domain")
	if _, err := req.VerifyDomain(req.ctx, domain); err != nil {
		return err
	}
	return req.redirect(fmt.Sprintf("/domains/%s?checked=%d", url.PathEscape(domain), req.h.config.Now().Unix()))
}

// wasJustChecked reports whether [request.checkDNS] has redirected to this page within the last
// minute. The time is in the URL, and must be tested because an open tab or the browser's history
// can load that URL much later.
func (req *request) wasJustChecked() bool {
	checkedAt, _ := strconv.ParseInt(req.r.FormValue("checked"), 10, 64) // a damaged time is long ago
	return req.now.Sub(time.Unix(checkedAt, 0)).Abs() < time.Minute      // the nodes' clocks may differ
}

// These limit the events on a domain's page and on its history page.
const (
	maxRecentEvents  = 8
	maxHistoryEvents = 1000
)

func (req *request) serveDomain() error {
	details, err := req.GetDomainDetails(req.ctx, req.r.PathValue("domain"), api.WithAge())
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
		Badge:      domainBadge(&d),
		Summary:    mailSummary(&d, req.now),
		Problems:   req.problemRows(d.Problems),
		Keys:       newKeyChart(details.Keys, canSign, req.now),
		Tenant:     tenant,
		Commands:   domainCommands(d),
		WasChecked: req.wasJustChecked(),
	}
	status, err := req.GetStatus(req.ctx)
	if err != nil {
		return err
	}
	for _, i := range status.Issues {
		if status.AffectsDomains(i) {
			p.Issues = append(p.Issues, localizeTimes(req.now, i.Message))
		}
	}
	for _, r := range d.Records {
		p.Rows = append(p.Rows, recordRow{r, recordBadge(&r)})
	}
	if p.History, _, err = req.domainHistory(d.ID, maxRecentEvents); err != nil {
		return err
	}
	return req.render("/domains", "domain", p)
}

// mailSummary says what becomes of the mail of d.
func mailSummary(d *api.Domain, now time.Time) string {
	switch {
	case !d.CanSend:
		return strings.TrimSpace("A problem stops mail. " + deletionNotice(d, now))
	case d.MailDoubt == api.DoubtRecord:
		return "Mail may fail: a record looks broken, and awaits its second check."
	case d.MailDoubt != "":
		return "Mail may fail until the problems below have ended."
	case !d.CanSendFromAll():
		return "Mail can be sent, but not from all From domains."
	}
	return "Mail can be sent."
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
	for _, e := range page.Items {
		rows = append(rows, newEventRow(req.now, e, page.TokenNotes))
		isComplete = isComplete || e.Type == api.EventDomainAdded
	}
	return rows, isComplete, nil
}

// A command is a command line that changes the object on a page. Staff paste it into a shell, so it
// contains only IDs, never free text.
type command struct{ Purpose, Line string }

// domainCommands returns the commands that apply to d. They use its ID, because several tenants may
// have added the same name.
func domainCommands(d api.Domain) []command {
	if d.State == api.DomainDeleting {
		return []command{{"Restore the domain", "authd domain restore " + d.ID}}
	}
	return []command{
		{"Rotate the key", "authd domain rotate " + d.ID},
		{"Replace a stolen key", fmt.Sprintf("authd rotation start-emergency %s --reason TEXT", d.ID)},
		{"Delete the domain", "authd domain delete " + d.ID},
	}
}

func tenantCommands(t api.Tenant) []command {
	if t.Suspended {
		return []command{{"Resume the tenant", fmt.Sprintf("authd tenant set %s --no-suspended", t.ID)}}
	}
	return []command{
		{"Add a domain", "authd domain add DOMAIN --tenant " + t.ID},
		{"Suspend the tenant", fmt.Sprintf("authd tenant set %s --suspended", t.ID)},
	}
}

// A keyChart shows the current stage of each key as a bar along a time axis.
type keyChart struct {
	Rows     []keyRow
	Ticks    []axisTick
	TodayX   string // position of today's line, such as "51.2%"
	From, To time.Time
}

type keyRow struct {
	api.KeyDetails
	Badge    badge
	X, Width string // of the bar
	NextStep string
}

type axisTick struct{ X, Text string }

// maxChartMonths is how many whole months the chart can show on each side of today.
const maxChartMonths = 4

// newKeyChart lays out a domain's keys. canSign reports whether its active keys are really in use,
// which they are not while it is pending or suspended.
func newKeyChart(keys []api.KeyDetails, canSign bool, now time.Time) keyChart {
	month := func(n int) time.Time {
		return time.Date(now.Year(), now.Month()+time.Month(n), 1, 0, 0, 0, 0, now.Location())
	}
	first, last := 0, 0
	for _, k := range keys {
		for first > -maxChartMonths && k.Since.Before(month(first)) {
			first--
		}
		for last < maxChartMonths && k.Until != nil && k.Until.After(month(last+1)) {
			last++
		}
	}
	c := keyChart{From: month(first), To: month(last + 1)}
	c.TodayX = formatPercent(c.position(now))
	for n := first; n <= last; n++ {
		c.Ticks = append(c.Ticks, axisTick{formatPercent(c.position(month(n))), month(n).Format("Jan")})
	}
	for _, k := range keys {
		c.Rows = append(c.Rows, c.newRow(k, canSign, now))
	}
	return c
}

func (c *keyChart) newRow(k api.KeyDetails, canSign bool, now time.Time) keyRow {
	row := keyRow{KeyDetails: k, Badge: badge{"wait", capitalize(k.Stage.Text())}, NextStep: "Waiting"}
	next := "revoked"
	switch {
	case k.Stage == api.KeyActive:
		row.Badge.Class = "good"
		next = "retired"
	case k.Stage == api.KeyStandby && !k.Leaked:
		next = "activated"
	}
	if k.Leaked {
		row.Badge = badge{"bad", row.Badge.Label + ", stolen"}
	}
	end := c.To
	if k.Until != nil {
		end = *k.Until
		row.NextStep = fmt.Sprintf("Will be %s %s", next, formatOnDay(now, end))
		if end.Before(now) {
			row.NextStep = fmt.Sprintf("Was due to be %s %s", next, formatOnDay(now, end))
		}
	}
	if k.Stage == api.KeyActive && !canSign {
		row.NextStep = "Unused until the domain can sign"
	}
	const minWidth = 0.005 // keeps a stage of a few minutes visible
	row.X = formatPercent(c.position(k.Since))
	row.Width = formatPercent(max(c.position(end)-c.position(k.Since), minWidth))
	return row
}

// position returns the horizontal position of a time in the chart, clamped to the range 0 to 1.
func (c *keyChart) position(at time.Time) float64 {
	return min(max(at.Sub(c.From).Seconds()/c.To.Sub(c.From).Seconds(), 0), 1)
}

func formatPercent(fraction float64) string { return fmt.Sprintf("%.1f%%", 100*fraction) }
