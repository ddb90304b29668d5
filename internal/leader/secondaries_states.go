package leader

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/platform"
)

// What the leader says of secondaries.

// states are all copies of zones that secondaries have, in order.
func (s *secondaries) states() (list []SecondaryState) {
	m := s.term.Node.Machine()
	s.mu.Lock()
	defer s.mu.Unlock()
	for one := range m.Zones().Secondaries() {
		next, moves := one.Moving()
		for _, z := range s.at(one) {
			if moves {
				z.Next = "it has not been asked there yet"
			}
			for _, there := range s.at(&next) {
				if there.Zone == z.Zone {
					if z.Next = there.Problem; z.Next == "" && there.BehindSince != 0 {
						z.Next = fmt.Sprintf("it has serial %d, and the nodes have %d", there.Serial, there.Want)
					}
				}
			}
			list = append(list, z)
		}
	}
	slices.SortFunc(list, func(a, b SecondaryState) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Zone.Host(), b.Zone.Host()))
	})
	return list
}

// at is what the leader knows of a secondary at its addresses. Call it with the mutex.
func (s *secondaries) at(one *platform.Secondary) (list []SecondaryState) {
	f := s.all[siteOf(one)]
	if f == nil {
		return nil
	}
	for _, z := range f.zones {
		known := z.SecondaryState
		f.addTo(&known)
		list = append(list, known)
	}
	return append(list, f.each(one.Name)...)
}

// asked are the secondaries that resolvers may ask, or may ask soon, each with the addresses that count. One that moves may be there twice.
func (s *secondaries) asked(m state.Machine) (list []*platform.Secondary) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for at, one := range sites(m) {
		if f := s.all[at]; one.Asked() || f != nil && f.joining && !one.Off {
			one = f.reached(one)
			if m.Zones().Hidden() { // a new zone has no other name servers
				one.Awaits = nil
			}
			list = append(list, one)
		}
	}
	return list
}

// wrong is what secondaries lack that resolvers ask.
func (s *secondaries) wrong() (list []cluster.Wrong) {
	m, now := s.term.Node.Machine(), s.term.Now()
	add := func(of string, since int64, format string, about ...any) {
		list = append(list, cluster.Wrong{Code: "secondary_behind", Of: of, Since: since, Message: fmt.Sprintf(format, about...)})
	}
	for _, one := range s.states() {
		of, ok := m.Zones().Secondary(one.Name)
		switch apex := one.Zone.Host(); {
		case !ok || of.ListedAt == 0:
		case of.Signs && one.AnsweredAt != 0 && now.Sub(time.Unix(one.AnsweredAt, 0)) >= secondaryLag:
			add(one.Name, one.AnsweredAt, "%s, which signs %s, does not answer: new keys wait for it, and the signatures end", one.Name, apex)
		case !of.Asked() || one.BehindSince == 0 || now.Sub(time.Unix(one.BehindSince, 0)) < secondaryLag:
		case one.Alone:
			add(one.Name, one.BehindSince, "%s has not copied the zone %s, and only its new keys wait: %s. Its log says why", one.Name, apex, one.Problem)
		case of.Lacks(one.Zone) && !m.Zones().Hidden():
			add(one.Name, one.BehindSince, "%s does not have the new platform zone %s yet. Give it its configuration again: authd server show %s --for all", one.Name, apex, one.Name)
		default:
			why := cmp.Or(one.Problem, fmt.Sprintf("it has serial %d, the nodes have %d", one.Serial, one.Want))
			add(one.Name, one.BehindSince, "%s lacks changes in %s, and new keys wait for it: %s", one.Name, apex, why)
		}
	}
	return list
}

// Secondaries asks the leader what it knows of secondaries. ok is false if no leader answers.
func (l *Leader) Secondaries(ctx context.Context) (list []SecondaryState, ok bool) {
	return askLeader[[]SecondaryState](ctx, l, question{Subject: subjectSecondaries})
}
