package state

import (
	"slices"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// A RecordStatus is the result of looking up a record that the customer must add. The values are
// stored in the log and must not change.
type RecordStatus uint8

const (
	StatusUnknown RecordStatus = 0 // not checked yet, or no server answered
	StatusFound   RecordStatus = 1 // the name resolves to the data that authd serves
	StatusMissing RecordStatus = 2 // the name or the type does not exist
	StatusWrong   RecordStatus = 3 // the record has another value
)

// String returns the name of s in the API.
func (s RecordStatus) String() string {
	switch s {
	case StatusFound:
		return "found"
	case StatusMissing:
		return "missing"
	case StatusWrong:
		return "incorrect"
	}
	return "unknown"
}

// A Misconfiguration indicates whether a DNS check found that the customer added a record
// incorrectly. The values are stored in the log and must not change.
type Misconfiguration uint8

const (
	MisconfigurationUnknown Misconfiguration = 0 // the check did not determine it
	MisconfigurationNone    Misconfiguration = 1 // any missing records simply have not been added yet
	MisconfigurationFound   Misconfiguration = 2 // for example, a record is at the wrong name
)

// An ObservedRecord is the result of checking one record in the customer's DNS.
type ObservedRecord struct {
	_      struct{} `cbor:",toarray"`
	Status RecordStatus
	// ProvesOwnership is set if the record points to a name that only this domain has, which shows
	// that the customer authorized the tenant. A copy of a key only keeps that proof.
	ProvesOwnership bool
	// Partial is set if the record was found, but some of the customer's name servers lack it, or
	// if some NS records of a delegation are missing. An active key keeps signing, but no key is
	// activated there.
	Partial bool
	// TXTKeyID is the ID of the key that the customer published as a TXT record, or 0 for a CNAME.
	// TXTKeyChecksum identifies the pasted text even after the key has left the ring.
	TXTKeyID, TXTKeyChecksum uint32
	// CacheTTL is how long caches may keep the current answer, in seconds. It is 0 for a CNAME that
	// points to authd, for which it does not matter.
	CacheTTL uint32
	// Since is when a DNS check first saw this result, or 0 if the record is only assumed to exist.
	// A change between missing and wrong does not reset it. CacheExpiry is when caches will have
	// dropped the previous answer. Both are in Unix seconds and are set by Apply.
	Since, CacheExpiry int64
	// WasMissing is set by Apply if the record was found, but the answer that caches may keep until
	// CacheExpiry was missing or wrong.
	WasMissing bool `cbor:"-"`
}

// afterObservation returns the observation that results when a DNS check at the given time reports
// next for the record s.
func (s ObservedRecord) afterObservation(next ObservedRecord, at int64) ObservedRecord {
	if next.Status == StatusUnknown {
		return s
	}
	next.CacheTTL = min(next.CacheTTL, maxResolverCacheTTL)
	next.Since = s.Since
	next.CacheExpiry = s.CacheExpiry
	next.WasMissing = s.WasMissing
	switch {
	case next.Partial:
		// The check does not report the TTL of the other servers' answers.
		next.CacheTTL = max(next.CacheTTL, assumedResolverCacheTTL)
	case next.Status == StatusFound && next.TXTKeyChecksum == 0 && next.TXTKeyID == 0:
		next.CacheTTL = 0
	}
	if s.Status == next.Status && s.ProvesOwnership == next.ProvesOwnership && s.Partial == next.Partial && s.TXTKeyID == next.TXTKeyID && s.TXTKeyChecksum == next.TXTKeyChecksum {
		next.CacheTTL = max(next.CacheTTL, s.CacheTTL)
		return next
	}
	next.WasMissing = next.Status == StatusFound && (s.isMissingOrWrong() || s.WasMissing && at < s.CacheExpiry)
	if s.Status == StatusUnknown {
		s.CacheTTL = assumedResolverCacheTTL
	}
	if s.CacheTTL > 0 {
		next.CacheExpiry = max(s.CacheExpiry, at+int64(s.CacheTTL)+keys.ClockSkewMargin)
	}
	if !s.isMissingOrWrong() || !next.isMissingOrWrong() {
		next.Since = at
	}
	return next
}

// isMissingOrWrong reports whether the record is known not to work.
func (s ObservedRecord) isMissingOrWrong() bool {
	return s.Status == StatusMissing || s.Status == StatusWrong
}

const (
	// domainLostTimeout is how long all records that can verify a domain must be missing before it
	// is lost, in seconds. It spans a weekend, when customers tend to change DNS providers.
	domainLostTimeout = 72 * 3600
	// degradeAfterUnreachable is how long a domain's name servers must be unreachable before it is
	// degraded, in seconds.
	degradeAfterUnreachable = 24 * 3600
	// maxResolverCacheTTL is the longest that resolvers are assumed to cache an answer, in seconds.
	// It matches BIND's default of a week.
	maxResolverCacheTTL = 7 * 24 * 3600
	// assumedResolverCacheTTL is the TTL assumed for an answer that no DNS check saw, in seconds.
	// That was most likely a negative answer, and this is a typical negative TTL.
	assumedResolverCacheTTL = 3600
	// maxAggressiveNSECTTL limits Domain.AggressiveNSECTTL, in seconds. By default, no resolver
	// caches a negative answer for longer.
	maxAggressiveNSECTTL = 3 * 3600
)

// SlotsPerAlgorithm returns the number of key slots for each algorithm in CNAME mode, which is 2 or
// 3.
func (d *Domain) SlotsPerAlgorithm() int {
	if len(d.Algorithms) == 0 || len(d.Targets.Keys) == 0 {
		return platform.DefaultSlotCount
	}
	return len(d.Targets.Keys) / len(d.Algorithms)
}

// NumRecordsToCheck returns the number of records that a DNS check of d must report.
func (d *Domain) NumRecordsToCheck() int {
	if d.Mode == zone.ModeCNAME {
		return len(d.Targets.Keys) + 2 // plus the bounce host and the tracking host
	}
	return 1
}

// ownershipObservations returns the observations that can verify d: those of the delegation or of
// the key records.
func (d *Domain) ownershipObservations() []ObservedRecord {
	return d.Observed[:min(len(d.Observed), max(1, len(d.Targets.Keys)))]
}

// IsVerifiedByImportOnly reports whether d is verified only because it was imported as already in
// use, and no DNS check has found its records yet.
func (d *Domain) IsVerifiedByImportOnly() bool {
	return slices.ContainsFunc(d.ownershipObservations(), func(s ObservedRecord) bool { return s.Status == StatusFound && s.Since == 0 })
}

// hasOwnershipProof reports whether the customer's DNS shows that the tenant of d may use the name.
func (d *Domain) hasOwnershipProof() bool {
	return slices.ContainsFunc(d.ownershipObservations(), func(s ObservedRecord) bool { return s.Status == StatusFound && s.ProvesOwnership })
}

// KeyRecordsLackOwnershipProof reports whether key records of d were found, but none proves
// ownership, because their keys have been revoked or d is lost.
func (d *Domain) KeyRecordsLackOwnershipProof() bool {
	return !d.hasOwnershipProof() && slices.ContainsFunc(d.ownershipObservations(), func(s ObservedRecord) bool { return s.Status == StatusFound })
}

// VisibleAt returns when all receivers will see a record that verifies d, in Unix seconds, or 0 if
// there is no delay. Until then no key signs, and d is not ready.
func (d *Domain) VisibleAt() (at int64) {
	for _, s := range d.ownershipObservations() {
		if visible := d.recordVisibleAt(s); s.Status == StatusFound && s.ProvesOwnership && (at == 0 || visible < at) {
			at = visible
		}
	}
	return at
}

// recordVisibleAt returns when resolvers can no longer deny the record s from cached NSEC records,
// or 0 if that does not apply.
func (d *Domain) recordVisibleAt(s ObservedRecord) int64 {
	if d.AggressiveNSECTTL == 0 || s.Status != StatusFound {
		return 0
	}
	return s.Since + int64(d.AggressiveNSECTTL) + keys.ClockSkewMargin
}

// proofsMissingSince returns the time since which all records that can verify d have been missing
// or wrong, or 0 if they are not.
func (d *Domain) proofsMissingSince() (since int64) {
	for _, s := range d.ownershipObservations() {
		if !s.isMissingOrWrong() {
			return 0
		}
		since = max(since, s.Since)
	}
	return since
}

// observedForRing converts the observations of d to the form that package keys uses to decide which
// key may sign.
func (d *Domain) observedForRing(ring keys.Ring) keys.CustomerDNS {
	observed := keys.CustomerDNS{Checked: true}
	for _, s := range d.Observed {
		observed.ChangedAt = max(observed.ChangedAt, s.Since)
	}
	convert := func(s ObservedRecord) keys.ObservedRecord {
		return keys.ObservedRecord{Found: s.Status == StatusFound, TXTKeyID: s.TXTKeyID, OldAnswerExpiresAt: s.CacheExpiry, NegativeCacheExpiresAt: d.recordVisibleAt(s)}
	}
	if d.Mode != zone.ModeCNAME {
		if len(d.Observed) > 0 {
			observed.Records[0][0] = convert(d.Observed[0])
		}
		return observed
	}
	slots := d.SlotsPerAlgorithm()
	observed.SlotsPerAlgorithm = uint8(slots)
	for _, p := range d.unresolvablePlatformZones {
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
		// A pasted key is in the customer's own zone, so an unresolvable platform zone does not
		// affect it.
		if r.TXTKeyID == 0 && slices.ContainsFunc(d.unresolvablePlatformZones, func(p *platform.Zone) bool { return p.Number == d.Targets.Keys[i].Platform }) {
			r = keys.ObservedRecord{PlatformZoneDown: r.Found}
		}
		observed.Records[row][i%slots] = r
	}
	return observed
}

// assumeAllFound returns observations in which all records of d were found at the given time.
func (d *Domain) assumeAllFound(at int64) []ObservedRecord {
	observed := make([]ObservedRecord, d.NumRecordsToCheck())
	for i := range observed {
		observed[i] = ObservedRecord{Status: StatusFound, ProvesOwnership: i < max(1, len(d.Targets.Keys)), Since: at}
	}
	return observed
}
