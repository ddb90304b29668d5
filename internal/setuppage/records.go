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
type setupRecord struct {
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
func (v *setupView) addRecords() {
	var records []api.Record
	for _, r := range v.Domain.Records {
		if !v.shows(&r) {
			continue
		}
		row := setupRecord{Number: len(v.Records) + 1, Type: r.Type, Name: r.Host, Value: r.Value, Purpose: r.Purpose}
		if w := written(row.Name); w != row.Name {
			row.UnicodeName = w
		}
		switch {
		case r.Type == "CNAME" && (v.Mode == wayPaste || r.HasTXTKey && !r.SafeToRemove):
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
		v.judge(&row, &r)
		v.Records, records = append(v.Records, row), append(records, r)
	}
	v.advise(records)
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
func (r setupRecord) isWildcard() bool { return r.Purpose == "wildcard" }

// isAdded reports whether the record is in DNS or on its way there.
func (r setupRecord) isAdded() bool { return r.Class == "good" || r.StatusCode == onItsWay }

// mistake is one that several records have.
type mistake struct{ Class, Problem, Remedy string }

// advise says what is wrong. Who makes a mistake with one record mostly makes it with all, and should read of it once.
func (v *setupView) advise(records []api.Record) {
	const many = "many-" // begins the codes of what is said of several records
	type kind struct{ code, zone string }
	of := func(r *api.Record) kind { return kind{r.AdviceData.Code, r.AdviceData.Values["zone"]} }
	count, shown := map[kind]int{}, map[string]bool{}
	wanted := func(i int) bool {
		return slices.Contains([]string{"bad", "warn", "off"}, v.Records[i].Class) && records[i].Advice != ""
	}
	for i := range records {
		if r := &records[i]; wanted(i) && r.AdviceData != nil && v.words.Template(many+r.AdviceData.Code) != "" {
			count[of(r)]++
		}
	}
	for i := range records {
		r := &records[i]
		switch {
		case !wanted(i) || shown[r.Advice]:
		case r.AdviceData != nil && count[of(r)] > 1:
			one := of(r)
			if !shown[many+one.code+one.zone] {
				values := map[string]string{"count": strconv.Itoa(count[one]), "zone": one.zone, "provider": r.AdviceData.Values["provider"]}
				wrong, remedy := v.words.FormatParts(i18n.Message{Code: many + one.code, Values: values})
				v.SharedProblems = append(v.SharedProblems, mistake{v.Records[i].Class, wrong, remedy})
			}
			shown[many+one.code+one.zone] = true
		default:
			v.Records[i].advise(r, v.words)
			shown[r.Advice] = true
		}
	}
}

// shows says whether the customer adds a record in the way they chose.
func (v *setupView) shows(r *api.Record) bool {
	copied := r.OnlyForTXTKeys() // in place of an alias for the bounce host
	if v.Mode != wayPaste {
		return !copied
	}
	return copied || r.Type != "CNAME" || r.TXTValue != ""
}

// judge says in words what DNS has in place of a record. Where nobody could be asked, it never says that
// nothing is there.
func (v *setupView) judge(row *setupRecord, r *api.Record) {
	status := r.Status
	if r.OnlyForTXTKeys() {
		status = v.Domain.BounceStatus()
	}
	now := ""
	if r.Answer != "" {
		now = v.words.Text("dns-answer", "text", webui.TruncateValue(r.Answer))
	}
	checked := v.Domain.DNSCheck != nil && v.Domain.DNSCheck.At != nil
	state := func(class, words, now string) { row.Class, row.StatusCode, row.Observed = class, words, now }
	switch {
	case r.SafeToRemove && r.Fix != "type":
		state("off", "is-old", "")
	case status == "found" && !r.SafeToRemove:
		state("good", "is-found", "")
	case r.Fix == "wait":
		state("wait", onItsWay, v.words.Text("dns-some"))
	case r.Fix == "name":
		state("bad", "is-name", "")
	case r.Fix == "value":
		state("bad", "is-value", now)
	case r.Fix == "type":
		state("bad", "is-type", now)
	case r.Fix == "other" && r.AdviceData != nil && r.AdviceData.Code == addThere:
		state("bad", isMissing, now)
	case r.Fix == "other":
		state("bad", inItsWay, now)
	case status == "unknown" && !checked:
		state("wait", "is-new", "")
	case status == "unknown":
		state("warn", "is-silent", v.words.Text("dns-silent"))
	case status == "wrong" && r.Fix == "":
		state("bad", "is-wrong", now)
	case v.Params.Returned && !r.IsWildcard(): // The provider does not add the wildcard.
		state("wait", onItsWay, now)
	default:
		state("wait", isMissing, now)
	}
}

const (
	onItsWay = "is-on-its-way" // the customer has nothing left to do
	inItsWay = "is-in-the-way"

	isMissing = "is-missing"

	addThere = "record-add-there" // the advice for a record that belongs into the settings of another zone
)

// advise says what is wrong, what to do, and which text to copy at the end.
func (row *setupRecord) advise(r *api.Record, l *i18n.Language) {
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
		if right := m.Values[name]; right != "" && strings.HasSuffix(*text, right) {
			*text, row.CopyText = strings.TrimSuffix(*text, right), right
			return
		}
	}
}

// inTheWay is a record that would end.
type inTheWay struct {
	Type, Name, Value string
	EffectCode        string // code of what would happen
	FullName          string // the whole name
}

// hidden are the records that a delegation would end: from the pre-flight, or from the last DNS check, which may be
// newer. Name servers are no such record: they are judged like ours. A name that nobody could guess counts too.
func hidden(s *api.Setup, l *i18n.Language) (list []inTheWay) {
	var existing []api.ExistingRecord
	if s.Preflight != nil {
		existing = s.Preflight.ConflictingRecords
	}
	if r := s.Domain.Records; len(existing) == 0 && len(r) > 0 && taken(&r[0]) {
		existing = []api.ExistingRecord{{Name: r[0].Name, Records: strings.Split(r[0].Answer, ", ")}}
	}
	for _, e := range existing {
		name := e.Name
		if short, ok := strings.CutSuffix(e.Name, "."+s.Zone); ok {
			name = short
		}
		for _, text := range e.Records {
			kind, value, _ := strings.Cut(text, " ")
			one := inTheWay{Type: kind, Name: name, Value: webui.TruncateValue(strings.TrimSuffix(value, ".")), FullName: written(e.Name)}
			switch kind {
			case "NS":
				continue
			case "MX":
				one.EffectCode = "then-mail"
			case "A", "AAAA", "CNAME":
				one.EffectCode = "then-site"
			default:
				one.EffectCode = "then-other"
			}
			list = append(list, one)
		}
	}
	if p := s.Preflight; p != nil && p.NamesBelow == "some" && len(list) == 0 {
		list = append(list, inTheWay{Name: "… ." + strings.TrimSuffix(p.Domain, "."+s.Zone), Value: l.Text("unlisted"), EffectCode: "then-other"})
	}
	return list
}

// taken says whether the last DNS check found something else at a record's name that somebody may need.
func taken(r *api.Record) bool {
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
