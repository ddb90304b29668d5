package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// Which key signs, and for which names, depends on the customer's DNS. The leader checks it, and
// proposes a result only if that changes something, so a million stable domains add nothing to the
// log.

// recordDNSCheck stores the result of a DNS check, and updates the domain's state and keys
// accordingly.
func (w domainRules) recordDNSCheck(c RecordDNSCheck) Result {
	old, r := w.requireDomain(c.ID)
	if r != nil {
		return rejected(r)
	}
	result := Result{ID: c.ID}
	if slices.ContainsFunc(c.Records, func(s ObservedRecord) bool { return s.Status > StatusWrong }) || c.Misconfiguration > MisconfigurationFound {
		result.Rejection = apply.Invalid("records", "a record of %s has a status that this release does not support", apply.QuoteName(old.Name))
		return result
	}
	if len(c.Records) != old.NumRecordsToCheck() {
		result.Rejection = apply.Stale("domain", "the number of records of %s changed to %d during a DNS check of %d: check again", apply.QuoteName(old.Name), old.NumRecordsToCheck(), len(c.Records))
		return result
	}
	w.eventCtx.queriedServers = c.Servers
	d, changed := old.withDNSCheckApplied(c, w.time)
	if !changed {
		result.Changed = w.remindIfRecordDue(old)
		return result
	}
	result.Rejection = w.storeAfterDNSCheck(old, d)
	result.Changed = result.Rejection == nil
	return result
}

// WouldChangeOnDNSCheck reports whether applying c at the given time would change d.
func (d *Domain) WouldChangeOnDNSCheck(c RecordDNSCheck, at int64) bool {
	if len(c.Records) != d.NumRecordsToCheck() {
		return false
	}
	_, changed := d.withDNSCheckApplied(c, at)
	return changed
}

// StateAfterDNSCheck returns the state that d would have after c is applied at the given time.
func (d *Domain) StateAfterDNSCheck(c RecordDNSCheck, at int64) DomainState {
	if len(c.Records) != d.NumRecordsToCheck() {
		return d.State
	}
	next, _ := d.withDNSCheckApplied(c, at)
	return next.State
}

// withDNSCheckApplied returns a copy of d with the result c applied, and reports whether it differs
// from d.
func (d *Domain) withDNSCheckApplied(c RecordDNSCheck, at int64) (*Domain, bool) {
	next := *d
	observed := make([]ObservedRecord, len(c.Records))
	copy(observed, d.Observed)
	for i, result := range c.Records {
		merged := observed[i].afterObservation(result, at)
		if observed[i].Since == 0 && observed[i].Status == StatusFound && result.Status == StatusFound {
			// The record already existed when the domain was imported.
			merged.Since = d.CreatedAt - 1
		}
		if merged != observed[i] {
			observed[i], next.Observed = merged, observed
		}
	}
	answered := slices.ContainsFunc(c.Records, func(s ObservedRecord) bool { return s.Status != StatusUnknown })
	switch {
	case c.NameServersDownSince != 0 && d.NameServersDownSince == 0:
		next.NameServersDownSince = min(c.NameServersDownSince, at)
	case c.NameServersDownSince == 0 && answered:
		next.NameServersDownSince = 0
	}
	if c.SigningScopeLabelCount != 0 {
		next.SigningScopeLabelCount = min(c.SigningScopeLabelCount, uint8(d.Name.NumLabels()))
	}
	if c.ZoneApexLabelCount != 0 {
		next.ZoneApexLabelCount = min(c.ZoneApexLabelCount, uint8(d.Name.NumLabels()))
	}
	if c.UnalignedFrom != nil {
		next.UnalignedFrom = *c.UnalignedFrom
	}
	if c.AggressiveNSECTTL != 0 {
		next.AggressiveNSECTTL = min(c.AggressiveNSECTTL, maxAggressiveNSECTTL)
	}
	next.updateState(c.PointsToOtherTenant, at)
	if next.State != DomainPending {
		next.Misconfigured = false
	} else if c.Misconfiguration != MisconfigurationUnknown {
		next.Misconfigured = c.Misconfiguration == MisconfigurationFound
	}
	return &next, next.State != d.State || next.NameServersDownSince != d.NameServersDownSince || next.SigningScopeLabelCount != d.SigningScopeLabelCount || next.ZoneApexLabelCount != d.ZoneApexLabelCount || next.AggressiveNSECTTL != d.AggressiveNSECTTL || next.Misconfigured != d.Misconfigured ||
		next.UnalignedFrom != d.UnalignedFrom || !slices.Equal(next.Observed, d.Observed)
}

// IsUnresolvable reports whether d is degraded and its name servers are unreachable.
func (d *Domain) IsUnresolvable() bool {
	return d.State == DomainDegraded && d.NameServersDownSince != 0
}

// updateState derives d.State from the observations at the given time.
func (d *Domain) updateState(pointsToOtherTenant bool, at int64) {
	unreachable := d.NameServersDownSince != 0 && d.NameServersDownSince+degradeAfterUnreachable <= at
	switch {
	case d.State == DomainDeleting:
	case d.hasOwnershipProof() && !unreachable:
		d.State = DomainVerified
	case d.State == DomainVerified:
		d.State = DomainDegraded
	}
	if missingSince := d.proofsMissingSince(); d.State == DomainDegraded && missingSince != 0 && (pointsToOtherTenant || missingSince+domainLostTimeout <= at) {
		d.State = DomainLost
	}
}

// storeAfterDNSCheck stores d after a DNS check and emits the resulting events. A newly verified
// delegated domain may displace other tenants' domains.
func (w domainRules) storeAfterDNSCheck(old, d *Domain) *apply.Rejection {
	var displaced []*Domain
	if d.State == DomainVerified && !old.ownsZone() {
		if d.Mode == zone.ModeDelegated {
			superseded, r := w.zonesDisplacedBy(d)
			if r != nil {
				return r
			}
			w.unverifyDomains(superseded)
			w.unverifyOtherTenantsInZone(d)
		} else if old.State == DomainPending || old.State == DomainLost {
			if r := w.checkProofNotFromStaleCache(d); r != nil {
				return r
			}
		}
		if d.VerifiedAt == 0 {
			d.VerifiedAt, d.DeleteAt = w.time, 0
		}
		displaced = w.takeOverZone(d)
	}
	if d.Mode == zone.ModeDelegated && d.VerifiedAt != 0 && old.State == DomainPending {
		// A cache that denies the delegation finds neither the active key nor the next one, so the
		// next one need not wait for it. In CNAME mode each key has its own record, and a cache may
		// deny one but have the other.
		d.Observed = []ObservedRecord{d.Observed[0]}
		d.Observed[0].CacheExpiry = 0
	}
	d.Observed = w.skipRecordCacheWaitInDemo(d.Observed)
	oldRing, ring := old.Ring(), d.Ring()
	if old.VerifiedAt == 0 && d.VerifiedAt != 0 {
		if d.Mode == zone.ModeDelegated {
			ring = ring.SkipStandbyPublishIntervals()
		}
		ring = w.delayKeyUntilDelegationVisible(d, w.markKeysAwaitingSecondaries(d, ring, 0))
	}
	if d.State == DomainVerified {
		ring = w.scheduleSharedKeyReplacement(ring.ActivateFirstKeys(w.time, w.rotationPolicy(d)))
		ring = w.skipKeyCacheWaitInDemo(ring)
	}
	if !sameKeyStages(oldRing, ring) || d.Mode == zone.ModeDelegated && d.VerifiedAt != old.VerifiedAt {
		bumpDomainSerial(d)
		answers, err := w.renderAnswers(d, ring)
		if err != nil {
			return apply.Invalid("domain", "%v", err)
		}
		d.Answers = answers
		ring.CustomerDNS = d.observedForRing(ring)
	} else if len(oldRing.PendingSwitch) != len(ring.PendingSwitch) {
		d.Answers = old.Answers.WithSerialAndAttachment(d.Serial, ring.AppendEncoded(make([]byte, 0, typicalRingSize)))
	}
	w.unverifyDomains(displaced)
	w.updateKeyIndex(d.ID, oldRing, ring)
	w.updateTXTKeyCountsAndFinish(old, d, oldRing, ring)
	w.updateRotationCounts(oldRing, ring)
	w.updateRotationExposure(d, oldRing, ring)
	needsReminder := w.updateKeyRecordRequestTime(d, ring)
	w.scheduleAndStore(old, d, ring)
	w.emitDomainEvent(dnsCheckEventType(old, d, oldRing, ring), d)
	w.emitKeyEvents(d, oldRing, ring)
	if needsReminder {
		w.emitKeyNeedsRecord(d, ring)
	}
	return nil
}

// scheduleSharedKeyReplacement schedules the replacement of imported keys that other domains have
// too, once the customer's DNS allows another key to sign. An attacker who steals a shared key
// could sign for all those domains.
func (w domainRules) scheduleSharedKeyReplacement(ring keys.Ring) keys.Ring {
	for _, k := range ring.SigningKeys() {
		if !k.Imported || ring.NeedsCustomerRecord(k.Algorithm) || w.publicKeys.secondDomainWithKey(hashPublicKey(k.Payload)) == "" {
			continue
		}
		if next, err := ring.RequestRotation(k.Algorithm); err == nil {
			ring = next
		}
	}
	return ring
}

// delayKeyUntilDelegationVisible makes the active key of a delegated domain wait until all
// receivers can see the delegation. In CNAME mode, no key is active at this point.
func (w domainRules) delayKeyUntilDelegationVisible(d *Domain, ring keys.Ring) keys.Ring {
	if d.Mode != zone.ModeDelegated || d.VisibleAt() <= w.time || !hasActiveKey(ring) {
		return ring
	}
	if len(ring.PendingSwitch) > 0 {
		// The active key is due to be replaced, and may be compromised, so let its successor sign
		// first.
		return ring.RequireReconfirmation(0, w.time)
	}
	return ring.RequireReconfirmation(d.CreatedAt, w.time)
}

// dnsCheckEventType returns the type of the event for a DNS check that changed old to d.
func dnsCheckEventType(old, d *Domain, oldRing, ring keys.Ring) string {
	switch {
	case !old.isReadyToSign(oldRing) && d.isReadyToSign(ring):
		return "domain.verified"
	case old.State == d.State, d.State == DomainVerified:
		// "domain.verified" is emitted later, when the first key becomes active.
		return "domain.dns_changed"
	case d.State == DomainDegraded:
		return "domain.degraded"
	}
	return "domain.lost"
}

// isReadyToSign reports whether mail from d can be signed with ring and verified by receivers.
// Clients wait for that moment, so any code that changes a domain's state or keys must then emit
// "domain.verified", through dnsCheckEventType or emitVerifiedIfNewlyReady.
func (d *Domain) isReadyToSign(ring keys.Ring) bool {
	return d != nil && d.State == DomainVerified && hasActiveKey(ring)
}

// emitVerifiedIfNewlyReady emits "domain.verified" if d is ready with ring and old was not with
// oldRing. If the domain is new to its tenant, old is nil.
func (w *writer) emitVerifiedIfNewlyReady(old, d *Domain, oldRing, ring keys.Ring) {
	if !old.isReadyToSign(oldRing) && d.isReadyToSign(ring) {
		w.emitDomainEvent("domain.verified", d)
	}
}

// hasActiveKey reports whether any key in ring is active.
func hasActiveKey(ring keys.Ring) bool {
	return slices.ContainsFunc(ring.Keys, func(k keys.Key) bool { return k.Stage == keys.Active })
}
