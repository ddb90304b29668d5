package console

import (
	"html/template"
	"regexp"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui"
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
	return "today at " + formatTimeOfDay(now, t)
}

func formatTimeOfDay(now, t time.Time) string { return t.In(now.Location()).Format("15:04") }

// formatDate returns the date of t, including the year.
func formatDate(now, t time.Time) string { return t.In(now.Location()).Format("2 January 2006") }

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
	return template.HTML(`<time datetime="` + webui.ISOTime(t) + `" title="` + t.UTC().Format(time.DateTime) + ` UTC">` + t.Format(layout) + `</time>`)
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

func (req *request) formatSentence(text string) string {
	return localizeTimes(req.now, i18n.ToSentence(text))
}

// systemActorNames maps the actors that are not access tokens to display names.
var systemActorNames = map[string]string{
	"key-rotator": "authd", "dns-checks": "authd (DNS check)", "secondary-monitor": "authd", "certificate-renewal": "authd", "membership": "authd", "audit-log": "authd", "consistency-check": "authd", "cluster": "authd",
	"storage-version": "authd", "webhooks": "authd", "node-join": "joining node",
	"local": "root (on a node)", "node-recover": "root (on a node)",
}

// tokenNotesByID maps token IDs to their notes, so that pages can show people's names instead of
// IDs.
type tokenNotesByID map[string]string

// loadTokenNotes returns the notes of all tokens if the user may list them, and otherwise only the
// user's own.
func (req *request) loadTokenNotes() tokenNotesByID {
	out := tokenNotesByID{req.token.ID: req.token.Note}
	for t, err := range req.ListTokens(req.ctx) {
		if err != nil || len(out) == maxLoadedTokenNotes {
			break
		}
		out[t.ID] = t.Note
	}
	return out
}

const maxLoadedTokenNotes = 500

// actorName returns the display name for the actor of an event.
func (n tokenNotesByID) actorName(actor string) string {
	if name, ok := systemActorNames[actor]; ok {
		return name
	}
	if note := n[actor]; note != "" {
		return note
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

func newEventRow(now time.Time, e api.Event, n tokenNotesByID) eventRow {
	return eventRow{At: e.Time, Description: localizeTimes(now, capitalize(e.Summary())), Actor: n.actorName(e.Actor), Reason: e.Reason, Domain: e.Domain, ID: e.DomainID}
}

// An eventTable is the data of the template "eventRows". ShowDomains is set if the rows cover
// several domains.
type eventTable struct {
	Now         time.Time
	Rows        []eventRow
	ShowDomains bool
}

func newEventTable(now time.Time, list []eventRow, showDomains bool) eventTable {
	return eventTable{now, list, showDomains}
}

// columnHeadings returns its arguments as a slice, for the template "columns".
func columnHeadings(names ...string) []string { return names }

func capitalize(text string) string { return strings.ToUpper(text[:1]) + text[1:] }
