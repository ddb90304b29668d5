package request

import (
	"fmt"
	"testing"
	"time"

	"authd/state/accounts"
)

// spendChanges attempts up to perSecond changes in each of the given seconds, and returns how many
// were allowed.
func spendChanges(l *RateLimiter, hourly int, start time.Time, seconds, perSecond int) (allowed int) {
	for s := range seconds {
		for range perSecond {
			if l.Spend("acme", hourly, start.Add(time.Duration(s)*time.Second)) != 0 {
				break
			}
			allowed++
		}
	}
	return allowed
}

func TestRateLimiterPeakAndSustainedRates(t *testing.T) {
	l := NewRateLimiter()
	now := time.Unix(1_800_000_000, 0)
	if n := spendChanges(l, 3600, now, 1, 1000); n != burstSecondsAtPeakRate*minPeakChangesPerSecond {
		t.Errorf("allowed %d changes in a burst, want %d", n, burstSecondsAtPeakRate*minPeakChangesPerSecond)
	}
	if n := spendChanges(l, 3600, now.Add(time.Second), 10, 1000); n != 10*minPeakChangesPerSecond {
		t.Errorf("allowed %d changes in the next 10 seconds, want %d", n, 10*minPeakChangesPerSecond)
	}
	day := 24 * 3600
	n := spendChanges(l, 3600, now.Add(time.Minute), day, 100)
	if limit := day + sustainedCapacitySeconds; n > limit || n < limit-sustainedCapacitySeconds/5 {
		t.Errorf("allowed %d changes in a day, want slightly fewer than %d", n, limit)
	}
	// The accumulated allowance is gone now, so the tenant gets one change per second.
	now = now.Add(time.Minute + time.Duration(day)*time.Second)
	if n := spendChanges(l, 3600, now, 100, 100); n < 99 || n > 101 {
		t.Errorf("allowed %d changes in 100 seconds, want about 100", n)
	}
	now = now.Add(100 * time.Second)
	spendChanges(l, 60, now, 1, 100)
	wait := l.Spend("acme", 60, now)
	if wait < time.Second || l.Spend("acme", 60, now.Add(wait-time.Second)) == 0 {
		t.Errorf("Spend() = %s, want the shortest sufficient wait of at least 1s", wait)
	}
	if l.Spend("acme", 60, now.Add(wait)) != 0 {
		t.Errorf("Spend is still limited after waiting the %s that it returned", wait)
	}
	if l.Spend("other", 3600, now) != 0 {
		t.Error("Spend is limited for another tenant, want it allowed")
	}
	if l.Spend("acme", 3_600_000, now.Add(wait+time.Second)) != 0 {
		t.Error("Spend is limited after the hourly limit was raised, want it allowed")
	}
}

// An attacker's 200 accounts each make as many changes as they can for a day. All tenants share the
// window of events, so together these accounts must not get more than a few tenants do. They must
// not delay a new tenant's first changes, or an established tenant.
func TestNewTenantsShareOneAllowance(t *testing.T) {
	l := NewRateLimiter()
	now := time.Unix(1_800_000_000, 0)
	spendUpTo := func(tenant *accounts.Tenant, limit int) (allowed int) {
		for allowed < limit && l.SpendTenant("", 1, tenant, now) == 0 {
			allowed++
		}
		return allowed
	}
	if n := spendUpTo(&accounts.Tenant{ID: "agency"}, 300); n != burstSecondsAtPeakRate*minPeakChangesPerSecond {
		t.Errorf("a new tenant alone made %d changes in a burst, want %d",
			n, burstSecondsAtPeakRate*minPeakChangesPerSecond)
	}
	allowed := 0
	for range 24 * 60 {
		now = now.Add(time.Minute)
		for i := range 200 {
			allowed += spendUpTo(&accounts.Tenant{ID: fmt.Sprint("stranger", i)}, 100)
		}
	}
	if limit := 24*accounts.TenantChangesPerHour + sustainedCapacitySeconds +
		200*newTenantChangesPerHour*(24+3); allowed > limit {
		t.Errorf("200 accounts made %d changes in a day, want at most %d", allowed, limit)
	}
	if n := spendUpTo(&accounts.Tenant{ID: "customer"}, 20); n != 20 {
		t.Errorf("a new tenant made %d changes during the attack, want 20", n)
	}
	n := spendUpTo(&accounts.Tenant{ID: "agency2", RegisteredDomainBitmap: [4]uint64{1<<64 - 1, 1<<64 - 1}}, 90)
	if n != 90 {
		t.Errorf("an established tenant made %d changes during the attack, want 90", n)
	}
}

func TestRateLimiterToleratesClockGoingBack(t *testing.T) {
	l := NewRateLimiter()
	now := time.Unix(1_800_000_000, 0)
	spendChanges(l, 3600, now, 1, 1000)
	if l.Spend("acme", 3600, now.Add(-time.Hour)) == 0 {
		t.Error("Spend is allowed after the clock went back, want it limited")
	}
	if l.Spend("acme", 3600, now.Add(-time.Hour+time.Second)) != 0 {
		t.Error("Spend is limited one second after the clock went back, want it allowed")
	}
}

func TestRateLimiterPrunesIdleBuckets(t *testing.T) {
	l := NewRateLimiter()
	now := time.Unix(1_800_000_000, 0)
	for i := range minBucketsToPrune {
		l.Spend(fmt.Sprint("early", i), 3600, now)
	}
	l.Spend("late", 3600, now.Add(4*time.Hour))
	if len(l.buckets) != 1 {
		t.Errorf("limiter has %d buckets, want 1", len(l.buckets))
	}
}
