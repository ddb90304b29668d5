package zone

// Outcome is what a look-up came to. One table turns it into a message.
type Outcome uint8

const (
	OutcomeFound    Outcome = 1 // the RRset asked for
	OutcomeAlias    Outcome = 2 // a CNAME whose end lies outside what we may follow
	OutcomeReferral Outcome = 3 // the name lies at or below a cut (RFC 1034 section 4.3.2 step 3b)
	OutcomeNoData   Outcome = 4 // the name exists, the type does not (RFC 2308 section 2.2)
	OutcomeNXDomain Outcome = 5 // the name does not exist (RFC 2308 section 2.1)
	OutcomeRefused  Outcome = 6 // no zone of ours
)

// answer is what a look-up found: references into branches, pools and platform
// zones, of fixed size, reused from query to query.
type lookupResult struct {
	outcome Outcome
	rcode   uint8 // RCODE of the reply: that of the chain's last name (RFC 6604 section 3)
	aa      bool  // we are an authority for the first name (RFC 1034 section 4.3.1)
	// minimal: the question was ANY and the name has data. appendAnswer appends
	// no answer then; the caller adds one HINFO and counts it (RFC 8482 section 4.2).
	isMinimalANY bool

	refs         [maxRefs]rrsetRef // in the order of the message
	numRefs      int
	numAnswer    int // how many of refs are in the answer section
	numAuthority int // and how many in the authority section; the rest is additional
	soa          soaRecord

	tenant         uint32 // whose zones the chain is in
	hasTenant      bool   // whether it is in any tenant's yet
	hops           int
	labelsFollowed int                      // followed so far
	chainHashes    [maxCNAMEHops + 1]uint64 // hashes of the chain's names
	// origin is the hash of what the first name was answered from, for rate limits:
	// the name itself, or where names without number are answered alike the
	// wildcard, the cut, or the zone that has no such name.
	rateLimitKey uint64
	// counted is the hash of a name asked for whose queries are counted; 0: none.
	countedKeyHash uint64
	name           *hashedName // the chain's last name: own, or what was taken apart ahead
	nameBuf        hashedName
	owner          nameLocation // where the message has it
	hostName       hashedName   // a name beside the chain: an address, a reporting domain
}

// Bounds of one answer.
const (
	maxCNAMEHops        = 8  // CNAMEs followed
	maxAdditionalHosts  = 16 // hosts whose addresses are looked for
	maxRRsetsPerHost    = 3  // RRsets of a host in the additional section
	maxAdditionalRRsets = 16 // RRsets there after which no more hosts are looked for. A referral needs all (RFC 9471)
	// maxFollowed is how many labels the names have together that an answer goes
	// on to, aliases and hosts: eight and sixteen names of ten are within it, and
	// names of a hundred cost a packet no more than they do.
	maxFollowedLabels = 256
	// Each hop takes two refs at most, the end of the chain two (a pool's TXT and
	// the domain's own), and one is for the authority section.
	maxRefs = 2*maxCNAMEHops + 3 + maxAdditionalHosts*maxRRsetsPerHost
)

// place is where in the message a name is written without compression: in the
// question, or in the data of records.
type nameLocation struct {
	ref    int16  // whose records; or fromQuestion
	offset uint16 // offset in the records, or in the question's name
}

const inQuestion = -1

// refKind says how a ref is written.
type refKind uint8

const (
	refRecords refKind = iota // prebuilt records
	refSOA                    // the SOA of the answer
)

// ref is a part of a message: one RRset, or the part of one that lies in one
// place.
type rrsetRef struct {
	wireRRset
	kind      refKind
	owner     nameLocation
	isGlue    bool   // additional, but not to be left out (RFC 9471 section 3.1)
	hostHash  uint64 // additional: the hash of the owner
	writtenAt int    // where it was written, once it was
}

// soa is the SOA of an answer; there is at most one.
type soaRecord struct {
	mname, rname Name
	serial, ttl  uint32
	// How much of the names is written out, the rest being a pointer: of mname to
	// the owner, of rname to the end of mname; 0: all.
	mnamePrefixLen, rnamePrefixLen int
}

func (res *lookupResult) reset(q *parsedQuery) {
	res.outcome, res.rcode, res.aa, res.isMinimalANY = OutcomeRefused, rcodeRefused, false, false
	res.numRefs, res.numAnswer, res.numAuthority = 0, 0, 0
	res.tenant, res.hasTenant, res.hops, res.labelsFollowed = 0, false, 0, 0
	res.name = q.prefetched
	if res.name == nil {
		res.name = &res.nameBuf
		res.name.setQueryName(q.qname)
	}
	res.chainHashes[0] = res.name.hash[res.name.numLabels]
	res.rateLimitKey, res.countedKeyHash = res.chainHashes[0], 0
	res.owner = nameLocation{ref: inQuestion}
}

// add appends records of the owner at a place; nothing where there are none.
func (res *lookupResult) add(r wireRRset, owner nameLocation) bool {
	if r.count == 0 {
		return false
	}
	dst := &res.refs[res.numRefs]
	dst.wireRRset, dst.owner = r, owner
	dst.kind, dst.isGlue, dst.hostHash = refRecords, false, 0
	res.numRefs++
	return true
}

// from notes what the first name is answered from.
func (res *lookupResult) setRateLimitKey(hash uint64) {
	if res.hops == 0 {
		res.rateLimitKey = hash
	}
}

// suffixPlace is where the message has the suffix of d labels of the last name.
func (res *lookupResult) suffixLocation(d int) nameLocation {
	return nameLocation{ref: res.owner.ref, offset: res.owner.offset + uint16(res.name.offset[d])}
}

// end closes the chain with an outcome.
func (res *lookupResult) setOutcome(o Outcome, rcode uint8) {
	res.outcome, res.rcode = o, rcode
}
