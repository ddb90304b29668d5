package console

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui"
)

func formatSeq(n uint64) string { return strconv.FormatUint(n, 10) }

// parseSeq parses the sequence number of an event. It returns 0 for an empty string.
func parseSeq(text string) (uint64, error) {
	if text == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(text, 10, 62)
	if err != nil {
		return 0, badParamError("sequence number", text)
	}
	return n, nil
}

// A rotationRow is the table row for a bulk rotation.
type rotationRow struct {
	api.BulkRotation
	Path       string
	Badge      badge
	Name       string
	Progress   string
	Completion string
}

func newRotationRow(r api.BulkRotation, now time.Time) rotationRow {
	row := rotationRow{BulkRotation: r, Path: "/rotations/" + r.ID, Badge: rotationBadge(r), Name: r.Reason}
	if row.Name == "" {
		row.Name = ifElse(r.Emergency, "Emergency rotation", "Rotation") + " of " + r.DescribeScope()
	}
	done := r.SwitchedDomains
	if r.Direction == api.DirectionRollback {
		done = r.RolledBackDomains
	}
	row.Progress = fmt.Sprintf("%s of %s", i18n.FormatNumber(done), i18n.FormatNumber(r.TotalDomains))
	switch {
	case r.EndedAt != nil:
		row.Completion = formatOnDay(now, *r.EndedAt)
	case r.Canary.ResumesAt != nil:
		row.Completion = "resumes " + formatOnDay(now, *r.Canary.ResumesAt)
	case r.EstimatedCompletionAt != nil:
		row.Completion = "about " + formatDayWithTimeIfToday(now, *r.EstimatedCompletionAt)
	default:
		row.Completion = "unknown"
	}
	return row
}

// rotationDomainListURL returns the URL of the page that lists the domains in the scope of r.
func rotationDomainListURL(r api.BulkRotation) string {
	switch {
	case r.Scope.Tenant != "":
		return "/tenants/" + url.PathEscape(r.Scope.Tenant)
	case r.Scope.Pool != "":
		return urlWithQuery("/domains", url.Values{"pool": {r.Scope.Pool}})
	case r.Scope.All:
		return "/domains"
	}
	return "/rotations/" + r.ID + "/domains"
}

func (req *request) serveRotations() error {
	list, err := collectUpTo(req.Client.ListRotations(req.ctx), 100)
	if err != nil {
		return err
	}
	var rows []rotationRow
	for _, r := range list {
		rows = append(rows, newRotationRow(r, req.now))
	}
	return req.render("/rotations", "rotations", rows)
}

// A rotationPage is the data of the page that shows the progress of a bulk rotation.
type rotationPage struct {
	rotationRow
	Title, Text string
	Stages      []rotationStageRow
	Counts      []filterLink
	Scope       pageLink
	StartedBy   string
	OldKeysText string
	InProgress  bool
	Signers     []string
	Commands    []command
}

// A rotationStageRow is the progress bar for one stage of a bulk rotation.
type rotationStageRow struct {
	Name  string
	Value int
	Max   int
	Badge badge
	Note  string
}

func (req *request) serveRotation() error {
	r, err := req.Client.GetRotation(req.ctx, req.r.PathValue("id"))
	if err != nil {
		return err
	}
	names := req.loadTokenNotes()
	p := rotationPage{
		rotationRow: newRotationRow(r, req.now), Scope: pageLink{rotationDomainListURL(r), capitalize(r.DescribeScope())}, StartedBy: names.actorName(r.Actor), Commands: rotationCommands(r), InProgress: r.EndedAt == nil,
		OldKeysText: map[api.OldKeyAction]string{
			api.OldKeyRetire:                   "Retired, and kept in DNS for mail in transit",
			api.OldKeyRevokeOnActivation:       "Revoked when the new key is activated",
			api.OldKeyRevokeAfterSignersSwitch: "Revoked once all mail servers have the new key",
		}[r.OldKeyAction],
	}
	p.Title, p.Text = rotationSummary(r, req.now)
	p.Stages = rotationStageRows(r)
	for _, c := range []struct {
		n       int
		name    string
		outcome api.Outcome
	}{
		{r.SwitchedDomains, "Switched", api.OutcomeSwitched},
		{max(0, r.TotalDomains-r.SwitchedDomains-r.WaitingDomains-r.SkippedDomains-r.AbandonedDomains), "Not started", api.OutcomeNotStarted},
		{r.WaitingDomains, "Waiting for a standby key", api.OutcomeWaiting}, // the list shows which of them wait for a customer
		{r.SkippedDomains, "Skipped", api.OutcomeSkipped},
		{r.RolledBackDomains, "Rolled back", api.OutcomeRolledBack},
	} {
		if c.n > 0 || c.outcome == api.OutcomeSwitched {
			p.Counts = append(p.Counts, filterLink{Path: urlWithQuery(p.Path+"/domains", url.Values{"outcome": {string(c.outcome)}}), Name: c.name, Count: i18n.FormatNumber(c.n)})
		}
	}
	for _, s := range r.SignersOnOldKey {
		name := names.actorName(s.TokenID)
		if s.Address != "" {
			name += " at " + s.Address
		}
		p.Signers = append(p.Signers, name)
	}
	return req.render("/rotations", "rotation", p)
}

// rotationSummary returns the heading of a rotation's page, and a text that says when it ends and
// whether mail is at risk.
func rotationSummary(r api.BulkRotation, now time.Time) (title, text string) {
	title = fmt.Sprintf("%s of %s %s a new key", i18n.FormatNumber(r.SwitchedDomains), i18n.FormatCount(r.TotalDomains, "domain"), ifElse(r.TotalDomains == 1, "has", "have"))
	if r.Direction == api.DirectionRollback {
		title = fmt.Sprintf("%s of %s rolled back to the previous key", i18n.FormatNumber(r.RolledBackDomains), i18n.FormatCount(r.TotalDomains, "domain"))
	}
	switch {
	case r.State == api.RotationPaused && r.Canary.ResumesAt != nil:
		text = "The rotation is paused between stages and resumes " + formatOnDay(now, *r.Canary.ResumesAt) + "."
	case r.State == api.RotationPaused:
		text = "The rotation was paused manually. No more domains are started until you resume it."
	case r.EndedAt != nil:
		text = "The rotation ended " + formatOnDay(now, *r.EndedAt) + "."
	case r.EstimatedCompletionAt != nil:
		text = "Estimated completion: " + formatDayWithTimeIfToday(now, *r.EstimatedCompletionAt) + ", in " + webui.FormatDuration(max(r.EstimatedCompletionAt.Sub(now), time.Second)) + "."
	}
	if r.MailAtRisk != "" {
		return title, strings.TrimSpace(text + " " + localizeTimes(now, i18n.ToSentence(r.MailAtRisk)))
	}
	return title, strings.TrimSpace(text + " No mail is at risk: the old keys remain valid for mail in transit.")
}

func rotationStageRows(r api.BulkRotation) (out []rotationStageRow) {
	percentages := r.Canary.StagePercentages
	if len(percentages) == 0 || r.Direction == api.DirectionRollback {
		// Skipped domains never get a new key, so they do not count as progress.
		return []rotationStageRow{{Name: "All", Value: min(max(r.DoneDomains-r.SkippedDomains, 0), r.TotalDomains), Max: max(r.TotalDomains, 1), Badge: rotationBadge(r)}}
	}
	before := 0
	for i, percent := range percentages {
		upTo := (r.TotalDomains*percent + 99) / 100
		if upTo == before && r.TotalDomains > 0 {
			continue // with few domains, a stage can be empty
		}
		s := rotationStageRow{Name: fmt.Sprintf("Up to %d%%", percent), Max: max(upTo-before, 1), Value: min(max(r.DoneDomains-before, 0), max(upTo-before, 1))}
		switch {
		case i == 0:
			s.Name = fmt.Sprintf("First %d%%", percent)
		case percent == 100:
			s.Name = "Remaining domains"
		}
		switch current := r.Canary.CurrentStage - 1; {
		case i < current || r.State == api.RotationDone || i == current && r.Canary.PausedSince != nil:
			s.Badge, s.Value = badge{"good", "Done"}, s.Max
		case i == current:
			s.Badge = rotationBadge(r)
		default:
			s.Badge = badge{"wait", "Not started"}
		}
		s.Note = i18n.FormatCount(upTo-before, "domain")
		before = upTo
		out = append(out, s)
	}
	return out
}

// A rotationOutcomesPage is the data of the page that lists the outcome for each domain of a bulk
// rotation.
type rotationOutcomesPage struct {
	Name, Path string
	Rows       []rotationOutcomeRow
	NextURL    string
}

type rotationOutcomeRow struct {
	api.RotationOutcome
	Text string
}

var rotationOutcomeLabels = map[api.Outcome]string{
	api.OutcomeNotStarted:   "Not started",
	api.OutcomeWaiting:      "Waiting",
	api.OutcomeSwitched:     "Switched",
	api.OutcomeSkipped:      "Skipped",
	api.OutcomeRolledBack:   "Rolled back",
	api.OutcomeRotatedAgain: "Rotated again later",
}

func (req *request) serveRotationDomains() error {
	r, err := req.Client.GetRotation(req.ctx, req.r.PathValue("id"))
	if err != nil {
		return err
	}
	query := req.r.URL.Query()
	list, err := req.ListRotationDomainsPage(req.ctx, r.ID, api.Outcome(query.Get("outcome")), query.Get("cursor"), listPageSize)
	if err != nil {
		return err
	}
	p := rotationOutcomesPage{Name: newRotationRow(r, req.now).Name, Path: "/rotations/" + r.ID}
	if list.NextCursor != "" {
		query.Set("cursor", list.NextCursor)
		p.NextURL = urlWithQuery(p.Path+"/domains", query)
	}
	for _, o := range list.Items {
		row := rotationOutcomeRow{o, rotationOutcomeLabels[o.Outcome]}
		if o.SkipReason != "" {
			row.Text += ": " + o.SkipReason
		}
		switch o.WaitingFor {
		case "":
		case "customer_record_missing":
			row.Text += ": the customer must add the DNS record " + strings.Join(slices.Compact(o.BlockingRecordNames), " or ")
		case "customer_record_not_deleted":
			row.Text += ": the customer must delete the DNS record " + strings.Join(slices.Compact(o.BlockingRecordNames), " and ")
		default:
			row.Text += ": " + o.WaitingFor
		}
		p.Rows = append(p.Rows, row)
	}
	return req.render("/rotations", "rotation-domains", p)
}
