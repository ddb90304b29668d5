package setuppage

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui"
)

// A recordRow is one row of the record table: a record to add, and its current status in DNS.
type recordRow struct {
	Number            int
	Type              string
	Name              string // as entered in the customer's control panel
	Value             string
	UnicodeName       string // Name decoded from Punycode, or "" if that is the same
	Class, StatusCode string // CSS class and message code of the status
	Observed          string // description of the current DNS answer
	Problem, Remedy   string // advice for a misconfigured record
	CopyText          string // the name or value to copy, shown after the advice
}

// addRecordRows builds the record table and counts the rows by status.
func (v *setupView) addRecordRows() {
	for _, r := range v.Domain.Records {
		row := recordRow{Number: len(v.Records) + 1, Type: r.Type, Name: r.RelativeName, Value: r.Value}
		if w := unicodeName(row.Name); w != row.Name {
			row.UnicodeName = w
		}
		if r.TXTKey != "" {
			row.Type, row.Value = "TXT", r.TXTKey
		} else {
			row.Value = strings.TrimSuffix(row.Value, ".")
			if v.NeedsTrailingDot {
				row.Value += "."
			}
		}
		if r.AdviceData != nil && r.AdviceData.MessageCode == "value-without-trailing-dot" && !strings.HasSuffix(row.Value, ".") {
			row.Value += "." // this control panel needs the trailing dot
		}
		v.setRowStatus(&row, &r)
		v.Records = append(v.Records, row)
	}
	v.addAdvice(v.Domain.Records)
	for _, r := range v.Records {
		switch r.Class {
		case "good":
			v.NumFound++
		case "bad":
			v.NumMisconfigured++
		}
	}
}

// A sharedProblem is a misconfiguration that several records have in common.
type sharedProblem struct{ Class, Problem, Remedy string }

// addAdvice adds advice to the misconfigured rows. Customers usually make the same mistake with
// every record, so a repeated problem is shown only once.
func (v *setupView) addAdvice(records []api.Record) {
	const pluralPrefix = "many-" // of the codes of advice about several records
	type problemKey struct{ code, zone string }
	keyOf := func(r *api.Record) problemKey {
		return problemKey{r.AdviceData.MessageCode, r.AdviceData.MessageArgs["zone"]}
	}
	count := map[problemKey]int{}
	shown := map[string]bool{}
	needsAdvice := func(i int) bool {
		return slices.Contains([]string{"bad", "warn"}, v.Records[i].Class) && records[i].Advice != ""
	}
	for i := range records {
		if r := &records[i]; needsAdvice(i) && r.AdviceData != nil && v.lang.Template(pluralPrefix+r.AdviceData.MessageCode) != "" {
			count[keyOf(r)]++
		}
	}
	for i := range records {
		r := &records[i]
		switch {
		case !needsAdvice(i) || shown[r.Advice]:
		case r.AdviceData != nil && count[keyOf(r)] > 1:
			key := keyOf(r)
			if !shown[pluralPrefix+key.code+key.zone] {
				values := map[string]string{"count": strconv.Itoa(count[key]), "zone": key.zone, "provider": r.AdviceData.MessageArgs["provider"]}
				problem, remedy := v.lang.FormatProblemAndRemedy(i18n.Message{Code: pluralPrefix + key.code, Values: values})
				v.SharedProblems = append(v.SharedProblems, sharedProblem{v.Records[i].Class, problem, remedy})
			}
			shown[pluralPrefix+key.code+key.zone] = true
		default:
			v.Records[i].setAdvice(r, v.lang)
			shown[r.Advice] = true
		}
	}
}

// setRowStatus sets the status of row from the last DNS check of r. If the name servers did not
// respond, it never reports the record as missing.
func (v *setupView) setRowStatus(row *recordRow, r *api.Record) {
	observed := ""
	if r.ObservedAnswer != "" {
		observed = v.lang.Text("dns-answer", "text", webui.TruncateValue(r.ObservedAnswer))
	}
	checked := v.Domain.DNSCheck != nil && v.Domain.DNSCheck.LastCheckAt != nil
	set := func(class, code, observed string) { row.Class, row.StatusCode, row.Observed = class, code, observed }
	switch {
	case r.Status == api.RecordFound && !r.SafeToDelete:
		set("good", "status-found", "")
	case r.Fix == api.FixWait:
		set("wait", statusPropagating, v.lang.Text("dns-partly-propagated"))
	case r.Fix == api.FixName:
		set("bad", "status-wrong-name", "")
	case r.Fix == api.FixValue:
		set("bad", "status-wrong-value", observed)
	case r.Fix == api.FixType:
		set("bad", "status-wrong-type", observed)
	case r.Fix == api.FixOther && r.AdviceData != nil && r.AdviceData.MessageCode == adviceAddInOtherZone:
		set("bad", statusMissing, observed)
	case r.Fix == api.FixOther:
		set("bad", statusConflict, observed)
	case r.Status == api.RecordUnknown && !checked:
		set("wait", "status-unchecked", "")
	case r.Status == api.RecordUnknown:
		set("warn", "status-unreachable", v.lang.Text("dns-unreachable"))
	case r.Status == api.RecordIncorrect && r.Fix == "":
		set("bad", "status-incorrect", observed)
	case v.Params.Returned:
		set("wait", statusPropagating, observed)
	default:
		set("wait", statusMissing, observed)
	}
}

// Message codes that the page's logic depends on.
const (
	statusPropagating = "status-propagating" // the customer only has to wait
	statusConflict    = "status-conflict"

	statusMissing = "status-missing"

	adviceAddInOtherZone = "record-at-wrong-provider" // the record belongs in another zone
)

// setAdvice sets the row's problem and remedy, and splits off a trailing name or value for the copy
// button.
func (row *recordRow) setAdvice(r *api.Record, l *i18n.Language) {
	m := i18n.Message{Text: r.Advice}
	if r.AdviceData != nil {
		m.Code, m.Values = r.AdviceData.MessageCode, maps.Clone(r.AdviceData.MessageArgs)
		if strings.TrimSuffix(m.Values["value"], ".") == strings.TrimSuffix(r.Value, ".") {
			m.Values["value"] = row.Value // the row may show another record type than r
		}
	}
	row.Problem, row.Remedy = l.FormatProblemAndRemedy(m)
	text := &row.Remedy
	if *text == "" {
		text = &row.Problem
	}
	for _, name := range []string{"value", "name"} {
		if copyText := m.Values[name]; copyText != "" && strings.HasSuffix(*text, copyText) {
			*text, row.CopyText = strings.TrimSuffix(*text, copyText), copyText
			return
		}
	}
}

// A conflictRow is an existing record that a delegation would hide.
type conflictRow struct {
	Type, Name, Value string
	EffectCode        string // message code that describes the consequence
	FullName          string
}

// delegationConflicts returns the records that a delegation would hide. They come from the
// preflight check, or else from the last DNS check, which may be newer. NS records are omitted,
// because the record table covers them. If there are names below the domain that could not be
// listed, the result has one placeholder row.
func delegationConflicts(s *api.Setup, l *i18n.Language) (list []conflictRow) {
	var existing []api.ExistingRecord
	if s.Preflight != nil {
		existing = s.Preflight.ConflictingRecords
	}
	if r := s.Domain.Records; len(existing) == 0 && len(r) > 0 && isNameInUse(&r[0]) {
		existing = []api.ExistingRecord{{Name: r[0].Name, Records: strings.Split(r[0].ObservedAnswer, ", ")}}
	}
	for _, e := range existing {
		name := e.Name
		if short, ok := strings.CutSuffix(e.Name, "."+s.Zone); ok {
			name = short
		}
		for _, text := range e.Records {
			rrType, value, _ := strings.Cut(text, " ")
			row := conflictRow{Type: rrType, Name: name, Value: webui.TruncateValue(strings.TrimSuffix(value, ".")), FullName: unicodeName(e.Name)}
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
	if p := s.Preflight; p != nil && p.SubdomainPresence == "some" && len(list) == 0 {
		list = append(list, conflictRow{Name: "… ." + strings.TrimSuffix(p.Domain, "."+s.Zone), Value: l.Text("unlisted"), EffectCode: "effect-other"})
	}
	return list
}

// isNameInUse reports whether the last DNS check found other records at r's name that may still be
// needed.
func isNameInUse(r *api.Record) bool {
	return r.Fix == api.FixOther && r.AdviceData != nil && strings.HasPrefix(r.AdviceData.MessageCode, "conflict-")
}

// WouldBreakMail reports whether the delegation would hide an MX record.
func (v *setupView) WouldBreakMail() bool {
	for _, r := range v.Conflicts {
		if r.Type == "MX" {
			return true
		}
	}
	return false
}
