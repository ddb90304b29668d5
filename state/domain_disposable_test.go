package state

import (
	"testing"

	"authd/state/accounts"
	"authd/state/health"
	"authd/zone"
)

func TestOnlyUnusedDeletedClaimGivesWay(t *testing.T) {
	id := testID(1)
	// see returns a history in which checks find one record, and later none.
	see := func(found health.Subject, result health.Result) func(*fixture) {
		return func(f *fixture) {
			for _, isThere := range []bool{true, false, false} {
				c := f.newDNSCheck(id, health.Bad)
				for i, finding := range c.Check.Findings {
					if isThere && finding.Subject == found {
						c.Check.Findings[i].Result = result
						if result == health.Good {
							c.Check.Findings[i].Advice = health.Advice{}
						}
					}
				}
				f.mustApply(c)
				f.runFor(2 * secondsPerDay)
			}
		}
	}
	changeModeAfter := func(history func(*fixture)) func(*fixture) {
		return func(f *fixture) {
			history(f)
			f.mustApply(ChangeMode{id, zone.ModeDelegated})
			f.mustApply(ChangeMode{id, zone.ModeCNAME})
		}
	}
	nothing := func(*fixture) {}
	for _, c := range []struct {
		name             string
		history          func(*fixture)
		isImported, want bool
	}{
		{"never checked", nothing, false, true},
		{"nothing found", see(health.Bounce, health.Bad), false, true},
		{"mode changed", changeModeAfter(nothing), false, true},
		{"imported", nothing, true, false},
		{"imported, and mode changed", changeModeAfter(nothing), true, false},
		{"bounce record", see(health.Bounce, health.Good), false, false},
		{"tracking record, and mode changed", changeModeAfter(see(health.Tracking, health.Good)), false, false},
		{"key record on some servers", see(health.KeyRecord(0), health.Partial), false, false},
		{"verified and lost", see(health.KeyRecord(0), health.Good), false, false},
	} {
		for _, next := range []Command{
			newAddDomain(testID(2), "typo.test", zone.ModeCNAME, "zeta"),
			accounts.DeleteTenant{ID: "zeta"},
		} {
			f := newFixtureRequiringVerification(t)
			add := newAddDomain(id, "typo.test", zone.ModeCNAME, "zeta")
			add.Imported = c.isImported
			f.mustApply(add)
			c.history(f)
			if f.apply(next).Rejection == nil {
				t.Fatalf("%s: %T succeeded before the domain was deleted", c.name, next)
			}
			f.mustApply(DeleteDomain{ID: id})
			if _, isLeaving := next.(accounts.DeleteTenant); isLeaving {
				f.mustApply(accounts.PatchTenant{ID: "zeta", Suspended: new(true)})
			}
			if got := f.domain(id).Status(); got != health.Waiting {
				t.Errorf("%s: status of the deleted domain = %s, want waiting", c.name, got)
			}
			r := f.apply(next)
			if _, exists := f.st.Domain(id); (r.Rejection == nil) != c.want || exists == c.want {
				t.Errorf("%s: %T = %v and exists = %t, want success = %t", c.name, next, r.Rejection, exists, c.want)
			}
		}
	}
}
