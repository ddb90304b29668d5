package state

import (
	"authd/keys"
	"authd/state/health"
	"authd/zone"
)

// This file tells package keys which slots receivers can reach through the customer's DNS, so that
// a key starts to sign only where they will find it. Package health knows that for each record.
// Here we find the records of a slot, and allow for platform zones that are down.

// reaches returns, for each slot of r, whether the customer's DNS leads receivers to it. The result
// is [keys.Missing] if d is not verified, or while resolvers may still have an older answer for the
// slot's record. next is the earliest time at which such an answer expires, or [keys.Never].
func (st State) reaches(d *Domain, r *Ring, now keys.Time) (reaches []keys.Reach, next keys.Time) {
	reaches, next = make([]keys.Reach, len(r.Slots)), keys.Never
	if d.State != DomainVerified {
		return reaches, next
	}
	isReachableSoon := false
	for i := range r.Slots {
		reach, from := st.reach(d, r, i, r.Slots[i].Stage)
		if from <= now {
			reaches[i] = reach
			continue
		}
		isReachableSoon = isReachableSoon || reach == keys.Reachable
		next = min(next, from)
	}
	for i := range reaches {
		// A ring that urgently needs a key accepts a slot that only some of the customer's servers
		// lead to. If a better slot is only waiting for caches, we hide the partial one. Mail that
		// waits for the better slot is only late, but mail that fails DKIM may be lost.
		if isReachableSoon && reaches[i] == keys.Partial && i != r.Active() {
			reaches[i] = keys.Missing
		}
	}
	return reaches, next
}

// reach returns whether, and from when, receivers find a key in the given stage in a slot of r; see
// [health.Health.Reach]. If a platform zone is down, the CNAMEs that point into it count as
// missing, so that a key in another zone can take over. NS records still count, because they lead
// to all slots alike, so another key would not help.
func (st State) reach(d *Domain, r *Ring, slot int, stage keys.Stage) (reach keys.Reach, from keys.Time) {
	s := &r.Slots[slot]
	if d.Mode == zone.ModeCNAME {
		reach, from = d.health.Reach(d.keySubject(r, slot), stage, s.Key.Payload)
		needsCopy := d.isExtraSlot(s.Selector) || st.isTargetZoneDown(d, r, slot)
		if needsCopy && reach != keys.Pasted {
			return keys.Missing, 0
		}
		return reach, from
	}
	// Each NS record leads to all slots, so the best reach counts, and among equals the earliest.
	for i := range d.Servers {
		l, at := d.health.Reach(health.Delegation(i), stage, "")
		beatsPartial := reach == keys.Partial && l == keys.Reachable
		isBetter := reach == keys.Missing || beatsPartial
		isSooner := l == reach && at < from
		if isBetter || isSooner {
			reach, from = l, at
		}
	}
	return reach, from
}

func (st State) isZoneDown(number uint32) bool {
	p, ok := st.platformConfig.ZoneByNumber(number)
	return ok && p.UnresolvableSince != 0
}

func (st State) isTargetZoneDown(d *Domain, r *Ring, slot int) bool {
	i := d.TargetIndex(r, slot)
	return i >= 0 && st.isZoneDown(d.Targets.Keys[i].Platform)
}

// keySubject returns the [health.Subject] under which checks report the customer's record for a
// slot of r, in CNAME mode. These subjects are numbered like d.Targets.Keys. The slot of an
// imported key whose selector gets no CNAME has no target, so the last two numbers are reserved for
// such slots, one for each algorithm.
func (d *Domain) keySubject(r *Ring, slot int) health.Subject {
	switch i := d.TargetIndex(r, slot); {
	case i >= 0:
		return health.KeyRecord(i)
	case r.Algorithm == keys.RSA:
		return health.KeyRecord(health.MaxKeyRecords - 2)
	}
	return health.KeyRecord(health.MaxKeyRecords - 1)
}

// HasKeyCopy reports whether the customer has pasted a key at the selector of a slot of r.
func (d *Domain) HasKeyCopy(r *Ring, slot int) bool {
	return d.Mode == zone.ModeCNAME && d.health.CopyAt(d.keySubject(r, slot)) != 0
}
