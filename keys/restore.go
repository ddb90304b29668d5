package keys

import "maps"

// RestoreOver returns r, a ring from a backup, adjusted to replace the domain's current ring. The
// current ring is the zero Ring if the domain does not exist.
//
// DNS and caches still hold the current ring's answers. A standby from the backup that is not being
// served must therefore be confirmed again and wait for caches, and a key that has been revoked
// since the backup cannot be a rollback target. The result has the current ring's [Observed].
func (r Ring) RestoreOver(current Ring, at int64) Ring {
	next := r.clone()
	next.copyCompromisedFrom(current, at)
	if r.Mode == FixedSlots {
		for slot, until := range current.SlotFreeAt {
			next.SlotFreeAt[slot] = max(next.SlotFreeAt[slot], until)
		}
		maps.Copy(next.LastDeliveries, current.LastDeliveries)
		for i := range current.Keys {
			k := &current.Keys[i]
			if r.publishes(k) {
				continue
			}
			next.SlotFreeAt[k.Selector] = max(next.SlotFreeAt[k.Selector], at+k.recordTTL()+TTLOverrunMargin)
			if k.ActivatedAt != 0 && k.Stage != Revoked {
				next.LastDeliveries[k.Selector] = LastDelivery{At: at}
			}
		}
	}
	for i := range next.Keys {
		k := &next.Keys[i]
		if currentKey, _ := current.KeyByID(k.ID); k.Stage == Standby && (!current.publishes(k) || currentKey.ConfirmedAt != k.ConfirmedAt) {
			k.ConfirmedAt = 0
			k.PublishInterval = max(k.PublishInterval, next.publishInterval(k.Selector))
		}
	}
	if current.Mode != 0 {
		next.Observed = current.Observed
		next.clearUnknownPastedKeys(current)
	}
	for a, id := range r.RollbackTarget {
		if k, ok := r.KeyByID(id); !ok || !current.publishes(&k) {
			delete(next.RollbackTarget, a)
		}
	}
	return next
}

// clearUnknownPastedKeys clears the observations of pasted keys that r, a ring from a backup, does
// not contain. A future key will reuse such a key's ID, and must not be mistaken for it.
func (r *Ring) clearUnknownPastedKeys(current Ring) {
	for a := range r.Observed.Records {
		for slot := range r.Observed.Records[a] {
			record := &r.Observed.Records[a][slot]
			if k, ok := current.KeyByID(record.TXTKeyID); record.TXTKeyID != 0 && (!ok || !r.publishes(&k)) {
				*record = ObservedRecord{CacheClearAt: record.CacheClearAt}
			}
		}
	}
}

// publishes reports whether r has a key with the same ID, selector and nonempty payload as k.
func (r Ring) publishes(k *Key) bool {
	own, ok := r.KeyByID(k.ID)
	return ok && k.Payload != "" && own.Selector == k.Selector && own.Payload == k.Payload
}

// RequireReconfirmation returns the ring with the keys that were published at or after since
// waiting for confirmation again. It is for a zone that gains name servers, which may deny the
// selectors until they have copied the zone.
//
// A key that was published after since and may have signed is revoked. Signers have it and would
// use it before the new servers serve it, and an emergency rotation would overlook it among the
// standbys. For the same reason, an active key that was published at since is revoked if it is due
// to be replaced: a [PendingSwitch] cannot refer to a standby.
//
// Standbys published after since get a new creation time. That invalidates any confirmation in
// progress, which has not queried the new servers.
func (r Ring) RequireReconfirmation(since, at int64) Ring {
	next := r.clone()
	for i := range next.Keys {
		k := &next.Keys[i]
		switch {
		case k.CreatedAt < since || k.PublicOnly || k.Stage == Revoked || k.Stage == Retired && k.CreatedAt == since:
			continue
		case k.Stage != Standby && k.CreatedAt > since, next.PendingSwitch[k.Algorithm].KeyID == k.ID:
			next = next.withKeyRevoked(i, at)
			continue
		case k.Stage == Active:
			k.Stage, k.ActivatedAt = Standby, 0
		}
		k.ConfirmedAt = 0
		if k.CreatedAt != since {
			k.CreatedAt = max(k.CreatedAt+1, at)
		}
	}
	return next
}

// SkipCacheWait returns the ring with the publish interval of all confirmed standbys set to zero.
// It is for a domain that has just become resolvable, whose selectors no verifier has queried yet.
func (r Ring) SkipCacheWait() Ring {
	next := r.clone()
	for i := range next.Keys {
		if k := &next.Keys[i]; k.Stage == Standby && k.ConfirmedAt != 0 {
			k.PublishInterval = 0
		}
	}
	return next
}
