package leader

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// withDelegatedZones is like withSecondary, but the secondary also serves ten delegated zones.
func withDelegatedZones(t *testing.T, test func(l *Leader, n *fakeNode, s *fakeSecondary)) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		backup := putTestSecondaryCommand().(platform.PutSecondary)
		backup.ServesDelegatedZones = true
		n.apply(backup, state.SetSettings{Settings: state.Settings{ClusterID: "test", VerificationDisabled: true}},
			platform.PutPool{
				ID: "default",
				Spec: platform.PoolSpec{
					SPF:            []string{"ip4:192.0.2.0/24"},
					SPFAll:         "~all",
					RotationPolicy: keys.DefaultPolicy(),
				},
			},
			accounts.AddTenant{ID: "acme", Name: "Acme"})
		for i := range 10 {
			n.addDelegatedDomain(t, i)
		}
		test(l, n, s)
	})
}

func (n *fakeNode) addDelegatedDomain(t *testing.T, i int) dnsdata.Name {
	t.Helper()
	apex := parseName(t, fmt.Sprintf("send.c%d.test.", i))
	n.apply(state.AddDomain{
		ID:               state.ID{0: byte(i), 2: 1},
		Name:             apex,
		Mode:             zone.ModeDelegated,
		Tenant:           "acme",
		Pool:             "default",
		RegisteredDomain: apex.Parent(),
		PurchasedDomain:  apex.Parent(),
	})
	return apex
}

// If a secondary rejects one customer's zone, it is still listed, and counts
// as up to date for the other zones.
func TestDelegatedZoneRejectedBySecondaryIsReportedAlone(t *testing.T) {
	withDelegatedZones(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		rejected := parseName(t, "send.c7.test.")
		s.locked(func() { s.rejectedZone = rejected })
		time.Sleep(maxSecondaryLag - time.Minute)
		if n.mustGetTestSecondary(t).ListedInNSAt != 0 {
			t.Error("secondary was listed while it might still transfer the last zone, want it unlisted until maxSecondaryLag")
		}
		time.Sleep(2 * time.Minute)
		if n.mustGetTestSecondary(t).ListedInNSAt == 0 {
			t.Fatalf("secondary that rejects one zone is not listed after maxSecondaryLag; states: %+v",
				l.term.Load().secondaryMonitor.listStates())
		}
		changedAt := n.State().Time()
		n.addDelegatedDomain(t, 20)
		time.Sleep(10 * time.Second)
		for _, zs := range l.term.Load().secondaryMonitor.listStates() {
			switch {
			case zs.Zone == rejected && (zs.hasChange(changedAt, 0) || !zs.IsRejectingZone(time.Now().Unix())):
				t.Errorf("state of the rejected zone = %+v, want it behind and reported as rejected", zs)
			case zs.Zone != rejected && (zs.BehindSince != 0 || zs.Problem != "" || !zs.hasChange(changedAt, 0)):
				t.Errorf("state of another zone = %+v, want it up to date", zs)
			}
		}
		monitor := l.term.Load().secondaryMonitor
		const want = "has not transferred the zone send.c7.test, whose mail may fail"
		issues := formatIssues(monitor.issues())
		if !strings.Contains(issues, want) || !strings.Contains(issues, "(zone_refused)") ||
			strings.Contains(issues, "is out of date") {
			t.Errorf("issues = %q, want one about send.c7.test only", issues)
		}
		s.locked(func() { s.rejectedZone = "" })
		time.Sleep(2 * maxSerialPollInterval)
		if issues := formatIssues(monitor.issues()); issues != "" ||
			len(l.term.Load().secondaryMonitor.listStates()) != 2 {
			t.Errorf("after the zone was transferred: issues = %q, states = %+v; want no issues and 2 states",
				issues, l.term.Load().secondaryMonitor.listStates())
		}
	})
}

// On a busy platform, some zone has always just changed.
func TestSecondaryJoinsNSDespiteConstantNewZones(t *testing.T) {
	withDelegatedZones(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		for i := range 200 {
			n.addDelegatedDomain(t, 20+i)
			time.Sleep(700 * time.Millisecond)
		}
		if n.mustGetTestSecondary(t).ListedInNSAt == 0 {
			t.Errorf("secondary is not listed after 140s of constant new domains; states: %+v",
				l.term.Load().secondaryMonitor.listStates())
		}
	})
}

func TestDelegatedZonesAreNotifiedUntilTransferred(t *testing.T) {
	withDelegatedZones(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		catalogState := func() SecondaryState {
			for _, zs := range l.term.Load().secondaryMonitor.listStates() {
				if zs.Zone == zone.CatalogName {
					return zs
				}
			}
			t.Fatal("no SecondaryState for the catalog zone")
			return SecondaryState{}
		}
		time.Sleep(2 * time.Minute)
		s.takeCounts()
		time.Sleep(time.Hour)
		if notifies, queries := s.takeCounts(); notifies != 0 || queries > 260 {
			t.Errorf("an hour without changes caused %d NOTIFYs and %d queries, want 0 and at most 260",
				notifies, queries)
		}
		apex := n.addDelegatedDomain(t, 20)
		time.Sleep(10 * time.Second)
		if zs := catalogState(); zs.BehindSince != 0 || !zs.hasChange(n.State().Time(), 0) {
			t.Errorf("catalog state 10s after adding a domain = %+v, want it up to date", zs)
		}
		s.locked(func() {
			if s.serials[apex] == 0 {
				t.Error("secondary has not transferred the new domain's zone")
			}
			s.transfersStuck = true
		})
		changedAt := n.State().Time()
		n.apply(platform.PutPool{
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
			t.Errorf("catalog state with all zones stale = %+v, want it behind in 11 delegated zones", zs)
		}
		s.locked(func() { s.transfersStuck = false })
		time.Sleep(2 * maxSerialPollInterval)
		if zs := catalogState(); zs.BehindSince != 0 {
			t.Errorf("catalog state after recovery = %+v, want BehindSince 0", zs)
		}
	})
}

// A secondary may return from an outage with older data. It must not count as up to date until all
// its zones have been polled.
func TestAllZonesArePolledAfterSecondaryOutage(t *testing.T) {
	withDelegatedZones(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		time.Sleep(2 * time.Minute)
		s.locked(func() { s.down = true })
		time.Sleep(time.Minute)
		apex := parseName(t, "send.c3.test.")
		s.locked(func() { s.down, s.transfersStuck, s.serials[apex] = false, true, s.serials[apex]-1 })
		for range 120 {
			time.Sleep(time.Second)
			if !slices.ContainsFunc(l.term.Load().secondaryMonitor.listStates(), func(zs SecondaryState) bool { return zs.Problem != "" || zs.BehindSince != 0 }) {
				t.Fatal("secondary has a stale zone, but no state reports a problem")
			}
		}
		s.locked(func() { s.transfersStuck = false })
		time.Sleep(3 * maxSerialPollInterval)
		s.locked(func() {
			if s.serials[apex] != serialInState(n.State(), apex) {
				t.Error("secondary still has the old serial, want the current one")
			}
		})
	})
}

// The watermark ignores a rejected zone, but the secondary goes on serving its old copy.
func TestEmergencyWaitsForRejectedZone(t *testing.T) {
	withDelegatedZones(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		k := &keyTest{fakeNode: n, term: &term{Config: l.cfg, leader: l}}
		k.term.Keyring = k
		k.term.secondaryMonitor = l.term.Load().secondaryMonitor
		k.term.keyJob = newKeyJob(k.term)
		k.term.watermarkJob = &watermarkJob{term: k.term}
		k.startJobs(context.Background())
		defer k.stopJobs()
		time.Sleep(2 * time.Hour)
		steal := func(i byte) {
			scope := state.RotationScope{Domains: []state.ID{{0: i, 2: 1}}}
			n.apply(state.StartRotation{ID: state.ID{i}, RotationSpec: state.RotationSpec{Scope: scope, StolenKeys: state.StolenSigned}})
		}
		check := func(i byte, want bool) {
			t.Helper()
			if r, _ := n.State().Rotation(state.ID{i}); r.FinishedAt == 0 || r.Revoked != want {
				t.Errorf("emergency %d = %+v, want it finished, and Revoked = %t", i, r, want)
			}
		}
		s.locked(func() { s.rejectedZone = parseName(t, "send.c7.test.") })
		steal(7)
		time.Sleep(time.Minute)
		n.addDelegatedDomain(t, 20) // shows that the secondary works
		time.Sleep(2 * time.Hour)
		steal(3)
		time.Sleep(time.Hour)
		check(3, true)
		check(7, false)
		s.locked(func() { s.rejectedZone = "" })
		time.Sleep(time.Hour)
		check(7, true)
	})
}
