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

// beyond are the codes of advice that no customer can follow alone in their own DNS settings.
var beyond = []string{"servers-silent", "record-partly", "dnssec", "in-use", "in-use-dmarc", "wildcard-in-use"}

// policyTypes are the codes of notes that have reports sent to the platform, with the type of the customer's DMARC record.
var policyTypes = map[string]string{"dmarc-offer": "CNAME", "dmarc-reports": "TXT"}

// follow does what a domain's customer is told, as the code and the values of the advice have it, until nothing is left to
// do. Then each record must be there. It takes all back before the file goes on.
func (s *situation) follow(n int) (err error) {
	before, zones, parent, edited := *s.life, maps.Clone(s.zones), s.parent, map[zone.Name]bool{}
	defer func() {
		s.servers.publish(s.m, before.m, s.life.changed)
		*s.life = before
		s.zones, s.parent = zones, parent
		for in := range edited {
			err = cmp.Or(err, s.save(in))
		}
	}()
	s.life.changed = state.Delta{}
	const most = 4 // checks, so that advice in a circle ends
	for round := 0; ; round++ {
		r, err := dnscheck.CheckFull(context.Background(), prober(), s.m, s.domain(n))
		if err != nil {
			return nil // nobody answers, and the advice is to ask the DNS provider
		}
		left := slices.DeleteFunc(slices.Clone(r.Records), func(one dnscheck.Record) bool {
			return one.Status() == state.StatusFound || slices.Contains(beyond, one.Advice.Code) || one.Fix == dnscheck.FixAdd && one.Advice.Text == "" // there is no key yet
		})
		policies := slices.DeleteFunc(slices.Clone(r.Notes), func(note i18n.Message) bool { return policyTypes[note.Code] == "" })
		if _, own := s.zones[r.Zone.String()]; len(left)+len(policies) == 0 || !own && r.Zone.String() != sectionParent+"." {
			return nil // all is there, or somebody else has the zone by now
		}
		if round == most {
			for _, one := range left {
				policies = append(policies, one.Advice)
			}
			s.wrong = append(s.wrong, fmt.Sprintf("%s: a customer who did all that was said reads: %s", s.domain(n).Name, policies[0].Text))
			return nil
		}
		for _, note := range policies {
			s.editPolicy(r.Zone, note)
			edited[r.Zone] = true
		}
		for _, one := range left {
			if strings.HasPrefix(one.Advice.Code, "taken") && s.domain(n).Mode == zone.ModeDelegated {
				if refusal := s.do(state.ChangeMode{Domain: s.domain(n).ID, Mode: zone.ModeCNAME}); refusal != nil {
					return fmt.Errorf("choosing CNAME records: %s", refusal.Message)
				}
				break
			}
			in := r.Zone
			if one.Advice.Code == "record-add-there" {
				in = mustName(one.Advice.Values["zone"])
			}
			s.edit(in, one)
			edited[in] = true
		}
		for in := range edited {
			if err := s.save(in); err != nil {
				return err
			}
		}
		s.pass(4 * time.Hour)
	}
}

// edit is what the customer does at the DNS panel about one record.
func (s *situation) edit(in zone.Name, r dnscheck.Record) {
	v := r.Advice.Values
	panel := &panel{text: s.zones[in.String()], apex: in.Host()}
	if in.String() == sectionParent+"." {
		panel.text = s.parent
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
		case "ns-beside", "ns-others":
			for _, value := range others {
				panel.delete(v["name"], "NS", value)
			}
		case "ds":
			panel.delete(v["name"], "DS", "")
		case "spf-beside", "record-add-there", "key-in-parts":
		default:
			panel.delete(v["name"], "", "")
		}
	}
	if v["value"] != "" {
		panel.add(v["name"], v["type"], v["value"])
	}
	if in.String() == sectionParent+"." {
		s.parent = panel.text
	} else {
		s.zones[in.String()] = panel.text
	}
}

// editPolicy is what the customer does about the DMARC record.
func (s *situation) editPolicy(in zone.Name, note i18n.Message) {
	panel := &panel{text: s.zones[in.String()], apex: in.Host()}
	panel.delete(note.Values["name"], "", "")
	panel.add(note.Values["name"], policyTypes[note.Code], note.Values["value"])
	s.zones[in.String()] = panel.text
}

func (s *situation) save(in zone.Name) error { return s.servers.change(s, in.String()) }

// panel is a DNS panel. It takes what is entered as it is, and each value that is a name for a whole one.
type panel struct{ text, apex string }

// delete removes the records with a name, and with a type and value where these are not empty.
func (p *panel) delete(name, kind, value string) {
	var kept strings.Builder
	for line := range strings.Lines(p.text) {
		fields := strings.Fields(line)
		gone := len(fields) > 2 && p.same(fields[0], name) && (kind == "" || fields[1] == kind) &&
			(value == "" || strings.TrimSuffix(fields[2], ".") == value || fields[2]+"."+p.apex == value) // without a dot, it is relative
		if !gone {
			kept.WriteString(line)
		}
	}
	p.text = kept.String()
}

func (p *panel) same(a, b string) bool {
	whole := func(name string) string {
		if name == "@" || name == p.apex {
			return p.apex
		}
		return strings.TrimSuffix(name, "."+p.apex)
	}
	return whole(a) == whole(b)
}

func (p *panel) add(name, kind, value string) {
	if kind == "TXT" && !strings.HasPrefix(value, `"`) {
		value = quoted(value)
	} else if kind != "TXT" && !strings.HasSuffix(value, ".") {
		value += "."
	}
	if name == p.apex {
		name = "@"
	}
	if line := name + " " + kind + " " + value + "\n"; !strings.Contains(p.text, line) {
		p.text += line
	}
}
