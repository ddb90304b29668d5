package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

const (
	// maxChangedQuestions limits the questions returned for one command. Its other changes are
	// published at the same time as these.
	maxChangedQuestions = 16
	// maxScanForPoolDomain limits the domains that are examined to find one in a given pool.
	maxScanForPoolDomain = 1000
)

// QuestionsWithChangedAnswers returns DNS questions whose answers the command c changed, so that
// the caller can check whether the change has propagated. If a change affects many domains, as with
// a pool, one domain represents them all. The states before and after must precede and include the
// command. The result is empty if no answer changed.
func QuestionsWithChangedAnswers(before, after State, c Command, r Result) []zone.Question {
	var list []zone.Question
	switch c := c.(type) {
	case SetRecords:
		list = changedRecordQuestions(before, c)
	case platform.PutZone:
		list = platformZoneQuestions(c.Apex)
	case platform.RemoveZone:
		list = platformZoneQuestions(c.Apex)
	case platform.PutNameServer:
		list = nameServerQuestions(after, c.Label)
	case platform.RemoveNameServer:
		list = nameServerQuestions(after, c.Label)
	case platform.PutPool:
		list = changedPoolQuestions(before, after, c.ID)
	default:
		if r.ID != (ID{}) {
			// The command concerned a domain.
			list = ChangedDomainQuestions(before, after, r.ID)
		}
	}
	return list[:min(len(list), maxChangedQuestions)]
}

func changedRecordQuestions(before State, c SetRecords) (list []zone.Question) {
	for _, s := range c.RRsets {
		list = append(list, zone.Question{Name: s.Owner, Type: s.Type})
	}
	if c.Replace == ReplaceAllTypes {
		for _, s := range before.tables().extraRecords(c.PlatformApex, c.Domain) {
			if s.Owner == c.RRsets[0].Owner && s.Type != c.RRsets[0].Type {
				list = append(list, zone.Question{Name: s.Owner, Type: s.Type})
			}
		}
	}
	return list
}

func platformZoneQuestions(apex zone.Name) []zone.Question {
	return []zone.Question{{Name: apex, Type: zone.TypeSOA}, {Name: apex, Type: zone.TypeNS}}
}

func nameServerQuestions(st State, label string) []zone.Question {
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

// changedPoolQuestions returns the changed questions of one domain in the pool. It returns nil if
// there is none among the first maxScanForPoolDomain domains.
func changedPoolQuestions(before, after State, id string) []zone.Question {
	scanned := 0
	for d := range after.Domains(ID{}) {
		if d.Pool == id && (d.Mode == zone.ModeCNAME || d.VerifiedAt != 0) {
			return differingQuestions(before.ServedRRsets(d), after.ServedRRsets(d))
		}
		scanned++
		if scanned == maxScanForPoolDomain {
			break
		}
	}
	return nil
}

// ChangedDomainQuestions returns the DNS questions for which the answers of the domain id differ
// between before and after. If before is empty, that is all of them.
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

// differingQuestions returns the owner and type of each RRset that differs between the two lists.
// It ignores the SOA, which differs after every change.
func differingQuestions(oldSets, newSets []zone.RRset) (list []zone.Question) {
	for _, sides := range [][2][]zone.RRset{{newSets, oldSets}, {oldSets, newSets}} {
		for _, s := range sides[0] {
			q := zone.Question{Name: s.Owner, Type: s.Type}
			isInBoth := slices.ContainsFunc(sides[1], func(o zone.RRset) bool { return apply.EqualRRsets(s, o) })
			if s.Type != zone.TypeSOA && !isInBoth && !slices.Contains(list, q) {
				list = append(list, q)
			}
		}
	}
	return list
}
