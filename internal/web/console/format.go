package console

import (
	"fmt"
	"html/template"
	"regexp"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/internal/i18n"
	"authd/internal/web/webui"
	"authd/zone/dnsdata"
)

// A badge is a status indicator: a CSS class that selects its shape and color, and a label.
type badge struct{ Class, Label string }

// statusBadges holds the badge for each status of a domain.
var statusBadges = map[api.DomainStatus]badge{
	api.StatusReady:         {"good", "Ready"},
	api.StatusWaiting:       {"wait", "Waiting"},
	api.StatusNeedsOperator: {"bad", "Needs operator"},
	api.StatusNeedsCustomer: {"warn", "Needs customer"},
}

// domainBadge returns the badge for the status of d. Of the domains that need their customer, those
// whose mail has stopped stand out. One that was never verified has had no mail to stop.
func domainBadge(d *api.Domain) badge {
	if d.Status == api.StatusNeedsCustomer && d.VerifiedAt != nil && !d.CanSend {
		return badge{"bad", "Mail stopped. Needs customer"}
	}
	return statusBadges[d.Status]
}

// recordBadge returns the badge for the status of r in the customer's DNS.
func recordBadge(r *api.Record) badge {
	switch r.Fix {
	case api.FixWait:
		return badge{"warn", "On some name servers"}
	case api.FixName:
		return badge{"bad", "Wrong name"}
	case api.FixValue:
		return badge{"bad", "Wrong value"}
	case api.FixType:
		return badge{"bad", "Wrong type"}
	}
	switch r.Status {
	case api.RecordFound:
		return badge{"good", "Found"}
	case api.RecordMissing:
		return badge{"bad", "Missing"}
	case api.RecordIncorrect:
		return badge{"bad", "Incorrect"}
	}
	return badge{"wait", "Unknown"}
}

// The following functions format times in the location of now, which is the browser's time zone.

// formatDay returns "today" or the date of t. It includes the year only for distant dates in
// another year.
func formatDay(now, t time.Time) string {
	t = t.In(now.Location())
	switch {
	case t.Year() == now.Year() && t.YearDay() == now.YearDay():
		return "today"
	case t.Year() == now.Year() || t.Sub(now).Abs() < 150*24*time.Hour:
		return t.Format("2 January")
	}
	return t.Format("2 January 2006")
}

// formatDayWithTimeIfToday is like formatDay, but adds the time for today. The result can follow
// "until" or "from".
func formatDayWithTimeIfToday(now, t time.Time) string {
	if text := formatDay(now, t); text != "today" {
		return text
	}
	return "today at " + t.In(now.Location()).Format("15:04")
}

// formatOnDay returns a phrase that can follow a verb, such as "on 2 January" or "today at 10:12".
func formatOnDay(now, t time.Time) string {
	if formatDay(now, t) == "today" {
		return formatDayWithTimeIfToday(now, t)
	}
	return "on " + formatDayWithTimeIfToday(now, t)
}

// timestampElement returns a time element for tables, such as "9 Dec, 10:12". Its title is the UTC
// time, for comparison with logs.
func timestampElement(now, t time.Time) template.HTML {
	t = t.In(now.Location())
	layout := "2 Jan, 15:04"
	if t.Year() != now.Year() {
		layout = "2 Jan 2006, 15:04"
	}
	const format = `<time datetime="%s" title="%s UTC">%s</time>`
	return template.HTML(fmt.Sprintf(format, webui.ISOTime(t), t.UTC().Format(time.DateTime), t.Format(layout)))
}

// timestampPattern matches the RFC 3339 timestamps in the API's messages.
var timestampPattern = regexp.MustCompile(`\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ`)

// localizeTimes replaces the timestamps in a message from the API with readable times in the
// location of now.
func localizeTimes(now time.Time, text string) string {
	return timestampPattern.ReplaceAllStringFunc(text, func(stamp string) string {
		at, err := time.Parse(time.RFC3339, stamp)
		if err != nil {
			return stamp
		}
		return at.In(now.Location()).Format("2 Jan 2006, 15:04")
	})
}

// actorName returns the display name for the actor of an event. note is that of its token, or "".
func actorName(actor, note string) string {
	switch actor {
	case "key-rotator", "secondary-monitor", "node-monitor", "certificate-renewal", "membership",
		"consistency-check", "cluster", "storage-version", "webhooks":
		return "authd"
	case "dns-checks":
		return "authd (DNS check)"
	case "node-join":
		return "joining node"
	case "local", "node-recover":
		return "root (on a node)"
	}
	if note != "" {
		return note
	}
	if user, ok := strings.CutPrefix(actor, api.SSOActorPrefix); ok {
		return user + api.SSOTokenNoteSuffix
	}
	if strings.HasPrefix(actor, "setup-link:") {
		return "customer (setup page)"
	}
	return "token " + actor
}

// An eventRow is the table row for an event in the audit log.
type eventRow struct {
	At          time.Time
	Description string
	Actor       string
	ActorURL    string // the list of this actor's events, or ""
	Reason      string
	Domain      string // shown in lists that cover several domains
	ID          string
}

func newEventRow(now time.Time, e api.Event, tokenNotes map[string]string) eventRow {
	return eventRow{
		At:          e.Time,
		Description: localizeTimes(now, e.MapValues(dnsdata.ExpandGenericValues).Summary()),
		Actor:       actorName(e.Actor, tokenNotes[e.Actor]),
		Reason:      e.Reason,
		Domain:      e.Domain,
		ID:          e.DomainID,
	}
}

// An eventTable is the data of the template "eventRows". ShowDomains is set if the rows cover
// several domains.
type eventTable struct {
	Now         time.Time
	Rows        []eventRow
	ShowDomains bool
}

func capitalize(text string) string { return strings.ToUpper(text[:1]) + text[1:] }

// templateFuncs are available in the templates, in addition to those of package webui.
var templateFuncs = template.FuncMap{
	"eventTable":    func(now time.Time, rows []eventRow, all bool) eventTable { return eventTable{now, rows, all} },
	"timestamp":     timestampElement,
	"columns":       func(names ...string) []string { return names },
	"date":          func(now, t time.Time) string { return t.In(now.Location()).Format("2 January 2006") },
	"formatCount":   english.Count,
	"number":        english.Number,
	"sentence":      i18n.ToSentence,
	"trimDot":       func(name string) string { return strings.TrimSuffix(name, ".") },
	"fitsOnOneLine": func(domain string) bool { return len(domain) <= 40 },
}
