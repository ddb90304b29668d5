package nameservers

import (
	"slices"
	"strings"
	"testing"
	"time"

	"authd/internal/leader/leadertest"
	"authd/keys"
	"authd/state/platform"
	"authd/zone"
)

// withDelegatedZones is like withSecondary, but the secondary also serves ten delegated zones.
func withDelegatedZones(t *testing.T, test func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary)) {
	withSecondary(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		n.AddDelegatedZones(t)
		test(l, n, s)
	})
}

// If a secondary rejects one customer's zone, it is still listed, and counts
// as up to date for the other zones.
func TestDelegatedZoneRejectedBySecondaryIsReportedAlone(t *testing.T) {
	withDelegatedZones(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		rejected := parseName(t, "send.c7.test.")
		s.Locked(func() { s.RejectedZone = rejected })
		time.Sleep(maxSecondaryLag - time.Minute)
		if mustGetTestSecondary(t, n).ListedInNSAt != 0 {
			t.Error("secondary was listed while it might still transfer the last zone, want it unlisted until maxSecondaryLag")
		}
		time.Sleep(2 * time.Minute)
		if mustGetTestSecondary(t, n).ListedInNSAt == 0 {
			t.Fatalf("secondary that rejects one zone is not listed after maxSecondaryLag; states: %+v",
				l.secondaries.ListStates())
		}
		changedAt := n.State().Time()
		n.AddDelegatedDomain(t, 20)
		time.Sleep(10 * time.Second)
		for _, zs := range l.secondaries.ListStates() {
			switch {
			case zs.Zone == rejected && (zs.hasChange(changedAt, 0) || !zs.IsRejectingZone(time.Now().Unix())):
				t.Errorf("state of the rejected zone = %+v, want it behind and reported as rejected", zs)
			case zs.Zone != rejected && (zs.BehindSince != 0 || zs.Problem != "" || !zs.hasChange(changedAt, 0)):
				t.Errorf("state of another zone = %+v, want it up to date", zs)
			}
		}
		monitor := l.secondaries
		const want = "has not transferred the zone send.c7.test, whose mail may fail"
		issues := leadertest.FormatIssues(monitor.Issues())
		if !strings.Contains(issues, want) || !strings.Contains(issues, "(zone_refused)") ||
			strings.Contains(issues, "is out of date") {
			t.Errorf("issues = %q, want one about send.c7.test only", issues)
		}
		s.Locked(func() { s.RejectedZone = "" })
		time.Sleep(2 * maxSerialPollInterval)
		if issues := leadertest.FormatIssues(monitor.Issues()); issues != "" ||
			len(l.secondaries.ListStates()) != 2 {
			t.Errorf("after the zone was transferred: issues = %q, states = %+v; want no issues and 2 states",
				issues, l.secondaries.ListStates())
		}
	})
}

// On a busy platform, some zone has always just changed.
func TestSecondaryJoinsNSDespiteConstantNewZones(t *testing.T) {
	withDelegatedZones(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		for i := range 200 {
			n.AddDelegatedDomain(t, 20+i)
			time.Sleep(700 * time.Millisecond)
		}
		if mustGetTestSecondary(t, n).ListedInNSAt == 0 {
			t.Errorf("secondary is not listed after 140s of constant new domains; states: %+v",
				l.secondaries.ListStates())
		}
	})
}

func TestDelegatedZonesAreNotifiedUntilTransferred(t *testing.T) {
	withDelegatedZones(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		catalogState := func() SecondaryState {
			for _, zs := range l.secondaries.ListStates() {
				if zs.Zone == zone.CatalogName {
					return zs
				}
			}
			t.Fatal("no SecondaryState for the catalog zone")
			return SecondaryState{}
		}
		time.Sleep(2 * time.Minute)
		s.TakeCounts()
		time.Sleep(time.Hour)
		if notifies, queries := s.TakeCounts(); notifies != 0 || queries > 260 {
			t.Errorf("an hour without changes caused %d NOTIFYs and %d queries, want 0 and at most 260",
				notifies, queries)
		}
		apex := n.AddDelegatedDomain(t, 20)
		time.Sleep(10 * time.Second)
		if zs := catalogState(); zs.BehindSince != 0 || !zs.hasChange(n.State().Time(), 0) {
			t.Errorf("catalog state 10s after adding a domain = %+v, want it up to date", zs)
		}
		s.Locked(func() {
			if s.Serials[apex] == 0 {
				t.Error("secondary has not transferred the new domain's zone")
			}
			s.TransfersStuck = true
		})
		changedAt := n.State().Time()
		n.Apply(platform.PutPool{
			ID: "default",
			Spec: platform.PoolSpec{
				SPF:            []string{"ip4:198.51.100.0/24"},
				SPFAll:         "~all",
				RotationPolicy: keys.DefaultPolicy(),
			},
		})
		time.Sleep(10 * time.Minute)
		if zs := catalogState(); zs.BehindSince == 0 || zs.hasChange(changedAt+1, 0) ||
			!strings.Contains(zs.Problem, "11 delegated zones") {
			t.Errorf("catalog state with all zones outdated = %+v, want it behind in 11 delegated zones", zs)
		}
		s.Locked(func() { s.TransfersStuck = false })
		time.Sleep(2 * maxSerialPollInterval)
		if zs := catalogState(); zs.BehindSince != 0 {
			t.Errorf("catalog state after recovery = %+v, want BehindSince 0", zs)
		}
	})
}

// A secondary may return from an outage with older data. It must not count as up to date until all
// its zones have been polled.
func TestAllZonesArePolledAfterSecondaryOutage(t *testing.T) {
	withDelegatedZones(t, func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary) {
		time.Sleep(2 * time.Minute)
		s.Locked(func() { s.Down = true })
		time.Sleep(time.Minute)
		apex := parseName(t, "send.c3.test.")
		s.Locked(func() { s.Down, s.TransfersStuck, s.Serials[apex] = false, true, s.Serials[apex]-1 })
		for range 120 {
			time.Sleep(time.Second)
			if !slices.ContainsFunc(l.secondaries.ListStates(), func(zs SecondaryState) bool { return zs.Problem != "" || zs.BehindSince != 0 }) {
				t.Fatal("secondary has a outdated zone, but no state reports a problem")
			}
		}
		s.Locked(func() { s.TransfersStuck = false })
		time.Sleep(3 * maxSerialPollInterval)
		s.Locked(func() {
			if s.Serials[apex] != leadertest.SerialInState(n.State(), apex) {
				t.Error("secondary still has the old serial, want the current one")
			}
		})
	})
}
