package state

import (
	"testing"

	"authd/state/platform"
)

// Caches do not age when the cluster's clock jumps, and each move starts the wait again.
func TestReturnPathWaitsAfterEachMove(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(platform.PutPool{ID: "bulk", Spec: testPoolSpec()})
	id := f.addVerifiedDomain(1, "shop.test", "acme", "shop.test")
	check := func(when string, want bool) {
		t.Helper()
		if host := f.st.Route(f.domain(id), f.now).ReturnPathDomain; (host != "") != want {
			t.Errorf("%s: return path = %q, want one: %t", when, host, want)
		}
	}
	check("before the move", true)
	f.mustApply(PatchDomain{ID: id, Pool: new("bulk")})
	check("after the move", false)

	f.now += 30 * 60
	f.mustApply(PatchDomain{ID: id, Pool: new("default")})
	f.mustApply(AdvanceTime{To: f.now + secondsPerDay})
	f.now += secondsPerDay + 60*60
	check("an hour and a jump after the move back", false)
	f.now += 60
	check("a minute later", true)
}
