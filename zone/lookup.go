package zone

// view is the part of the tree that is asked about a name: a customer's zone, a
// platform zone, or a target within one.
type zoneView struct {
	b         block
	anchor    anchor
	depth     int            // labels of the anchor
	apexDepth int            // labels of the zone: the anchor's own, except for targets
	platform  *platformEntry // whose zone it is, or that gives the contact
	pool      *Pool          // nil for platform zones, and where there is none
	shared    *sharedTables
	// parent: the question is for DS at the apex of a zone below, which exists
	// here whatever the zone holds (RFC 4035 section 3.1.4.1).
	isParentOfDS bool
}

// step is what a zone says of a name.
type lookupStep uint8

const (
	stepDone        lookupStep = iota // the answer is complete
	stepFollowCNAME                   // a.name is another name now
)

// lookup fills a with what the tree holds for the question. It depends on
// q.asked and q.qtype alone; class and opcode are the caller's.
//
// It is the algorithm of RFC 1034 section 4.3.2, with RFC 2308, RFC 4592 and
// RFC 6604. Chains cross within one tenant's zones and the platform's
// only.
func (idx *Index) lookup(q *parsedQuery, res *lookupResult) {
	res.reset(q)
	var v zoneView
	for {
		n, knownDepth, ok := idx.locateName(&v, res.name, q.qtype == TypeDS)
		if ok && res.hops == 0 {
			res.aa = true
		}
		if !ok || !res.enterTenant(&v) {
			if res.hops > 0 {
				res.setOutcome(OutcomeAlias, rcodeSuccess)
			}
			break
		}
		if idx.searchZone(q, res, &v, n, knownDepth) == stepDone {
			break
		}
	}
	if res.numAuthority == 0 {
		res.numAnswer = res.numRefs
	}
	idx.addAdditional(res)
}

// locate sets v to the longest anchor or platform zone above or at a name, and
// gives the name's node there, if any, and how many of its labels certainly exist.
// For a DS question the zone whose apex the name is stands back for the one above
// it.
//
// Views are filled field by field where they are: one that is put together
// elsewhere and copied is read before it was written, which the processor waits
// for longer than all else here takes.
func (idx *Index) locateName(v *zoneView, p *hashedName, isDS bool) (n node, knownDepth int, ok bool) {
	c := idx.shared.Load()
	childApexDepth := 0
	for d := c.anchorDepths.atMost(p.numLabels); d > 0; d = c.anchorDepths.atMost(d - 1) {
		if !idx.viewAtDepth(v, c, p, d) {
			continue
		}
		if isDS && d == p.numLabels && v.apexDepth == d {
			childApexDepth = d
			continue
		}
		v.isParentOfDS = childApexDepth > 0
		if n = v.nodeAtDepth(p, p.numLabels); v.anchor.kind == anchorTarget && !n.isValid() {
			if !v.nodeAtDepth(p, d).isValid() {
				continue // a target without records is none
			}
			n, d = v.switchToPlatformZone(p)
		}
		return n, d, true
	}
	if childApexDepth == 0 || !idx.viewAtDepth(v, c, p, childApexDepth) {
		return n, 0, false
	}
	return v.nodeAtDepth(p, p.numLabels), childApexDepth, true
}

// around turns the view of a target into that of its platform zone for a name
// below it that is not the target's own: an operator may have records there.
func (v *zoneView) switchToPlatformZone(p *hashedName) (n node, knownDepth int) {
	knownDepth = v.depth
	for v.nodeAtDepth(p, knownDepth+1).isValid() {
		knownDepth++
	}
	isParentOfDS := v.isParentOfDS
	v.setPlatformZone(v.platform, v.shared)
	v.isParentOfDS = isParentOfDS
	return v.nodeAtDepth(p, p.numLabels), knownDepth
}

// viewAt sets v to the anchor or platform zone with exactly the suffix of d labels.
func (idx *Index) viewAtDepth(v *zoneView, c *sharedTables, p *hashedName, d int) bool {
	if key, ok := p.idKey(d); ok {
		if b, a, ok := idx.findAnswers(p, d, key); ok {
			return idx.viewAnchor(v, b, a, p, d)
		}
	}
	if c.hashedDepths.has(d) {
		if b, a, ok := idx.findAnswers(p, d, p.hash[d]); ok {
			return idx.viewAnchor(v, b, a, p, d)
		}
	}
	for _, z := range c.platforms {
		if z.apexDepth == d && z.apexHash == p.hash[d] && string(z.apex) == string(p.suffix(d)) {
			v.setPlatformZone(z, c)
			return true
		}
	}
	return false
}

// of sets v to a platform zone.
func (v *zoneView) setPlatformZone(z *platformEntry, c *sharedTables) {
	v.b = z.block
	v.anchor = anchor{kind: anchorPlatform, name: string(z.apex)}
	v.depth, v.apexDepth = z.apexDepth, z.apexDepth
	v.platform, v.pool, v.shared = z, nil, c
	v.isParentOfDS = false
}

// view sets v to a branch seen through one of its anchors. The shared tables are
// read anew: they were published before the branch was.
func (idx *Index) viewAnchor(v *zoneView, b Answers, an anchor, p *hashedName, d int) bool {
	c := idx.shared.Load()
	v.b, v.anchor = block(b), an
	v.depth, v.apexDepth = d, d
	v.platform, v.pool, v.shared = c.findPlatform(an.platform), c.pools[readUint32(block(b), offsetPool)], c
	v.isParentOfDS = false
	if an.kind == anchorTarget {
		if v.platform == nil || v.platform.apexDepth > d || v.platform.apexHash != p.hash[v.platform.apexDepth] {
			return false // its platform zone is not there
		}
		v.apexDepth = v.platform.apexDepth
	}
	return true
}

// enter says whether a chain may go on in a view, and binds it to the tenant of
// the first branch.
func (res *lookupResult) enterTenant(v *zoneView) bool {
	if v.anchor.kind == anchorPlatform {
		return true
	}
	tenant := readUint32(v.b, offsetTenant)
	if res.hasTenant {
		return res.tenant == tenant
	}
	res.tenant, res.hasTenant = tenant, true
	return true
}

// search asks one zone for the last name of the chain, which has the node n
// there, if any, and of which the suffix of from labels exists and is no cut.
func (idx *Index) searchZone(q *parsedQuery, res *lookupResult, v *zoneView, n node, knownDepth int) lookupStep {
	p := res.name
	exists, d := n.isValid(), p.numLabels
	if !exists { // go on with the last name on the way to it that has a node, of d labels
		d = deepestExisting(knownDepth, p.numLabels-1, func(d int) bool { return v.nodeAtDepth(p, d).isValid() })
		n = v.nodeAtDepth(p, d)
	}
	if d > knownDepth && n.hasFlag(nodeAtOrBelowCut) {
		cutDepth := v.findCutDepth(p, knownDepth, d)
		if cut := v.nodeAtDepth(p, cutDepth); cut.isValid() && cut.hasFlag(nodeZoneCut) && (cutDepth < p.numLabels || q.qtype != TypeDS) {
			return v.addReferral(res, cut, cutDepth)
		}
	}
	if exists {
		return v.answerFromNode(q, res, n)
	}
	encloser := idx.closestEncloserDepth(v, p, d) // RFC 4592 section 3.3.1
	if encloser == p.numLabels || v.isParentOfDS {
		return v.addNegative(res, OutcomeNoData, rcodeSuccess)
	}
	labels := p.name[p.offset[encloser] : p.length-len(v.anchor.name)]
	if n, ok := findWildcard(v.b, v.anchor.index, p.hash[encloser], labels); ok {
		res.setRateLimitKey(hashLabel(p.hash[encloser], []byte{'*'}))
		return v.answerFromNode(q, res, n)
	}
	res.setRateLimitKey(p.hash[v.apexDepth])
	return v.addNegative(res, OutcomeNXDomain, rcodeNXDomain)
}

// encloser is how many labels the closest encloser of a name has, of which d
// have a node: anchors of others may lie below it.
func (idx *Index) closestEncloserDepth(v *zoneView, p *hashedName, d int) int {
	exists := func(d int) bool { return v.shared.hashedDepths.has(d) && idx.hasENT(p, d) }
	if d == p.numLabels || !exists(d+1) { // nearly always, and each look leaves the caches
		return d
	}
	return deepestExisting(d+1, p.numLabels, exists)
}

// deepest is the largest number of labels from low to high that exists, as low
// does. Where a name exists, all names above it do (RFC 8020): halving finds it,
// so that no number of labels makes a question costly.
func deepestExisting(low, high int, exists func(d int) bool) int {
	for low < high {
		if mid := (low + high + 1) / 2; exists(mid) {
			low = mid
		} else {
			high = mid - 1
		}
	}
	return low
}

// cut is how many labels the topmost cut past from has. The node of d labels is
// hidden, because it is at or below one.
func (v *zoneView) findCutDepth(p *hashedName, knownDepth, d int) int {
	return 1 + deepestExisting(knownDepth, d-1, func(d int) bool {
		n := v.nodeAtDepth(p, d)
		return n.isValid() && !n.hasFlag(nodeAtOrBelowCut)
	})
}

// node finds the node with the suffix of d labels, if the name exists: one that a
// pool leaves empty does not.
func (v *zoneView) nodeAtDepth(p *hashedName, d int) node {
	labels := p.name[p.offset[d] : p.length-len(v.anchor.name)]
	n, ok := findNode(v.b, v.anchor.index, p.hash[d], labels)
	if !ok || !v.nodeExists(n) {
		return node{}
	}
	return n
}

func (v *zoneView) nodeExists(n node) bool {
	if n.hasFlag(nodeAlwaysExists) || n.numRRsets() > 0 {
		return true
	}
	pool := v.pool
	switch {
	case pool == nil:
		return false
	case n.hasFlag(nodePoolMail):
		return pool.hasMail()
	case n.hasFlag(nodePoolClick):
		return pool.hasTrackingHost()
	case n.hasFlag(nodePoolDMARC):
		return pool.dmarc.count > 0
	}
	return false
}

// shared is what a node has of a type that is not its own: the pool's share and
// the addresses of name servers.
func (v *zoneView) sharedRRset(n node, t Type) wireRRset {
	if n.hasFlag(nodeNameServer) {
		return v.nameServerRRset(n, t)
	}
	pool := v.pool
	switch {
	case pool == nil: // in a platform zone
		if n.hasFlag(nodeSerialTXT) && t == TypeTXT {
			return v.platform.serialTXT
		}
	case n.hasFlag(nodeApex) && t == TypeMX:
		return pool.replyMX
	case n.hasFlag(nodePoolMail) && t == TypeMX:
		return pool.mx
	case n.hasFlag(nodePoolMail) && t == TypeTXT:
		return pool.spf
	case n.hasFlag(nodePoolClick) && t == TypeA:
		return pool.clickA
	case n.hasFlag(nodePoolClick) && t == TypeAAAA:
		return pool.clickAAAA
	case n.hasFlag(nodePoolClick) && t == TypeCNAME:
		return pool.clickCNAME
	case n.hasFlag(nodePoolClick) && t == TypeCAA:
		return pool.caa
	case n.hasFlag(nodePoolDMARC) && t == TypeTXT:
		return pool.dmarc
	}
	return wireRRset{}
}

func (v *zoneView) nameServerRRset(n node, t Type) wireRRset {
	if v.platform == nil {
		return wireRRset{}
	}
	s := v.platform.findServer(n.serverLabel())
	switch {
	case s == nil:
	case t == TypeA:
		return s.a
	case t == TypeAAAA:
		return s.aaaa
	}
	return wireRRset{}
}

// answer answers from one node: step 3a of the algorithm.
func (v *zoneView) answerFromNode(q *parsedQuery, res *lookupResult, n node) lookupStep {
	alias := n.findRRset(TypeCNAME)
	if alias.count == 0 {
		alias = v.sharedRRset(n, TypeCNAME)
	}
	if res.add(alias, res.owner) {
		if q.qtype == TypeCNAME || q.qtype == TypeANY { // the alias is the answer (RFC 8482 section 4.2)
			res.setOutcome(OutcomeFound, rcodeSuccess)
			return stepDone
		}
		res.name.setName(alias.wire[recordHeaderSize:])
		return res.followCNAME()
	}
	if q.qtype == TypeANY {
		if !v.hasData(n) {
			return v.addNegative(res, OutcomeNoData, rcodeSuccess)
		}
		res.isMinimalANY = true
		res.setOutcome(OutcomeFound, rcodeSuccess)
		return stepDone
	}
	if q.qtype == TypeTXT && n.hasFlag(nodeCountQueries) {
		res.countedKeyHash = res.name.hash[res.name.numLabels]
	}
	found := false
	if q.qtype == TypeSOA && n.hasFlag(nodeApex) {
		v.addSOA(res, TTLSOA)
		found = true
	}
	found = res.add(v.sharedRRset(n, q.qtype), res.owner) || found
	found = res.add(n.findRRset(q.qtype), res.owner) || found
	if !found {
		return v.addNegative(res, OutcomeNoData, rcodeSuccess)
	}
	res.setOutcome(OutcomeFound, rcodeSuccess)
	return stepDone
}

// hasData says whether a node without CNAME has records of any type.
func (v *zoneView) hasData(n node) bool {
	if n.numRRsets() > 0 || n.hasFlag(nodeApex) {
		return true
	}
	for _, t := range [...]Type{TypeA, TypeAAAA, TypeMX, TypeTXT, TypeCAA} {
		if v.sharedRRset(n, t).count > 0 {
			return true
		}
	}
	return false
}

// alias goes on with a.name, the target of the CNAME that the last ref writes.
func (res *lookupResult) followCNAME() lookupStep {
	res.owner = nameLocation{ref: int16(res.numRefs - 1), offset: recordHeaderSize}
	res.hops++
	hash := res.name.hash[res.name.numLabels]
	for _, visited := range res.chainHashes[:res.hops] {
		if visited == hash {
			res.setOutcome(OutcomeAlias, rcodeSuccess) // a loop: what was found so far is all there is
			return stepDone
		}
	}
	if res.labelsFollowed += res.name.numLabels; res.hops == maxCNAMEHops || res.labelsFollowed > maxFollowedLabels {
		res.setOutcome(OutcomeAlias, rcodeSuccess)
		return stepDone
	}
	res.chainHashes[res.hops] = hash
	return stepFollowCNAME
}

// refer gives the delegation at a cut (step 3b).
func (v *zoneView) addReferral(res *lookupResult, n node, d int) lookupStep {
	res.numAnswer = res.numRefs
	res.setRateLimitKey(res.name.hash[d])
	res.add(n.findRRset(TypeNS), res.suffixLocation(d))
	res.numAuthority = 1
	res.labelsFollowed = 0 // checkCut bounds the servers, so that all of their glue is added
	if res.hops == 0 {
		res.aa = false
	}
	res.setOutcome(OutcomeReferral, rcodeSuccess)
	return stepDone
}

// negative puts the zone's SOA in the authority section (RFC 2308 section 2).
func (v *zoneView) addNegative(res *lookupResult, o Outcome, rcode uint8) lookupStep {
	res.numAnswer = res.numRefs
	v.addSOA(res, TTLNegative)
	res.numAuthority = 1
	res.setOutcome(o, rcode)
	return stepDone
}

// addSOA adds the zone's SOA.
func (v *zoneView) addSOA(res *lookupResult, ttl uint32) {
	v.fillSOA(&res.soa, ttl)
	res.add(wireRRset{rrtype: TypeSOA, count: 1}, res.suffixLocation(v.apexDepth))
	res.refs[res.numRefs-1].kind = refSOA
}

// soa sets s to the SOA of the view's zone, with its counter as it is now.
func (v *zoneView) fillSOA(s *soaRecord, ttl uint32) {
	s.ttl = ttl
	z := v.platform
	if v.anchor.kind != anchorZone {
		s.mname, s.rname, s.serial = z.mname, z.contact, z.serial
		s.mnamePrefixLen, s.rnamePrefixLen = z.mnamePrefixLen, z.contactPrefixLen
		return
	}
	s.mname, s.rname, s.serial = v.primaryNameServer(), Root, readUint32(v.b, offsetSerial)
	s.mnamePrefixLen, s.rnamePrefixLen = 0, 0
	if z != nil {
		s.rname = z.contact
		if s.mname.In(z.apex) { // always, but a branch says so of itself
			s.rnamePrefixLen = z.contactPrefixLen
		}
	}
	if v.pool != nil {
		s.serial += v.pool.serial // wraps (RFC 1982)
	}
}

// firstServer is the first name server of a customer's zone: its anchor follows
// the zone's.
func (v *zoneView) primaryNameServer() Name {
	_, next := readAnchor(v.b, firstAnchorOffset(v.b))
	s, _ := readAnchor(v.b, next)
	return Name(s.name)
}
