package dnscheck_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"authd/internal/dnscheck"
	"authd/state"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// unactionableAdvice lists the advice codes that a customer cannot act on by editing the zone.
var unactionableAdvice = []string{"nameservers-unreachable",
	"record-not-on-all-nameservers", "dnssec-broken", "name-in-use", "cname-required", "dmarc-exists"}

// additionAdvice lists the advice codes that only ask the customer to add the record.
var additionAdvice = []string{"record-missing", "record-answered-by-wildcard", "record-at-wrong-provider"}

// rrTypeByDMARCNoteCode maps the codes of advice about DMARC to the type of record that
// the customer must add.
var rrTypeByDMARCNoteCode = map[string]string{
	"dmarc-missing":                "TXT",
	"dmarc-missing-with-reporting": "CNAME",
	"dmarc-add-report-address":     "TXT",
}

// followAdvice acts as the customer of domain n and applies the advice, using only its codes and
// values, until none is left. All records must then be found. It undoes its changes before
// returning.
func (s *scenario) followAdvice(n int) (err error) {
	before := *s.simulation
	zones := maps.Clone(s.zoneTextByApex)
	parent := s.tldRecords
	edited := map[dnsdata.Name]bool{}
	defer func() {
		s.servers.updateAuthdAnswers(s.st, before.st, s.simulation.deltaFromBase)
		*s.simulation = before
		s.zoneTextByApex, s.tldRecords = zones, parent
		for apex := range edited {
			err = cmp.Or(err, s.publishZone(apex))
		}
	}()
	s.simulation.deltaFromBase = state.AnswersDelta{}
	const maxRounds = 4 // stops advice that goes in circles
	for round := 0; ; round++ {
		r, err := dnscheck.Check(context.Background(), newProber(), s.st, s.domain(n), state.ID{})
		if err != nil {
			return err
		}
		customerZone := s.domain(n).Name.Suffix(int(r.ZoneApexLabelCount))
		remaining := slices.DeleteFunc(s.recordFindings(s.domain(n), r), func(f finding) bool {
			return f.Result == health.Good || slices.Contains(unactionableAdvice, f.Advice.Code)
		})
		policies := slices.DeleteFunc(allAdvice(r), func(tip health.Advice) bool {
			return rrTypeByDMARCNoteCode[tip.Code] == ""
		})
		_, ownsZone := s.zoneTextByApex[customerZone.String()]
		if len(remaining)+len(policies) == 0 || !ownsZone && customerZone.String() != sectionTLDRecords+"." {
			return nil // all records are found, or the zone has changed hands
		}
		if round == maxRounds {
			for _, rec := range remaining {
				policies = append(policies, rec.Advice)
			}
			s.failures = append(s.failures, fmt.Sprintf("%s: after following all advice, the customer is still told: %s", s.domain(n).Name, english(policies[0])))
			return nil
		}
		for _, note := range policies {
			s.applyDMARCNote(customerZone, note)
			edited[customerZone] = true
		}
		for _, rec := range remaining {
			if strings.HasPrefix(rec.Advice.Code, "conflict-") && s.domain(n).Mode == zone.ModeDelegated {
				rejection := s.apply(state.ChangeMode{Domain: s.domain(n).ID, Mode: zone.ModeCNAME})
				if rejection != nil {
					return fmt.Errorf("change to CNAME mode: %s", rejection.Message)
				}
				break
			}
			apex := customerZone
			if rec.Advice.Code == "record-at-wrong-provider" {
				apex = mustName(rec.Advice.Args.Values()["zone"])
			}
			s.applyAdvice(apex, rec)
			edited[apex] = true
		}
		for apex := range edited {
			if err := s.publishZone(apex); err != nil {
				return err
			}
		}
		s.advanceTime(4 * time.Hour)
	}
}

// allAdvice returns the tips of check, and its advice about the DMARC policy.
func allAdvice(check health.Check) []health.Advice {
	list := slices.Clone(check.Tips)
	for _, f := range check.Findings {
		if f.Subject == health.Policy && f.Result != health.Good {
			list = append(list, f.Advice)
		}
	}
	return list
}

// applyAdvice edits the zone at apex as the advice for r instructs.
func (s *scenario) applyAdvice(apex dnsdata.Name, r finding) {
	v := r.Advice.Args.Values()
	panel := &controlPanel{text: s.zoneTextByApex[apex.String()], apex: apex.Host()}
	if apex.String() == sectionTLDRecords+"." {
		panel.text = s.tldRecords
	}
	switch code := r.Advice.Code; {
	case slices.Contains(additionAdvice, code), code == "bounce-spf-missing":
	case strings.HasPrefix(code, "name-"):
		panel.delete(v["wrong"], "", "")
	case code == "ns-extra-nameservers", code == "ns-delegated-elsewhere":
		for value := range strings.SplitSeq(v["others"], ", ") {
			panel.delete(v["name"], "NS", value)
		}
	case code == "ds-stale":
		panel.delete(v["name"], "DS", "")
	default:
		panel.delete(v["name"], "", v["wrong"])
	}
	if v["value"] != "" {
		panel.add(v["name"], v["type"], v["value"])
	}
	if apex.String() == sectionTLDRecords+"." {
		s.tldRecords = panel.text
	} else {
		s.zoneTextByApex[apex.String()] = panel.text
	}
}

// applyDMARCNote replaces the DMARC Policy Record as note instructs.
func (s *scenario) applyDMARCNote(apex dnsdata.Name, note health.Advice) {
	panel := &controlPanel{text: s.zoneTextByApex[apex.String()], apex: apex.Host()}
	panel.delete(note.Args.Values()["name"], "", "")
	panel.add(note.Args.Values()["name"], rrTypeByDMARCNoteCode[note.Code], note.Args.Values()["value"])
	s.zoneTextByApex[apex.String()] = panel.text
}

func (s *scenario) publishZone(apex dnsdata.Name) error {
	return s.servers.updateZone(s, apex.String())
}

// A controlPanel edits zone text like a DNS provider's control panel. It stores input unchanged,
// and treats names in values as fully qualified.
type controlPanel struct{ text, apex string }

// delete removes the records at name. A non-empty rrType or value restricts which ones.
func (p *controlPanel) delete(name, rrType, value string) {
	var kept strings.Builder
	for line := range strings.Lines(p.text) {
		fields := strings.Fields(line)
		matches := len(fields) > 2 && p.sameName(fields[0], name) && (rrType == "" || fields[1] == rrType) &&
			(value == "" || strings.TrimSuffix(fields[2], ".") == value || fields[2]+"."+p.apex == value) // a value without a trailing dot is relative
		if !matches {
			kept.WriteString(line)
		}
	}
	p.text = kept.String()
}

func (p *controlPanel) sameName(a, b string) bool {
	normalize := func(name string) string {
		if name == "@" || name == p.apex {
			return p.apex
		}
		return strings.TrimSuffix(name, "."+p.apex)
	}
	return normalize(a) == normalize(b)
}

func (p *controlPanel) add(name, rrType, value string) {
	if rrType == "TXT" && !strings.HasPrefix(value, `"`) {
		value = quoteTXT(value)
	} else if rrType != "TXT" && !strings.HasSuffix(value, ".") {
		value += "."
	}
	if name == p.apex {
		name = "@"
	}
	if line := name + " " + rrType + " " + value + "\n"; !strings.Contains(p.text, line) {
		p.text += line
	}
}
