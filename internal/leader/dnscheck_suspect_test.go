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
		if list := tc.leader.DomainsWithUnconfirmedProblems(t.Context()); len(list) != 0 {
			t.Fatalf("DomainsWithUnconfirmedProblems() with healthy domains = %v, want none", list)
		}
		d, _ := tc.State().Domain(unreachable)
		other, _ := tc.State().Domain(mistyped)
		start := time.Now().Unix()
		tc.customerDNS.locked(func() {
			tc.customerDNS.unreachableZones[registrableDomainOf(d.Name)] = true
			tc.customerDNS.cnameTargetByName[other.CustomerRecords()[0].Owner] = zone.Name("\x07another\x04test\x00")
		})
		for _, id := range []state.ID{unreachable, mistyped} {
			tc.leader.CheckDNSSoon(t.Context(), id)
		}
		time.Sleep(5 * time.Minute)
		want := []state.ID{unreachable, mistyped}
		slices.SortFunc(want, func(a, b state.ID) int { return slices.Compare(a[:], b[:]) })
		if got := tc.leader.DomainsWithUnconfirmedProblems(t.Context()); !slices.Equal(got, want) || tc.stateOf(unreachable) != state.DomainVerified || tc.stateOf(mistyped) != state.DomainVerified {
			t.Errorf("DomainsWithUnconfirmedProblems() = %v, want %v, both still verified", got, want)
		}
		last := tc.leader.LastDNSChecks(t.Context(), []state.ID{unreachable, ids[0]})
		if len(last) != 2 || last[0].NameServersDownSince < start || last[0].NameServersDownSince > start+60 || last[1].NameServersDownSince != 0 {
			t.Errorf("LastDNSChecks() = %+v, want only the first domain unreachable, since the outage began", last)
		}
		tc.customerDNS.locked(func() { clear(tc.customerDNS.unreachableZones) })
		tc.addCustomerRecords(mistyped)
		time.Sleep(2 * time.Hour)
		if list := tc.leader.DomainsWithUnconfirmedProblems(t.Context()); len(list) != 0 {
			t.Errorf("DomainsWithUnconfirmedProblems() after recovery = %v, want none", list)
		}
	})
}
