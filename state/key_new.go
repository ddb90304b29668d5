package state

import (
	"slices"

	"authd/keys"
	"authd/state/apply"
	"authd/state/health"
	"authd/zone"
)

// An ImportedKey is a key with which a domain signed before it came to authd.
type ImportedKey struct {
	Selector string   `cbor:"1,keyasint"`
	Key      keys.Key `cbor:"2,keyasint"`
}

// initRings gives d, a new domain whose names have been chosen, its slots and the keys in c.
func (w *writer) initRings(d *Domain, c AddDomain) *apply.Rejection {
	for i := range d.Rings {
		r := &d.Rings[i]
		if d.Mode == zone.ModeDelegated {
			*r = newDelegatedRing(d.ID, r.Algorithm)
		} else {
			r.Slots = make([]keys.Slot, len(d.Targets.Keys)/len(d.Rings))
		}
		// Receivers may have queried names that existed before the domain.
		r.Used = c.Recovered || len(c.BoundTargets.Keys) > 0
	}
	// The slots that have targets take the customer's selectors.
	selectors := d.CustomerNames.DKIMSelectors
	for i, selector := range selectors {
		perRing := len(selectors) / len(d.Rings)
		d.Rings[i/perRing].Slots[i%perRing].Selector = selector
	}
	for _, k := range c.ImportedKeys {
		if r := w.importKey(d, k); r != nil {
			return r
		}
	}
	if r := w.checkFreshKeys(d, c.Keys); r != nil {
		return r
	}
	for _, k := range c.Keys {
		r := d.ring(k.Algorithm())
		if r == nil {
			return apply.Invalid("keys", "the pool does not use the key algorithm %s", k.Algorithm())
		}
		slot := slices.IndexFunc(r.Slots, func(s keys.Slot) bool { return s.Stage == keys.Empty })
		r.Apply(keys.Step{Slot: slot, To: keys.Standby}, k, w.KeyTime())
		if !r.Used && !w.Settings().RequiresVerification(d) {
			// The customer's DNS does not exist, so there is no receiver to wait for.
			r.Apply(keys.Step{Slot: slot, To: keys.Active}, keys.Key{}, w.KeyTime())
		}
	}
	return nil
}

// importKey makes k the active key of its ring in d, a new domain.
func (w *writer) importKey(d *Domain, k ImportedKey) *apply.Rejection {
	k.Key.Imported = true
	if !w.actorIsAdminOrNode() {
		return apply.Forbidden("keys", "only an admin can import a private key for %s", apply.QuoteName(d.Name))
	}
	if err := keys.CheckSelector(k.Selector); err != nil {
		return apply.Invalid("keys", "%v", err)
	}
	if _, err := d.selectorName(k.Selector); err != nil {
		return apply.Invalid("keys", "selector %s: %v", apply.Quote(k.Selector), err)
	}
	if r := w.checkNewKey(d, k.Key); r != nil {
		return r
	}
	r := d.ring(k.Key.Algorithm())
	if r == nil {
		return apply.Invalid("keys", "the pool does not use the key algorithm %s", k.Key.Algorithm())
	}
	slot := slices.IndexFunc(r.Slots, func(s keys.Slot) bool { return s.Selector == k.Selector })
	switch {
	case r.Active() >= 0:
		return apply.Invalid("keys", "found two %s keys: import only the one that signs", r.Algorithm)
	case slot < 0 && slices.Contains(d.reservedSelectors(), k.Selector):
		return apply.Invalid("keys", "selector %s belongs to another algorithm", apply.Quote(k.Selector))
	case d.Mode == zone.ModeDelegated:
		slot = max(slot, 0)
	case slot < 0:
		slot = len(r.Slots)
		r.Slots = append(r.Slots, keys.Slot{})
	}
	r.Slots[slot] = keys.Slot{Selector: k.Selector, Key: k.Key}
	r.Apply(keys.Step{Slot: slot, To: keys.Active}, keys.Key{}, w.KeyTime())
	return nil
}

// reservedSelectors returns the selectors that d has, or would get with another algorithm.
func (d *Domain) reservedSelectors() (list []string) {
	rings := slices.Clip(d.Rings)
	if d.Mode == zone.ModeDelegated {
		rings = append(rings, newDelegatedRing(d.ID, keys.RSA), newDelegatedRing(d.ID, keys.Ed25519))
	}
	for _, r := range rings {
		for _, s := range r.Slots {
			list = append(list, s.Selector)
		}
	}
	return list
}

// rotateSharedKeys requests a rotation of d, a new domain, and of the domains that have one of its
// imported keys too. An attacker who steals such a key could sign for all of them.
func (w *writer) rotateSharedKeys(d *Domain) {
	for _, s := range d.SigningKeys() {
		prefix := importedKeyPrefix(health.HashKey(s.Key.Payload))
		// Any further domains got their requests when they were imported.
		for _, id := range w.indexes[indexByImportedKey].withPrefix(prefix, 1) {
			d.requestRotation(ID{}, keys.Never)
			w.editDomain(id, func(_, first *Domain) Result {
				first.requestRotation(ID{}, keys.Never)
				isImported := func(s keys.Slot) bool { return s.Key.Imported }
				return Result{Changed: slices.ContainsFunc(first.SigningKeys(), isImported)}
			})
		}
	}
}

// checkFreshKeys validates generated keys that are offered to d.
func (w *writer) checkFreshKeys(d *Domain, list []keys.Key) *apply.Rejection {
	for i, k := range list {
		if k.Imported || keyOf(list[:i], k.Algorithm()).Payload != "" {
			return apply.Invalid("keys", "at most one %s key is allowed, which must be a generated one", k.Algorithm())
		}
		if r := w.checkNewKey(d, k); r != nil {
			return r
		}
	}
	return nil
}

// checkNewKey rejects k if it is malformed, if d has it, or if it is an import that has leaked.
func (w *writer) checkNewKey(d *Domain, k keys.Key) *apply.Rejection {
	switch {
	case !apply.IsPrintableASCII(k.Payload) || len(k.Payload) > maxDKIMRecordLen:
		return apply.Invalid("keys", "the record of a key must be at most %d bytes of printable ASCII",
			maxDKIMRecordLen)
	case k.Payload == "" || k.Payload == keys.RevokedPayload(k.Algorithm()):
		return apply.Invalid("keys", "the record of a key has no public key")
	case k.IsLost() || len(k.SealedPrivateKey) > apply.MaxSealedKeySize:
		return apply.Invalid("keys", "a sealed private key must have 1 to %d bytes", apply.MaxSealedKeySize)
	}
	if s := d.slotWithKey(k.Payload); s != nil {
		const format = "%s already has this key at selector %s"
		return domainConflict(d.ID, "keys", format, apply.QuoteName(d.Name), apply.Quote(s.Selector))
	}
	if k.Imported && w.isLeakedKey(k.Payload) {
		return apply.Conflict("keys", "the key has been reported as stolen: add the domain without it")
	}
	return nil
}

// slotWithKey returns the slot of d that holds the public key with the given record, or nil.
func (d *Domain) slotWithKey(payload string) *keys.Slot {
	for s := range d.allSlots() {
		if s.Key.Payload == payload {
			return s
		}
	}
	return nil
}
