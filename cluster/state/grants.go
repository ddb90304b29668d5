package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// A SendAsGrant is a key or an extra record that may let a party outside the nodes pass DMARC as a
// domain. Exactly one field is set.
//
// Every extra record is a grant, whatever its name and type. With relaxed alignment (RFC 9989), a
// key or an SPF record at any name in the zone counts, and a wildcard or a CNAME can hide either.
//
// Only an admin may import a key or change an extra record. [Domain.Grants] lists grants,
// [State.CanUseKey] decides who may use one, and endGrants ends them.
type SendAsGrant struct {
	DKIMKey     *keys.Key
	ExtraRecord *zone.RRset
}

// Grants returns the grants of d, whose ring is given. Together with the pool's records and the
// standby keys that have never left the nodes, they are everything that authd serves for d.
//
// A revoked key is still a grant while the customer's DNS has a copy of its record.
func (d *Domain) Grants(ring keys.Ring) []SendAsGrant {
	var grants []SendAsGrant
	for i := range ring.Keys {
		k := &ring.Keys[i]
		isExposed := k.ActivatedAt != 0 || k.Imported
		if isExposed && (k.Stage != keys.Revoked || ring.HasCustomerTXTCopy(*k)) {
			grants = append(grants, SendAsGrant{DKIMKey: k})
		}
	}
	for i := range d.Records {
		grants = append(grants, SendAsGrant{ExtraRecord: &d.Records[i]})
	}
	return grants
}

// A domainWithoutGrants is a domain and ring from which endGrants has removed grants. It is not
// stored yet.
type domainWithoutGrants struct {
	domain         *Domain
	ring           keys.Ring
	removedRecords []zone.RRset
}

// endGrants returns d and its ring without the given grants. It modifies neither.
//
// Records are removed, and keys that do not sign are revoked. A key that signs is replaced as in an
// emergency rotation, so the domain's mail stays signed until the next key is ready. The switch
// counts as part of the rotation with the given number, or of none if that is 0.
func (w *writer) endGrants(d *Domain, ring keys.Ring, grants []SendAsGrant, rotation uint32) (domainWithoutGrants, error) {
	next := *d
	e := domainWithoutGrants{domain: &next, ring: ring}
	ended := make(map[*zone.RRset]bool)
	var signed []*keys.Key
	var err error
	for _, g := range grants {
		switch {
		case g.ExtraRecord != nil:
			ended[g.ExtraRecord] = true
			e.removedRecords = append(e.removedRecords, *g.ExtraRecord)
			// The record may hold a key, and caches may keep it for longer than any key of ours.
			e.ring.RemovedLeakCachedUntil = max(e.ring.RemovedLeakCachedUntil, w.time+max(int64(g.ExtraRecord.TTL), keys.TTLLong))
		case g.DKIMKey.Stage == keys.Standby:
			// Standbys go first, or the emergency below could activate one of them.
			if e.ring, err = e.ring.ForceRevoke(g.DKIMKey.ID, w.time); err != nil {
				return e, err
			}
		case g.DKIMKey.Stage != keys.Revoked:
			signed = append(signed, g.DKIMKey)
		}
	}
	isSwitching := slices.ContainsFunc(signed, func(k *keys.Key) bool { return k.Stage == keys.Active })
	if isSwitching {
		e.ring.BulkRotation = 0 // Rolling back an earlier rotation must not cancel this switch.
	}
	for _, k := range signed {
		if _, hasActive := e.ring.ActiveKey(k.Algorithm); hasActive {
			e.ring, err = e.ring.RotateEmergency(k.Algorithm, k.ID, keys.ActionRevokeAfterSignersSwitch, w.time, w.rotationPolicy(d))
		} else {
			// The domain is being deleted or has no active key, so there is no key to switch to.
			e.ring, err = e.ring.ForceRevoke(k.ID, w.time)
		}
		if err != nil {
			return e, err
		}
	}
	if isSwitching {
		e.ring = e.ring.JoinBulkRotation(rotation, ring)
	}
	next.Records = nil
	for i := range d.Records {
		if !ended[&d.Records[i]] {
			next.Records = append(next.Records, d.Records[i])
		}
	}
	next.RemovedSelectorCacheExpiry = max(next.RemovedSelectorCacheExpiry, recordRules{w}.removedSelectorCacheExpiry(d, &next))
	e.ring = w.skipKeyCacheWaitInDemo(e.ring)
	bumpDomainSerial(&next)
	next.Answers, err = w.renderAnswers(&next, e.ring)
	return e, err
}

// storeEndedGrants stores the result of endGrants in place of old, whose ring was oldRing.
func (w *writer) storeEndedGrants(old *Domain, oldRing keys.Ring, e domainWithoutGrants) {
	w.storeRenderedDomain(old, e.domain, oldRing, e.ring)
	if len(e.removedRecords) == 0 {
		return
	}
	empty := make([]zone.RRset, len(e.removedRecords))
	for i, s := range e.removedRecords {
		empty[i] = zone.RRset{Owner: s.Owner, Type: s.Type}
	}
	data := apply.NewEventData()
	data.AddRRsets(empty)
	data.AddChange(apply.RecordFields(e.removedRecords, nil), apply.Fields{})
	w.emitDataForDomain("domain.records_updated", e.domain, data)
}

// rotateKeysAfterPoolChange returns ring with a planned rotation of each active key that had
// already signed when d last changed its pool, because the former signers may have it. It reads the
// activation times from oldRing, the ring before the current command, since activating a key again
// resets them.
func (w *writer) rotateKeysAfterPoolChange(d *Domain, oldRing, ring keys.Ring) keys.Ring {
	for _, k := range ring.SigningKeys() {
		before, _ := oldRing.KeyByID(k.ID)
		if before.ActivatedAt == 0 || before.ActivatedAt > d.PoolChangedAt {
			continue
		}
		// Renew fails only if no key is active, which Signing has ruled out.
		if next, err := ring.RequestRotation(k.Algorithm); err == nil {
			ring = next
		}
	}
	return ring
}

// isNeverVerifiedDelegation reports whether d is a delegated domain that has never been verified,
// so that no mail server has had its active key. A lost domain is pending again after it is deleted
// and restored, but the deletion revoked a key.
func (d *Domain) isNeverVerifiedDelegation(ring keys.Ring) bool {
	isRevoked := func(k keys.Key) bool { return k.Stage == keys.Revoked }
	return d.State == DomainPending && d.Mode == zone.ModeDelegated && len(ring.RemovedAtBySelector) == 0 && !slices.ContainsFunc(ring.Keys, isRevoked)
}
