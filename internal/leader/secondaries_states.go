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
	m := s.term.Node.State()
	s.mu.Lock()
	defer s.mu.Unlock()
	for one := range m.PlatformConfig().Secondaries() {
		next, moves := one.AfterMove()
		for _, z := range s.at(one) {
			if moves {
				z.MoveProblem = "it has not been asked there yet"
			}
			for _, there := range s.at(&next) {
				if there.Zone == z.Zone {
					if z.MoveProblem = there.Problem; z.MoveProblem == "" && there.BehindSince != 0 {
						z.MoveProblem = fmt.Sprintf("it has serial %d, and the nodes have %d", there.Serial, there.PrimarySerial)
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
func (s *secondaries) asked(m state.State) (list []*platform.Secondary) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for at, one := range sites(m) {
		if f := s.all[at]; one.MayBeQueried() || f != nil && f.joining && !one.MarkedDown {
			one = f.reached(one)
			if m.PlatformConfig().NodesHidden() { // a new zone has no other name servers
				one.PendingZones = nil
			}
			list = append(list, one)
		}
	}
	return list
}

// wrong is what secondaries lack that resolvers ask.
func (s *secondaries) wrong() (list []cluster.Issue) {
	m, now := s.term.Node.State(), s.term.Now()
	add := func(of string, since int64, format string, about ...any) {
		list = append(list, cluster.Issue{Code: "secondary_behind", Subject: of, Since: since, Message: fmt.Sprintf(format, about...)})
	}
	for _, one := range s.states() {
		of, ok := m.PlatformConfig().Secondary(one.Name)
		switch apex := one.Zone.Host(); {
		case !ok || of.ListedAt == 0:
		case of.SignsZones && one.AnsweredAt != 0 && now.Sub(time.Unix(one.AnsweredAt, 0)) >= secondaryLag:
			add(one.Name, one.AnsweredAt, "%s, which signs %s, does not answer: new keys wait for it, and the signatures end", one.Name, apex)
		case !of.MayBeQueried() || one.BehindSince == 0 || now.Sub(time.Unix(one.BehindSince, 0)) < secondaryLag:
		case one.IsDelegatedZone:
			add(one.Name, one.BehindSince, "%s has not copied the zone %s, and only its new keys wait: %s. Its log says why", one.Name, apex, one.Problem)
		case of.IsZonePending(one.Zone) && !m.PlatformConfig().NodesHidden():
			add(one.Name, one.BehindSince, "%s does not have the new platform zone %s yet. Give it its configuration again: authd server show %s --for all", one.Name, apex, one.Name)
		default:
			why := cmp.Or(one.Problem, fmt.Sprintf("it has serial %d, the nodes have %d", one.Serial, one.PrimarySerial))
			add(one.Name, one.BehindSince, "%s lacks changes in %s, and new keys wait for it: %s", one.Name, apex, why)
		}
	}
	return list
}

// Secondaries asks the leader what it knows of secondaries. ok is false if no leader answers.
func (l *Leader) ListSecondaryStates(ctx context.Context) (list []SecondaryState, ok bool) {
	return askLeader[[]SecondaryState](ctx, l, question{Kind: subjectSecondaries})
}
