package keys

import (
	"testing"
	"time"
)

// policyWithCacheTTL returns the default policy with SignerCacheTTL set to d.
func policyWithCacheTTL(d time.Duration) Policy {
	p := DefaultPolicy()
	p.SignerCacheTTL = d
	return p
}

// A signer applies the TTL that was in force when it fetched a key. The old pool's TTL therefore
// runs from the pool change, or from the key's retirement if that was earlier.
func TestChangePoolKeepsLongerSignerCacheTTL(t *testing.T) {
	const at, movedAt = testTime + 10_000, testTime + 10_000 + 2*86400
	const fiveDays = 5 * 86400
	long := policyWithCacheTTL(5 * day)
	short := policyWithCacheTTL(time.Hour)
	rotated := mustApplySteps(t, ringWithConfirmedStandby(t, FixedSlots), at, Step{Kind: StepActivate, KeyID: 2})
	r := rotated.ChangePool(long, short, movedAt)
	if old, active := r.Keys[0], r.Keys[1]; old.SignerCachedUntil != at+fiveDays || active.SignerCachedUntil != movedAt+fiveDays {
		t.Errorf("SignerCachedUntil of the retired and active keys = %d and %d s after the switch, want 5 and 7 days", old.SignerCachedUntil-at, active.SignerCachedUntil-at)
	}
	if r := rotated.ChangePool(short, long, movedAt); r.Keys[0].SignerCachedUntil != 0 || r.Keys[1].SignerCachedUntil != 0 {
		t.Error("SignerCachedUntil is set after a move to a pool with a longer TTL, want 0")
	}
	// The slot must stay reserved, or signers could use the revoked key under the next key's
	// record.
	if r, err := r.Revoke(1, movedAt); err != nil || r.SlotFreeAt["k1"] != at+fiveDays {
		t.Errorf("after Revoke, the slot is free %d s after the switch, error %v; want 5 days", r.SlotFreeAt["k1"]-at, err)
	}
}

func TestAllRevocableAtWaitsForLastKey(t *testing.T) {
	const at = testTime + 10_000
	r := mustApplySteps(t, ringWithConfirmedStandby(t, UniqueSelectors), at, Step{Kind: StepActivate, KeyID: 2})
	r.Keys[0].SignerCachedUntil = at + 20*86400 // later than for the key that is retired after it
	p := DefaultPolicy()
	if last := r.BeginDeletion(at, DefaultPolicy()).AllRevocableAt(p); last != at+20*86400+seconds(p.MinRetireInterval) {
		t.Errorf("AllRevocableAt() = %d s after the deletion began, want 20 days plus MinRetireInterval", last-at)
	}
	if last := ringWithConfirmedStandby(t, UniqueSelectors).AllRevocableAt(p); last != 0 {
		t.Errorf("AllRevocableAt() without retired keys = %d, want 0", last)
	}
}
