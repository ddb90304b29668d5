package zone

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"authd/zone/dnsdata"
)

// A Responder answers DNS messages from an [Index]. It holds the buffers for the current query and
// is not safe for concurrent use, so each worker has its own.
type Responder struct {
	index       *Index
	nsid        string
	query       parsedQuery
	result      lookupResult
	batchStats  batchCounts // drained by the worker that owns the responder
	tsigHandler TSIGHandler // nil if there are no TSIG keys
	queryQueue  *queryQueue // nil if queries are not logged

	// BeginBatch derives the fields after shared from it, once per batch.
	shared        *responderShared // nil disables rate limits and cookies
	cookieSecrets *CookieSecrets
	uptime        int64  // nanoseconds since the server started
	unixTime      uint32 // in seconds

	// These fields describe the current query.
	options     ednsReplyOptions
	replyCookie [fullCookieSize]byte // valid if options.cookie is set
	// pendingZoneTransfer is set if the query is answered by a zone transfer instead of a single
	// reply. The caller of reply must take and clear it.
	pendingZoneTransfer TransferFunc

	prefetched prefetchBatch // state of the current batch
}

// responderShared holds the state that all responders of a [Server] share.
type responderShared struct {
	cookieSecrets    atomic.Pointer[CookieSecrets]
	limiter          *rateLimiter // nil if rate limiting is off
	startTime        time.Time
	keepaliveTimeout uint16 // TCP idle timeout in units of 100 ms (RFC 7828)
}

// ednsReplyOptions selects the EDNS options of a reply.
type ednsReplyOptions struct {
	nsid, cookie, keepalive bool
	extendedError           extendedError // edeNone omits the option
}

// An extendedError is an Extended DNS Error code (RFC 8914, section 4). Replies carry only the
// code, without text.
type extendedError uint16

const (
	edeNone             extendedError = 0 // the code for "Other Error", which is never sent
	edeNotReady         extendedError = 14
	edeNotAuthoritative extendedError = 20
	edeNotSupported     extendedError = 21
)

// NewResponder returns a responder for idx without rate limits or cookies. nsid may be empty, and
// is truncated to [MaxNSIDLength] bytes.
func NewResponder(idx *Index, nsid string) *Responder { return newResponder(idx, nsid, nil) }

func newResponder(idx *Index, nsid string, shared *responderShared) *Responder {
	return &Responder{index: idx, nsid: nsid[:min(len(nsid), MaxNSIDLength)], shared: shared}
}

// BeginBatch prepares r for the next batch of messages. It loads the cookie secrets, and decides
// from now whether the index is stale, so that this is not done for each message. If it is never
// called, r treats its index as up to date.
func (r *Responder) BeginBatch(now time.Time) {
	r.result.isStale = r.index.isStale(now)
	if r.shared == nil {
		return
	}
	r.cookieSecrets = r.shared.cookieSecrets.Load()
	r.uptime = int64(now.Sub(r.shared.startTime))
	r.unixTime = uint32(now.Unix())
}

// Message sizes in bytes.
const (
	MaxUDPSize = 1232 // largest UDP reply, also advertised in EDNS (DNS Flag Day 2020)
	MinUDPSize = 512  // largest UDP reply without EDNS (RFC 1035, section 2.3.4)
	MaxTCPSize = 65535

	// MaxNSIDLength is the maximum length of the server identifier. An error reply for the longest
	// name still fits into [MinUDPSize] with it.
	MaxNSIDLength = 128
)

// Response codes (RFC 6895, section 2.3). The upper bits of codes above 15 are sent in the OPT
// record.
const (
	rcodeSuccess   = 0
	rcodeFormErr   = 1
	rcodeServFail  = 2
	rcodeNXDomain  = 3
	rcodeNotImp    = 4
	rcodeRefused   = 5
	rcodeNotAuth   = 9
	rcodeBadVers   = 16
	rcodeBadCookie = 23

	tsigBadKey = 17 // a TSIG error rather than a header RCODE (RFC 8945, section 3)
)

// Reply appends the reply to message to dst and returns the result. If the message gets no reply,
// it returns dst unchanged. Reply does not allocate if dst has spare capacity for [MaxUDPSize]
// bytes, or [MaxTCPSize] bytes over TCP.
//
// An error reply is longer than the query only by the server's EDNS options. A rate-limited reply
// is never longer than the query.
func (r *Responder) Reply(dst, message []byte, tcp bool) []byte {
	return r.reply(dst, message, &querySource{tcp: tcp})
}

// reply is like [Responder.Reply] for a known client, to which cookies and rate limits apply.
func (r *Responder) reply(dst, message []byte, from *querySource) []byte {
	q := &r.query
	v := q.parse(message)
	if v == verdictDrop {
		q.clearPrefetched()
		r.batchStats[droppedCounterIndex]++
		return dst
	}
	cookie := r.cookieSecrets.verify(&r.replyCookie, q.cookie, from, r.unixTime)
	if v == verdictCookieOnly && cookie == cookieNone {
		v = verdictMalformed // behave like a server without cookie support
	}
	if v == verdictServerID && r.nsid == "" {
		v = verdictRefused
	}
	rcode := v.rcode()
	if v == verdictStandardQuery {
		r.index.lookup(q, &r.result)
		rcode = int(r.result.rcode())
	} else if r.tsigHandler != nil {
		if out, ok := r.dispatchTSIG(v, dst, message, from); ok {
			return out
		}
	}
	r.chooseEDNSOptions(v, cookie, from)
	// A valid cookie proves the client's address, so its queries do not count toward the rate limit.
	isLimited := cookie != cookieValid && r.applyRateLimit(v, from)
	truncate := false
	switch {
	case isLimited:
		r.options = ednsReplyOptions{}
		truncate = r.canTruncate(v)
		if truncate {
			rcode = r.rateLimitedRcode(cookie, message)
		}
	case v == verdictCookieOnly && cookie == cookieInvalid:
		rcode = rcodeBadCookie // RFC 7873, section 5.4
	}

	limit := q.maxReplySize(from.tcp)
	if !from.tcp { // most TCP replies are far shorter than the limit
		dst = slices.Grow(dst, limit)
	}
	start := len(dst)
	dst = appendHeaderAndQuestion(dst, message, q, rcode)
	switch {
	case truncate && rcode == rcodeSuccess:
		dst[start+2] |= flagTC
	case v == verdictStandardQuery && !truncate:
		dst = r.appendSections(dst, start, limit)
	case v == verdictServerID && !truncate:
		dst = r.appendServerID(dst, start)
	}
	if q.hasEDNS {
		dst = r.appendOPT(dst, start, rcode)
	}
	if v == verdictUnknownTSIGKey {
		dst = q.appendBadKeyTSIG(dst, start)
	}
	r.batchStats[firstRcodeCounter+rcode]++
	if q.questionEnd > headerSize {
		r.batchStats[firstTypeCounter+queryTypeGroup(q.qtype)]++
		if r.queryQueue != nil {
			r.logQuery(v, from, rcode, dst[start:])
		}
	}
	q.clearPrefetched()
	return dst
}

// appendSections appends the records of r.result, leaving space for the OPT record within limit.
func (r *Responder) appendSections(dst []byte, start, limit int) []byte {
	q, a := &r.query, &r.result
	capacity := limit
	if q.hasEDNS {
		capacity -= r.optLength()
	}
	dst = appendRecordSections(dst, start, a, capacity)
	if a.isMinimalANY {
		dst = appendHINFO(dst, start)
	}
	return dst
}

// chooseEDNSOptions selects the EDNS options of the reply.
func (r *Responder) chooseEDNSOptions(v queryVerdict, cookie cookieState, from *querySource) {
	q := &r.query
	r.options = ednsReplyOptions{nsid: q.wantsNSID && r.nsid != "", cookie: cookie != cookieNone}
	if !q.hasEDNS {
		return
	}
	// The keepalive option must be ignored over UDP (RFC 7828, section 3.2.1).
	r.options.keepalive = q.wantsKeepalive && from.tcp && r.shared != nil
	switch {
	case v == verdictStandardQuery && r.result.outcome == OutcomeRefused:
		r.options.extendedError = edeNotAuthoritative
	case v == verdictStandardQuery && r.result.outcome == OutcomeStale:
		r.options.extendedError = edeNotReady
	case v == verdictRefused || v == verdictNotImplemented:
		r.options.extendedError = edeNotSupported
	}
}

// applyRateLimit counts a reply and reports whether it exceeds a rate limit. TCP is exempt, because
// its addresses cannot be forged and connections have their own limits.
func (r *Responder) applyRateLimit(v queryVerdict, from *querySource) bool {
	if from.tcp || from.addressLen == 0 || r.shared == nil || r.shared.limiter == nil {
		return false
	}
	class, key := rateClassError, uint64(0)
	if v == verdictStandardQuery && r.canTruncate(v) {
		class, key = rateClassAnswer, r.result.rateLimitKey
		if r.result.outcome == OutcomeNXDomain {
			class = rateClassNXDomain
		}
	}
	switch r.shared.limiter.countReply(from, r.uptime, class, key) {
	case withinLimit:
		return false
	case overTotalRateLimit:
		r.batchStats[firstRateLimitCounter+int(numRateLimitClasses)]++
	default:
		r.batchStats[firstRateLimitCounter+int(class)]++
	}
	return true
}

// canTruncate reports whether the reply has records that a rate limit could remove. An error reply
// has none, so setting TC would only cause a useless retry over TCP.
func (r *Responder) canTruncate(v queryVerdict) bool {
	isError := r.result.outcome == OutcomeRefused || r.result.outcome == OutcomeStale
	return v == verdictServerID || (v == verdictStandardQuery && !isError)
}

// rateLimitedRcode returns the RCODE for a rate-limited answer. It is usually NOERROR, and the
// caller sets TC. A client with an invalid server cookie instead gets BADCOOKIE and a new cookie to
// retry with (RFC 7873, section 5.2.3), provided that the reply is no longer than the query.
func (r *Responder) rateLimitedRcode(cookie cookieState, message []byte) int {
	if cookie != cookieInvalid || r.query.questionEnd+optSize+optionHeaderSize+fullCookieSize > len(message) {
		return rcodeSuccess
	}
	r.options.cookie = true
	return rcodeBadCookie
}

// rcode returns the response code for a verdict that needs no lookup.
func (v queryVerdict) rcode() int {
	switch v {
	case verdictMalformed:
		return rcodeFormErr
	case verdictNotImplemented:
		return rcodeNotImp
	case verdictRefused:
		return rcodeRefused
	case verdictBadVersion:
		return rcodeBadVers
	case verdictUnknownTSIGKey:
		return rcodeNotAuth
	}
	return rcodeSuccess
}

// maxReplySize returns the maximum size of the reply to q in bytes.
func (q *parsedQuery) maxReplySize(tcp bool) int {
	switch {
	case tcp:
		return MaxTCPSize
	case q.hasEDNS:
		return min(int(q.udpSize), MaxUDPSize)
	}
	return MinUDPSize
}

// appendHeaderAndQuestion appends the reply header and, if one was parsed, the question exactly as
// it was received. It copies only OPCODE and RD from the query: an authoritative server does not
// set RA, AD or CD (RFC 4035, section 3.1.6), and Z is reserved.
func appendHeaderAndQuestion(dst, message []byte, q *parsedQuery, rcode int) []byte {
	flags := 0x80 | q.opcode<<3
	if q.recursionDesired {
		flags |= 0x01
	}
	questions := byte(0)
	if q.questionEnd > headerSize {
		questions = 1
	}
	dst = append(dst, message[0], message[1], flags, byte(rcode&0x0f), 0, questions, 0, 0, 0, 0, 0, 0)
	return append(dst, message[headerSize:q.questionEnd]...)
}

// optLength returns the length of the record that appendOPT appends.
func (r *Responder) optLength() int {
	length, o := optSize, &r.options
	if o.nsid {
		length += optionHeaderSize + len(r.nsid)
	}
	if o.cookie {
		length += optionHeaderSize + fullCookieSize
	}
	if o.keepalive {
		length += optionHeaderSize + 2
	}
	if o.extendedError != edeNone {
		length += optionHeaderSize + 2
	}
	return length
}

// appendOPT appends an OPT record (RFC 6891, section 6.1) with version 0, the query's DO flag and
// the options in r.options.
func (r *Responder) appendOPT(dst []byte, start, rcode int) []byte {
	var do byte
	if r.query.dnssecOK {
		do = ednsFlagDO
	}
	length, o := r.optLength()-optSize, &r.options
	dst = append(dst, 0, 0, byte(typeOPT), MaxUDPSize>>8, MaxUDPSize&0xff, byte(rcode>>4), 0, do, 0)
	dst = binary.BigEndian.AppendUint16(dst, uint16(length))
	if o.nsid {
		dst = append(dst, 0, optionNSID, 0, byte(len(r.nsid)))
		dst = append(dst, r.nsid...)
	}
	if o.cookie {
		dst = append(dst, 0, optionCookie, 0, fullCookieSize)
		dst = append(dst, r.replyCookie[:]...)
	}
	if o.keepalive {
		dst = append(dst, 0, optionKeepalive, 0, 2, byte(r.shared.keepaliveTimeout>>8), byte(r.shared.keepaliveTimeout))
	}
	if o.extendedError != edeNone {
		dst = append(dst, 0, optionExtendedError, 0, 2, byte(o.extendedError>>8), byte(o.extendedError))
	}
	incrementSectionCount(dst[start:], offsetARCount)
	return dst
}

// appendBadKeyTSIG appends the unsigned TSIG record of a BADKEY reply, which repeats that of the
// query without its MAC (RFC 8945, section 5.3.2). It must be the last record.
func (q *parsedQuery) appendBadKeyTSIG(dst []byte, start int) []byte {
	const fixedSize = 16 // time, fudge, MAC size, original ID, error and other length
	s := &q.tsig
	if s.keyName == nil {
		return dst
	}
	length := len(s.algorithm) + fixedSize
	dst = append(dst, s.keyName...)
	dst = append(dst, 0, byte(typeTSIG), 0, classANY, 0, 0, 0, 0, byte(length>>8), byte(length))
	dst = append(dst, s.algorithm...)
	dst = append(dst, s.timeAndFudge...)
	dst = append(dst, 0, 0)
	dst = append(dst, s.originalID...)
	dst = append(dst, 0, tsigBadKey, 0, 0)
	incrementSectionCount(dst[start:], offsetARCount)
	return dst
}

// appendServerID appends the TXT record that answers a query for id.server. It always fits into
// [MinUDPSize], even together with the NSID option.
func (r *Responder) appendServerID(dst []byte, start int) []byte {
	length := byte(len(r.nsid))
	dst = append(dst, 0xc0, headerSize, 0, byte(dnsdata.TypeTXT), 0, classCH, 0, 0, 0, 0, 0, length+1, length)
	dst = append(dst, r.nsid...)
	dst[start+2] |= flagAA
	incrementSectionCount(dst[start:], offsetANCount)
	return dst
}

// appendHINFO appends the synthesized HINFO record that answers an ANY query (RFC 8482, section
// 4.2).
func appendHINFO(dst []byte, start int) []byte {
	const data = "\x07RFC8482\x00"
	dst = append(appendRecordHeader(dst, questionNamePointer, typeHINFO, ttlHINFO, len(data)), data...)
	incrementSectionCount(dst[start:], offsetANCount)
	return dst
}

const typeHINFO dnsdata.Type = 13

const ttlHINFO = 3600

// Offsets of the record counts in the message header.
const (
	offsetANCount = 6
	offsetARCount = 10
)

func incrementSectionCount(message []byte, off int) {
	binary.BigEndian.PutUint16(message[off:], binary.BigEndian.Uint16(message[off:])+1)
}

// A querySource is the client address and transport of a query. Cookies are bound to the address,
// and rate limits apply to its prefix.
type querySource struct {
	address    [16]byte
	addressLen int  // 4 or 16 bytes, or 0 if the address is unknown
	tcp        bool // the address cannot be forged, and UDP size limits do not apply
}

// All addresses within a prefix of these lengths count as one client. They are the usual
// allocations of one IPv4 network and one IPv6 site (RFC 6177).
const (
	ipv4PrefixBits = 24
	ipv6PrefixBits = 56
)

func newQuerySource(a netip.Addr, tcp bool) querySource {
	s := querySource{tcp: tcp}
	a = a.Unmap()
	if a.Is4() {
		ipv4 := a.As4()
		s.addressLen = copy(s.address[:], ipv4[:])
	} else if a.Is6() {
		s.address = a.As16()
		s.addressLen = len(s.address)
	}
	return s
}

func (s *querySource) addr() netip.Addr {
	if s.addressLen == 4 {
		return netip.AddrFrom4([4]byte(s.address[:4]))
	}
	return netip.AddrFrom16(s.address)
}

// prefixKey returns a number that identifies the client's prefix. IPv4 and IPv6 prefixes never have
// the same key.
func (s *querySource) prefixKey() uint64 {
	if s.addressLen == 4 {
		return uint64(binary.BigEndian.Uint32(s.address[:])) >> (32 - ipv4PrefixBits)
	}
	return binary.BigEndian.Uint64(s.address[:])>>(64-ipv6PrefixBits) | 1<<63
}
