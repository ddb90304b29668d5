package request

import (
	"fmt"
	"testing"
	"time"

	"authd/cluster/state/accounts"
)

// changes has a tenant make changes in each second, and counts those that it was let.
func changes(a *RateLimiter, hourly int, from time.Time, seconds, each int) (made int) {
	for s := range seconds {
		for range each {
			if a.Spend("acme", hourly, 1, false, from.Add(time.Duration(s)*time.Second)) != 0 {
				break
			}
			made++
		}
	}
	return made
}

func TestATenantMakesAsManyChangesAsItMay(t *testing.T) {
	a, at := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	if n := changes(a, 3600, at, 1, 1000); n != quickSeconds*quickChanges {
		t.Errorf("%d at once", n)
	}
	if n := changes(a, 3600, at.Add(time.Second), 10, 1000); n != 10*quickChanges {
		t.Errorf("%d in the ten seconds after", n)
	}
	day := 24 * 3600
	n := changes(a, 3600, at.Add(time.Minute), day, 100)
	if most := day + savedSeconds; n > most || n < most-savedSeconds/5 {
		t.Errorf("%d in a day, at most %d", n, most)
	}
	// By then it has one a second, and is told when.
	at = at.Add(time.Minute + time.Duration(day)*time.Second)
	if n := changes(a, 3600, at, 100, 100); n < 99 || n > 101 {
		t.Errorf("%d in a hundred seconds", n)
	}
	at = at.Add(100 * time.Second)
	changes(a, 60, at, 1, 100)
	wait := a.Spend("acme", 60, 1, false, at)
	if wait < time.Second || a.Spend("acme", 60, 1, false, at.Add(wait-time.Second)) == 0 {
		t.Errorf("told to wait %s", wait)
	}
	if a.Spend("acme", 60, 1, false, at.Add(wait)) != 0 {
		t.Errorf("after %s it still waits", wait)
	}
	if a.Spend("other", 3600, 1, false, at) != 0 {
		t.Error("another tenant waits with it")
	}
	if a.Spend("acme", 3_600_000, 1, false, at.Add(wait+time.Second)) != 0 {
		t.Error("a higher bound does not count at once")
	}
}

// Somebody has 200 accounts, each of which changes all that it may for a day. What they change is kept with everybody's changes,
// so they must not change more than a few tenants do. A new customer's first changes do not wait for them, nor does an agency
// for which an admin has set a bound.
func TestNewTenantsMakeFewChangesTogether(t *testing.T) {
	a, at := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	make := func(of *accounts.Tenant, most int) (made int) {
		for made < most && a.SpendTenant("", 1, of, 1, false, at) == 0 {
			made++
		}
		return made
	}
	if n := make(&accounts.Tenant{ID: "agency"}, 300); n != quickSeconds*quickChanges {
		t.Errorf("alone, a new agency makes %d changes at once", n)
	}
	made := 0
	for range 24 * 60 {
		at = at.Add(time.Minute)
		for i := range 200 {
			made += make(&accounts.Tenant{ID: fmt.Sprint("stranger", i)}, 100)
		}
	}
	if most := 24*accounts.DefaultTenantChanges + savedSeconds + 200*firstChanges*(24+3); made > most {
		t.Errorf("200 accounts make %d changes in a day, want %d at most", made, most)
	}
	if n := make(&accounts.Tenant{ID: "customer"}, 20); n != 20 {
		t.Errorf("beside them, a new customer makes %d changes", n)
	}
	if n := make(&accounts.Tenant{ID: "agency2", MaxChanges: 3600}, 90); n != 90 {
		t.Errorf("beside them, a tenant with a bound of its own makes %d changes", n)
	}
}

// Whoever took a token may use up its changes; keys can be replaced all the same.
func TestKeysThatMustGoHaveChangesOfTheirOwn(t *testing.T) {
	a, at := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	changes(a, 3600, at, 3600, 100)
	at = at.Add(3599 * time.Second)
	if a.Spend("acme", 3600, 1, false, at) == 0 {
		t.Fatal("there is something left")
	}
	if wait := a.Spend("acme", 3600, 1, true, at.Add(time.Second)); wait != 0 {
		t.Errorf("an urgent one waits %s", wait)
	}
	for _, pattern := range []string{"POST /v1/domains/{domain}/rotate", "POST /v1/domains/{domain}/keys/{selector}/revoke", "POST /v1/rotations"} {
		if !emergencyRoute(pattern) {
			t.Errorf("%s is not urgent", pattern)
		}
	}
	if emergencyRoute("POST /v1/domains") {
		t.Error("a domain is urgent")
	}
}

func TestAClockThatGoesBackGivesNoChangesAndTakesNone(t *testing.T) {
	a, at := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	changes(a, 3600, at, 1, 1000)
	if a.Spend("acme", 3600, 1, false, at.Add(-time.Hour)) == 0 {
		t.Error("going back gave changes")
	}
	if a.Spend("acme", 3600, 1, false, at.Add(-time.Hour+time.Second)) != 0 {
		t.Error("it waits for the time that was")
	}
}

func TestLimitersOfTheIdleAreForgotten(t *testing.T) {
	a, at := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	for i := range fewLimiters {
		a.Spend(fmt.Sprint("early", i), 3600, 1, false, at)
	}
	a.Spend("late", 3600, 1, false, at.Add(4*time.Hour))
	if len(a.by) != 1 {
		t.Errorf("%d are kept", len(a.by))
	}
}
