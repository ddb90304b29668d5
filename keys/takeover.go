package keys

import "maps"

// TakeOver returns the ring of a backup, ready to replace the domain's present ring (now; the zero
// Ring if there is none). DNS and caches still have the present ring's answers. So a standby of the
// backup that DNS does not answer now must be confirmed again, and wait for caches. A rollback to a
// key that was revoked since the backup is not possible. What the customer's DNS shows is taken from
// the present ring.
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
			k.ConfirmedAt, k.PublishInterval = 0, max(k.PublishInterval, next.publishInterval(k.Selector))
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

// forgetPasted is for a ring of a backup: a key that the customer pasted since is not in it. Another key
// will have its ID, and must not be taken for it.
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

// publishes says whether a ring answers a key's record, as that key's.
func (r Ring) publishes(k *Key) bool {
	own, ok := r.KeyByID(k.ID)
	return ok && k.Payload != "" && own.Selector == k.Selector && own.Payload == k.Payload
}

// Reconfirm has the keys that were published at a time or later wait until all servers answer them. It is for a zone that
// new servers begin to answer: until they have copied it, some may say that the names of its keys don't exist.
//
// A key that may have signed is revoked. Mail servers have it, and would sign with it before the new servers answer it. And an
// emergency would not find it among the keys that wait.
//
// Older standbys count as published now. So a confirmation that is under way, and did not ask the new servers, is refused.
func (r Ring) RequireReconfirmation(since, at int64) Ring {
	next := r.clone()
	for i := range next.Keys {
		k := &next.Keys[i]
		switch {
		case k.CreatedAt < since || k.PublicOnly || k.Stage == Revoked || k.Stage == Retired && k.CreatedAt == since:
			continue
		case k.Stage != Standby && k.CreatedAt > since:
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

// Unasked is for a domain that receivers find from now on. Nobody asked for its keys before, so those that all servers answer already
// need not wait for caches.
func (r Ring) SkipCacheWait() Ring {
	next := r.clone()
	for i := range next.Keys {
		if k := &next.Keys[i]; k.Stage == Standby && k.ConfirmedAt != 0 {
			k.PublishInterval = 0
		}
	}
	return next
}
