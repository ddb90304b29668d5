package leader

import (
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

func (tc *testCluster) setSuspended(tenant string, isSuspended bool) {
	tc.apply(accounts.PatchTenant{ID: tenant, Suspended: &isSuspended})
}

func (tc *testCluster) raiseStorageVersion() {
	tc.apply(state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: 3}})
}

// The customers' name servers say which zones were queried.
func TestSuspensionStopsChecksOfClaims(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		claim := tc.addDomains("evil", 1, false)[0]
		tc.addNamedDomains("evil", 1, true, func(int) string { return "send.verified.test." })
		tc.addDomains("other", 1, false)
		observe := func(when string, wantClaimChecked bool, act func()) {
			t.Helper()
			tc.customerDNS.locked(func() { clear(tc.customerDNS.queried) })
			act()
			time.Sleep(2 * hour)
			wants := map[string]bool{"evil0.test.": wantClaimChecked, "verified.test.": true, "other0.test.": true}
			for apex, want := range wants {
				if got := tc.wasQueried(apex)(); got != want {
					t.Errorf("%s: %s was queried = %t, want %t", when, apex, got, want)
				}
			}
		}
		tc.startTerm()
		time.Sleep(time.Second / 2) // between two rounds
		observe("at version 2", true, func() { tc.setSuspended("evil", true) })
		observe("at version 3", false, tc.raiseStorageVersion)
		observe("after resuming", true, func() { tc.setSuspended("evil", false) })
		observe("after suspending", false, func() { tc.setSuspended("evil", true) })
		observe("on request", false, func() {
			tc.leader.CheckDNSSoon(t.Context(), claim)
			_, err := tc.leader.VerifyDomain(t.Context(), claim)
			must(t, err)
		})
		tc.endTerm()
		observe("under a new leader", false, tc.startTerm)
	})
}

func TestSuspendedClaimsAreCheckedBeforeExpiry(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		tc.raiseStorageVersion()
		ids := tc.addDomains("late", 2, false)
		tc.setSuspended("late", true)
		tc.addCustomerRecords(ids[0])
		time.Sleep(time.Until(time.Unix(tc.domain(ids[0]).DeleteAt, 0)) - hour)
		tc.startTerm()
		tm := tc.leader.term.Load()
		tm.repeat(newKeyJob(tm).takeSteps)
		time.Sleep(hour + 5*time.Minute)
		if got := tc.stateOf(ids[0]); got != state.DomainVerified {
			t.Errorf("the claim with records is %v, want verified", got)
		}
		if _, exists := tc.State().Domain(ids[1]); exists {
			t.Error("the claim without records has not expired")
		}
	})
}
