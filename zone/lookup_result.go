package zone

// An Outcome classifies the result of a lookup.
type Outcome uint8

const (
	OutcomeFound    Outcome = 1 // the requested RRset exists
	OutcomeAlias    Outcome = 2 // a CNAME chain that cannot be followed to its end
	OutcomeReferral Outcome = 3 // the name is at or below a zone cut (RFC 1034, section 4.3.2, step 3b)
	OutcomeNoData   Outcome = 4 // the name exists but has no records of the type (RFC 2308, section 2.2)
	OutcomeNXDomain Outcome = 5 // the name does not exist (RFC 2308, section 2.1)
	OutcomeRefused  Outcome = 6 // the server is not authoritative for the name
)

// A lookupResult holds the RRsets that a lookup found, as references into domains' answers, pools
// and platform zones. It has a fixed size and is reused between queries.
type lookupResult struct {
	outcome       Outcome
	authoritative bool // the server is authoritative for the first name (RFC 1034, section 4.3.1)
	// isMinimalANY is set for an ANY query if the name has data. appendRecordSections then writes
	// no answer records, and the caller adds a single HINFO record (RFC 8482, section 4.2).
	isMinimalANY bool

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
	mname, rname Name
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

// setRateLimitKey sets the rate limit key, unless the lookup has already followed a CNAME.
func (res *lookupResult) setRateLimitKey(hash uint64) {
	if res.cnameHops == 0 {
		res.rateLimitKey = hash
	}
}

// suffixLocation returns the location in the reply of the current name's suffix at depth d.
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
	}
	return rcodeSuccess
}
