package dnscheck_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"authd/cluster/state"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/zone"
)

// unactionableAdvice lists the advice codes that a customer cannot act on by editing the zone.
var unactionableAdvice = []string{"nameservers-unreachable", "record-not-on-all-nameservers", "dnssec-broken", "name-in-use", "dmarc-exists"}

// rrTypeByDMARCNoteCode maps the codes of notes about DMARC reporting to the type of record that
// the customer must add.
var rrTypeByDMARCNoteCode = map[string]string{"dmarc-missing-with-reporting": "CNAME", "dmarc-add-report-address": "TXT"}

// followAdvice acts as the customer of domain n and applies the advice, using only its codes and
// values, until none is left. All records must then be found. It undoes its changes before
// returning.
func (s *scenario) followAdvice(n int) (err error) {
	before := *s.simulation
	zones := maps.Clone(s.zoneTextByApex)
	parent := s.tldRecords
	edited := map[zone.Name]bool{}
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
		r, err := dnscheck.CheckFull(context.Background(), newProber(), s.st, s.domain(n))
		if err != nil {
			return nil // no server answers, and the advice is to contact the DNS provider
		}
		remaining := slices.DeleteFunc(slices.Clone(r.Records), func(rec dnscheck.Record) bool {
			return rec.Status() == state.StatusFound || slices.Contains(unactionableAdvice, rec.Advice.Code)
		})
		policies := slices.DeleteFunc(slices.Clone(r.Notes), func(note i18n.Message) bool { return rrTypeByDMARCNoteCode[note.Code] == "" })
		if _, ownsZone := s.zoneTextByApex[r.Zone.String()]; len(remaining)+len(policies) == 0 || !ownsZone && r.Zone.String() != sectionTLDRecords+"." {
			return nil // all records are found, or the zone has changed hands
		}
		if round == maxRounds {
			for _, rec := range remaining {
				policies = append(policies, rec.Advice)
			}
			s.failures = append(s.failures, fmt.Sprintf("%s: after following all advice, the customer is still told: %s", s.domain(n).Name, policies[0].Text))
			return nil
		}
		for _, note := range policies {
			s.applyDMARCNote(r.Zone, note)
			edited[r.Zone] = true
		}
		for _, rec := range remaining {
			if strings.HasPrefix(rec.Advice.Code, "conflict-") && s.domain(n).Mode == zone.ModeDelegated {
				if rejection := s.apply(state.ChangeMode{Domain: s.domain(n).ID, Mode: zone.ModeCNAME}); rejection != nil {
					return fmt.Errorf("change to CNAME mode: %s", rejection.Message)
				}
				break
			}
			apex := r.Zone
			if rec.Advice.Code == "record-at-wrong-provider" {
				apex = mustName(rec.Advice.Values["zone"])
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

// applyAdvice edits the zone at apex as the advice for r instructs.
func (s *scenario) applyAdvice(apex zone.Name, r dnscheck.Record) {
	v := r.Advice.Values
	panel := &controlPanel{text: s.zoneTextByApex[apex.String()], apex: apex.Host()}
	if apex.String() == sectionTLDRecords+"." {
		panel.text = s.tldRecords
	}
	switch others := strings.Split(v["others"], ", "); r.Fix {
	case dnscheck.FixAdd:
	case dnscheck.FixName:
		panel.delete(v["wrong"], "", "")
	case dnscheck.FixValue:
		panel.delete(v["name"], "", v["wrong"])
	case dnscheck.FixType:
		panel.delete(v["name"], "", "")
	case dnscheck.FixOther:
		switch r.Advice.Code {
		case "ns-extra-nameservers", "ns-delegated-elsewhere":
			for _, value := range others {
				panel.delete(v["name"], "NS", value)
			}
		case "ds-stale":
			panel.delete(v["name"], "DS", "")
		case "bounce-spf-missing", "record-at-wrong-provider":
		default:
			panel.delete(v["name"], "", "")
		}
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
func (s *scenario) applyDMARCNote(apex zone.Name, note i18n.Message) {
	panel := &controlPanel{text: s.zoneTextByApex[apex.String()], apex: apex.Host()}
	panel.delete(note.Values["name"], "", "")
	panel.add(note.Values["name"], rrTypeByDMARCNoteCode[note.Code], note.Values["value"])
	s.zoneTextByApex[apex.String()] = panel.text
}

func (s *scenario) publishZone(apex zone.Name) error { return s.servers.updateZone(s, apex.String()) }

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
