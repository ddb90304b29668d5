package leader

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/health"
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

// One log entry marks a zone, and a sweep then reaches its domains.
func TestUnresolvableZoneIsMarked(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		f := &fakeParentZones{downZones: map[zone.Name]bool{}}
		tc.leader.cfg.QueryParentZone = f.queryParent
		tc.addDomains("acme", 1, true)
		tc.startTerm()
		first := parseName(t, "p-dns.test.")
		second := parseName(t, "p-dns.example.")
		for _, step := range []struct {
			apex       zone.Name
			down       bool
			wait       time.Duration
			wantMarked bool
		}{
			{first, true, 4 * time.Minute, true},
			{second, true, 4 * time.Minute, true},
			{second, false, 2 * time.Minute, false}, // no other zone works
			{first, true, 10 * time.Minute, true},
			{first, false, 50 * time.Minute, true}, // resolvers may have cached the failure
			{first, false, 15 * time.Minute, false},
		} {
			f.setDown(step.apex, step.down)
			time.Sleep(step.wait)
			if z, _ := tc.State().PlatformConfig().ZoneByApex(step.apex); (z.UnresolvableSince != 0) != step.wantMarked {
				t.Errorf("after %+v: UnresolvableSince = %d", step, z.UnresolvableSince)
			}
		}
	})
}

// A slowLog commits one entry at a time, in order of arrival. An entry takes 10 ms, and 0.1 ms for
// each of its events.
type slowLog struct {
	*fakeNode
	turn            chan struct{}
	entries, events atomic.Int64 // of the leader's jobs
}

func (l *slowLog) Propose(ctx context.Context, a cluster.Actor, c ...state.Command) ([]state.Result, uint64, error) {
	l.turn <- struct{}{}
	defer func() { <-l.turn }()
	before, _ := l.State().AuditLog().Head()
	results, index, err := l.fakeNode.Propose(ctx, a, c...)
	after, _ := l.State().AuditLog().Head()
	if a.ID != "" {
		l.entries.Add(1)
		l.events.Add(int64(after - before))
	}
	time.Sleep(10*time.Millisecond + time.Duration(after-before)*100*time.Microsecond)
	return results, index, err
}

func TestOutageOfAllPlatformZones(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		n := len(tc.addDomains("acme", numScaledDomains(t), true))
		time.Sleep(hour)
		f := &fakeParentZones{downZones: map[zone.Name]bool{}}
		log := &slowLog{fakeNode: tc.fakeNode, turn: make(chan struct{}, 1)}
		tc.leader.cfg.QueryParentZone = f.queryParent
		tc.leader.cfg.Node = log
		tc.startTerm()
		tm := tc.leader.term.Load()
		tm.repeat(tm.keyJob.takeSteps)
		time.Sleep(time.Minute)
		for _, want := range []health.Status{health.NeedsOperator, health.Ready} {
			log.entries.Store(0)
			log.events.Store(0)
			for z := range tc.State().PlatformConfig().AllZones() {
				f.setDown(z.Apex, want != health.Ready)
			}
			var slowest time.Duration
			for i := range 600 {
				start := time.Now()
				add := accounts.AddTenant{ID: fmt.Sprintf("t%d-%d", want, i)}
				if results, _, err := log.Propose(t.Context(), cluster.Actor{}, add); err != nil || !results[0].Changed {
					t.Fatalf("adding a tenant: %+v, %v", results, err)
				}
				slowest = max(slowest, time.Since(start))
				time.Sleep(time.Second / 2)
			}
			got, entries, events := tc.State().DomainCountWithStatus(want), log.entries.Load(), log.events.Load()
			t.Logf("%d of %d domains became %s: %d log entries, %d webhook events; other writes took up to %s",
				got, n, want, entries, events, slowest)
			if got != n || entries > int64(n/50) || events > int64(n+4) || slowest > time.Second/4 {
				t.Error("want all domains, in batches, with one event each")
			}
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

// Marking the last zone stops all mail, so the leader's own network must not cause it.
func TestZoneIsNotMarkedForLeadersOwnFault(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		tc.addDomains("acme", 1, true)
		for _, c := range []ParentCheck{{}, {resolvableFromOtherNode: true}, {downOnlyByTimeouts: true}} {
			checker := &parentChecker{term: &term{Config: tc.leader.cfg}}
			checker.dueZones(time.Now())
			c.Zone, c.downReason = parseName(t, "p-dns.test."), "no answer"
			checker.recordCheck(c, time.Now())
			checker.recordCheck(c, time.Now())
			isOwnFault := c.resolvableFromOtherNode || c.downOnlyByTimeouts
			if changes := checker.zoneStatusChanges(tc.State(), time.Now()); (len(changes) == 0) != isOwnFault {
				t.Errorf("zoneStatusChanges() after %+v = %+v", c, changes)
			}
		}
	})
}
