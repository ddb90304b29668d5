package request

import (
	"fmt"
	"testing"
	"time"

	"authd/cluster/state/accounts"
)

// spendChanges attempts up to perSecond changes in each of the given seconds, and returns how many
// were allowed.
func spendChanges(l *RateLimiter, hourly int, start time.Time, seconds, perSecond int) (allowed int) {
	for s := range seconds {
		for range perSecond {
			if l.Spend("acme", hourly, 1, false, start.Add(time.Duration(s)*time.Second)) != 0 {
				break
			}
			allowed++
		}
	}
	return allowed
}

func TestRateLimiterPeakAndSustainedRates(t *testing.T) {
	l, now := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	if n := spendChanges(l, 3600, now, 1, 1000); n != peakCapacitySeconds*minPeakRate {
		t.Errorf("%d at once", n)
	}
	if n := spendChanges(l, 3600, now.Add(time.Second), 10, 1000); n != 10*minPeakRate {
		t.Errorf("%d in the ten seconds after", n)
	}
	day := 24 * 3600
	n := spendChanges(l, 3600, now.Add(time.Minute), day, 100)
	if limit := day + sustainedCapacitySeconds; n > limit || n < limit-sustainedCapacitySeconds/5 {
		t.Errorf("%d in a day, at most %d", n, limit)
	}
	// The accumulated allowance is gone now, so the tenant gets one change per second.
	now = now.Add(time.Minute + time.Duration(day)*time.Second)
	if n := spendChanges(l, 3600, now, 100, 100); n < 99 || n > 101 {
		t.Errorf("%d in a hundred seconds", n)
	}
	now = now.Add(100 * time.Second)
	spendChanges(l, 60, now, 1, 100)
	wait := l.Spend("acme", 60, 1, false, now)
	if wait < time.Second || l.Spend("acme", 60, 1, false, now.Add(wait-time.Second)) == 0 {
		t.Errorf("told to wait %s", wait)
	}
	if l.Spend("acme", 60, 1, false, now.Add(wait)) != 0 {
		t.Errorf("after %s it still waits", wait)
	}
	if l.Spend("other", 3600, 1, false, now) != 0 {
		t.Error("another tenant waits with it")
	}
	if l.Spend("acme", 3_600_000, 1, false, now.Add(wait+time.Second)) != 0 {
		t.Error("a higher bound does not count at once")
	}
}

// An attacker's 200 accounts each make as many changes as they can for a day. All tenants share the
// window of events, so together these accounts must not get more than a few tenants do. They must
// not delay a new tenant's first changes, or a tenant whose limit an admin has set.
func TestNewTenantsShareOneAllowance(t *testing.T) {
	l, now := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	spendUpTo := func(tenant *accounts.Tenant, limit int) (allowed int) {
		for allowed < limit && l.SpendTenant("", 1, tenant, 1, false, now) == 0 {
			allowed++
		}
		return allowed
	}
	if n := spendUpTo(&accounts.Tenant{ID: "agency"}, 300); n != peakCapacitySeconds*minPeakRate {
		t.Errorf("alone, a new agency makes %d changes at once", n)
	}
	allowed := 0
	for range 24 * 60 {
		now = now.Add(time.Minute)
		for i := range 200 {
			allowed += spendUpTo(&accounts.Tenant{ID: fmt.Sprint("stranger", i)}, 100)
		}
	}
	if limit := 24*accounts.DefaultTenantChanges + sustainedCapacitySeconds + 200*starterChangesPerHour*(24+3); allowed > limit {
		t.Errorf("200 accounts make %d changes in a day, want %d at most", allowed, limit)
	}
	if n := spendUpTo(&accounts.Tenant{ID: "customer"}, 20); n != 20 {
		t.Errorf("beside them, a new customer makes %d changes", n)
	}
	if n := spendUpTo(&accounts.Tenant{ID: "agency2", MaxChanges: 3600}, 90); n != 90 {
		t.Errorf("beside them, a tenant with a bound of its own makes %d changes", n)
	}
}

// A thief can use up a tenant's allowance with a stolen token, but the tenant must still be able to
// replace its keys.
func TestEmergencyRoutesHaveReservedAllowance(t *testing.T) {
	l, now := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	spendChanges(l, 3600, now, 3600, 100)
	now = now.Add(3599 * time.Second)
	if l.Spend("acme", 3600, 1, false, now) == 0 {
		t.Fatal("there is something left")
	}
	if wait := l.Spend("acme", 3600, 1, true, now.Add(time.Second)); wait != 0 {
		t.Errorf("an urgent one waits %s", wait)
	}
	for _, pattern := range []string{"POST /v1/domains/{domain}/rotate", "POST /v1/domains/{domain}/keys/{selector}/revoke", "POST /v1/rotations"} {
		if !isEmergencyRoute(pattern) {
			t.Errorf("%s is not urgent", pattern)
		}
	}
	if isEmergencyRoute("POST /v1/domains") {
		t.Error("a domain is urgent")
	}
}

func TestRateLimiterToleratesClockGoingBack(t *testing.T) {
	l, now := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	spendChanges(l, 3600, now, 1, 1000)
	if l.Spend("acme", 3600, 1, false, now.Add(-time.Hour)) == 0 {
		t.Error("going back gave changes")
	}
	if l.Spend("acme", 3600, 1, false, now.Add(-time.Hour+time.Second)) != 0 {
		t.Error("it waits for the time that was")
	}
}

func TestRateLimiterPrunesIdleBuckets(t *testing.T) {
	l, now := NewRateLimiter(), time.Unix(1_800_000_000, 0)
	for i := range minPruneThreshold {
		l.Spend(fmt.Sprint("early", i), 3600, 1, false, now)
	}
	l.Spend("late", 3600, 1, false, now.Add(4*time.Hour))
	if len(l.buckets) != 1 {
		t.Errorf("%d are kept", len(l.buckets))
	}
}
