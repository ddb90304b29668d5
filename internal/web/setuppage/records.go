package setuppage

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/snippet"
	"authd/internal/web/webui"
)

// A recordRow is one row of the record table: a record to add, and its current status in DNS.
type recordRow struct {
	Number            int
	Type              string
	Name              string // as entered in the customer's control panel
	Value             string
	Class, StatusCode string // CSS class and message code of the status
	Observed          string // description of the current DNS answer
	Problem, Remedy   string // advice for a misconfigured record
	CopyText          string // the name or value to copy, shown after the advice
}

// A callout is a problem that is shown above the record table, because it concerns no single row.
type callout struct {
	Class, Problem, Remedy string
	EndsAt                 *time.Time // set if nobody has to act
}

// Message codes of a row's status that the page's logic depends on.
const (
	statusPropagating = "status-propagating"
	statusMissing     = "status-missing"
	statusUnchecked   = "status-unchecked"
)

// addRecordRows builds the record table. It shows each problem of the domain, other than tips,
// either with the row of its record or elsewhere on the page.
func (v *setupView) addRecordRows() {
	d := &v.Domain
	numRecordsWith := map[string]int{} // by problem code
	for _, r := range d.Records {
		if p := d.ProblemOf(r); p != nil {
			numRecordsWith[p.Code]++
		}
	}

	shown := map[string]bool{} // by problem text
	for _, r := range d.Records {
		p := d.ProblemOf(r)
		if v.IsComplete() && p != nil && r.Status != api.RecordUnknown {
			// The domain is ready without this record, so a tip offers it instead. An unchecked
			// record stays, because an imported customer may rely on it.
			continue
		}
		row := v.newRecordRow(r)
		if p != nil && r.Fix != "" && !shown[p.Text()] {
			shown[p.Text()] = true
			v.addAdvice(&row, r, p, numRecordsWith[p.Code])
		}
		switch {
		case r.Status == api.RecordFound:
			v.NumFound++
		case row.Class == "bad":
			v.NumMisconfigured++
		}
		v.Records = append(v.Records, row)
	}

	if r := v.DMARCRecord; r != nil {
		if p := v.addPolicyRow(*r); p != nil {
			shown[p.Text()] = true
		}
	}

	for _, p := range d.Problems {
		if p.Severity == api.SeverityTip || shown[p.Text()] {
			continue
		}
		shown[p.Text()] = true
		c := callout{Problem: p.Message, Remedy: p.Remedy}
		switch p.Responsible {
		case api.ResponsibleCustomer:
			c.Class = "bad"
			v.NumOtherTasks++
			if isSilence(p) {
				c.Remedy = "" // the lead text gives it
			}
		case api.ResponsibleNone:
			c.EndsAt = p.Until
		}
		v.Callouts = append(v.Callouts, c)
	}
}

// addPolicyRow adds a row for r, the DMARC record that authd suggests to the customer. It returns
// the problem of that record, or nil.
func (v *setupView) addPolicyRow(r api.Record) *api.DomainProblem {
	row := v.newRecordRow(r)
	v.policyRow = &row
	p := v.Domain.ProblemOf(r)
	if p == nil {
		return nil
	}
	v.addAdvice(&row, r, p, 1)
	row.Problem = p.Message // which also says why a missing record is needed
	if p.Severity != api.SeverityTip {
		row.Class = "bad"
	}
	if p.Severity != api.SeverityTip && p.Responsible == api.ResponsibleCustomer {
		v.NumOtherTasks++
	}
	return p
}

// Rows returns the rows of the record table.
func (v *setupView) Rows() []recordRow {
	if v.policyRow == nil {
		return v.Records
	}
	return append(slices.Clip(v.Records), *v.policyRow)
}

func (v *setupView) newRecordRow(r api.Record) recordRow {
	row := recordRow{
		Number: len(v.Records) + 1,
		Type:   r.Type,
		Name:   r.RelativeName,
		Value:  snippet.PanelValue(v.Setup, r),
	}
	if r.Observed != "" && r.Fix != api.FixName {
		row.Observed = v.lang.Text("dns-answer", "text", webui.TruncateValue(r.Observed))
	}
	row.Class, row.StatusCode = v.rowStatus(r)
	return row
}

// rowStatus returns the CSS class and the message code for the status of r.
func (v *setupView) rowStatus(r api.Record) (class, code string) {
	switch {
	case r.Status == api.RecordFound && v.serversAreSilent():
		return "wait", "status-found-earlier"
	case r.Status == api.RecordFound:
		return "good", "status-found"
	case r.Status == api.RecordUnknown:
		return "wait", statusUnchecked
	case r.Fix == api.FixName:
		return "bad", "status-wrong-name"
	case r.Fix == api.FixValue:
		return "bad", "status-wrong-value"
	case r.Fix == api.FixType:
		return "bad", "status-wrong-type"
	case r.Fix == api.FixOther && r.Status == api.RecordMissing:
		return "bad", statusMissing
	case r.Fix == api.FixOther:
		return "bad", "status-conflict"
	case r.Fix == api.FixWait, v.awaitsProvider && slices.Contains(v.Domain.Records, r):
		return "wait", statusPropagating
	}
	return "wait", statusMissing
}

// txtValuePattern matches the value of a TXT record at the end of a remedy.
var txtValuePattern = regexp.MustCompile(`"?v=(DKIM|spf)1.*$`)

// addAdvice shows p, a problem that count records have, with the row of r. Customers usually make
// the same mistake with every record, so a repeated problem is shown once, above the table.
func (v *setupView) addAdvice(row *recordRow, r api.Record, p *api.DomainProblem, count int) {
	if r.Fix == api.FixAdd {
		return // the row itself says what to add
	}
	plural := "many-" + i18n.MessageCode(p.Code)
	if count > 1 && v.lang.Template(plural) != "" {
		m := i18n.NewMessage(plural, "count", strconv.Itoa(count), "zone", r.Zone)
		c := callout{Class: row.Class}
		c.Problem, c.Remedy = v.lang.FormatProblemAndRemedy(m)
		if !slices.Contains(v.Callouts, c) {
			v.Callouts = append(v.Callouts, c)
		}
		return
	}

	// A final name or value gets a copy button.
	row.Problem, row.Remedy = p.Message, p.Remedy
	target := strings.TrimSuffix(r.Value, ".")
	if text, ok := strings.CutSuffix(strings.TrimSuffix(p.Remedy, "."), target); ok {
		row.Remedy, row.CopyText = text, row.Value
	} else if value := txtValuePattern.FindString(p.Remedy); value != "" {
		row.Remedy, row.CopyText = strings.TrimSuffix(p.Remedy, value), value
	} else if text, ok := strings.CutSuffix(p.Remedy, row.Name); ok {
		row.Remedy, row.CopyText = text, row.Name
	}
}

// countRows returns the number of rows whose status has the given message code.
func (v *setupView) countRows(statusCode string) (n int) {
	for _, r := range v.Records {
		if r.StatusCode == statusCode {
			n++
		}
	}
	return n
}

// A conflictRow is an existing record that a delegation would hide.
type conflictRow struct {
	Type, Name, Value string
	EffectCode        string // message code that describes the consequence
	FullName          string
}

// delegationConflicts returns the records that a delegation would hide. NS records are omitted,
// because the record table covers them. If there are names below the domain that could not be
// listed, the result has one placeholder row.
func delegationConflicts(s *api.Setup, l *i18n.Language) (list []conflictRow) {
	for _, e := range s.Conflicts {
		name := strings.TrimSuffix(e.Name, "."+s.Zone)
		for _, text := range e.Records {
			rrType, value, _ := strings.Cut(text, " ")
			row := conflictRow{
				Type:     rrType,
				Name:     name,
				Value:    webui.TruncateValue(strings.TrimSuffix(value, ".")),
				FullName: webui.UnicodeName(e.Name),
			}
			switch rrType {
			case "NS":
				continue
			case "MX":
				row.EffectCode = "effect-mail"
			case "A", "AAAA", "CNAME":
				row.EffectCode = "effect-website"
			default:
				row.EffectCode = "effect-other"
			}
			list = append(list, row)
		}
	}
	if s.Domain.HasProblem(api.ProblemPreflightExistingSubdomains) && len(list) == 0 {
		name := "… ." + strings.TrimSuffix(s.Domain.Name, "."+s.Zone)
		list = append(list, conflictRow{Name: name, Value: l.Text("unlisted"), EffectCode: "effect-other"})
	}
	return list
}

// WouldBreakMail reports whether the delegation would hide an MX record.
func (v *setupView) WouldBreakMail() bool {
	return slices.ContainsFunc(v.Conflicts, func(r conflictRow) bool { return r.Type == "MX" })
}
