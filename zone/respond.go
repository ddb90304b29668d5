package zone

import (
	"encoding/binary"
	"slices"
	"sync/atomic"
	"time"
)

// Responder answers messages from a tree. Each worker has its own: it holds the
// buffers of the query at hand and is not safe for concurrent use.
type Responder struct {
	index       *Index
	nsid        string
	query       parsedQuery
	result      lookupResult
	keyQueries  *keyQueryShard // nil: queries for keys are not counted
	counts      batchCounts    // taken by the worker that owns the responder
	tsigHandler TSIGHandler    // nil: we share no key with anyone

	// What begin reads once for a batch.
	shared   *responderShared // nil: nothing is limited, cookies are not looked at
	secrets  *CookieSecrets
	uptime   int64  // nanoseconds since the server started
	unixTime uint32 // seconds since 1970

	// Of the query at hand.
	options replyOptions
	cookie  [cookieSize]byte // where options has optionsCookie
	// transfer is the reply in place of what reply appended, which is nothing; the caller takes it.
	transfer TransferFunc

	prefetched prefetchBatch // of the batch at hand
}

// guard is what the responders of a server share.
type responderShared struct {
	secrets          atomic.Pointer[CookieSecrets]
	limiter          *rateLimiter // nil: nothing is limited
	startTime        time.Time
	keepaliveTimeout uint16 // how long an idle connection lasts, in tenths of a second
}

// replyOptions are the EDNS options of a reply.
type replyOptions struct {
	nsid, cookie, keepalive bool
	extended                extendedError // noExtended: none
}

// extendedError says more of a reply than its RCODE (RFC 8914 section 4). We
// send it without text: the codes say all there is to say.
type extendedError uint16

const (
	edeNone extendedError = 0 // "Other Error", which we never send
	// notReady is for a node that listens before it has anything to answer from.
	// Ours does not listen then.
	edeNotReady         extendedError = 14
	edeNotAuthoritative extendedError = 20
	edeNotSupported     extendedError = 21
)

// NewResponder makes a responder; nsid may be empty, and is cut at MaxNSID.
func NewResponder(idx *Index, nsid string) *Responder { return newResponder(idx, nsid, nil) }

func newResponder(idx *Index, nsid string, shared *responderShared) *Responder {
	return &Responder{index: idx, nsid: nsid[:min(len(nsid), MaxNSIDLength)], shared: shared}
}

// begin reads what holds for a batch of messages.
func (r *Responder) beginBatch(now time.Time) {
	if r.shared == nil {
		return
	}
	r.secrets = r.shared.secrets.Load()
	r.uptime, r.unixTime = int64(now.Sub(r.shared.startTime)), uint32(now.Unix())
}

// Sizes of messages in octets.
const (
	MaxUDPSize = 1232 // what we send at most over UDP, and offer in EDNS (DNS flag day 2020)
	MinUDPSize = 512  // without EDNS (RFC 1035 section 2.3.4)
	MaxTCPSize = 65535

	// MaxNSID is the longest server identifier: with it an error about the
	// longest name still fits in MinUDP.
	MaxNSIDLength = 128
)

// Response codes (RFC 6895 section 2.3). The upper bits of those past 15 are in
// the OPT record.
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

	tsigBadKey = 17 // RFC 8945 section 3; not an RCODE of the header
)

// Reply appends the reply to a message to dst, and returns dst. If there is no reply, dst
// stays as it was. Reply allocates nothing if dst has room for MaxUDP more octets, or
// MaxTCP over TCP.
//
// An error reply exceeds the query's length only by our EDNS options. Past a rate limit, a
// reply is never longer than the query.
func (r *Responder) Reply(dst, message []byte, tcp bool) []byte {
	return r.reply(dst, message, &querySource{tcp: tcp})
}

// reply is Reply to a source.
func (r *Responder) reply(dst, message []byte, from *querySource) []byte {
	q := &r.query
	v := q.parse(message)
	if v == verdictDrop {
		q.clearPrefetched()
		r.counts[counterDropped]++
		return dst
	}
	cookie := r.secrets.verify(&r.cookie, q.cookie, from, r.unixTime)
	if v == verdictCookieOnly && cookie == cookieNone {
		v = verdictMalformed // as a server without cookies has it
	}
	rcode := v.rcode()
	if v == verdictStandardQuery {
		r.index.lookup(q, &r.result)
		if r.result.countedKeyHash != 0 && r.keyQueries != nil {
			r.keyQueries.increment(r.result.countedKeyHash)
		}
		rcode = int(r.result.rcode)
	} else if r.tsigHandler != nil {
		if out, ok := r.dispatchTSIG(v, dst, message, from); ok {
			return out
		}
	}
	r.chooseOptions(v, cookie, from)
	truncate := false
	switch {
	case cookie != cookieValid && r.applyRateLimit(v, from):
		r.options = replyOptions{}
		if truncate = r.canTruncate(v); truncate {
			rcode = r.rateLimitedRcode(cookie, message)
		}
	case v == verdictCookieOnly && cookie == cookieInvalid:
		rcode = rcodeBadCookie // RFC 7873 section 5.4
	}

	limit := q.maxReplySize(from.tcp)
	if !from.tcp { // over TCP most replies are far shorter than the limit
		dst = slices.Grow(dst, limit)
	}
	start := len(dst)
	dst = appendHeaderAndQuestion(dst, message, q, rcode)
	switch {
	case truncate && rcode == rcodeSuccess:
		dst[start+2] |= flagTC
	case v == verdictStandardQuery && !truncate:
		dst = r.appendSections(dst, start, limit)
	}
	if q.hasEDNS {
		dst = r.appendOPT(dst, start, rcode)
	}
	if v == verdictUnknownTSIGKey {
		dst = q.appendBadKeyTSIG(dst, start)
	}
	r.counts[counterRcodes+rcode]++
	if q.questionEnd > headerSize {
		r.counts[counterTypes+typeGroup(q.qtype)]++
	}
	q.clearPrefetched()
	return dst
}

// appendSections appends the sections of the answer that was looked up.
func (r *Responder) appendSections(dst []byte, start, limit int) []byte {
	q, a := &r.query, &r.result
	capacity := limit
	if q.hasEDNS {
		capacity -= r.optLength()
	}
	dst = appendAnswer(dst, start, q, a, capacity)
	if a.isMinimalANY {
		dst = appendHINFO(dst, start)
	}
	return dst
}

// choose decides which EDNS options the reply has.
func (r *Responder) chooseOptions(v queryVerdict, cookie cookieState, from *querySource) {
	q := &r.query
	r.options = replyOptions{nsid: q.wantsNSID && r.nsid != "", cookie: cookie != cookieNone}
	if !q.hasEDNS {
		return
	}
	// Over UDP the option means nothing (RFC 7828 section 3.2.1).
	r.options.keepalive = q.wantsKeepalive && from.tcp && r.shared != nil
	switch {
	case v == verdictStandardQuery && r.result.outcome == OutcomeRefused:
		r.options.extended = edeNotAuthoritative
	case v == verdictRefused || v == verdictNotImplemented:
		r.options.extended = edeNotSupported
	}
}

// limited counts a reply and says whether it is past a limit. TCP is not counted:
// its addresses are not forged, and its connections have limits of their own.
func (r *Responder) applyRateLimit(v queryVerdict, from *querySource) bool {
	if from.tcp || from.length == 0 || r.shared == nil || r.shared.limiter == nil {
		return false
	}
	class, key := classError, uint64(0)
	if r.canTruncate(v) {
		class, key = classAnswer, r.result.rateLimitKey
		if r.result.outcome == OutcomeNXDomain {
			class = classNXDomain
		}
	}
	switch r.shared.limiter.countReply(from, r.uptime, class, key) {
	case withinLimit:
		return false
	case overTotalLimit:
		r.counts[counterRateLimited+int(numLimitClasses)]++
	default:
		r.counts[counterRateLimited+int(class)]++
	}
	return true
}

// cuttable says whether the reply has anything that a limit may cut off. An error has
// nothing but its options: TC would only make its sender ask again over TCP.
func (r *Responder) canTruncate(v queryVerdict) bool {
	return v == verdictStandardQuery && r.result.outcome != OutcomeRefused
}

// cutRcode is the response code of an answer past its limit: NOERROR, with TC; or
// BADCOOKIE to a client whose cookie is not ours any more (RFC 7873 section 5.2.3),
// which makes it ask again with the cookie of the reply. A client that has no
// server's half yet gets none: the reply would be longer than the query.
func (r *Responder) rateLimitedRcode(cookie cookieState, message []byte) int {
	if cookie != cookieInvalid || r.query.questionEnd+optSize+optionHeaderSize+cookieSize > len(message) {
		return rcodeSuccess
	}
	r.options.cookie = true
	return rcodeBadCookie
}

// rcode is the response code of a verdict that is the whole reply.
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

// limit is how long the reply may be in octets.
func (q *parsedQuery) maxReplySize(tcp bool) int {
	switch {
	case tcp:
		return MaxTCPSize
	case q.hasEDNS:
		return min(int(q.udpSize), MaxUDPSize)
	}
	return MinUDPSize
}

// appendHead appends the header and, where one was understood, the question as
// it was asked. Of the flags only OPCODE and RD are repeated: RA, AD and CD are
// not for an authority to set (RFC 4035 section 3.1.6), Z is reserved.
func appendHeaderAndQuestion(dst, message []byte, q *parsedQuery, rcode int) []byte {
	flags := 0x80 | q.opcode<<3
	if q.rd {
		flags |= 0x01
	}
	questions := byte(0)
	if q.questionEnd > headerSize {
		questions = 1
	}
	dst = append(dst, message[0], message[1], flags, byte(rcode&0x0f), 0, questions, 0, 0, 0, 0, 0, 0)
	return append(dst, message[headerSize:q.questionEnd]...)
}

// optLength is the length of what appendOPT appends.
func (r *Responder) optLength() int {
	length, o := optSize, &r.options
	if o.nsid {
		length += optionHeaderSize + len(r.nsid)
	}
	if o.cookie {
		length += optionHeaderSize + cookieSize
	}
	if o.keepalive {
		length += optionHeaderSize + 2
	}
	if o.extended != edeNone {
		length += optionHeaderSize + 2
	}
	return length
}

// appendOPT appends our OPT record (RFC 6891 section 6.1): version 0, DO
// repeated, other flags clear, and the options chosen.
func (r *Responder) appendOPT(dst []byte, start, rcode int) []byte {
	var do byte
	if r.query.dnssecOK {
		do = ednsFlagDO
	}
	length, o := r.optLength()-optSize, &r.options
	dst = append(dst, 0, 0, byte(typeOPT), MaxUDPSize>>8, MaxUDPSize&0xff, byte(rcode>>4), 0, do, 0, byte(length>>8), byte(length))
	if o.nsid {
		dst = append(dst, 0, optionNSID, 0, byte(len(r.nsid)))
		dst = append(dst, r.nsid...)
	}
	if o.cookie {
		dst = append(dst, 0, optionCookie, 0, cookieSize)
		dst = append(dst, r.cookie[:]...)
	}
	if o.keepalive {
		dst = append(dst, 0, optionKeepalive, 0, 2, byte(r.shared.keepaliveTimeout>>8), byte(r.shared.keepaliveTimeout))
	}
	if o.extended != edeNone {
		dst = append(dst, 0, optionExtendedError, 0, 2, byte(o.extended>>8), byte(o.extended))
	}
	incrementCount(dst[start:], offsetARCount)
	return dst
}

// appendUnknownKey appends the TSIG record of an unsigned refusal: that of the
// query without its MAC, saying BADKEY (RFC 8945 section 5.3.2). It stands last.
func (q *parsedQuery) appendBadKeyTSIG(dst []byte, start int) []byte {
	const fixedSize = 16 // time, fudge, MAC size, original id, error, other length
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
	incrementCount(dst[start:], offsetARCount)
	return dst
}

// appendHINFO appends the one record that says that ANY is not answered in full
// (RFC 8482 section 4.2).
func appendHINFO(dst []byte, start int) []byte {
	dst = append(dst, 0xc0, headerSize, 0, byte(typeHINFO), 0, classIN, 0, 0, ttlHINFO>>8, ttlHINFO&0xff, 0, 9)
	dst = append(dst, "\x07RFC8482\x00"...)
	incrementCount(dst[start:], offsetANCount)
	return dst
}

const typeHINFO Type = 13

const ttlHINFO = 3600

// Offsets of counts in a header.
const (
	offsetANCount = 6
	offsetARCount = 10
)

func incrementCount(message []byte, off int) {
	binary.BigEndian.PutUint16(message[off:], binary.BigEndian.Uint16(message[off:])+1)
}
