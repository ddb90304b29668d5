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

// setupRecord is a row of a set-up page: what to copy, and what DNS has now.
type recordRow struct {
	Number            int
	Type              string
	Priority          string // of an MX record, for which panels have a field of its own
	Name              string // as the customer's panel wants it
	Value             string
	QuotedValue       string // a long text in quoted parts; empty: it is short
	UnicodeName       string // the name as people write it, if that is another
	Purpose           string
	Class, StatusCode string // the state's look, and the code of its words
	Observed          string // what DNS answers
	Problem, Remedy   string // the mistake, and what to do
	CopyText          string // what to copy, at the end of the remedy
}

// addRecords fills the table.
func (v *setupView) addRecordRows() {
	var records []api.Record
	for _, r := range v.Domain.Records {
		if !v.showsRecord(&r) {
			continue
		}
		row := recordRow{Number: len(v.Records) + 1, Type: r.Type, Name: r.Host, Value: r.Value, Purpose: r.Purpose}
		if w := unicodeName(row.Name); w != row.Name {
			row.UnicodeName = w
		}
		switch {
		case r.Type == "CNAME" && (v.Mode == modeTXTKeys || r.HasTXTKey && !r.SafeToRemove):
			row.Type, row.Value = "TXT", r.TXTValue
			if strings.Contains(r.QuotedTXTValue, `" "`) {
				row.QuotedValue = r.QuotedTXTValue
			}
		case r.Type == "TXT":
			row.Value = strings.Trim(r.Value, `"`)
		case r.Type == "MX":
			row.Priority, row.Value, _ = strings.Cut(r.Value, " ")
		}
		if row.Type != "TXT" {
			row.Value = strings.TrimSuffix(row.Value, ".")
			if v.NeedsTrailingDot {
				row.Value += "."
			}
		}
		if r.AdviceData != nil && r.AdviceData.Code == "value-without-dot" && !strings.HasSuffix(row.Value, ".") {
			row.Value += "." // this panel needs it
		}
		v.setStatus(&row, &r)
		v.Records, records = append(v.Records, row), append(records, r)
	}
	v.addAdvice(records)
	for _, r := range v.Records {
		switch r.Class {
		case "good":
			v.NumFound++
		case "bad":
			v.NumMisconfigured++
		case "off":
			v.NumObsolete++
		}
	}
}

// isWildcard reports whether the row is *._domainkey.
func (r recordRow) isWildcard() bool { return r.Purpose == "wildcard" }

// isAdded reports whether the record is in DNS or on its way there.
func (r recordRow) isAdded() bool { return r.Class == "good" || r.StatusCode == statusPropagating }

// mistake is one that several records have.
type sharedProblem struct{ Class, Problem, Remedy string }

// advise says what is wrong. Who makes a mistake with one record mostly makes it with all, and should read of it once.
func (v *setupView) addAdvice(records []api.Record) {
	const pluralPrefix = "many-" // begins the codes of what is said of several records
	type problemKey struct{ code, zone string }
	keyOf := func(r *api.Record) problemKey { return problemKey{r.AdviceData.Code, r.AdviceData.Values["zone"]} }
	count, shown := map[problemKey]int{}, map[string]bool{}
	needsAdvice := func(i int) bool {
		return slices.Contains([]string{"bad", "warn", "off"}, v.Records[i].Class) && records[i].Advice != ""
	}
	for i := range records {
		if r := &records[i]; needsAdvice(i) && r.AdviceData != nil && v.lang.Template(pluralPrefix+r.AdviceData.Code) != "" {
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
				values := map[string]string{"count": strconv.Itoa(count[key]), "zone": key.zone, "provider": r.AdviceData.Values["provider"]}
				problem, remedy := v.lang.FormatParts(i18n.Message{Code: pluralPrefix + key.code, Values: values})
				v.SharedProblems = append(v.SharedProblems, sharedProblem{v.Records[i].Class, problem, remedy})
			}
			shown[pluralPrefix+key.code+key.zone] = true
		default:
			v.Records[i].setAdvice(r, v.lang)
			shown[r.Advice] = true
		}
	}
}

// shows says whether the customer adds a record in the way they chose.
func (v *setupView) showsRecord(r *api.Record) bool {
	onlyForTXT := r.OnlyForTXTKeys() // in place of an alias for the bounce host
	if v.Mode != modeTXTKeys {
		return !onlyForTXT
	}
	return onlyForTXT || r.Type != "CNAME" || r.TXTValue != ""
}

// judge says in words what DNS has in place of a record. Where nobody could be asked, it never says that
// nothing is there.
func (v *setupView) setStatus(row *recordRow, r *api.Record) {
	status := r.Status
	if r.OnlyForTXTKeys() {
		status = v.Domain.BounceStatus()
	}
	observed := ""
	if r.Answer != "" {
		observed = v.lang.Text("dns-answer", "text", webui.TruncateValue(r.Answer))
	}
	checked := v.Domain.DNSCheck != nil && v.Domain.DNSCheck.At != nil
	set := func(class, code, observed string) { row.Class, row.StatusCode, row.Observed = class, code, observed }
	switch {
	case r.SafeToRemove && r.Fix != "type":
		set("off", "is-old", "")
	case status == "found" && !r.SafeToRemove:
		set("good", "is-found", "")
	case r.Fix == "wait":
		set("wait", statusPropagating, v.lang.Text("dns-some"))
	case r.Fix == "name":
		set("bad", "is-name", "")
	case r.Fix == "value":
		set("bad", "is-value", observed)
	case r.Fix == "type":
		set("bad", "is-type", observed)
	case r.Fix == "other" && r.AdviceData != nil && r.AdviceData.Code == adviceAddInOtherZone:
		set("bad", statusMissing, observed)
	case r.Fix == "other":
		set("bad", statusConflict, observed)
	case status == "unknown" && !checked:
		set("wait", "is-new", "")
	case status == "unknown":
		set("warn", "is-silent", v.lang.Text("dns-silent"))
	case status == "wrong" && r.Fix == "":
		set("bad", "is-wrong", observed)
	case v.Params.Returned && !r.IsWildcard(): // The provider does not add the wildcard.
		set("wait", statusPropagating, observed)
	default:
		set("wait", statusMissing, observed)
	}
}

const (
	statusPropagating = "is-on-its-way" // the customer has nothing left to do
	statusConflict    = "is-in-the-way"

	statusMissing = "is-missing"

	adviceAddInOtherZone = "record-add-there" // the advice for a record that belongs into the settings of another zone
)

// advise says what is wrong, what to do, and which text to copy at the end.
func (row *recordRow) setAdvice(r *api.Record, l *i18n.Language) {
	m := i18n.Message{Text: r.Advice}
	if r.AdviceData != nil {
		m.Code, m.Values = r.AdviceData.Code, maps.Clone(r.AdviceData.Values)
		if strings.TrimSuffix(m.Values["value"], ".") == strings.TrimSuffix(r.Value, ".") {
			m.Values["value"] = row.Value // the customer may add a record of another type
		}
	}
	row.Problem, row.Remedy = l.FormatParts(m)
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

// inTheWay is a record that would end.
type conflictRow struct {
	Type, Name, Value string
	EffectCode        string // code of what would happen
	FullName          string // the whole name
}

// hidden are the records that a delegation would end: from the pre-flight, or from the last DNS check, which may be
// newer. Name servers are no such record: they are judged like ours. A name that nobody could guess counts too.
func delegationConflicts(s *api.Setup, l *i18n.Language) (list []conflictRow) {
	var existing []api.ExistingRecord
	if s.Preflight != nil {
		existing = s.Preflight.ConflictingRecords
	}
	if r := s.Domain.Records; len(existing) == 0 && len(r) > 0 && isNameInUse(&r[0]) {
		existing = []api.ExistingRecord{{Name: r[0].Name, Records: strings.Split(r[0].Answer, ", ")}}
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
				row.EffectCode = "then-mail"
			case "A", "AAAA", "CNAME":
				row.EffectCode = "then-site"
			default:
				row.EffectCode = "then-other"
			}
			list = append(list, row)
		}
	}
	if p := s.Preflight; p != nil && p.NamesBelow == "some" && len(list) == 0 {
		list = append(list, conflictRow{Name: "… ." + strings.TrimSuffix(p.Domain, "."+s.Zone), Value: l.Text("unlisted"), EffectCode: "then-other"})
	}
	return list
}

// taken says whether the last DNS check found something else at a record's name that somebody may need.
func isNameInUse(r *api.Record) bool {
	return r.Fix == "other" && r.AdviceData != nil && strings.HasPrefix(r.AdviceData.Code, "taken")
}

// MailStops says whether people could lose mail.
func (v *setupView) WouldBreakMail() bool {
	for _, r := range v.Conflicts {
		if r.Type == "MX" {
			return true
		}
	}
	return false
}
