package keys

import (
	"fmt"
	"maps"
	"slices"
)

// Revoke revokes a key at once, regardless of the policy's minimum retire interval. Its selector
// then has an empty p= tag. If the key is active, the standby takes over. If no standby is ready,
// Revoke returns a [*NotReadyError] and the key keeps signing, because mail without a valid
// signature would be worse. See also [Ring.ForceRevoke].
func (r Ring) Revoke(id uint32, at int64) (Ring, error) { return r.revokeKey(id, at, false) }

// ForceRevoke is like [Ring.Revoke], but does not wait for the standby to be ready. The standby
// signs at once, although some verifiers may not see its record yet. Without a standby, no key
// signs until the next one is ready. Only a compromise justifies that, so ForceRevoke marks the key
// as compromised.
func (r Ring) ForceRevoke(id uint32, at int64) (Ring, error) {
	return r.MarkKeyCompromised(id).revokeKey(id, at, true)
}

func (r Ring) revokeKey(id uint32, at int64, force bool) (Ring, error) {
	i := r.keyIndex(id)
	if i < 0 {
		return Ring{}, fmt.Errorf("revoking key %d: no such key", id)
	}
	k := &r.Keys[i]
	switch k.Stage {
	case Revoked:
		return r, nil
	case Active:
		return r.revokeActive(i, at, force)
	}
	return r.withKeyRevoked(i, at), nil
}

func (r Ring) revokeActive(i int, at int64, force bool) (Ring, error) {
	k := &r.Keys[i]
	j := r.standbyIndex(k.Algorithm)
	if j < 0 {
		if force {
			return r.withKeyRevoked(i, at), nil
		}
		return Ring{}, fmt.Errorf("revoking active key %q: %w", k.Selector,
			&NotReadyError{Subject: fmt.Sprintf("the %s standby key", k.Algorithm), Reason: "it is not published yet"})
	}
	if err := r.checkActivatable(&r.Keys[j], at); err != nil && !force {
		return Ring{}, fmt.Errorf("revoking active key %q: %w", k.Selector, err)
	}
	// Activate the standby first, so that there is always an active key.
	return r.promoteKey(j, at).withKeyRevoked(i, at), nil
}

// BeginDeletion returns the ring of a domain that is scheduled for deletion. Signing stops: active
// keys are retired and standbys are revoked. The keys of an algorithm that has never signed are
// unchanged.
//
// If an emergency rotation with [ActionRevoke] or [ActionRevokeAfterSignersSwitch] was pending, its
// action applies now, and [Ring.Undelete] does not reactivate the key. One with [ActionRetire]
// stays pending, and resumes if the domain is restored.
func (r Ring) BeginDeletion(at int64, p Policy) Ring {
	if r.DeletingSince != 0 {
		return r
	}
	next := r.clone()
	next.DeletingSince, next.BulkRotation = at, 0
	maps.DeleteFunc(next.PendingSwitch, func(_ Algorithm, pending PendingSwitch) bool {
		return !pending.IsEmergency() || pending.OldKeyAction == ActionRevokeAfterSignersSwitch
	})
	for i := range next.Keys {
		k := &next.Keys[i]
		pending := r.PendingSwitch[k.Algorithm]
		switch {
		case k.Stage == Active && pending.OldKeyAction == ActionRevoke:
			next = next.withKeyRevoked(i, at)
		case k.Stage == Active:
			k.Stage, k.RetiredAt = Retired, at
			if pending.OldKeyAction == ActionRevokeAfterSignersSwitch {
				next = next.revokeAfterSignersSwitch(i, at, p)
			}
		case k.Stage == Standby && r.hasEverSigned(k.Algorithm):
			next = next.withKeyRevoked(i, at)
		}
	}
	return next
}

// AllRevocableAt returns the time at which the minimum retire interval has passed for all retired
// keys, or 0 if no key is retired.
func (r Ring) AllRevocableAt(p Policy) (last int64) {
	for i := range r.Keys {
		if k := &r.Keys[i]; k.Stage == Retired {
			last = max(last, earliestRevocationAt(k, p))
		}
	}
	return last
}

// ChangePool returns the ring of a domain that moves from a pool with policy from to one with
// policy to. It records that signers may cache keys they have already fetched for as long as the
// old policy allowed.
func (r Ring) ChangePool(from, to Policy, at int64) Ring {
	next := r.clone()
	for i := range next.Keys {
		k := &next.Keys[i]
		last := at
		if k.Stage == Retired {
			last = k.RetiredAt
		}
		if cachedUntil := last + from.remainingSignerCacheTTL(last); (k.Stage == Active || k.Stage == Retired) && cachedUntil > last+to.remainingSignerCacheTTL(last) {
			k.SignerCachedUntil = max(k.SignerCachedUntil, cachedUntil)
		}
	}
	return next
}

// AlgorithmsNeedingUndeleteKey returns those of the given algorithms for which [Ring.Undelete]
// needs a new key, because the old one has been revoked since the deletion began. A ring that has
// never had a key needs none.
func (r Ring) AlgorithmsNeedingUndeleteKey(algorithms []Algorithm) []Algorithm {
	var needed []Algorithm
	for _, a := range algorithms {
		if r.NextID > 1 && r.indexActiveAtDeletion(a) < 0 && !r.hasKeyInStage(a, Active) && r.standbyIndex(a) < 0 {
			needed = append(needed, a)
		}
	}
	return needed
}

// indexActiveAtDeletion returns the index of the key that was active when the deletion began,
// provided that it is still retired and has no revocation deadline. Otherwise it returns -1. If a
// rotation retired another key in the same second, the newer key is chosen.
func (r Ring) indexActiveAtDeletion(a Algorithm) int {
	found := -1
	for i := range r.Keys {
		k := &r.Keys[i]
		if r.DeletingSince == 0 || k.Algorithm != a || k.Stage != Retired || k.RetiredAt != r.DeletingSince || k.RevokeDeadline != 0 {
			continue
		}
		if found < 0 || k.ActivatedAt >= r.Keys[found].ActivatedAt {
			found = i
		}
	}
	return found
}

// Undelete returns the ring of a domain whose scheduled deletion is canceled. The previously active
// key signs again if it is still retired. If it was revoked, a new key from material replaces it.
// Other material is ignored.
//
// With unique selectors, the new key signs at once, because no cache has an answer for its
// selector. With fixed slots, caches may still hold the slot's empty p= tag, so the new key is a
// standby until it is ready, and no key signs in the meantime.
func (r Ring) Undelete(at int64, algorithms []Algorithm, material []Material) (Ring, error) {
	if r.DeletingSince == 0 {
		return r, nil
	}
	needed := r.AlgorithmsNeedingUndeleteKey(algorithms)
	next := r.clone()
	for _, a := range algorithms {
		if i := r.indexActiveAtDeletion(a); i >= 0 {
			k := &next.Keys[i]
			k.Stage = Active
			k.RetiredAt = 0
			k.RevokeDeadline = 0
			k.RevocationPostponedUntil = 0
		}
	}
	next.DeletingSince = 0
	maps.DeleteFunc(next.PendingSwitch, func(a Algorithm, pending PendingSwitch) bool {
		k, _ := next.ActiveKey(a)
		return k.ID != pending.OldKeyID
	})
	for i := range material {
		m := &material[i]
		if !slices.Contains(needed, m.Algorithm) {
			continue
		}
		key, err := next.newSuccessorKey(m, at)
		if err != nil {
			return Ring{}, fmt.Errorf("restoring keys: %s: %w", m.Algorithm, err)
		}
		if next.Mode == UniqueSelectors {
			key.Stage = Active
			key.ActivatedAt = at
			key.PublishInterval = 0
		}
		next = next.appendKey(key)
		needed = slices.DeleteFunc(needed, func(a Algorithm) bool { return a == m.Algorithm })
	}
	if len(needed) > 0 {
		return Ring{}, fmt.Errorf("restoring keys: no %s key is left: a new one is required", needed[0])
	}
	return next, nil
}
