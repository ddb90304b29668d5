package keys

import (
	"cmp"
	"errors"
	"fmt"
	"testing"
	"time"
)

func TestPolicyBoundsAreInclusive(t *testing.T) {
	wide := DefaultPolicy()
	wide.Period = 100 * day
	wide.MinRetireInterval = 20 * day
	wide.RetireInterval = 30 * day
	for name, tt := range map[string]struct {
		set                func(*Policy, time.Duration)
		minValue, maxValue time.Duration
		mode               SelectorMode // UniqueSelectors if 0
	}{
		"min_retire_period": {set: func(p *Policy, d time.Duration) { p.MinRetireInterval = d }, minValue: 7 * day, maxValue: 30 * day},
		"retire_period":     {set: func(p *Policy, d time.Duration) { p.RetireInterval = d }, minValue: 20 * day, maxValue: 60 * day},
		"signer_cache_ttl":  {set: func(p *Policy, d time.Duration) { p.SignerCacheTTL = d }, minValue: time.Minute, maxValue: 7 * day},
		"rotation_period":   {set: func(p *Policy, d time.Duration) { p.Period = d }, minValue: 5 * day, maxValue: 730 * day},
		"period in slots": {set: func(p *Policy, d time.Duration) { p.Period = d }, mode: FixedSlots,
			minValue: 31 * day, maxValue: 730 * day},
		"activation_margin":         {set: func(p *Policy, d time.Duration) { p.ActivationMargin = d }, minValue: 0, maxValue: 30 * day},
		"publish safety and period": {set: func(p *Policy, d time.Duration) { p.Period, p.ActivationMargin = 6*day, d }, minValue: 0, maxValue: 6 * day},
		"rollback_window":           {set: func(p *Policy, d time.Duration) { p.RollbackPeriod = d }, minValue: 0, maxValue: 20 * day},
		"revoked_period":            {set: func(p *Policy, d time.Duration) { p.RevokedPeriod = d }, minValue: day, maxValue: 90 * day},
	} {
		for value, ok := range map[time.Duration]bool{tt.minValue: true, tt.maxValue: true, tt.minValue - time.Second: false, tt.maxValue + time.Second: false} {
			p := wide
			tt.set(&p, value)
			if err := p.Check(cmp.Or(tt.mode, UniqueSelectors)); (err == nil) != ok {
				t.Errorf("Check with %s = %s: error %v, want valid = %t", name, value, err, ok)
			}
		}
	}
}

// The longest superseded cache TTL survives further policy changes, and is dropped once it cannot
// affect any revocation.
func TestSupersededCacheTTLAppliesUntilIrrelevant(t *testing.T) {
	const at, later = testTime, testTime + 86400
	p := policyWithCacheTTL(time.Hour).Supersede(policyWithCacheTTL(5*day), at)
	p = policyWithCacheTTL(30*time.Minute).Supersede(p, later)
	if remaining := p.remainingSignerCacheTTL(later); remaining < 4*86400 {
		t.Errorf("remainingSignerCacheTTL() one day into a five-day TTL = %d s, want at least 4 days", remaining)
	}
	expiry := p.PreviousCacheTTL.SupersededAt + p.PreviousCacheTTL.TTL + seconds(retireIntervalUpperBound)
	for when, wantKept := range map[int64]bool{expiry: true, expiry + 1: false} {
		if p := p.Supersede(p, when); (p.PreviousCacheTTL != SupersededCacheTTL{}) != wantKept {
			t.Errorf("%d s after expiry, PreviousCacheTTL = %+v, want kept = %t", when-expiry, p.PreviousCacheTTL, wantKept)
		}
	}
}

func TestJitterSpreadsIDsEvenly(t *testing.T) {
	var buckets [10]int
	for i := range 10000 {
		j := JitterForID(fmt.Appendf(nil, "token %d", i))
		if j < -1000 || j > 1000 {
			t.Fatalf("JitterForID() = %d, want -1000 to 1000", j)
		}
		if j != JitterForID(fmt.Appendf(nil, "token %d", i)) {
			t.Fatal("JitterForID returned different values for the same ID, want equal ones")
		}
		buckets[min(9, (int(j)+1000)/200)]++
	}
	for i, count := range buckets {
		if count < 800 || count > 1200 {
			t.Errorf("bucket %d has %d of 10000 IDs, want 800 to 1200", i, count)
		}
	}
}

func TestDefaultPolicyIsValidInBothSelectorModes(t *testing.T) {
	for _, mode := range []SelectorMode{UniqueSelectors, FixedSlots} {
		if err := DefaultPolicy().Check(mode); err != nil {
			t.Errorf("Check(%s) = %v, want nil", mode, err)
		}
	}
}

func TestPolicyErrorsNameTheField(t *testing.T) {
	for field, change := range map[string]func(*Policy){
		"rotation_period":          func(p *Policy) { p.Period = 731 * day },
		"activation_margin":        func(p *Policy) { p.ActivationMargin = -1 },
		"rollback_window":          func(p *Policy) { p.RollbackPeriod = 16 * day },
		"signer_cache_ttl":         func(p *Policy) { p.SignerCacheTTL = 8 * day },
		"min_retire_period":        func(p *Policy) { p.MinRetireInterval = 22 * day },
		"retire_period":            func(p *Policy) { p.RetireInterval = 61 * day },
		"revoked_period":           func(p *Policy) { p.RevokedPeriod = day + time.Millisecond },
		"emergency_revoke_timeout": func(p *Policy) { p.EmergencyTimeout = 8 * day },
		"algorithms":               func(p *Policy) { p.Algorithms = nil },
	} {
		p := DefaultPolicy()
		change(&p)
		var policyErr *PolicyError
		if err := p.Check(UniqueSelectors); !errors.As(err, &policyErr) || policyErr.Field != field {
			t.Errorf("Check with invalid %s = %v, want a PolicyError for that field", field, err)
		}
	}
	for _, algorithms := range [][]Algorithm{{RSA2048, RSA2048}, {3}} {
		p := DefaultPolicy()
		p.Algorithms = algorithms
		var policyErr *PolicyError
		if err := p.Check(UniqueSelectors); !errors.As(err, &policyErr) || policyErr.Field != "algorithms" {
			t.Errorf("Check with algorithms %v = %v, want a PolicyError for algorithms", algorithms, err)
		}
	}
	if err := (Policy{}).Check(UniqueSelectors); err == nil {
		t.Error("Check accepted the zero Policy, want an error")
	}
}
