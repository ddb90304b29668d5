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

// A badge is a status indicator: a CSS class that selects its shape and color, and a label.
type badge struct{ Class, Label string }

// domainBadge returns the status badge of a domain, which all pages use. It is "Healthy" only if the
// domain's mail is known to work.
func domainBadge(d api.Domain) badge {
	switch {
	case d.Compromised != nil:
		return compromisedBadge()
	case d.State == api.DomainDeleting:
		return badge{"off", "Deleting"}
	case isTenantSuspended(&d):
		return badge{"warn", "Suspended"}
	case d.State == api.DomainDegraded:
		return badge{"bad", "Degraded"}
	case d.State == api.DomainRecordsLost:
		return badge{"bad", "Records lost"}
	case nameServersDownSince(&d) != nil, isPendingAndUnreachable(&d):
		return badge{"warn", "DNS unreachable"}
	case d.Misconfigured:
		return badge{"warn", "Misconfigured"}
	case d.State == api.DomainPending:
		return badge{"wait", "Pending"}
	case d.Sending == nil:
		return badge{"warn", "Unknown"}
	case !d.Sending.CanSend() && d.Sending.Problem.Responsible == api.ResponsibleNone:
		return badge{"wait", "Not ready"}
	case !d.Sending.CanSend():
		return badge{"bad", "Cannot send"}
	case firstMailWarning(d.Sending) != nil:
		return badge{"warn", "Warning"}
	case countMissingKeyRecords(d) > 0 && !hasTXTKey(&d):
		return badge{"warn", "Record missing"}
	case slices.ContainsFunc(d.Records, hasUnconfirmedKeyProblem):
		return badge{"warn", "Record incorrect"}
	case d.Sending.HasWarning(api.DiagnosisVerificationDisabled):
		return badge{"wait", "Not checked"}
	}
	return badge{"good", "Healthy"}
}

// firstMailWarning returns the first warning in s that has no badge of its own, or nil.
func firstMailWarning(s *api.Sending) *api.Diagnosis {
	for i, w := range s.Warnings {
		if w.Code != api.DiagnosisVerificationDisabled && w.Code != api.DiagnosisKeyCompromised {
			return &s.Warnings[i]
		}
	}
	return nil
}

func compromisedBadge() badge { return badge{"bad", "Key compromised"} }

// describeCompromise returns the warning and its remedy, with times in the reader's time zone.
func describeCompromise(c *api.CompromiseWarning, now time.Time) string {
	remedy := c.Remedy
	if party := responsiblePartyLabels[c.Responsible]; party != "" {
		remedy = party + ": " + remedy
	}
	return localizeTimes(now, c.Message) + " " + remedy
}

// isTenantSuspended reports whether the tenant of d is suspended.
func isTenantSuspended(d *api.Domain) bool {
	return d.Sending != nil && d.Sending.Action == api.ActionReject
}

// countMissingKeyRecords returns the number of DKIM and delegation records that are missing or
// wrong in the customer's DNS.
func countMissingKeyRecords(d api.Domain) (n int) {
	for _, r := range d.Records {
		if (r.Purpose == api.PurposeDKIM || r.Purpose == api.PurposeDelegation) && (r.Status == api.RecordMissing || r.Status == api.RecordIncorrect) {
			n++
		}
	}
	return n
}

// hasTXTKey reports whether the customer has published a key as a TXT record. The other key records
// are then expected to be missing until the next key is due.
func hasTXTKey(d *api.Domain) bool {
	return slices.ContainsFunc(d.Records, func(r api.Record) bool { return r.TXTKey != "" })
}

// recordBadge returns the badge for the status of r in the customer's DNS.
func recordBadge(r *api.Record) badge {
	if r.HasUnconfirmedFailure() {
		return badge{"warn", "Changed"}
	}
	switch r.Fix {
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

// keyBadge returns the badge for a key stage.
func keyBadge(stage api.KeyStage) badge {
	switch stage {
	case api.KeyActive:
		return badge{"good", "Active"}
	case api.KeyStandby:
		return badge{"wait", "Standby"}
	case api.KeyRetired:
		return badge{"wait", "Retired"}
	case api.KeyRevoked:
		return badge{"off", "Revoked"}
	}
	return badge{"off", "Deleted"}
}

// rotationBadge returns the badge for the state of a bulk rotation.
func rotationBadge(r api.BulkRotation) badge {
	switch r.State {
	case api.RotationRunning:
		if r.Direction == api.DirectionRollback {
			return badge{"wait", "Rolling back"}
		}
		return badge{"wait", "Running"}
	case api.RotationPaused:
		if r.Canary.ResumesAt != nil {
			return badge{"wait", "Between stages"}
		}
		return badge{"warn", "Paused"}
	case api.RotationAborted:
		return badge{"off", "Aborted"}
	}
	return badge{"good", "Done"}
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

// A textPart is a fragment of a sentence. If IsValue is true, it is a name or value, and is
// rendered as code.
type textPart struct {
	Text    string
	IsValue bool
}

func (req *request) formatSentence(text string) string {
	return localizeTimes(req.now, i18n.ToSentence(text))
}

// describeEvent returns the description of e as a sentence, with localized times.
func describeEvent(now time.Time, e api.Event) (out []textPart) {
	for _, part := range e.MessageParts() {
		if _, err := time.Parse(time.RFC3339, part.Text); err == nil {
			part = api.EventMessagePart{Text: localizeTimes(now, part.Text)}
		}
		out = append(out, textPart(part))
	}
	if first := &out[0]; !first.IsValue {
		first.Text = capitalize(first.Text)
	}
	return out
}

// systemActorNames maps the actors that are not access tokens to display names.
var systemActorNames = map[string]string{
	"key-rotator": "authd", "dns-checks": "authd (DNS check)", "secondary-monitor": "authd", "certificate-renewal": "authd", "membership": "authd", "audit-log": "authd", "consistency-check": "authd", "cluster": "authd",
	"storage-version": "authd", "webhooks": "authd", "node-join": "joining node", "local": "root (on a node)", "node-recover": "root (on a node)",
}

// tokenNotesByID maps token IDs to their notes, so that pages can show people's names instead of
// IDs.
type tokenNotesByID map[string]string

// loadTokenNotes returns the notes of all tokens if the user may list them, and otherwise only the
// user's own.
func (req *request) loadTokenNotes() tokenNotesByID {
	out := tokenNotesByID{req.token.ID: req.token.Note}
	if !req.isAdmin() && req.token.Scope != "support" {
		return out
	}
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
	Description []textPart
	Actor       string
	ActorURL    string // the list of this actor's events, or ""
	Reason      string
	Domain      string // shown in lists that cover several domains
	ID          string
}

func newEventRow(now time.Time, e api.Event, n tokenNotesByID) eventRow {
	return eventRow{At: e.Time, Description: describeEvent(now, e), Actor: n.actorName(e.Actor), Reason: e.Reason, Domain: e.Domain, ID: e.DomainID}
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

// parseDurationOrZero parses a duration from the API. It returns zero if text is empty or invalid.
func parseDurationOrZero(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		return 0
	}
	return d
}

// joinWithAnd joins texts as an English list, such as "a, b and c".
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
