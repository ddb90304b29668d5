package leader

import (
	"slices"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/zone"
)

// A customer's zone ended, and another one mistyped a key's record. Both domains are still verified.
func TestLeaderTellsOfTroubleBeforeTheStateChanges(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		ids := p.add("acme", 4, true)
		silent, wrong := ids[1], ids[2]
		p.lead()
		time.Sleep(time.Minute)
		if list := p.leader.SuspectDomains(t.Context()); len(list) != 0 {
			t.Fatalf("all is well, and the leader doubts %v", list)
		}
		d, _ := p.State().Domain(silent)
		other, _ := p.State().Domain(wrong)
		began := time.Now().Unix()
		p.dns.set(func() {
			p.dns.dead[zoneOf(d.Name)] = true
			p.dns.leads[other.CustomerRecords()[0].Owner] = zone.Name("\x07another\x04test\x00")
		})
		for _, id := range []state.ID{silent, wrong} {
			p.leader.CheckDNSSoon(t.Context(), id)
		}
		time.Sleep(5 * time.Minute)
		want := []state.ID{silent, wrong}
		slices.SortFunc(want, func(a, b state.ID) int { return slices.Compare(a[:], b[:]) })
		if got := p.leader.SuspectDomains(t.Context()); !slices.Equal(got, want) || p.stateOf(silent) != state.DomainVerified || p.stateOf(wrong) != state.DomainVerified {
			t.Errorf("the leader doubts %v, want %v", got, want)
		}
		last := p.leader.LastDNSChecks(t.Context(), []state.ID{silent, ids[0]})
		if len(last) != 2 || last[0].UnreachableSince < began || last[0].UnreachableSince > began+60 || last[1].UnreachableSince != 0 {
			t.Errorf("the leader tells %+v", last)
		}
		p.dns.set(func() { clear(p.dns.dead) })
		p.point(wrong)
		time.Sleep(2 * time.Hour)
		if list := p.leader.SuspectDomains(t.Context()); len(list) != 0 {
			t.Errorf("all is well again, and the leader doubts %v", list)
		}
	})
}
