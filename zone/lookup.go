package zone

import (
	"slices"

	"authd/zone/dnsdata"
)

// A zoneView is the part of the [Index] in which a name is looked up: a delegated zone, a platform
// zone, or a domain's CNAME target within a platform zone.
type zoneView struct {
	block       recordBlock
	anchor      anchor
	anchorDepth int            // number of labels in the anchor
	apexDepth   int            // number of labels in the zone apex; equals anchorDepth except for targets
	platform    *platformEntry // the enclosing platform zone, or the one that supplies the SOA contact
	pool        *Pool          // nil for a platform zone or if the pool does not exist
	shared      *sharedTables
	// answersChildDSQuery is set if the query asks for DS records at the apex of a child zone. That
	// name then exists in this zone even if it has no node here (RFC 4035, section 3.1.4.1).
	answersChildDSQuery bool
	isStale             bool // see [Index.SetStaleAt]
}

// A lookupStep tells the lookup loop how to continue after it has searched one zone.
type lookupStep uint8

const (
	lookupDone        lookupStep = iota // the result is complete
	lookupFollowCNAME                   // repeat the lookup for the CNAME target in lookupResult.currentName
)

// lookup fills res with the answer to q. It uses only the query name and type; the caller checks
// the class and opcode.
//
// It implements the algorithm of RFC 1034, section 4.3.2, as updated by RFC 2308, RFC 4592 and RFC
// 6604. CNAME chains are followed only within one tenant's zones and the platform zones.
func (idx *Index) lookup(q *parsedQuery, res *lookupResult) {
	res.reset(q)
	var v zoneView
	v.isStale = res.isStale
	for {
		n, knownDepth, ok := idx.locateName(&v, res.currentName, q.qtype == dnsdata.TypeDS)
		if ok && res.cnameHops == 0 {
			res.authoritative = true
		}
		if !ok || !res.confineChainToTenant(&v) {
			if res.cnameHops > 0 {
				res.outcome = OutcomeAlias
			}
			break
		}
		if idx.searchZone(q, res, &v, n, knownDepth) == lookupDone {
			break
		}
	}
	if res.numAuthorityRefs == 0 {
		res.numAnswerRefs = res.numRefs
	}
	idx.addAdditional(res)
}

// locateName sets v to the closest zone or CNAME target at or above the name p. It returns p's node
// there, if any, and the number of labels of an ancestor of p that is known to exist. For a DS
// query at a zone apex, it prefers the parent zone.
//
// Views are filled in place, field by field. Building one elsewhere and copying it causes a
// store-forwarding stall in the CPU, which takes longer than the rest of this function.
func (idx *Index) locateName(v *zoneView, p *hashedName, isDS bool) (n node, knownDepth int, ok bool) {
	c := idx.shared.Load()
	childApexDepth := 0
	for d := c.anchorDepths.largestAtMost(p.numLabels); d > 0; d = c.anchorDepths.largestAtMost(d - 1) {
		if !idx.setViewAtDepth(v, c, p, d) {
			continue
		}
		if isDS && d == p.numLabels && v.apexDepth == d {
			childApexDepth = d
			continue
		}
		v.answersChildDSQuery = childApexDepth > 0
		n = v.nodeAtDepth(p, p.numLabels)
		if v.anchor.kind == anchorCNAMETarget && !n.isValid() {
			if !v.nodeAtDepth(p, d).isValid() {
				continue // a target without records does not exist
			}
			n, d = v.switchToPlatformZone(p)
		}
		return n, d, true
	}
	if childApexDepth == 0 || !idx.setViewAtDepth(v, c, p, childApexDepth) {
		return n, 0, false
	}
	return v.nodeAtDepth(p, p.numLabels), childApexDepth, true
}

// switchToPlatformZone changes v from a domain's CNAME target to the platform zone that contains
// it, because the operator may have records there for p, a name below the target. It returns p's
// node in that zone, if any, and the number of labels in p's longest ancestor that exists in the
// target.
func (v *zoneView) switchToPlatformZone(p *hashedName) (n node, knownDepth int) {
	knownDepth = v.anchorDepth
	for v.nodeAtDepth(p, knownDepth+1).isValid() {
		knownDepth++
	}
	isParentOfDS := v.answersChildDSQuery
	v.setPlatformZone(v.platform, v.shared)
	v.answersChildDSQuery = isParentOfDS
	return v.nodeAtDepth(p, p.numLabels), knownDepth
}

// setViewAtDepth sets v to the zone or CNAME target whose name is the last d labels of p, and
// reports whether there is one.
func (idx *Index) setViewAtDepth(v *zoneView, c *sharedTables, p *hashedName, d int) bool {
	if key, ok := p.domainIDKey(d); ok {
		if b, a, ok := idx.findAnswers(p, d, key); ok {
			return idx.setViewToAnchor(v, b, a, p, d)
		}
	}
	if c.hashedDepths.has(d) {
		if b, a, ok := idx.findAnswers(p, d, p.suffixHashes[d]); ok {
			return idx.setViewToAnchor(v, b, a, p, d)
		}
	}
	for _, z := range c.platforms {
		if z.apexDepth == d && z.apexHash == p.suffixHashes[d] && string(z.apex) == string(p.suffix(d)) {
			v.setPlatformZone(v.servedEntry(z), c)
			return true
		}
	}
	return false
}

// setPlatformZone sets v to the platform zone z.
func (v *zoneView) setPlatformZone(z *platformEntry, c *sharedTables) {
	v.block = z.block
	v.anchor = anchor{kind: anchorPlatformZone, name: string(z.apex)}
	v.anchorDepth, v.apexDepth = z.apexDepth, z.apexDepth
	v.platform = z
	v.pool = nil
	v.shared = c
	v.answersChildDSQuery = false
}

// setViewToAnchor sets v to an, one of the zones or targets in b, and reports whether that can be
// served. It loads the index's table of pools and platform zones again. A concurrent commit
// publishes that table before b, so the version that the caller loaded earlier may lack the pool
// that b needs.
func (idx *Index) setViewToAnchor(v *zoneView, b Answers, an anchor, p *hashedName, d int) bool {
	c := idx.shared.Load()
	v.block, v.anchor = recordBlock(b), an
	v.anchorDepth, v.apexDepth = d, d
	v.platform = v.servedEntry(c.findPlatform(an.platformZoneNumber))
	v.pool = c.poolsByNumber[b.Pool()]
	v.shared = c
	v.answersChildDSQuery = false
	if an.kind == anchorCNAMETarget {
		if z := v.platform; z == nil || z.apexDepth > d || z.apexHash != p.suffixHashes[z.apexDepth] {
			return false // the target's platform zone does not exist
		}
		v.apexDepth = v.platform.apexDepth
	}
	return true
}

// confineChainToTenant reports whether the CNAME chain may continue in v. The first domain that the
// chain enters confines it to that domain's tenant.
func (res *lookupResult) confineChainToTenant(v *zoneView) bool {
	if v.anchor.kind == anchorPlatformZone {
		return true
	}
	tenant := readUint32(v.block, blockOffsetTenant)
	if res.hasChainTenant {
		return res.chainTenant == tenant
	}
	res.chainTenant, res.hasChainTenant = tenant, true
	return true
}

// searchZone looks up the current name of the CNAME chain in v. n is the name's node, if it has
// one. The caller has found that the ancestor with knownDepth labels exists, and is not a zone cut.
func (idx *Index) searchZone(q *parsedQuery, res *lookupResult, v *zoneView, n node, knownDepth int) lookupStep {
	p := res.currentName
	exists, d := n.isValid(), p.numLabels
	if !exists {
		// Continue with the deepest ancestor that has a node.
		d = deepestExistingDepth(knownDepth, p.numLabels-1, func(d int) bool { return v.nodeAtDepth(p, d).isValid() })
		n = v.nodeAtDepth(p, d)
	}
	if d > knownDepth && n.hasFlag(nodeFlagAtOrBelowCut) {
		cutDepth := v.findCutDepth(p, knownDepth, d)
		cut := v.nodeAtDepth(p, cutDepth)
		wantsParentSide := cutDepth == p.numLabels && q.qtype == dnsdata.TypeDS
		if cut.isValid() && cut.hasFlag(nodeFlagZoneCut) && !wantsParentSide {
			return v.addReferral(res, cut, cutDepth)
		}
	}
	if exists {
		return v.answerFromNode(q, res, n)
	}
	encloser := idx.closestEncloserDepth(v, p, d) // RFC 4592, section 3.3.1
	if encloser == p.numLabels || v.answersChildDSQuery {
		return v.addNegativeAnswer(res, OutcomeNoData)
	}
	labels := p.name[p.suffixOffsets[encloser] : p.length-len(v.anchor.name)]
	if n, ok := findWildcard(v.block, v.anchor.indexInBlock, p.suffixHashes[encloser], labels); ok {
		res.setRateLimitKey(hashLabel(p.suffixHashes[encloser], []byte{'*'}))
		return v.answerFromNode(q, res, n)
	}
	if v.isStale && v.mayBeNew(p) { // A wildcard comes first, because it must outlast a lost majority.
		return res.failAsStale()
	}
	res.setRateLimitKey(p.suffixHashes[v.apexDepth])
	return v.addNegativeAnswer(res, OutcomeNXDomain)
}

// closestEncloserDepth returns the number of labels in the longest ancestor of p that exists, its
// closest encloser (RFC 4592). The longest that v itself holds has d labels. A longer one may exist
// as an empty non-terminal, because another domain has names below it.
func (idx *Index) closestEncloserDepth(v *zoneView, p *hashedName, d int) int {
	exists := func(d int) bool { return v.shared.hashedDepths.has(d) && idx.hasENT(p, d) }
	if d == p.numLabels || !exists(d+1) { // the common case; each probe is a cache miss
		return d
	}
	return deepestExistingDepth(d+1, p.numLabels, exists)
}

// deepestExistingDepth returns the largest number of labels, from low to high, for which exists
// reports that a name's suffix exists. That must be true for low. All ancestors of an existing name
// exist (RFC 8020), so it can use binary search, which keeps names with many labels cheap.
func deepestExistingDepth(low, high int, exists func(d int) bool) int {
	for low < high {
		if mid := (low + high + 1) / 2; exists(mid) {
			low = mid
		} else {
			high = mid - 1
		}
	}
	return low
}

// findCutDepth returns the number of labels in the topmost zone cut at or above p that has more
// than knownDepth labels. The ancestor of p with d labels must be at or below a cut.
func (v *zoneView) findCutDepth(p *hashedName, knownDepth, d int) int {
	return 1 + deepestExistingDepth(knownDepth, d-1, func(d int) bool {
		n := v.nodeAtDepth(p, d)
		return n.isValid() && !n.hasFlag(nodeFlagAtOrBelowCut)
	})
}

// nodeAtDepth returns the node for the last d labels of p, or the zero node if that name does not
// exist. A name that only serves records of the pool, such as a link host, does not exist if the
// pool has none for it.
func (v *zoneView) nodeAtDepth(p *hashedName, d int) node {
	labels := p.name[p.suffixOffsets[d] : p.length-len(v.anchor.name)]
	n, ok := findNode(v.block, v.anchor.indexInBlock, p.suffixHashes[d], labels)
	if !ok || !v.nodeExists(n) {
		return node{}
	}
	return n
}

func (v *zoneView) nodeExists(n node) bool {
	if n.hasFlag(nodeFlagAlwaysExists) || n.numRRsets() > 0 {
		return true
	}
	pool := v.pool
	switch {
	case pool == nil:
		return false
	case n.hasFlag(nodeFlagPoolMail):
		return pool.hasMailRecords()
	case n.hasFlag(nodeFlagPoolTracking):
		return pool.hasTrackingHost()
	case n.hasFlag(nodeFlagPoolDMARC):
		return pool.dmarc.numRecords > 0
	}
	return false
}

// sharedRRset returns the records of type t that n serves without storing them: those of the pool,
// a name server's addresses, or a platform zone's serial.
func (v *zoneView) sharedRRset(n node, t dnsdata.Type) wireRRset {
	if n.hasFlag(nodeFlagNameServer) {
		return v.nameServerRRset(n, t)
	}
	pool := v.pool
	switch {
	case pool == nil: // usually a platform zone
		if n.hasFlag(nodeFlagSerialTXT) && t == dnsdata.TypeTXT {
			return v.platform.serialTXT
		}
	case n.hasFlag(nodeFlagApex) && t == dnsdata.TypeMX:
		if n.findRRset(dnsdata.TypeMX).numRecords == 0 { // the domain's own records replace the pool's
			return pool.replyMX
		}
	case n.hasFlag(nodeFlagPoolMail) && t == dnsdata.TypeMX:
		return pool.bounceMX
	case n.hasFlag(nodeFlagPoolMail) && t == dnsdata.TypeTXT && !n.hasFlag(nodeFlagNoPoolSPF):
		return pool.spf
	case n.hasFlag(nodeFlagPoolTracking) && t == dnsdata.TypeA:
		return pool.trackingA
	case n.hasFlag(nodeFlagPoolTracking) && t == dnsdata.TypeAAAA:
		return pool.trackingAAAA
	case n.hasFlag(nodeFlagPoolTracking) && t == dnsdata.TypeCNAME:
		return pool.trackingCNAME
	case n.hasFlag(nodeFlagPoolTracking) && t == dnsdata.TypeCAA:
		return pool.trackingCAA
	case n.hasFlag(nodeFlagPoolDMARC) && t == dnsdata.TypeTXT:
		return pool.dmarc
	}
	return wireRRset{}
}

func (v *zoneView) nameServerRRset(n node, t dnsdata.Type) wireRRset {
	if v.platform == nil {
		return wireRRset{}
	}
	s := v.platform.findNameServer(n.nameServerLabel())
	switch {
	case s == nil:
	case t == dnsdata.TypeA:
		return s.a
	case t == dnsdata.TypeAAAA:
		return s.aaaa
	}
	return wireRRset{}
}

// answerFromNode answers q from the matching node n (RFC 1034, section 4.3.2, step 3a).
func (v *zoneView) answerFromNode(q *parsedQuery, res *lookupResult, n node) lookupStep {
	alias := n.findRRset(dnsdata.TypeCNAME)
	if alias.numRecords == 0 {
		alias = v.sharedRRset(n, dnsdata.TypeCNAME)
	}
	if res.add(alias, res.currentNameLocation) {
		if q.qtype == dnsdata.TypeCNAME || q.qtype == dnsdata.TypeANY { // the CNAME is the answer (RFC 8482, section 4.2)
			res.outcome = OutcomeFound
			return lookupDone
		}
		res.currentName.setName(alias.wire[recordHeaderSize:])
		return res.followCNAME()
	}
	if q.qtype == dnsdata.TypeANY {
		if !v.hasData(n) {
			return v.addNegativeAnswer(res, OutcomeNoData)
		}
		res.isMinimalANY = true
		res.outcome = OutcomeFound
		return lookupDone
	}
	if v.isStale && q.qtype == dnsdata.TypeTXT && n.hasPlaceholder() {
		return res.failAsStale()
	}
	found := false
	if q.qtype == dnsdata.TypeSOA && n.hasFlag(nodeFlagApex) {
		v.addSOA(res, TTLSOA)
		found = true
	}
	found = res.add(v.sharedRRset(n, q.qtype), res.currentNameLocation) || found
	found = res.add(n.findRRset(q.qtype), res.currentNameLocation) || found
	if !found {
		return v.addNegativeAnswer(res, OutcomeNoData)
	}
	res.outcome = OutcomeFound
	return lookupDone
}

// hasData reports whether n, which must not have a CNAME, has records of any type.
func (v *zoneView) hasData(n node) bool {
	if n.numRRsets() > 0 || n.hasFlag(nodeFlagApex) {
		return true
	}
	for _, t := range [...]dnsdata.Type{
		dnsdata.TypeA, dnsdata.TypeAAAA, dnsdata.TypeMX, dnsdata.TypeTXT, dnsdata.TypeCAA,
	} {
		if v.sharedRRset(n, t).numRecords > 0 {
			return true
		}
	}
	return false
}

// followCNAME advances the chain to res.currentName, the target of the CNAME that was just added. It ends
// the lookup if the chain loops or reaches a limit.
func (res *lookupResult) followCNAME() lookupStep {
	res.currentNameLocation = nameLocation{rrsetRefIndex: int16(res.numRefs - 1), offset: recordHeaderSize}
	res.cnameHops++
	hash := res.currentName.hash()
	if slices.Contains(res.chainHashes[:res.cnameHops], hash) {
		res.outcome = OutcomeAlias // a CNAME loop; answer with the records found so far
		return lookupDone
	}
	res.labelsFollowed += res.currentName.numLabels
	if res.cnameHops == maxCNAMEHops || res.labelsFollowed > maxFollowedLabels {
		res.outcome = OutcomeAlias
		return lookupDone
	}
	res.chainHashes[res.cnameHops] = hash
	return lookupFollowCNAME
}

// addReferral adds the delegation at the zone cut n (RFC 1034, section 4.3.2, step 3b).
func (v *zoneView) addReferral(res *lookupResult, n node, d int) lookupStep {
	res.numAnswerRefs = res.numRefs
	res.setRateLimitKey(res.currentName.suffixHashes[d])
	res.add(n.findRRset(dnsdata.TypeNS), res.suffixLocation(d))
	res.numAuthorityRefs = 1
	res.labelsFollowed = 0 // checkReferralLimits guarantees that all glue fits within the limit
	if res.cnameHops == 0 {
		res.authoritative = false
	}
	res.outcome = OutcomeReferral
	return lookupDone
}

// addNegativeAnswer completes a negative answer by adding the zone's SOA record to the authority
// section (RFC 2308, section 2).
func (v *zoneView) addNegativeAnswer(res *lookupResult, o Outcome) lookupStep {
	res.numAnswerRefs = res.numRefs
	v.addSOA(res, TTLNegative)
	res.numAuthorityRefs = 1
	res.outcome = o
	return lookupDone
}

func (v *zoneView) addSOA(res *lookupResult, ttl uint32) {
	v.fillSOA(&res.soa, ttl)
	res.add(wireRRset{rrtype: dnsdata.TypeSOA, numRecords: 1}, res.suffixLocation(v.apexDepth))
	res.rrsetRefs[res.numRefs-1].isSOA = true
}

// fillSOA sets s to the SOA record of v's zone, with its current serial.
func (v *zoneView) fillSOA(s *soaRecord, ttl uint32) {
	s.ttl = ttl
	z := v.platform
	if v.anchor.kind != anchorDelegatedZone {
		s.mname = z.mname
		s.rname = z.soaContact
		s.serial = z.serial
		s.mnamePrefixLen = z.mnamePrefixLen
		s.rnamePrefixLen = z.contactPrefixLen
		return
	}
	s.mname = v.primaryNameServer()
	s.rname = dnsdata.Root
	s.serial = readUint32(v.block, blockOffsetSerial)
	s.mnamePrefixLen, s.rnamePrefixLen = 0, 0
	if z != nil {
		s.rname = z.soaContact
		if s.mname.In(z.apex) { // always true, unless the answers were read from a damaged file
			s.rnamePrefixLen = z.contactPrefixLen
		}
	}
	if v.pool != nil {
		s.serial += v.pool.serial // may wrap around (RFC 1982)
	}
}

// primaryNameServer returns the first name server of a delegated zone. It relies on the layout of
// the domain's answers, in which that name is the [anchor] directly after the zone's apex.
func (v *zoneView) primaryNameServer() dnsdata.Name {
	_, next := readAnchor(v.block, firstAnchorOffset(v.block))
	s, _ := readAnchor(v.block, next)
	return dnsdata.Name(s.name)
}

// addAdditional fills the additional section with the addresses of the hosts named by MX, SRV, NS,
// SVCB and HTTPS records in the answer and authority sections (RFC 1034, section 4.3.2, step 6).
func (idx *Index) addAdditional(res *lookupResult) {
	firstAdditional := res.numAnswerRefs + res.numAuthorityRefs
	hosts := 0
	for i := range firstAdditional {
		r := &res.rrsetRefs[i]
		offset, ok := dnsdata.TargetOffset(r.rrtype)
		if !ok || r.rrtype == dnsdata.TypeCNAME || r.rrtype == dnsdata.TypePTR {
			continue
		}
		for off := 0; off < len(r.wire); {
			data := off + recordHeaderSize
			off = data + bigEndian16(r.wire[off+10:])
			p := &res.scratchHostName
			owner := nameLocation{rrsetRefIndex: int16(i), offset: uint16(data + offset)}
			switch target := r.wire[data+offset:]; {
			case target[0] != 0:
				p.setName(target[:dnsdata.NameLength(target)])
			case !r.rrtype.HasSVCBLayout() || r.wire[data:data+offset] == "\x00\x00":
				continue // a root target means no such host or service (RFC 9460, section 2.5.1)
			default:
				p, owner = res.currentName, r.owner // the service is at the owner name (RFC 9460, section 2.5.2)
			}
			idx.addHostAddresses(res, firstAdditional, p, owner, r.rrtype)
			isFull := res.numRefs >= firstAdditional+maxAdditionalRRsets && res.outcome != OutcomeReferral
			hosts++
			if hosts == maxAdditionalHosts || res.labelsFollowed > maxFollowedLabels || isFull {
				return
			}
		}
	}
}

// addHostAddresses adds the addresses of host p, which a record of referrerType names, unless they
// are already in the additional section or belong to another tenant.
func (idx *Index) addHostAddresses(
	res *lookupResult, firstAdditional int, p *hashedName, owner nameLocation, referrerType dnsdata.Type,
) {
	res.labelsFollowed += p.numLabels
	host := p.hash()
	for i := firstAdditional; i < res.numRefs; i++ {
		if res.rrsetRefs[i].hostHash == host {
			return
		}
	}
	var v zoneView
	v.isStale = res.isStale
	n, _, ok := idx.locateName(&v, p, false)
	isSameTenant := ok && res.hasChainTenant && readUint32(v.block, blockOffsetTenant) == res.chainTenant
	if !ok || (v.anchor.kind != anchorPlatformZone && !isSameTenant) {
		return
	}
	if !n.isValid() {
		return
	}
	if n.hasFlag(nodeFlagAtOrBelowCut) && res.outcome != OutcomeReferral {
		return // data below a zone cut is only served as glue in a referral
	}
	types := [maxRRsetsPerHost]dnsdata.Type{dnsdata.TypeA, dnsdata.TypeAAAA}
	if referrerType.HasSVCBLayout() && host != res.currentName.hash() {
		types[2] = referrerType // also add the target's own SVCB or HTTPS records (RFC 9460, section 4.1)
	}
	for _, typ := range types {
		r := v.sharedRRset(n, typ)
		if r.numRecords == 0 {
			r = n.findRRset(typ)
		}
		if res.add(r, owner) {
			res.rrsetRefs[res.numRefs-1].hostHash = host
			res.rrsetRefs[res.numRefs-1].isGlue = n.hasFlag(nodeFlagAtOrBelowCut)
		}
	}
}

// An Outcome classifies the result of a lookup.
type Outcome uint8

const (
	OutcomeFound    Outcome = 1 // the requested RRset exists
	OutcomeAlias    Outcome = 2 // a CNAME chain that cannot be followed to its end
	OutcomeReferral Outcome = 3 // the name is at or below a zone cut (RFC 1034, section 4.3.2, step 3b)
	OutcomeNoData   Outcome = 4 // the name exists but has no records of the type (RFC 2308, section 2.2)
	OutcomeNXDomain Outcome = 5 // the name does not exist (RFC 2308, section 2.1)
	OutcomeRefused  Outcome = 6 // the server is not authoritative for the name
	OutcomeStale    Outcome = 7 // the index may lack the change that created the RRset
)

// A lookupResult holds the RRsets that a lookup found, as references into domains' answers, pools
// and platform zones. It has a fixed size and is reused between queries.
type lookupResult struct {
	outcome       Outcome
	authoritative bool // the server is authoritative for the first name (RFC 1034, section 4.3.1)
	// isMinimalANY is set for an ANY query if the name has data. appendRecordSections then writes
	// no answer records, and the caller adds a single HINFO record (RFC 8482, section 4.2).
	isMinimalANY bool
	isStale      bool // the responder sets it for a whole batch; see [Index.SetStaleAt]

	rrsetRefs        [maxRRsetRefs]rrsetRef // in message order
	numRefs          int
	numAnswerRefs    int // number of refs in the answer section
	numAuthorityRefs int // number of refs in the authority section; the remainder is additional
	soa              soaRecord

	chainTenant    uint32 // the tenant to whose zones the CNAME chain is confined
	hasChainTenant bool   // the chain has entered a tenant's data, so chainTenant is valid
	cnameHops      int
	labelsFollowed int                      // total labels of the CNAME targets and hosts followed so far
	chainHashes    [maxCNAMEHops + 1]uint64 // hashes of the names in the CNAME chain, to detect loops
	// rateLimitKey is the hash under which the reply is rate limited. It is that of the query name,
	// or of the wildcard, zone cut or zone apex if arbitrarily many names get the same answer.
	rateLimitKey uint64

	currentName         *hashedName // last name of the CNAME chain; points to nameBuf or to a prefetched name
	nameBuf             hashedName
	currentNameLocation nameLocation // location of currentName in the message
	scratchHostName     hashedName   // scratch space for a host in the additional section
}

// Limits on the work and size of one lookup.
const (
	maxCNAMEHops        = 8  // CNAME records followed
	maxAdditionalHosts  = 16 // hosts whose addresses are looked up
	maxRRsetsPerHost    = 3  // RRsets of one host in the additional section
	maxAdditionalRRsets = 16 // no further hosts are added beyond this, except to a referral (RFC 9471)
	// maxFollowedLabels limits the total number of labels in the CNAME targets and hosts that a
	// lookup follows. It allows 8 targets and 16 hosts of ten labels each, and keeps names of a
	// hundred labels from costing more than those.
	maxFollowedLabels = 256
	// maxRRsetRefs allows two refs per CNAME hop, two for the end of the chain (the pool's TXT
	// records and the domain's own), one for the authority section, and those of the additional
	// hosts.
	maxRRsetRefs = 2*maxCNAMEHops + 3 + maxAdditionalHosts*maxRRsetsPerHost
)

// A nameLocation identifies an uncompressed name in a reply, either in the question or in the data
// of an RRset. It is the target of a compression pointer.
type nameLocation struct {
	rrsetRefIndex int16  // index into lookupResult.rrsetRefs, or refIndexQuestion
	offset        uint16 // offset within the RRset or the question name
}

const refIndexQuestion = -1

// An rrsetRef refers to an RRset that belongs in the reply. An RRset whose records come from both a
// pool and a domain takes two of them.
type rrsetRef struct {
	wireRRset
	isSOA        bool // the record is encoded from lookupResult.soa, and not copied
	owner        nameLocation
	isGlue       bool   // an additional record that must not be omitted (RFC 9471, section 3.1)
	hostHash     uint64 // hash of the owner name; only set in the additional section
	outputOffset int    // offset in the output buffer; set when the RRset is written
}

// An soaRecord holds the variable fields of the SOA record in a reply.
type soaRecord struct {
	mname, rname dnsdata.Name
	serial, ttl  uint32
	// These are the numbers of leading bytes of mname and rname that are written literally, before
	// a compression pointer. The pointer in mname leads to the owner, and the one in rname to the
	// suffix that it shares with mname. Zero means that the name is not compressed.
	mnamePrefixLen, rnamePrefixLen int
}

func (res *lookupResult) reset(q *parsedQuery) {
	res.outcome = OutcomeRefused
	res.authoritative = false
	res.isMinimalANY = false
	res.numRefs = 0
	res.numAnswerRefs = 0
	res.numAuthorityRefs = 0
	res.chainTenant = 0
	res.hasChainTenant = false
	res.cnameHops = 0
	res.labelsFollowed = 0
	res.currentName = q.prefetchedName
	if res.currentName == nil {
		res.currentName = &res.nameBuf
		res.currentName.setQueryName(q.qname)
	}
	res.chainHashes[0] = res.currentName.hash()
	res.rateLimitKey = res.chainHashes[0]
	res.currentNameLocation = nameLocation{rrsetRefIndex: refIndexQuestion}
}

// add appends r with the given owner and reports whether it did. It ignores an empty RRset.
func (res *lookupResult) add(r wireRRset, owner nameLocation) bool {
	if r.numRecords == 0 {
		return false
	}
	dst := &res.rrsetRefs[res.numRefs]
	dst.wireRRset, dst.owner = r, owner
	dst.isSOA = false
	dst.isGlue = false
	dst.hostHash = 0
	res.numRefs++
	return true
}

// setRateLimitKey sets the hash under which the rate limiter counts this reply. It does nothing
// once the lookup has followed a CNAME, so that the reply counts for the name that was asked.
func (res *lookupResult) setRateLimitKey(hash uint64) {
	if res.cnameHops == 0 {
		res.rateLimitKey = hash
	}
}

// suffixLocation returns where the reply has the last d labels of the name that is being looked up,
// so that a compression pointer can refer to them.
func (res *lookupResult) suffixLocation(d int) nameLocation {
	location := res.currentNameLocation
	location.offset += uint16(res.currentName.suffixOffsets[d])
	return location
}

// rcode returns the RCODE for the last name of the CNAME chain (RFC 6604, section 3).
func (res *lookupResult) rcode() uint8 {
	switch res.outcome {
	case OutcomeNXDomain:
		return rcodeNXDomain
	case OutcomeRefused:
		return rcodeRefused
	case OutcomeStale:
		return rcodeServFail
	}
	return rcodeSuccess
}
