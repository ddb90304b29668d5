package state

import (
	"slices"

	"authd/keys"
	"authd/state/apply"
	"authd/state/health"
	"authd/zone"
)

// AdvanceDomain is the command that does whatever is due for a domain: it moves the keys, assesses
// the problems again, or purges the domain. The state machine decides what that is, so a duplicate
// or a proposal from a former leader is harmless.
type AdvanceDomain struct {
	ID ID `cbor:"1,keyasint"`
	// Keys has at most one fresh key per algorithm. Those that no slot needs are discarded.
	Keys []keys.Key `cbor:"2,keyasint,omitempty"`
	// Rotate allows a planned switch. The leader checks the customer's DNS first.
	Rotate bool `cbor:"3,keyasint,omitempty"`
}

func (AdvanceDomain) Code() apply.Code { return 48 }

func (w *writer) advanceDomain(c AdvanceDomain) Result {
	if _, ok := w.domains.Get(c.ID.tableKey()); !ok {
		return Result{ID: c.ID}
	}
	isExpired := func(d *Domain) bool { return d.DeleteAt != 0 && d.DeleteAt <= w.time }
	e := w.editDomain(c.ID, func(_, d *Domain) Result {
		if r := w.checkFreshKeys(d, c.Keys); r != nil {
			return rejected(r)
		}
		w.stepKeys(d, c.Keys, c.Rotate)
		if isExpired(d) && d.State == DomainDeleting {
			// A jump of the clock may have delayed the revocations.
			d.DeleteAt = max(d.DeleteAt, w.lastRevocation(d))
		}
		return resultChanged
	})
	if e.Rejection == nil && isExpired(e.next) {
		w.purgeDomain(e.next)
		e.Changed = true
	}
	return e.Result
}

// lastRevocation returns the Unix time at which d, which is being deleted, is expected to revoke
// its last retired key, or 0 if it has none.
func (st State) lastRevocation(d *Domain) (at int64) {
	for i := range d.Rings {
		for step := range st.forecast(d, &d.Rings[i], st.KeyTime(), 0) {
			at = max(at, step.At)
		}
	}
	return at
}

// stepKeys takes the steps that are due in the rings of d. It publishes only the keys in fresh, and
// makes a planned switch only if rotate is set.
func (w *writer) stepKeys(d *Domain, fresh []keys.Key, rotate bool) {
	now, timing := w.KeyTime(), w.KeyTiming()
	for i := range d.Rings {
		r := &d.Rings[i]
		key := keyOf(fresh, r.Algorithm)
		for {
			f, _ := w.keyFacts(d, r, &w.watermarks, now)
			if due := w.rotationDueAt(d, r); rotate && due <= now {
				f.RotateBefore = due
			}
			step, ok := r.Next(&f, timing)
			if !ok || step.To == keys.Standby && key.Payload == "" {
				break
			}
			if step.To == keys.Empty && r.Slots[step.Slot].Leaked {
				d.LeakCachedUntil = max(d.LeakCachedUntil, w.goneFromCaches(w.time))
			}
			r.Apply(step, key, now)
			if step.To == keys.Standby {
				key = keys.Key{}
			}
		}
	}
}

// keyOf returns the first key of algorithm a in list, or the zero Key.
func keyOf(list []keys.Key, a keys.Algorithm) keys.Key {
	for _, k := range list {
		if k.Algorithm() == a {
			return k
		}
	}
	return keys.Key{}
}

// restartStandbys makes the standbys of a newly verified delegation wait for the secondaries, which
// get the zone only now. Until then they may deny the keys, because they have another tenant's
// version of the zone, or only its parent.
func (w *writer) restartStandbys(d *Domain) {
	if d.Mode != zone.ModeDelegated || !w.platformConfig.HasSecondaryForDelegatedZones() {
		return
	}
	for s := range d.allSlots() {
		if s.Stage == keys.Standby {
			s.Since = w.KeyTime()
		}
	}
}

// updateRings gives a delegated domain the algorithms of its pool, and removes the rings and extra
// slots that are no longer needed. A domain in CNAME mode keeps its algorithms, because its
// customer would have to add a record for each new slot.
func (st State) updateRings(d *Domain) {
	if d.Mode == zone.ModeCNAME {
		for i := range d.Rings {
			r := &d.Rings[i]
			last := len(r.Slots) - 1
			if d.TargetIndex(r, last) < 0 && r.Slots[last].Stage == keys.Empty && !d.HasKeyCopy(r, last) {
				r.Slots = r.Slots[:last]
			}
		}
		return
	}
	algorithms := st.rotationPolicy(d).Algorithms
	hasSuccessor := false
	for _, a := range algorithms {
		if d.ring(a) == nil {
			r := newDelegatedRing(d.ID, a)
			r.Used = d.Rings[0].Used // The domain may have had these selectors before.
			d.Rings = append(d.Rings, r)
		}
		hasSuccessor = hasSuccessor || d.ring(a).Active() >= 0
	}
	for i := range d.Rings {
		r := &d.Rings[i]
		isNeeded := !hasSuccessor && r.Active() >= 0
		r.Dropped = !slices.Contains(algorithms, r.Algorithm) && !isNeeded
	}
	d.Rings = slices.DeleteFunc(d.Rings, func(r Ring) bool {
		return r.Dropped && !r.mayHaveMailInTransit() && d.exposedSince == 0
	})
}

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

// SyncedAt returns the Unix time before which a reader of the events up to seq knows every change
// in st. That is now if there is no later event, and 0 if the time is unknown.
func (st State) SyncedAt(seq uint64, now int64) int64 {
	if head, _ := st.AuditLog().Head(); seq == head {
		return now
	}
	if next, ok := st.AuditLog().Event(seq + 1); ok && seq != 0 {
		return next.Time.Unix()
	}
	return 0
}
