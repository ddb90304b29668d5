package keys

import (
	"errors"
	"fmt"
	"slices"
)

// maxPublicOnlyKeys limits the public-only keys per algorithm in a ring with unique selectors. The
// rest of MaxKeysPerAlgorithm is for keys that rotate. With fixed slots the limit is one, because
// an emergency rotation needs a slot besides the active key's.
const maxPublicOnlyKeys = 8

// Import returns the ring with a key added that the operator supplied.
//
// If m includes the private key, the key replaces the current standby and passes through the same
// stages as a generated key. With unique selectors, the old standby is revoked. With fixed slots,
// the new key takes over its slot and cannot sign until the old record has expired from all caches.
//
// A public-only key is published, but is never activated and does not count as the standby. With
// fixed slots, it replaces the standby if m.Selector names the standby's slot.
func (r Ring) Import(m *Material, at int64) (Ring, error) {
	switch {
	case at <= 0:
		return Ring{}, fmt.Errorf("importing key: time %d is not after 1970", at)
	case r.DeletingSince != 0:
		return Ring{}, errors.New("importing key: the domain is scheduled for deletion")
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
	if i := r.standbyReplacedByImport(m.Algorithm, m.PublicOnly, m.Selector); i >= 0 {
		if pending, isPending := r.PendingSwitch[m.Algorithm]; isPending && !pending.Planned {
			return Ring{}, fmt.Errorf("importing key: an emergency rotation of key %d is waiting for standby key %q: retry the import once that key is active", pending.OldKeyID, r.Keys[i].Selector)
		}
		if r.hasCustomerTXTCopy(&r.Keys[i]) {
			return Ring{}, fmt.Errorf("importing key: the customer's DNS has standby key %q as a TXT record, which authd cannot change: retry the import once that key is active", r.Keys[i].Selector)
		}
		if r.Mode == UniqueSelectors {
			next = r.withKeyRevoked(i, at)
		} else {
			next = r.clone()
			next.RemovedLeakCachedUntil = r.cachedUntilAfterRemoval(&r.Keys[i], at)
			next.Keys = slices.Delete(next.Keys, i, i+1)
		}
	}
	key, err := next.newSuccessorKey(m, at)
	if err != nil {
		return Ring{}, fmt.Errorf("importing key: %w", err)
	}
	return next.appendKey(key).finishBulkRotationIfDone(), nil
}

// DelayNewestKeyActivation returns the ring with its newest key prevented from signing before
// until. Until then, caches may hold another sender's record for the same selector.
func (r Ring) DelayNewestKeyActivation(until int64) Ring {
	next := r.clone()
	k := &next.Keys[len(next.Keys)-1]
	k.PublishInterval = max(k.PublishInterval, until+ClockSkewMargin-k.CreatedAt)
	return next
}

// A DuplicateKeyError reports that an imported key is already in the ring.
type DuplicateKeyError struct {
	Selector string // selector of the existing key
}

func (e *DuplicateKeyError) Error() string {
	return fmt.Sprintf("the domain already has this key at selector %q", e.Selector)
}

// NextImportIDAndSelector returns the ID and slot that [Ring.Import] would assign to a key.
func (r Ring) NextImportIDAndSelector(a Algorithm, publicOnly bool, at int64) (IDAndSelector, error) {
	if i := r.standbyReplacedByImport(a, publicOnly, ""); i >= 0 && r.Mode == FixedSlots {
		return IDAndSelector{ID: r.NextID, Selector: r.Keys[i].Selector}, nil
	}
	return r.NextIDAndSelector(a, at)
}

// standbyReplacedByImport returns the index of the standby that an imported key replaces, or -1 if
// it replaces none.
func (r Ring) standbyReplacedByImport(a Algorithm, publicOnly bool, selector string) int {
	i := r.standbyIndex(a)
	if publicOnly && (i < 0 || r.Mode == UniqueSelectors || r.Keys[i].Selector != selector) {
		return -1
	}
	return i
}

// isActivatableStandby reports whether k is a standby that authd can activate, which excludes
// public-only keys.
func (k *Key) isActivatableStandby() bool { return k.Stage == Standby && !k.PublicOnly }

// countPublicOnlyStandbys returns the number of public-only keys of algorithm a in the standby
// stage. Such keys are published here and sign elsewhere.
func (r Ring) countPublicOnlyStandbys(a Algorithm) (n int) {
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
	if n := r.countPublicOnlyStandbys(a); n >= limit {
		return fmt.Errorf("importing key: the domain has reached the limit of %d public-only %s keys: revoke one first", n, a)
	}
	return nil
}
