package leader

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"authd/state"
	"authd/state/accounts"
)

func (tc *testCluster) setSuspended(tenant string, isSuspended bool) {
	tc.apply(accounts.PatchTenant{ID: tenant, Suspended: &isSuspended})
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
		observe("while suspended", false, func() { tc.setSuspended("evil", true) })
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

// Checks decide who owns a name, so a suspension must change neither when a verified domain is
// checked, nor the result. The oracle is the same story without a suspension.
func TestSuspensionDoesNotChangeChecksOfVerifiedDomains(t *testing.T) {
	type sample struct {
		checks, queries int
		hasProof        bool
		problems        string
	}
	const step = 5 * time.Minute
	play := func(kind string, isBlocked, isSuspended bool) (samples []sample) {
		withTestCluster(t, func(t *testing.T, tc *testCluster) {
			in := newOldInternet(tc, 1)
			id := in.age(map[string]int{kind: 1})[kind][0]
			var missesKey atomic.Bool
			if isBlocked {
				in.blockProviders(true, func(key string) []string {
					if missesKey.Swap(false) {
						return nil
					}
					return []string{key}
				})
			}
			tc.setSuspended(tc.domain(id).Tenant, isSuspended)
			tc.leader.cfg.minRoundInterval = time.Minute
			tc.startTerm()
			time.Sleep(time.Minute / 2) // between two rounds
			run := func() {
				for range 3 * hour / step {
					time.Sleep(step)
					for task := range tc.State().Tasks(state.QueueRoutine, state.Task{}, time.Now().Unix()) {
						tc.apply(state.AdvanceDomain{ID: task.Domain.ID})
					}
					h := tc.domain(id).Health()
					checks := tc.numChecks("unchanged") + tc.numChecks("changed") + tc.numChecks("blocked")
					_, queries := in.takeCounts()
					samples = append(samples, sample{checks, queries, h.HasProof(), fmt.Sprint(h.Problems())})
				}
			}
			run()
			missesKey.Store(true)
			run()
			tc.removeCustomerRecords(id)
			run()
			tc.addCustomerRecords(id)
			run()
		})
		return samples
	}
	for _, tt := range []struct {
		kind      string
		isBlocked bool
	}{{"ok", false}, {"ok", true}, {"nobounce", false}, {"nobounce", true}, {"lame", false}, {"silent", false}} {
		got, want := play(tt.kind, tt.isBlocked, true), play(tt.kind, tt.isBlocked, false)
		for i := range want {
			if got[i] != want[i] {
				t.Errorf("%+v, step %d: %+v, want %+v", tt, i, got[i], want[i])
				break
			}
		}
	}
}
