package keys

import (
	"fmt"
	"maps"
	"slices"
)

// Revoke revokes a key at once: DNS answers its name with an empty p=. It does not wait for the
// policy's floor. If the key is active, the standby signs from then on. If the standby is not ready, or
// there is none, Revoke refuses, and the old key goes on signing: mail without a valid signature would
// be worse. NotReady says how long that takes; RevokeAnyway does not wait.
func (r Ring) Revoke(id uint32, at int64) (Ring, error) { return r.revokeKey(id, at, false) }

// RevokeAnyway is Revoke, but does not wait for the standby. The standby signs at once, although some
// receivers may not see its record yet. Without a standby, nothing signs until the next key is ready.
// Only a compromise justifies that, so RevokeAnyway marks the key as compromised.
func (r Ring) ForceRevoke(id uint32, at int64) (Ring, error) {
	return r.MarkKeyCompromised(id).revokeKey(id, at, true)
}

func (r Ring) revokeKey(id uint32, at int64, force bool) (Ring, error) {
	i := r.keyIndex(id)
	if i < 0 {
		return Ring{}, fmt.Errorf("revoking key %d: no such key in the ring", id)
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
		return Ring{}, fmt.Errorf("revoking active %q: %w", k.Selector,
			&NotReadyError{Subject: fmt.Sprintf("a standby of %s", k.Algorithm), Reason: "none is published yet"})
	}
	if err := r.checkReady(&r.Keys[j], at); err != nil && !force {
		return Ring{}, fmt.Errorf("revoking active %q: %w", k.Selector, err)
	}
	// In this order, so that there is an active key at every moment.
	return r.promoteKey(j, at).withKeyRevoked(i, at), nil
}

// Leave is the ring of a domain that leaves. No key signs any more: active keys are retired, and
// standbys are revoked. If no key of an algorithm has signed yet, its keys stay as they are. If an emergency with ActionRevoke or ActionSwitch was waiting, its action
// begins now, and the key does not come back if the domain is restored. An emergency with
// ActionRetire goes on waiting, and continues if the domain is restored.
func (r Ring) BeginDeletion(at int64, p Policy) Ring {
	if r.DeletingSince != 0 {
		return r
	}
	next := r.clone()
	next.DeletingSince, next.BulkRotation = at, 0
	maps.DeleteFunc(next.PendingSwitch, func(_ Algorithm, pending PendingSwitch) bool {
		return !pending.IsEmergency() || pending.OldKeyAction == ActionRevokeWhenSwitched
	})
	for i := range next.Keys {
		k := &next.Keys[i]
		pending := r.PendingSwitch[k.Algorithm]
		switch {
		case k.Stage == Active && pending.OldKeyAction == ActionRevoke:
			next = next.withKeyRevoked(i, at)
		case k.Stage == Active:
			k.Stage, k.RetiredAt = Retired, at
			if pending.OldKeyAction == ActionRevokeWhenSwitched {
				next = next.revokeWhenSwitched(i, at, p)
			}
		case k.Stage == Standby && r.hasEverSigned(k.Algorithm):
			next = next.withKeyRevoked(i, at)
		}
	}
	return next
}

// RetiredBy is when the last of the retired keys is past its floor; 0: none is retired.
func (r Ring) AllRevocableAt(p Policy) (last int64) {
	for i := range r.Keys {
		if k := &r.Keys[i]; k.Stage == Retired {
			last = max(last, earliestRevocationAt(k, p))
		}
	}
	return last
}

// Moved is the ring of a domain that changes its pool. Mail servers may keep a key that they
// already have for as long as the old pool's policy said.
func (r Ring) ChangePool(from, to Policy, at int64) Ring {
	next := r.clone()
	for i := range next.Keys {
		k := &next.Keys[i]
		last := at
		if k.Stage == Retired {
			last = k.RetiredAt
		}
		if cachedUntil := last + from.remainingCacheTTL(last); (k.Stage == Active || k.Stage == Retired) && cachedUntil > last+to.remainingCacheTTL(last) {
			k.SignerCachedUntil = max(k.SignerCachedUntil, cachedUntil)
		}
	}
	return next
}

// ReviveNeeds lists the algorithms for which Revive needs a new key, because the old one has been
// revoked since the domain began to leave. If none has signed yet, it needs none now.
func (r Ring) AlgorithmsNeedingKey(algorithms []Algorithm) []Algorithm {
	var needed []Algorithm
	for _, a := range algorithms {
		if r.NextID > 1 && r.activeAtDeletion(a) < 0 && !r.hasKey(a, Active) && r.standbyIndex(a) < 0 {
			needed = append(needed, a)
		}
	}
	return needed
}

// left is the index of the key that signed when the domain began to leave, if it is still retired and no
// emergency is about to revoke it; otherwise -1. After a rotation in the same second, two keys stopped
// signing then, and the newer one counts.
func (r Ring) activeAtDeletion(a Algorithm) int {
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

// Revive is the ring of a domain that is restored. A key that signed before and is still retired becomes
// active again. If it was revoked, a new key from material takes its place; other material is ignored.
//
// In minted mode, the new key signs at once, because no cache has an old answer for its name. In
// slots mode, caches may still have the empty p= of its name. So the new key is a standby until it
// is ready, and nothing signs in the meantime.
func (r Ring) Undelete(at int64, algorithms []Algorithm, material []Material) (Ring, error) {
	if r.DeletingSince == 0 {
		return r, nil
	}
	needed := r.AlgorithmsNeedingKey(algorithms)
	next := r.clone()
	for _, a := range algorithms {
		if i := r.activeAtDeletion(a); i >= 0 {
			k := &next.Keys[i]
			k.Stage, k.RetiredAt, k.RevokeDeadline, k.InUseUntil, k.RoutinelyRetired = Active, 0, 0, 0, false
		}
	}
	next.DeletingSince = 0
	maps.DeleteFunc(next.PendingSwitch, func(a Algorithm, pending PendingSwitch) bool { k, _ := next.ActiveKey(a); return k.ID != pending.KeyID })
	for i := range material {
		m := &material[i]
		if !slices.Contains(needed, m.Algorithm) {
			continue
		}
		key, err := next.newSuccessorKey(m, at)
		if err != nil {
			return Ring{}, fmt.Errorf("reviving ring: %s: %w", m.Algorithm, err)
		}
		if next.Mode == UniqueSelectors {
			key.Stage, key.ActivatedAt, key.PublishInterval = Active, at, 0
		}
		next = next.appendKey(key)
		needed = slices.DeleteFunc(needed, func(a Algorithm) bool { return a == m.Algorithm })
	}
	if len(needed) > 0 {
		return Ring{}, fmt.Errorf("reviving ring: %s has no key any more: bring material for it", needed[0])
	}
	return next, nil
}
