package zone

import "authd/zone/dnsdata"

// SetStale says whether the index may lack changes that other servers have. While it may, a query
// for a name that a new domain could have gets SERVFAIL instead of a denial or a placeholder. A
// resolver believes a denial, but asks another server after SERVFAIL.
func (idx *Index) SetStale(isStale bool) { idx.isStale.Store(isStale) }

// servedEntry returns the version of z, which may be nil, that v serves. A stale index ignores
// withdrawals; see [PlatformPlan.WhileStale].
func (v *zoneView) servedEntry(z *platformEntry) *platformEntry {
	if v.isStale && z != nil && z.whileStale != nil {
		return z.whileStale
	}
	return z
}

// mayBelongToNewDomain reports whether p, which does not exist in v, is where a domain has its keys,
// its bounce or tracking host, or its name servers.
func (v *zoneView) mayBelongToNewDomain(p *hashedName) bool {
	if v.anchor.kind == anchorDelegatedZone || p.numLabels <= v.apexDepth {
		return false
	}
	// Some resolvers minimize a query by asking for "_" below each ancestor (RFC 9156, section 2.1).
	// They must get an answer even if all servers are stale. No target begins with an underscore.
	if p.suffix(p.numLabels)[1] == '_' {
		return false
	}
	belowApex := p.suffix(v.apexDepth + 1)
	label := belowApex[1 : 1+belowApex[0]]
	switch string(label) {
	case "dkim", labelBounce, labelTracking:
		return true
	}
	return v.platform.findNameServer(string(label)) != nil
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
