package zone

import (
	"time"

	"authd/zone/dnsdata"
)

// SetStaleAt sets the time from which the index counts as stale, because it may lack changes that
// other servers have. A stale index answers SERVFAIL where it would deny a name in a platform zone,
// or would serve the placeholder for a domain's first key or SPF record. A resolver would believe
// such an answer, but asks another server after SERVFAIL. An index for which SetStaleAt was never
// called is never stale.
//
// The argument is a time and not a flag, so that a process that was suspended is stale from its
// first answer on, before any other goroutine has run.
func (idx *Index) SetStaleAt(t time.Time) { idx.staleAt.Store(&t) }

// isStale reports whether the index is stale at the given time.
func (idx *Index) isStale(now time.Time) bool {
	t := idx.staleAt.Load()
	return t != nil && now.After(*t)
}

// servedEntry returns the version of the platform zone z, which may be nil, that v serves. If the
// index is stale, that is the version which still has the addresses of nodes that the leader took
// out of DNS. This node may be one of those, and yet the last that works. See
// [PlatformPlan.WhileStale].
func (v *zoneView) servedEntry(z *platformEntry) *platformEntry {
	if v.isStale && z != nil && z.whileStale != nil {
		return z.whileStale
	}
	return z
}

// mayBeNew reports whether p, which does not exist in v, could be a name in a platform zone that
// was added since this node fell behind. A stale index must then answer SERVFAIL instead of denying
// the name.
func (v *zoneView) mayBeNew(p *hashedName) bool {
	// Some resolvers minimize a query by asking for "_" below each ancestor (RFC 9156, section 2.1).
	// They must get an answer even if all servers are stale. No target begins with an underscore.
	return v.anchor.kind != anchorDelegatedZone && p.suffix(p.numLabels)[1] != '_'
}

// hasPlaceholder reports whether n's TXT record is a placeholder, which is served until a new
// domain gets its first key or its SPF record. Only placeholders have the TTL 0. A stale index
// answers SERVFAIL for them, because the real record may exist by now.
//
// The empty record of a revoked key does not count. Most domains have one, and with SERVFAIL,
// forged mail that names its selector would get the DKIM result temperror instead of fail.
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
