package leader

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state/platform"
)

// listStates returns the state of every zone on every secondary, sorted by secondary and zone.
func (s *secondaryMonitor) listStates() (list []SecondaryState) {
	st := s.term.Node.State()
	s.mu.Lock()
	defer s.mu.Unlock()
	for sec := range st.PlatformConfig().Secondaries() {
		moved, isMoving := sec.AtPendingAddresses()
		for _, z := range s.zoneStatesAtAddresses(sec) {
			if isMoving {
				z.NewAddressesProblem = "it has not been checked at the new addresses yet"
			}
			for _, atNew := range s.zoneStatesAtAddresses(&moved) {
				if atNew.Zone == z.Zone {
					z.NewAddressesProblem = atNew.Problem
					if z.NewAddressesProblem == "" && atNew.BehindSince != 0 {
						z.NewAddressesProblem = fmt.Sprintf("it has serial %d, and the nodes have %d", atNew.Serial,
							atNew.PrimarySerial)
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

// zoneStatesAtAddresses returns the zone states of a secondary at the addresses in sec. The caller
// must hold s.mu.
func (s *secondaryMonitor) zoneStatesAtAddresses(sec *platform.Secondary) (list []SecondaryState) {
	w := s.watchers[siteOf(sec)]
	if w == nil {
		return nil
	}
	for _, z := range w.zones {
		status := z.SecondaryState
		w.mergeIntoCatalogState(&status)
		list = append(list, status)
	}
	return append(list, w.individuallyStaleStates(sec.Name)...)
}

// issues returns an issue for each zone in which a listed secondary has been behind for too long.
func (s *secondaryMonitor) issues() (list []cluster.Issue) {
	st, now := s.term.Node.State(), s.term.Now()
	add := func(name string, since int64, format string, args ...any) {
		message := fmt.Sprintf(format, args...)
		list = append(list, cluster.Issue{
			Kind:    api.IssueSecondaryBehind,
			Subject: name,
			Since:   since,
			Message: message,
		})
	}
	for _, status := range s.listStates() {
		sec, ok := st.PlatformConfig().Secondary(status.Name)
		switch apex := status.Zone.Host(); {
		case !ok || sec.ListedInNSAt == 0:
		case sec.SignsZones && status.AnsweredAt != 0 && now.Sub(time.Unix(status.AnsweredAt, 0)) >= maxSecondaryLag:
			add(status.Name, status.AnsweredAt, "signing secondary %s is not responding for %s. "+
				"New keys are blocked, and the DNSSEC signatures will expire", status.Name, apex)
		case !sec.MayBeQueried() || status.BehindSince == 0 ||
			now.Sub(time.Unix(status.BehindSince, 0)) < maxSecondaryLag:
		case status.IsDelegatedZone:
			add(status.Name, status.BehindSince,
				"%s has not transferred the zone %s, whose mail may fail: %s. Check its log",
				status.Name, apex, status.Problem)
		case sec.IsZonePending(status.Zone) && !st.PlatformConfig().NodesHidden():
			add(status.Name, status.BehindSince, "%s does not serve the new platform zone %s yet. "+
				"Reinstall its configuration from: authd nameserver show %s --software all", status.Name, apex,
				status.Name)
		default:
			problem := cmp.Or(status.Problem, fmt.Sprintf("it has serial %d, but the nodes have %d", status.Serial,
				status.PrimarySerial))
			add(status.Name, status.BehindSince, "%s is out of date for %s, which delays new keys: %s",
				status.Name, apex, problem)
		}
	}
	return list
}

// ListSecondaryStates asks the leader for the state of all secondaries. If no leader answers, ok is
// false.
func (l *Leader) ListSecondaryStates(ctx context.Context) (list []SecondaryState, ok bool) {
	return callLeader[[]SecondaryState](ctx, l, leaderRequest{Kind: requestSecondaryStates})
}
