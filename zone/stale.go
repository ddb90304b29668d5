package zone

import (
	"time"

	"authd/zone/dnsdata"
)

// SetStaleAt says from when on the index may lack changes that other servers have. It then answers
// SERVFAIL in place of a placeholder, and of a denial in a platform zone. A resolver believes a denial,
// but asks another server after SERVFAIL. An index for which it was never called is never stale.
//
// The argument is a time, so that a process that was suspended is stale from its first answer on.
func (idx *Index) SetStaleAt(t time.Time) { idx.staleAt.Store(&t) }

// isStale reports whether the index is stale at the given time.
func (idx *Index) isStale(now time.Time) bool {
	t := idx.staleAt.Load()
	return t != nil && now.After(*t)
}

// servedEntry returns the version of z, which may be nil, that v serves. A stale index ignores
// withdrawals; see [PlatformPlan.WhileStale].
func (v *zoneView) servedEntry(z *platformEntry) *platformEntry {
	if v.isStale && z != nil && z.whileStale != nil {
		return z.whileStale
	}
	return z
}

// mayBeNew reports whether a stale index must not deny p, which does not exist in v.
func (v *zoneView) mayBeNew(p *hashedName) bool {
	// Some resolvers minimize a query by asking for "_" below each ancestor (RFC 9156, section 2.1).
	// They must get an answer even if all servers are stale. No target begins with an underscore.
	return v.anchor.kind != anchorDelegatedZone && p.suffix(p.numLabels)[1] != '_'
}

// hasPlaceholder reports whether n's TXT record stands in for a domain's first key or its SPF
// record. Only those have the TTL 0.
//
// A revoked key is no placeholder. Most domains have one, and a forger who named its selector would
// get temperror instead of fail.
func (n node) hasPlaceholder() bool {
	if !n.hasFlag(nodeFlagDKIMKey | nodeFlagNoPoolSPF) {
		return false
	}
	const ttlOffset = 6 // after the owner, type and class
	txt := n.findRRset(dnsdata.TypeTXT)
	return txt.numRecords > 0 && txt.wire[ttlOffset:ttlOffset+4] == "\x00\x00\x00\x00"
}

// failAsStale discards the records that were found so far, and ends the lookup with SERVFAIL.
func (res *lookupResult) failAsStale() lookupStep {
	res.outcome = OutcomeStale
	res.authoritative = false
	res.numRefs = 0
	return lookupDone
}
