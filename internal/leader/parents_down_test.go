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

// fakeParents play the zones above the platform zones, and what answers where they lead.
type fakeParents struct {
	mu   sync.Mutex
	down map[zone.Name]bool
}

func (f *fakeParents) set(apex zone.Name, down bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.down[apex] = down
}

func (f *fakeParents) ask(_ context.Context, apex zone.Name) (zone.ParentView, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	v := zone.ParentView{Parent: apex.Parent(), Servers: []zone.ParentServer{{Server: "a.nic.test./192.0.2.11"}}}
	if f.down[apex] {
		return v, nil
	}
	ns, err := apex.Child("ns1")
	if err != nil {
		return v, err
	}
	at := netip.MustParseAddr("192.0.2.53")
	v.Servers[0].NS, v.Servers[0].Glue = []zone.Name{ns}, []zone.Glue{{Name: ns, Address: at}}
	v.Hosts = []zone.ParentHost{{Address: at, Primary: ns}}
	return v, nil
}

// One log entry takes the keys of all domains out of a platform zone that resolvers do not find.
func TestSigningMovesOutOfAPlatformZoneThatIsDown(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		f := &fakeParents{down: map[zone.Name]bool{}}
		p.leader.c.QueryParent = f.ask
		id := p.add("acme", 50, true)[0]
		p.lead()
		found := func(slot int) bool {
			d, _ := p.State().Domain(id)
			return d.Ring().Observed.Records[0][slot].Found
		}
		first, second := parseName(t, "p-dns.test."), parseName(t, "p-dns.example.")
		time.Sleep(5 * time.Minute)
		before := p.entryCount()
		f.set(first, true)
		time.Sleep(3 * time.Minute)
		if found(0) || !found(1) || found(2) {
			t.Errorf("the first zone is down, and the keys are found: %t %t %t", found(0), found(1), found(2))
		}
		if n := p.entryCount() - before; n != 1 || !p.State().IsRescheduling() {
			t.Errorf("%d log entries for 50 domains", n)
		}
		for p.State().IsRescheduling() {
			p.apply(state.Reschedule{})
		}
		f.set(second, true)
		time.Sleep(10 * time.Minute)
		if !found(1) {
			t.Error("both zones are down, and no key is left to sign with")
		}
		f.set(second, false)
		time.Sleep(3 * time.Minute) // otherwise the first comes back at once, because it is better than none
		f.set(first, false)
		time.Sleep(50 * time.Minute)
		if found(0) {
			t.Error("caches may remember still that the first zone was not there")
		}
		time.Sleep(20 * time.Minute)
		if !found(0) || !found(1) || !found(2) {
			t.Error("the zones are back, and not all keys are found")
		}
	})
}

// An operator makes two zones, and delegates the second one a day later.
func TestZoneIsNotTakenOutBeforeAnybodysRecordsLeadThere(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		second := parseName(t, "p-dns.example.")
		p.leader.c.QueryParent = (&fakeParents{down: map[zone.Name]bool{second: true}}).ask
		p.lead()
		time.Sleep(24 * time.Hour)
		if z, ok := p.State().PlatformConfig().ZoneByApex(second); !ok || z.UnresolvableSince != 0 {
			t.Errorf("the zone is there: %t; it is down since %d", ok, z.UnresolvableSince)
		}
	})
}

func TestOnlyPlatformZoneIsNeverTakenOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, n := newLeader(t, func(c *Config) { c.Now = time.Now })
		apex := parseName(t, "p-dns.test.")
		w := l.term.Load().parents
		w.due(time.Now())
		for range 10 {
			w.note(ParentCheck{Zone: apex, Status: parentDiffers, DownReason: "x"}, time.Now())
		}
		if marks := w.marks(n.State(), time.Now()); len(marks) > 0 {
			t.Errorf("%+v", marks)
		}
	})
}
