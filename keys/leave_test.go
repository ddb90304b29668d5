package keys

import (
	"testing"
	"time"
)

// holding is the default policy with another signer_hold.
func holding(d time.Duration) Policy {
	p := DefaultPolicy()
	p.SignerCacheTTL = d
	return p
}

// A signer goes by what it was told when it fetched a key: at the latest when the domain
// left the pool, or when the key was retired.
func TestKeysOfADomainThatMovesAreHeldAsSignersWereTold(t *testing.T) {
	const at, moves = someTime + 10_000, someTime + 10_000 + 2*86400
	const fiveDays = 5 * 86400
	long, short := holding(5*day), holding(time.Hour)
	retires := stepped(t, readyPair(t, FixedSlots), at, Step{Kind: StepActivate, KeyID: 2})
	r := retires.ChangePool(long, short, moves)
	if old, active := r.Keys[0], r.Keys[1]; old.SignerCachedUntil != at+fiveDays || active.SignerCachedUntil != moves+fiveDays {
		t.Errorf("held until %d and %d s after the switch", old.SignerCachedUntil-at, active.SignerCachedUntil-at)
	}
	if r := retires.ChangePool(short, long, moves); r.Keys[0].SignerCachedUntil != 0 || r.Keys[1].SignerCachedUntil != 0 {
		t.Error("a longer hold of the pool that it moves to does not count alone")
	}
	// The next key of its slot would be signed for with the revoked one.
	if r, err := r.Revoke(1, moves); err != nil || r.SlotFreeAt["k1"] != at+fiveDays {
		t.Errorf("the slot is free %d s after the switch, error %v", r.SlotFreeAt["k1"]-at, err)
	}
}

func TestADomainStaysUntilTheLastOfItsKeysIsPastItsFloor(t *testing.T) {
	const at = someTime + 10_000
	r := stepped(t, readyPair(t, UniqueSelectors), at, Step{Kind: StepActivate, KeyID: 2})
	r.Keys[0].SignerCachedUntil = at + 20*86400 // longer than that of the retired key after it
	p := DefaultPolicy()
	if last := r.BeginDeletion(at, DefaultPolicy()).AllRevocableAt(p); last != at+20*86400+seconds(p.MinRetireInterval) {
		t.Errorf("%d s after it began to leave", last-at)
	}
	if last := readyPair(t, UniqueSelectors).AllRevocableAt(p); last != 0 {
		t.Errorf("no key is retired, and the last is past its floor at %d", last)
	}
}
