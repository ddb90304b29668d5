package leader

import (
	"slices"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/zone"
)

// One customer's zone has stopped answering, and another customer has mistyped a key's record. Both
// domains are still verified.
func TestSuspectDomainsAreReportedBeforeDegrading(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.addDomains("acme", 4, true)
		unreachable, mistyped := ids[1], ids[2]
		tc.startTerm()
		time.Sleep(time.Minute)
		if list := tc.leader.SuspectDomains(t.Context()); len(list) != 0 {
			t.Fatalf("SuspectDomains() with healthy domains = %v, want none", list)
		}
		d, _ := tc.State().Domain(unreachable)
		other, _ := tc.State().Domain(mistyped)
		start := time.Now().Unix()
		tc.dns.locked(func() {
			tc.dns.deadZones[registrableOf(d.Name)] = true
			tc.dns.cnames[other.CustomerRecords()[0].Owner] = zone.Name("\x07another\x04test\x00")
		})
		for _, id := range []state.ID{unreachable, mistyped} {
			tc.leader.CheckDNSSoon(t.Context(), id)
		}
		time.Sleep(5 * time.Minute)
		want := []state.ID{unreachable, mistyped}
		slices.SortFunc(want, func(a, b state.ID) int { return slices.Compare(a[:], b[:]) })
		if got := tc.leader.SuspectDomains(t.Context()); !slices.Equal(got, want) || tc.stateOf(unreachable) != state.DomainVerified || tc.stateOf(mistyped) != state.DomainVerified {
			t.Errorf("SuspectDomains() = %v, want %v, both still verified", got, want)
		}
		last := tc.leader.LastDNSChecks(t.Context(), []state.ID{unreachable, ids[0]})
		if len(last) != 2 || last[0].UnreachableSince < start || last[0].UnreachableSince > start+60 || last[1].UnreachableSince != 0 {
			t.Errorf("LastDNSChecks() = %+v, want only the first domain unreachable, since the outage began", last)
		}
		tc.dns.locked(func() { clear(tc.dns.deadZones) })
		tc.publishRecords(mistyped)
		time.Sleep(2 * time.Hour)
		if list := tc.leader.SuspectDomains(t.Context()); len(list) != 0 {
			t.Errorf("SuspectDomains() after recovery = %v, want none", list)
		}
	})
}
