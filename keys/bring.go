package keys

import (
	"errors"
	"fmt"
	"slices"
)

// maxPublicOnly bounds the minted selectors of an algorithm whose private keys are
// elsewhere; the rest of MaxKeys is for keys that rotate. Slots have room for one: an
// emergency needs a slot beside the active key's.
const maxPublicOnlyKeys = 8

// Bring puts a key that the operator brought into the ring.
//
// If the operator brings the private key, too, the key becomes the standby, and goes through the
// same stages as a key of ours. It replaces the standby that was there. In minted mode, that one is
// revoked. In slots mode, the new key gets its slot, and must wait until every cache has forgotten
// the old record.
//
// A public-only key is published, but never signs here, and is no standby; see activateAt. In slots mode, its Selector may be the
// standby's: then it takes that place.
func (r Ring) Import(m *Material, at int64) (Ring, error) {
	switch {
	case at <= 0:
		return Ring{}, fmt.Errorf("bringing key: time %d is not after 1970", at)
	case r.DeletingSince != 0:
		return Ring{}, errors.New("bringing key: the domain is leaving")
	}
	for i := range r.Keys {
		if r.Keys[i].Payload == m.Payload {
			return Ring{}, &DuplicateKeyError{Selector: r.Keys[i].Selector}
		}
	}
	next := r
	if m.PublicOnly {
		if err := r.checkPublicOnlyLimit(m.Algorithm); err != nil {
			return Ring{}, err
		}
	}
	if i := r.standbyToReplace(m.Algorithm, m.PublicOnly, m.Selector); i >= 0 {
		if pending, isPending := r.PendingSwitch[m.Algorithm]; isPending && !pending.Planned {
			return Ring{}, fmt.Errorf("bringing key: an emergency for key %d waits for standby %q: bring the key when that signs", pending.KeyID, r.Keys[i].Selector)
		}
		if r.isTXTKey(&r.Keys[i]) {
			return Ring{}, fmt.Errorf("bringing key: the customer's DNS has standby %q as a TXT record, which nothing here can change: bring the key when that signs", r.Keys[i].Selector)
		}
		if r.Mode == UniqueSelectors {
			next = r.withKeyRevoked(i, at)
		} else {
			next = r.clone()
			next.DroppedCachedUntil = r.cachedUntilAfterDrop(&r.Keys[i], at)
			next.Keys = slices.Delete(next.Keys, i, i+1)
		}
	}
	key, err := next.newSuccessorKey(m, at)
	if err != nil {
		return Ring{}, fmt.Errorf("bringing key: %w", err)
	}
	return next.appendKey(key).finishBulkRotationIfDone(), nil
}

// AfterCaches returns the ring with a delay: its newest key does not sign before the given time.
// Until then, a cache may have another sender's record for the same selector.
func (r Ring) DelayNewestKey(until int64) Ring {
	next := r.clone()
	k := &next.Keys[len(next.Keys)-1]
	k.PublishInterval = max(k.PublishInterval, until+ClockMargin-k.CreatedAt)
	return next
}

// InUse is why a key is refused: the ring has it already.
type DuplicateKeyError struct {
	Selector string // of the ring
}

// Error names the selector.
func (e *DuplicateKeyError) Error() string {
	return fmt.Sprintf("the domain has this key already, at selector %q", e.Selector)
}

// PlaceBrought says where Bring would put a key.
func (r Ring) ImportPlacement(a Algorithm, publicOnly bool, at int64) (Placement, error) {
	if i := r.standbyToReplace(a, publicOnly, ""); i >= 0 && r.Mode == FixedSlots {
		return Placement{ID: r.NextID, Selector: r.Keys[i].Selector}, nil
	}
	return r.NextPlacement(a, at)
}

// replaceable is the index of the standby whose place a key takes; -1 where there is none.
func (r Ring) standbyToReplace(a Algorithm, publicOnly bool, selector string) int {
	i := r.standbyIndex(a)
	if publicOnly && (i < 0 || r.Mode == UniqueSelectors || r.Keys[i].Selector != selector) {
		return -1
	}
	return i
}

// isStandby says whether a key is the one that signs next.
func (k *Key) isStandby() bool { return k.Stage == Standby && !k.PublicOnly }

// elsewhere counts the keys of an algorithm that are published here and sign
// elsewhere.
func (r Ring) countPublicOnly(a Algorithm) (n int) {
	for i := range r.Keys {
		if k := &r.Keys[i]; k.Algorithm == a && k.PublicOnly && k.Stage == Standby {
			n++
		}
	}
	return n
}

func (r Ring) checkPublicOnlyLimit(a Algorithm) error {
	limit := maxPublicOnlyKeys
	if r.Mode == FixedSlots {
		limit = 1
	}
	if n := r.countPublicOnly(a); n >= limit {
		return fmt.Errorf("bringing key: %d public-only keys of %s, the most a domain has: revoke one first", n, a)
	}
	return nil
}
