package console

import (
	"fmt"
	"html/template"
	"regexp"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui"
)

// badge is a state as people see it: a shape with a colour, and a word.
type badge struct{ Class, Label string }

// stateOf is a domain's state, the same on all pages. Only a domain whose mail can be sent, as far as authd knows, is live.
func domainBadge(d api.Domain) badge {
	switch {
	case compromiseOf(&d) != nil:
		return compromisedBadge()
	case d.State == "leaving":
		return badge{"off", "Removed"}
	case isTenantSuspended(&d):
		return badge{"warn", "Suspended"}
	case d.State == "degraded":
		return badge{"bad", "DNS broke"}
	case d.State == "lost":
		return badge{"bad", "Lost"}
	case unreachableSince(&d) != nil, isPendingAndUnreachable(&d):
		return badge{"warn", "No answer"}
	case d.Misconfigured:
		return badge{"warn", "Mistake"}
	case d.State == "pending":
		return badge{"wait", "Waiting"}
	case d.Mail == nil, d.Mail.State == api.MailUnknown:
		return badge{"warn", "Not known"}
	case d.Mail.State == api.MailFailed:
		return badge{"bad", "Mail fails"}
	case d.Mail.State == api.MailWaiting:
		return badge{"wait", "Not ready"}
	case countMissingKeyRecords(d) > 0 && !hasTXTKey(&d):
		return badge{"warn", "Record missing"}
	case slices.ContainsFunc(d.Records, hasUnconfirmedKeyProblem):
		return badge{"warn", "Record wrong"}
	case d.Mail.VerificationDisabled:
		return badge{"wait", "Not checked"}
	}
	return badge{"good", "Live"}
}

// compromiseOf returns the warning that compromised keys of d still verify, or nil.
func compromiseOf(d *api.Domain) *api.Compromise {
	if d.Mail == nil {
		return nil
	}
	return d.Mail.Compromised
}

func compromisedBadge() badge { return badge{"bad", "Key compromised"} }

// describeCompromise returns the warning and its remedy, with times in the reader's time zone.
func describeCompromise(c *api.Compromise, now time.Time) string {
	return localizeTimes(now, c.Message) + " " + responsibleNames[c.Responsible] + ": " + c.Remedy
}

// suspended says whether a domain's tenant may not send.
func isTenantSuspended(d *api.Domain) bool {
	return d.Mail != nil && d.Mail.Problem != nil && d.Mail.Problem.Code == "tenant_suspended"
}

// lacks counts the records of keys that the customer's DNS does not have.
func countMissingKeyRecords(d api.Domain) (n int) {
	for _, r := range d.Records {
		if (r.Purpose == "dkim" || r.Purpose == "delegation") && (r.Status == "missing" || r.Status == "wrong") {
			n++
		}
	}
	return n
}

// hasPasted says whether the customer has a key as text. Then another record is missing until the next key is due.
func hasTXTKey(d *api.Domain) bool {
	return slices.ContainsFunc(d.Records, func(r api.Record) bool { return r.HasTXTKey })
}

// recordMark is what the customer's DNS has in place of a record.
func recordBadge(r *api.Record) badge {
	if r.HasUnconfirmedFailure() {
		return badge{"warn", "Changed"}
	}
	switch r.Fix {
	case "name":
		return badge{"bad", "Wrong name"}
	case "value":
		return badge{"bad", "Wrong value"}
	case "type":
		return badge{"bad", "Wrong type"}
	}
	switch r.Status {
	case "found":
		return badge{"good", "Found"}
	case "missing":
		return badge{"bad", "Missing"}
	case "wrong":
		return badge{"bad", "Something else"}
	}
	return badge{"wait", "Not known"}
}

// vendorMark is how a domain stands at a mail vendor.
func vendorBadge(state string) badge {
	switch state {
	case api.VendorReady:
		return badge{"good", "Ready"}
	case api.VendorWaiting:
		return badge{"wait", "Waiting"}
	}
	return badge{"bad", "Failed"}
}

// keyMark is a key's stage.
func keyBadge(stage string) badge {
	switch stage {
	case "active":
		return badge{"good", "Active"}
	case "standby":
		return badge{"wait", "Standby"}
	case "retired":
		return badge{"wait", "Retired"}
	case "revoked":
		return badge{"off", "Revoked"}
	}
	return badge{"off", "Gone"}
}

// rotationMark is the state of a rotation of many domains.
func rotationBadge(r api.BulkRotation) badge {
	switch r.State {
	case "running":
		if r.Direction == "rollback" {
			return badge{"wait", "Rolling back"}
		}
		return badge{"wait", "Running"}
	case "paused":
		if r.Canary.ResumesAt != nil {
			return badge{"wait", "Resting"}
		}
		return badge{"warn", "Paused"}
	case "aborted":
		return badge{"off", "Aborted"}
	}
	return badge{"good", "Done"}
}

// Times are shown in the time zone of now, which is the browser's: see visit.

// day is a date; of another year, with the year.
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

// when is a moment after "until" or "from": a date, and of today the time.
func formatDayOrTime(now, t time.Time) string {
	if text := formatDay(now, t); text != "today" {
		return text
	}
	return "today at " + formatTimeOfDay(now, t)
}

func formatTimeOfDay(now, t time.Time) string { return t.In(now.Location()).Format("15:04") }

// date is a day with its year.
func formatDate(now, t time.Time) string { return t.In(now.Location()).Format("2 January 2006") }

// onDay is a moment after a verb.
func formatOnDay(now, t time.Time) string {
	if formatDay(now, t) == "today" {
		return formatDayOrTime(now, t)
	}
	return "on " + formatDayOrTime(now, t)
}

// clock is a moment in a list: "9 Dec, 10:12". Its title has the time as logs have it.
func timestampElement(now, t time.Time) template.HTML {
	t = t.In(now.Location())
	layout := "2 Jan, 15:04"
	if t.Year() != now.Year() {
		layout = "2 Jan 2006, 15:04"
	}
	return template.HTML(`<time datetime="` + webui.ISOTime(t) + `" title="` + t.UTC().Format(time.DateTime) + ` UTC">` + t.Format(layout) + `</time>`)
}

// stamps are the times in sentences of the API.
var timestampPattern = regexp.MustCompile(`\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ`)

// timed is a sentence of the API with its times as people read them.
func localizeTimes(now time.Time, text string) string {
	return timestampPattern.ReplaceAllStringFunc(text, func(stamp string) string {
		at, err := time.Parse(time.RFC3339, stamp)
		if err != nil {
			return stamp
		}
		return at.In(now.Location()).Format("2 Jan 2006, 15:04")
	})
}

// piece is a part of a sentence. Code is a name that people copy.
type textPart struct {
	Text    string
	IsValue bool
}

func (req *request) formatSentence(text string) string {
	return localizeTimes(req.now, i18n.ToSentence(text))
}

// phrase makes a sentence of texts and names that take turns.
func textWithValues(parts ...string) (out []textPart) {
	for i, text := range parts {
		if text != "" {
			out = append(out, textPart{text, i%2 == 1})
		}
	}
	return out
}

// describeEvent puts an event in words.
func describeEvent(now time.Time, e api.Event) (out []textPart) {
	for _, part := range e.MessageParts() {
		if _, err := time.Parse(time.RFC3339, part.Text); err == nil {
			part = api.MessagePart{Text: localizeTimes(now, part.Text)}
		}
		out = append(out, textPart(part))
	}
	if first := &out[0]; !first.IsValue {
		first.Text = capitalize(first.Text)
	}
	return out
}

// actors names those who work by themselves.
var systemActorNames = map[string]string{
	"rotator": "authd", "dns-checks": "authd, from DNS", "secondaries": "authd", "certificate": "authd", "members": "authd", "journal": "authd", "checker": "authd", "cluster": "authd",
	"storage-version": "authd", "webhooks": "authd", "join": "the new node", "bootstrap": "the first start", "local": "root, on a node", "operator recover": "root, on a node",
}

// names has the notes of access tokens, so that people are shown and not IDs.
type tokenNames map[string]string

// names reads the notes of the tokens, if this token may.
func (req *request) loadTokenNames() tokenNames {
	out := tokenNames{req.token.ID: req.token.Note}
	if !req.isAdmin() && req.token.Scope != "support" {
		return out
	}
	for t, err := range req.Tokens(req.ctx) {
		if err != nil || len(out) == maxTokenNames {
			break
		}
		out[t.ID] = t.Note
	}
	return out
}

const maxTokenNames = 500

func (n tokenNames) actorName(actor string) string {
	if name, ok := systemActorNames[actor]; ok {
		return name
	}
	if note := n[actor]; note != "" {
		return note
	}
	if strings.HasPrefix(actor, "link:") {
		return "the customer, on the set-up page"
	}
	return "token " + actor
}

// change is a line of a history.
type eventRow struct {
	At          time.Time
	Description []textPart
	Actor       string
	ActorURL    string // the address of a list of all that they changed; empty: there is none
	Reason      string
	Domain      string // and its ID, where a list has several
	ID          string
	UndoURL     string // the page that undoes it; empty: nobody can
}

func newEventRow(now time.Time, e api.Event, n tokenNames) eventRow {
	return eventRow{At: e.Time, Description: describeEvent(now, e), Actor: n.actorName(e.Actor), Reason: e.Reason, Domain: e.Domain, ID: e.DomainID}
}

// changes is a history as a template gets it. Named says that it has several domains.
type eventTable struct {
	Now         time.Time
	Rows        []eventRow
	ShowDomains bool
}

func newEventTable(now time.Time, list []eventRow, showDomains bool) eventTable {
	return eventTable{now, list, showDomains}
}

// columns are the headings of a table.
func columnHeadings(names ...string) []string { return names }

// durationOf reads one of the API's durations.
func parseDurationOrZero(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		return 0 // left out
	}
	return d
}

// some joins names like listOf, but shortens a list of more than four to three names and a count.
func joinAbbreviated(names []string) string {
	if len(names) > 4 {
		names = append(slices.Clone(names[:3]), i18n.FormatNumber(len(names)-3)+" others")
	}
	return joinWithAnd(names)
}

// listOf joins texts as a sentence has them.
func joinWithAnd(texts []string) string {
	switch len(texts) {
	case 0:
		return ""
	case 1:
		return texts[0]
	}
	return fmt.Sprintf("%s and %s", strings.Join(texts[:len(texts)-1], ", "), texts[len(texts)-1])
}

func capitalize(text string) string { return strings.ToUpper(text[:1]) + text[1:] }
