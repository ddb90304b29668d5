package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

const (
	// maxShown bounds the questions for one command; further changes were published
	// together with these.
	maxChangedQuestions = 16
	// shownWalk is how many domains are looked at for one that uses a pool.
	maxPoolSampleScan = 1000
)

// Shown lists DNS questions whose answers a command changed. Whoever asks them can see whether the
// change has taken effect. If many domains share a change, as after a change of a pool, one of them
// stands for all. before is a machine from before the command, after one that has applied it. The
// list is empty if no DNS answer changed.
func ChangedQuestions(before, after State, c Command, r Result) []zone.Question {
	var list []zone.Question
	switch c := c.(type) {
	case SetRecords:
		list = recordQuestions(before, after, c)
	case platform.PutZone:
		list = zoneQuestions(c.Apex)
	case platform.RemoveZone:
		list = zoneQuestions(c.Apex)
	case platform.PutNameServer:
		list = serverQuestions(after, c.Label)
	case platform.RemoveNameServer:
		list = serverQuestions(after, c.Label)
	case platform.PutPool:
		list = poolQuestions(before, after, c.ID)
	default:
		if r.ID != (ID{}) { // the domain concerned
			list = ChangedDomainQuestions(before, after, r.ID)
		}
	}
	return list[:min(len(list), maxChangedQuestions)]
}

func recordQuestions(before, after State, c SetRecords) (list []zone.Question) {
	for _, s := range c.Sets {
		list = append(list, zone.Question{Name: s.Owner, Type: s.Type})
	}
	if c.Replace == ReplaceAllTypes {
		for _, s := range before.tables().extraRecords(c.Apex, c.Domain) {
			if s.Owner == c.Sets[0].Owner && s.Type != c.Sets[0].Type {
				list = append(list, zone.Question{Name: s.Owner, Type: s.Type})
			}
		}
	}
	return list
}

func zoneQuestions(apex zone.Name) []zone.Question {
	return []zone.Question{{Name: apex, Type: zone.TypeSOA}, {Name: apex, Type: zone.TypeNS}}
}

func serverQuestions(st State, label string) []zone.Question {
	p, ok := st.tables().platformConfig.FirstZone()
	if !ok {
		return nil
	}
	name, err := p.Apex.Child(label)
	if err != nil {
		return nil
	}
	return []zone.Question{{Name: name, Type: zone.TypeA}, {Name: name, Type: zone.TypeAAAA}}
}

// poolShown asks about a domain that uses the pool. Where so few do that shownWalk domains
// have none, it asks nothing.
func poolQuestions(before, after State, id string) []zone.Question {
	scanned := 0
	for d := range after.Domains(ID{}) {
		if d.Pool == id && (d.Mode == zone.ModeCNAME || d.VerifiedAt != 0) {
			return differingQuestions(before.ServedRRsets(d), after.ServedRRsets(d))
		}
		if scanned++; scanned == maxPoolSampleScan {
			break
		}
	}
	return nil
}

// DomainShown lists what a domain's answers differ in; with an empty machine before,
// all of them.
func ChangedDomainQuestions(before, after State, id ID) []zone.Question {
	var oldSets, newSets []zone.RRset
	if d, ok := before.Domain(id); ok {
		oldSets = before.ServedRRsets(d)
	}
	if d, ok := after.Domain(id); ok {
		newSets = after.ServedRRsets(d)
	}
	return differingQuestions(oldSets, newSets)
}

// difference of two lists in canonical order. SOA is not among it: every change
// raises the serial.
func differingQuestions(oldSets, newSets []zone.RRset) (list []zone.Question) {
	for _, sides := range [][2][]zone.RRset{{newSets, oldSets}, {oldSets, newSets}} {
		for _, s := range sides[0] {
			q := zone.Question{Name: s.Owner, Type: s.Type}
			if s.Type != zone.TypeSOA && !slices.ContainsFunc(sides[1], func(o zone.RRset) bool { return apply.EqualRRsets(s, o) }) && !slices.Contains(list, q) {
				list = append(list, q)
			}
		}
	}
	return list
}
