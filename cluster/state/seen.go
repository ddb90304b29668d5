package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// Which key signs, and for whom, depends on the customer's DNS. The leader does DNS checks, and
// proposes what it found if that changes something. So a million quiet domains cost no log.

// RecordStatus is what stands in the customer's DNS in place of a record that the customer has to
// add. Values are kept in the log.
type RecordStatus uint8

const (
	StatusUnknown RecordStatus = 0 // nobody has checked, or nobody could be asked
	StatusFound   RecordStatus = 1 // who resolves the name gets what authd serves
	StatusMissing RecordStatus = 2 // the name or the type does not exist
	StatusWrong   RecordStatus = 3 // something else is there
)

// String is the status's name in the API.
func (s RecordStatus) String() string {
	switch s {
	case StatusFound:
		return "found"
	case StatusMissing:
		return "missing"
	case StatusWrong:
		return "wrong"
	}
	return "unknown"
}

// Mistake says whether a customer who sets up a domain did something wrong. Values are kept in the log.
type Misconfiguration uint8

const (
	MisconfigurationUnknown Misconfiguration = 0 // a DNS check does not say
	MisconfigurationNone    Misconfiguration = 1 // what is missing was not added yet
	MisconfigurationFound   Misconfiguration = 2 // such as a record at a wrong name
)

// SeenRecord is one record in the customer's DNS, as the last DNS check that changed something found it.
type ObservedRecord struct {
	_      struct{} `cbor:",toarray"`
	Status RecordStatus
	// Proves: the record leads here through a name that only this domain has, or has a key whose private key only its tenant
	// has. So the customer let the tenant in.
	ProvesOwnership bool
	// Partly: the record was found, and some of the customer's name servers no longer show it. A key
	// that signs goes on, but signing does not move there. Of a delegation: some of its NS records are missing.
	Partial bool
	// Key is the ID of the key whose public key the customer pasted; 0: an alias leads here. Sum
	// tells the pasted text from others, also when the ring has forgotten it.
	TXTKeyID, TXTKeyChecksum uint32
	// Caches is for how many seconds caches keep what stands there. Of an alias that leads here it
	// does not matter: 0.
	CacheTTL uint32
	// Since is when a DNS check first found the record so; a record that is missing and then wrong was
	// never found in between, so its Since stays. 0: no check has, see Unseen. ClearAt is when the last cache
	// forgets what stood there before. Both are seconds since 1970, and Apply sets them.
	Since, CacheExpiry int64
}

// then is a record after a DNS check that found it as is.
func (s ObservedRecord) updatedBy(next ObservedRecord, at int64) ObservedRecord {
	if next.Status == StatusUnknown {
		return s
	}
	next.CacheTTL, next.Since, next.CacheExpiry = min(next.CacheTTL, maxCacheTTL), s.Since, s.CacheExpiry
	switch {
	case next.Partial: // what the other servers say instead, the DNS check does not tell
		next.CacheTTL = max(next.CacheTTL, assumedCacheTTL)
	case next.Status == StatusFound && next.TXTKeyChecksum == 0 && next.TXTKeyID == 0:
		next.CacheTTL = 0
	}
	if s.Status == next.Status && s.ProvesOwnership == next.ProvesOwnership && s.Partial == next.Partial && s.TXTKeyID == next.TXTKeyID && s.TXTKeyChecksum == next.TXTKeyChecksum {
		next.CacheTTL = max(next.CacheTTL, s.CacheTTL)
		return next
	}
	if s.Status == StatusUnknown {
		s.CacheTTL = assumedCacheTTL
	}
	if s.CacheTTL > 0 {
		next.CacheExpiry = max(s.CacheExpiry, at+int64(s.CacheTTL)+keys.ClockMargin)
	}
	if !s.isMissingOrWrong() || !next.isMissingOrWrong() {
		next.Since = at
	}
	return next
}

// bad says whether the record is known not to work.
func (s ObservedRecord) isMissingOrWrong() bool {
	return s.Status == StatusMissing || s.Status == StatusWrong
}

const (
	// lostAfter is how long, in seconds, all records that can prove a domain must have been gone
	// until it is lost. Customers move to another DNS provider at weekends.
	lostTimeout = 72 * 3600
	// silentFor is how long, in seconds, nobody can be asked about a domain until it is degraded.
	unreachableTimeout = 24 * 3600
	// maxCaches bounds how long, in seconds, an answer may wait in a cache: a week, as BIND has it.
	maxCacheTTL = 7 * 24 * 3600
	// unknownCaches is for how many seconds caches may keep what stood there before the first DNS check:
	// most likely nothing, for as long as most zones say.
	assumedCacheTTL = 3600
	// maxDenied bounds Domain.Denied, in seconds: by default, no resolver keeps for longer that there is no such name.
	maxAggressiveNSECTTL = 3 * 3600
)

// Slots is how many slots each algorithm has, in mode cname: 2 or 3.
func (d *Domain) SlotCount() int {
	if len(d.Algorithms) == 0 || len(d.Targets.Keys) == 0 {
		return platform.DefaultSlotCount
	}
	return len(d.Targets.Keys) / len(d.Algorithms)
}

// SeenCount is how many records Seen has, once somebody has checked.
func (d *Domain) ObservedCount() int {
	if d.NeedsWildcard() {
		return d.minObservedCount() + 1
	}
	return d.minObservedCount()
}

// minSeenCount returns the number of records in Seen without the wildcard, which is last. After a
// change of the pool, Seen may lack the wildcard's entry or keep one that is no longer used.
func (d *Domain) minObservedCount() int {
	if d.Mode == zone.ModeCNAME {
		return len(d.Targets.Keys) + 2 // the bounce and the click host
	}
	return 1
}

// proofs are the records that can prove the domain: the delegation, or those of keys.
func (d *Domain) proofRecords() []ObservedRecord {
	return d.Observed[:min(len(d.Observed), max(1, len(d.Targets.Keys)))]
}

// Unseen says whether the domain is verified only because somebody imported it with its key. No DNS check has found its records yet.
func (d *Domain) IsVerifiedByImportOnly() bool {
	return slices.ContainsFunc(d.proofRecords(), func(s ObservedRecord) bool { return s.Status == StatusFound && s.Since == 0 })
}

// shown says whether the customer's DNS shows that the domain's tenant may use the name.
func (d *Domain) hasOwnershipProof() bool {
	return slices.ContainsFunc(d.proofRecords(), func(s ObservedRecord) bool { return s.Status == StatusFound && s.ProvesOwnership })
}

// FoundForeign says whether the customer's DNS has keys for the domain, and none of them shows that its tenant may use the name: the
// private keys are elsewhere, or the keys have ended.
func (d *Domain) HasOnlyForeignKeys() bool {
	return !d.hasOwnershipProof() && slices.ContainsFunc(d.proofRecords(), func(s ObservedRecord) bool { return s.Status == StatusFound })
}

// VisibleAt is from when on all receivers see the records that prove the domain, in seconds since 1970; 0: since they are
// there. Until then, no key signs, and the domain is not ready.
func (d *Domain) VisibleAt() (at int64) {
	for _, s := range d.proofRecords() {
		if visible := d.recordVisibleAt(s); s.Status == StatusFound && s.ProvesOwnership && (at == 0 || visible < at) {
			at = visible
		}
	}
	return at
}

// visibleAt is when the last cache forgets that there was no such name; 0: no cache says that without having asked.
func (d *Domain) recordVisibleAt(s ObservedRecord) int64 {
	if d.AggressiveNSECTTL == 0 || s.Status != StatusFound {
		return 0
	}
	return s.Since + int64(d.AggressiveNSECTTL) + keys.ClockMargin
}

// badSince is since when none of the records that can prove the domain is found; 0: one is.
func (d *Domain) proofsMissingSince() (since int64) {
	for _, s := range d.proofRecords() {
		if !s.isMissingOrWrong() {
			return 0
		}
		since = max(since, s.Since)
	}
	return since
}

// seenByKeys is what the keys in the domain's ring go by.
func (d *Domain) observedForRing(ring keys.Ring) keys.Observed {
	observed := keys.Observed{Checked: true}
	for _, s := range d.Observed {
		observed.ChangedAt = max(observed.ChangedAt, s.Since)
	}
	convert := func(s ObservedRecord) keys.ObservedRecord {
		return keys.ObservedRecord{Found: s.Status == StatusFound, TXTKeyID: s.TXTKeyID, CacheClearAt: s.CacheExpiry, VisibleAt: d.recordVisibleAt(s)}
	}
	if d.Mode != zone.ModeCNAME {
		if len(d.Observed) > 0 {
			observed.Records[0][0] = convert(d.Observed[0])
		}
		return observed
	}
	slots := d.SlotCount()
	observed.NumSlots = uint8(slots)
	for _, p := range d.unresolvableZones {
		observed.ChangedAt = max(observed.ChangedAt, p.UnresolvableSince)
	}
	for i := range min(len(d.Observed), len(d.Targets.Keys)) {
		row := 0
		if d.Algorithms[i/slots] == keys.Ed25519 {
			row = 1
		}
		r := convert(d.Observed[i])
		if k, ok := ring.ActiveKey(d.Algorithms[i/slots]); d.Observed[i].Partial && (!ok || k.Selector != d.slotLabelAt(i)) {
			r.Found = false
		}
		// A pasted key stands in the customer's DNS, and leads nowhere.
		if r.TXTKeyID == 0 && slices.ContainsFunc(d.unresolvableZones, func(p *platform.Zone) bool { return p.Number == d.Targets.Keys[i].Platform }) {
			r = keys.ObservedRecord{PlatformZoneDown: r.Found}
		}
		observed.Records[row][i%slots] = r
	}
	return observed
}

// allFound is Seen of a domain whose records all count as found.
func (d *Domain) assumeAllFound(at int64) []ObservedRecord {
	observed := make([]ObservedRecord, d.ObservedCount())
	for i := range observed {
		observed[i] = ObservedRecord{Status: StatusFound, ProvesOwnership: i < max(1, len(d.Targets.Keys)), Since: at}
	}
	return observed
}

// noteDNSCheck takes in what a DNS check found, and what follows for the domain.
func (w domainRules) recordDNSCheck(c RecordDNSCheck) Result {
	old, r := w.requireDomain(c.ID)
	if r != nil {
		return rejected(r)
	}
	result := Result{ID: c.ID}
	if slices.ContainsFunc(c.Records, func(s ObservedRecord) bool { return s.Status > StatusWrong }) || c.Misconfiguration > MisconfigurationFound {
		result.Rejection = apply.Invalid("records", "a record of %s has a status that this version does not know", apply.QuoteName(old.Name))
		return result
	}
	if len(c.Records) != old.ObservedCount() {
		result.Rejection = apply.Stale("domain", "%s has %d records by now, not %d: check again", apply.QuoteName(old.Name), old.ObservedCount(), len(c.Records))
		return result
	}
	w.eventCtx.queriedServers = c.Servers
	d, changed := old.afterCheck(c, w.time)
	if !changed {
		result.Changed = w.remindIfRecordDue(old)
		return result
	}
	result.Rejection = w.storeChecked(old, d)
	result.Changed = result.Rejection == nil
	return result
}

// DNSCheckChanges says whether a DNS check that is committed at a time would change something.
func (d *Domain) IsChangedByCheck(c RecordDNSCheck, at int64) bool {
	if len(c.Records) != d.ObservedCount() {
		return false
	}
	_, changed := d.afterCheck(c, at)
	return changed
}

// StateAfter is the domain's state after a DNS check that is committed at a time.
func (d *Domain) StateAfterCheck(c RecordDNSCheck, at int64) DomainState {
	if len(c.Records) != d.ObservedCount() {
		return d.State
	}
	next, _ := d.afterCheck(c, at)
	return next.State
}

// checked is the domain after a DNS check.
func (d *Domain) afterCheck(c RecordDNSCheck, at int64) (*Domain, bool) {
	next, observed := *d, make([]ObservedRecord, len(c.Records))
	copy(observed, d.Observed)
	for i, result := range c.Records {
		merged := observed[i].updatedBy(result, at)
		if observed[i].Since == 0 && observed[i].Status == StatusFound && result.Status == StatusFound { // it was there when the domain was imported
			merged.Since = d.CreatedAt - 1
		}
		if merged != observed[i] {
			observed[i], next.Observed = merged, observed
		}
	}
	answered := slices.ContainsFunc(c.Records, func(s ObservedRecord) bool { return s.Status != StatusUnknown })
	switch {
	case c.UnreachableSince != 0 && d.UnreachableSince == 0:
		next.UnreachableSince = min(c.UnreachableSince, at)
	case c.UnreachableSince == 0 && answered:
		next.UnreachableSince = 0
	}
	if c.ScopeLabels != 0 {
		next.ScopeLabels = min(c.ScopeLabels, uint8(d.Name.NumLabels()))
	}
	if c.ZoneLabels != 0 {
		next.ZoneLabels = min(c.ZoneLabels, uint8(d.Name.NumLabels()))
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
	return &next, next.State != d.State || next.UnreachableSince != d.UnreachableSince || next.ScopeLabels != d.ScopeLabels || next.ZoneLabels != d.ZoneLabels || next.AggressiveNSECTTL != d.AggressiveNSECTTL || next.Misconfigured != d.Misconfigured ||
		!slices.Equal(next.Observed, d.Observed)
}

// Unresolvable says whether the domain is degraded and nobody can be asked about it.
func (d *Domain) IsUnresolvable() bool { return d.State == DomainDegraded && d.UnreachableSince != 0 }

// settle gives the domain the state that follows from what was seen.
func (d *Domain) updateState(pointsToOtherTenant bool, at int64) {
	unreachable := d.UnreachableSince != 0 && d.UnreachableSince+unreachableTimeout <= at
	switch {
	case d.State == DomainDeleting:
	case d.hasOwnershipProof() && !unreachable:
		d.State = DomainVerified
	case d.State == DomainVerified:
		d.State = DomainDegraded
	}
	if missingSince := d.proofsMissingSince(); d.State == DomainDegraded && missingSince != 0 && (pointsToOtherTenant || missingSince+lostTimeout <= at) {
		d.State = DomainLost
	}
}

// keepChecked stores a domain after a DNS check. A delegated one that is verified now may take its zone
// from another tenant's.
func (w domainRules) storeChecked(old, d *Domain) *apply.Rejection {
	var displaced []*Domain
	if d.State == DomainVerified && !old.ownsZone() {
		if d.Mode == zone.ModeDelegated {
			superseded, r := w.supersededZones(d)
			if r != nil {
				return r
			}
			w.unverifyAll(superseded)
			w.unverifyForeignDomains(d)
		} else if old.State == DomainPending || old.State == DomainLost {
			if r := w.checkProofNotCached(d); r != nil {
				return r
			}
		}
		if d.VerifiedAt == 0 {
			d.VerifiedAt, d.DeleteAt = w.time, 0
		}
		displaced = w.takeOverZone(d)
	}
	if d.Mode == zone.ModeDelegated && d.VerifiedAt != 0 && old.State == DomainPending {
		// A cache that denies the delegation finds neither this key nor the next one. So the next one need not wait for it.
		// With CNAMEs, each key has a record of its own: a cache may deny one and have the other.
		d.Observed = []ObservedRecord{d.Observed[0]}
		d.Observed[0].CacheExpiry = 0
	}
	d.Observed = w.skipRecordCacheWait(d.Observed)
	oldRing, ring := old.Ring(), d.Ring()
	if old.VerifiedAt == 0 && d.VerifiedAt != 0 {
		if d.Mode == zone.ModeDelegated {
			ring = ring.SkipCacheWait()
		}
		ring = w.awaitDelegationVisible(d, w.awaitSecondaries(d, ring, 0))
	}
	if d.State == DomainVerified {
		ring = w.renewSharedKeys(ring.ActivateFirstKeys(w.time, w.policy(d)))
		ring = w.skipKeyCacheWait(ring)
	}
	if !sameStages(oldRing, ring) || d.Mode == zone.ModeDelegated && d.VerifiedAt != old.VerifiedAt {
		bumpSerial(d)
		answers, err := w.render(d, ring)
		if err != nil {
			return apply.Invalid("domain", "%v", err)
		}
		d.Answers = answers
		ring.Observed = d.observedForRing(ring)
	} else if len(oldRing.PendingSwitch) != len(ring.PendingSwitch) {
		d.Answers = old.Answers.WithSerialAndAttachment(d.Serial, ring.AppendEncoded(make([]byte, 0, typicalRingSize)))
	}
	w.unverifyAll(displaced)
	w.updateKeyIndex(d.ID, oldRing, ring)
	w.updatePastedCounts(old, d, oldRing, ring)
	w.updateRotationCounts(oldRing, ring)
	w.updateRotationExposure(d, oldRing, ring)
	needsReminder := w.updateRecordRequest(old, d, oldRing, ring)
	w.scheduleAndStore(old, d, ring)
	w.emitDomainEvent(dnsCheckEventType(old, d, oldRing, ring), d)
	w.emitKeyEvents(d, oldRing, ring)
	if needsReminder {
		w.emitNeedsRecord(d, ring)
	}
	return nil
}

// renewShared replaces an imported key that other domains have too as soon as the customer's DNS lets another one sign: whoever steals
// it can sign for all of them.
func (w domainRules) renewSharedKeys(ring keys.Ring) keys.Ring {
	for _, k := range ring.SigningKeys() {
		if !k.Imported || ring.NeedsCustomerRecord(k.Algorithm) || w.publicKeys.firstSharer(hashPublicKey(k.Payload)) == "" {
			continue
		}
		if next, err := ring.RequestRotation(k.Algorithm); err == nil {
			ring = next
		}
	}
	return ring
}

// visibleFirst has the key of a delegated domain wait until all receivers see the delegation. With CNAMEs, no key signs yet.
func (w domainRules) awaitDelegationVisible(d *Domain, ring keys.Ring) keys.Ring {
	if d.Mode != zone.ModeDelegated || d.VisibleAt() <= w.time || !hasActiveKey(ring) {
		return ring
	}
	if len(ring.PendingSwitch) > 0 { // the key was to be replaced, perhaps because it was stolen: the next one signs first
		return ring.RequireReconfirmation(0, w.time)
	}
	return ring.RequireReconfirmation(d.CreatedAt, w.time)
}

// checkEvent is the type of the event that tells of a DNS check.
func dnsCheckEventType(old, d *Domain, oldRing, ring keys.Ring) string {
	switch {
	case !old.isReady(oldRing) && d.isReady(ring):
		return "domain.verified"
	case old.State == d.State, d.State == DomainVerified: // "domain.verified" follows with the first key that can sign
		return "domain.dns_changed"
	case d.State == DomainDegraded:
		return "domain.degraded"
	}
	return "domain.lost"
}

// ready says whether mail from a domain with these keys can be signed and verified. Programs wait for that moment, however it comes.
// So whatever changes a domain's state or its keys tells "domain.verified" then: with checkEvent, or with tellReady.
func (d *Domain) isReady(ring keys.Ring) bool {
	return d != nil && d.State == DomainVerified && hasActiveKey(ring)
}

// tellReady tells that a domain is ready, if it was not with its old state and keys. old is nil for a tenant that did not have it.
func (w *writer) emitIfReady(old, d *Domain, oldRing, ring keys.Ring) {
	if !old.isReady(oldRing) && d.isReady(ring) {
		w.emitDomainEvent("domain.verified", d)
	}
}

// signs says whether a key of a ring signs.
func hasActiveKey(ring keys.Ring) bool {
	return slices.ContainsFunc(ring.Keys, func(k keys.Key) bool { return k.Stage == keys.Active })
}
