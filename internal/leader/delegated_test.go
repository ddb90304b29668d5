package leader

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// withDelegated is withSecondary for one that copies the delegated zones too. There are ten.
func withDelegated(t *testing.T, test func(l *Leader, n *fakeNode, s *fakeSecondary)) {
	withSecondary(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		backup := addBackup().(platform.PutSecondary)
		backup.ServesDelegated = true
		n.apply(backup, state.SetSettings{Settings: state.Settings{ClusterID: "test", VerificationDisabled: true}},
			platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", Policy: keys.DefaultPolicy()}},
			accounts.AddTenant{ID: "acme", Name: "Acme"})
		for i := range 10 {
			n.delegate(t, i)
		}
		test(l, n, s)
	})
}

func (n *fakeNode) delegate(t *testing.T, i int) zone.Name {
	t.Helper()
	apex := parseName(t, fmt.Sprintf("send.c%d.test.", i))
	n.apply(state.AddDomain{ID: state.ID{0: byte(i), 2: 1}, Name: apex, Mode: zone.ModeDelegated, Tenant: "acme", Pool: "default", RegisteredDomain: apex.Parent(), PaidDomain: apex.Parent()})
	return apex
}

// What a server refuses in one customer's zone costs that zone alone: the server begins to serve, and has the changes of others.
func TestZoneThatASecondaryRefusesCountsForItself(t *testing.T) {
	withDelegated(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		refused := parseName(t, "send.c7.test.")
		s.set(func() { s.missing = refused })
		time.Sleep(secondaryLag - time.Minute)
		if n.backup(t).ListedAt != 0 {
			t.Error("resolvers ask it, and it may still copy a customer's zone")
		}
		time.Sleep(2 * time.Minute)
		if n.backup(t).ListedAt == 0 {
			t.Fatalf("for one zone, it never serves: %+v", l.SecondaryStates())
		}
		at := n.State().Time()
		n.delegate(t, 20)
		time.Sleep(10 * time.Second)
		for _, c := range l.SecondaryStates() {
			switch {
			case c.Zone == refused && (c.HasChange(at, 0) || !c.IsRejectingZone(time.Now().Unix())):
				t.Errorf("it seems to have the zone that it refuses: %+v", c)
			case c.Zone != refused && (c.BehindSince != 0 || c.Problem != "" || !c.HasChange(at, 0)):
				t.Errorf("another zone waits: %+v", c)
			}
		}
		of := l.term.Load().secondaries
		if said := texts(of.wrong()); !strings.Contains(said, "has not copied the zone send.c7.test, and only") || strings.Contains(said, "lacks changes") {
			t.Errorf("the check says %q", said)
		}
		s.set(func() { s.missing = "" })
		time.Sleep(2 * secondaryEvery)
		if said := texts(of.wrong()); said != "" || len(l.SecondaryStates()) != 2 {
			t.Errorf("it has all zones: %q, %+v", said, l.SecondaryStates())
		}
	})
}

// On a busy platform, some zone has always changed a moment ago.
func TestSecondaryServesAlthoughCustomersKeepComing(t *testing.T) {
	withDelegated(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		for i := range 200 {
			n.delegate(t, 20+i)
			time.Sleep(700 * time.Millisecond)
		}
		if n.backup(t).ListedAt == 0 {
			t.Errorf("after 140 s with a new customer in each, it does not serve: %+v", l.SecondaryStates())
		}
	})
}

func TestSecondaryIsToldOfDelegatedZonesUntilItHasThem(t *testing.T) {
	withDelegated(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		of := func() SecondaryState {
			for _, c := range l.SecondaryStates() {
				if c.Zone == zone.CatalogName {
					return c
				}
			}
			t.Fatal("nothing is known of the catalog")
			return SecondaryState{}
		}
		time.Sleep(2 * time.Minute)
		s.counts()
		time.Sleep(time.Hour)
		if told, asked := s.counts(); told != 0 || asked > 260 {
			t.Errorf("in an hour without changes it was told %d times, and asked %d times", told, asked)
		}
		apex := n.delegate(t, 20)
		time.Sleep(10 * time.Second)
		if c := of(); c.BehindSince != 0 || !c.HasChange(n.State().Time(), 0) {
			t.Errorf("10 s after a new customer: %+v", c)
		}
		s.set(func() {
			if s.serials[apex] == 0 {
				t.Error("nobody asked whether it has the new customer's zone")
			}
			s.stuck = true
		})
		changed := n.State().Time()
		n.apply(platform.PutPool{ID: "default", Spec: platform.PoolSpec{SPF: []string{"ip4:198.51.100.0/24"}, SPFAll: "~all", Policy: keys.DefaultPolicy()}})
		time.Sleep(10 * time.Minute)
		if c := of(); c.BehindSince == 0 || c.HasChange(changed+1, 0) || !strings.Contains(c.Problem, "11 delegated zones") {
			t.Errorf("it lacks a change of all zones: %+v", c)
		}
		s.set(func() { s.stuck = false })
		time.Sleep(2 * secondaryEvery)
		if c := of(); c.BehindSince != 0 {
			t.Errorf("it has all: %+v", c)
		}
	})
}

// A server that was away may have come back with older copies. Nobody may put it back before it has been asked for all.
func TestSecondaryThatWasAwayIsAskedForAllZones(t *testing.T) {
	withDelegated(t, func(l *Leader, n *fakeNode, s *fakeSecondary) {
		time.Sleep(2 * time.Minute)
		s.set(func() { s.down = true })
		time.Sleep(time.Minute)
		apex := parseName(t, "send.c3.test.")
		s.set(func() { s.down, s.stuck, s.serials[apex] = false, true, s.serials[apex]-1 })
		for range 120 {
			time.Sleep(time.Second)
			if !slices.ContainsFunc(l.SecondaryStates(), func(c SecondaryState) bool { return c.Problem != "" || c.BehindSince != 0 }) {
				t.Fatal("it has an older copy, and seems to lack nothing")
			}
		}
		s.set(func() { s.stuck = false })
		time.Sleep(3 * secondaryEvery)
		s.set(func() {
			if s.serials[apex] != serialAt(n.State(), apex) {
				t.Error("it still has the older copy")
			}
		})
	})
}
