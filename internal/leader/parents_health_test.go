package leader

import (
	"context"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/state"
	"authd/zone"
)

// fakeParentZones simulates the parents of the platform zones, and the servers to which they
// delegate.
type fakeParentZones struct {
	mu        sync.Mutex
	downZones map[zone.Name]bool
}

func (f *fakeParentZones) setDown(apex zone.Name, down bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.downZones[apex] = down
}

func (f *fakeParentZones) queryParent(_ context.Context, apex zone.Name) (zone.ParentView, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	v := zone.ParentView{Parent: apex.Parent(), Servers: []zone.ParentServer{{Server: "a.nic.test./192.0.2.11"}}}
	if f.downZones[apex] {
		return v, nil
	}
	ns, err := apex.Child("ns1")
	if err != nil {
		return v, err
	}
	addr := netip.MustParseAddr("192.0.2.53")
	v.Servers[0].NS = []zone.Name{ns}
	v.Servers[0].Glue = []zone.Glue{{Name: ns, Address: addr}}
	v.Hosts = []zone.ParentHost{{Address: addr, Primary: ns}}
	return v, nil
}

// A single log entry disqualifies the keys of all domains in a platform zone that has become
// unresolvable.
func TestSigningMovesAwayFromUnresolvableZone(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		f := &fakeParentZones{downZones: map[zone.Name]bool{}}
		tc.leader.cfg.QueryParentZone = f.queryParent
		id := tc.addDomains("acme", 50, true)[0]
		tc.startTerm()
		keyFound := func(slot int) bool {
			d, _ := tc.State().Domain(id)
			return d.Ring().CustomerDNS.Records[0][slot].Found
		}
		first := parseName(t, "p-dns.test.")
		second := parseName(t, "p-dns.example.")
		time.Sleep(5 * time.Minute)
		before := tc.proposedCommandCount()
		f.setDown(first, true)
		time.Sleep(3 * time.Minute)
		if keyFound(0) || !keyFound(1) || keyFound(2) {
			t.Errorf("with the first zone down: slots found = %t %t %t, want false true false", keyFound(0), keyFound(1), keyFound(2))
		}
		if n := tc.proposedCommandCount() - before; n != 1 || !tc.State().IsRescheduling() {
			t.Errorf("got %d log entries for 50 domains, want 1 that starts rescheduling", n)
		}
		for tc.State().IsRescheduling() {
			tc.apply(state.Reschedule{})
		}
		f.setDown(second, true)
		time.Sleep(10 * time.Minute)
		if !keyFound(1) {
			t.Error("with both zones down, no key is left to sign with; want the second zone's slot still found")
		}
		f.setDown(second, false)
		time.Sleep(3 * time.Minute) // otherwise the first zone returns at once, for lack of a fallback
		f.setDown(first, false)
		time.Sleep(50 * time.Minute)
		if keyFound(0) {
			t.Error("first zone's slot counts as found before zoneUptimeBeforeSigning, while resolvers may have the failure cached")
		}
		time.Sleep(20 * time.Minute)
		if !keyFound(0) || !keyFound(1) || !keyFound(2) {
			t.Error("not all slots count as found after both zones have recovered")
		}
	})
}

// An operator creates two zones, and delegates the second one a day later.
func TestZoneIsNotMarkedDownWithoutVerifiedDomains(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		second := parseName(t, "p-dns.example.")
		tc.leader.cfg.QueryParentZone = (&fakeParentZones{downZones: map[zone.Name]bool{second: true}}).queryParent
		tc.startTerm()
		time.Sleep(24 * time.Hour)
		if z, ok := tc.State().PlatformConfig().ZoneByApex(second); !ok || z.UnresolvableSince != 0 {
			t.Errorf("zone exists = %t, UnresolvableSince = %d; want true and 0", ok, z.UnresolvableSince)
		}
	})
}

func TestSolePlatformZoneIsNeverMarkedDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, n := newTestLeader(t, func(c *Config) { c.Now = time.Now })
		apex := parseName(t, "p-dns.test.")
		checker := l.term.Load().parentChecker
		checker.dueZones(time.Now())
		for range 10 {
			checker.recordCheck(ParentCheck{Zone: apex, Status: ParentStatusDiffers, DownReason: "x"}, time.Now())
		}
		if changes := checker.zoneStatusChanges(n.State(), time.Now()); len(changes) > 0 {
			t.Errorf("zoneStatusChanges() = %+v, want none", changes)
		}
	})
}
