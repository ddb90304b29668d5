package zone

import "encoding/binary"

// query is one question as a packet asked it, parsed by our own parser for the
// one shape that queries have. Slices alias the packet.
type parsedQuery struct {
	id     uint16
	opcode uint8
	rd     bool // echoed (RFC 1035 section 4.1.1)

	prefetched  *hashedName // of the question's name, where Prefetch took it apart; reset by the caller
	qname       []byte      // QNAME as asked, wire form, case kept
	qtype       Type
	class       uint16
	questionEnd int // offset of the octet behind the question; headerSize where none was understood

	hasEDNS        bool
	ednsVersion    uint8
	dnssecOK       bool
	udpSize        uint16 // requestor's UDP payload size, at least 512
	wantsNSID      bool   // the NSID option was there (RFC 5001)
	wantsKeepalive bool   // the option of RFC 7828 was there
	cookie         []byte // of the first COOKIE option (RFC 7873); nil without one

	tsig tsigFields // of a message that carries one
}

// signature is what the reply to a message signed with a key we do not know
// repeats of its TSIG record (RFC 8945 section 4.2).
type tsigFields struct {
	keyName      []byte // owner; nil where it was compressed, and then nothing is repeated
	algorithm    []byte
	timeAndFudge []byte // time signed and fudge: 8 octets
	originalID   []byte // original id: 2 octets
}

// verdict is what vetting a message decides before anything is looked up.
type queryVerdict uint8

const (
	verdictStandardQuery  queryVerdict = iota // one question that the tree answers
	verdictDrop                               // no reply at all
	verdictMalformed                          // FORMERR
	verdictNotImplemented                     // NOTIMP
	verdictRefused                            // REFUSED
	verdictBadVersion                         // BADVERS: an EDNS version that is not 0
	verdictUnknownTSIGKey                     // NOTAUTH with BADKEY: a TSIG, and we share no key with anyone
	verdictCookieOnly                         // no question, only a COOKIE: NOERROR (RFC 7873 section 5.4)
)

const (
	headerSize          = 12
	maxNameLength       = 255 // RFC 1035 section 2.3.4
	maxLabelLength      = 63
	recordFixedSize     = 10 // octets of a record between its owner and its data
	optSize             = 1 + recordFixedSize
	classIN             = 1
	classANY            = 255
	optionNSID          = 3
	optionKeepalive     = 11 // edns-tcp-keepalive (RFC 7828)
	optionExtendedError = 15 // extended error (RFC 8914)
	opcodeQuery         = 0
	ednsFlagDO          = 0x80 // of the third octet of the TTL (RFC 6891 section 6.1.3)
	optionHeaderSize    = 4

	// maxAdditional is how many additional records a query may bring: OPT and a
	// signature are all there is to bring. More is refused from the count alone,
	// so that no packet buys a long scan.
	maxQueryAdditional = 2
)

// Types that only ask or only carry (RFC 6895 section 3.1).
const (
	typeOPT  Type = 41
	typeTSIG Type = 250
	typeIXFR Type = 251
	typeAXFR Type = 252

	// firstMeta begins the types that RFC 6895 keeps for questions and
	// transport: no zone can hold one.
	firstMetaType Type = 128
)

// parse reads a message and decides what to do with it. It is total: any octets
// give a verdict, and it follows no compression pointer, so its work is bounded
// by the length of the message.
//
// Octets behind the last record make a message malformed: every octet of a
// message we answer was understood.
func (q *parsedQuery) parse(message []byte) queryVerdict {
	q.opcode, q.rd, q.qname, q.qtype, q.class, q.questionEnd = 0, false, nil, 0, 0, headerSize
	q.hasEDNS, q.ednsVersion, q.dnssecOK, q.udpSize, q.wantsNSID = false, 0, false, MinUDPSize, false
	q.wantsKeepalive, q.cookie = false, nil
	q.tsig = tsigFields{}

	if len(message) < headerSize || message[2]&0x80 != 0 {
		return verdictDrop // no id to repeat; or a response, which replies would loop with
	}
	q.id = binary.BigEndian.Uint16(message)
	q.opcode = message[2] >> 3 & 0x0f
	q.rd = message[2]&0x01 != 0
	if q.opcode != opcodeQuery {
		return verdictNotImplemented // NOTIFY, UPDATE and the rest, before any further parsing
	}
	questions := binary.BigEndian.Uint16(message[4:])
	if questions > 1 || questions == 1 && !q.parseQuestion(message) {
		return verdictMalformed
	}
	answers := binary.BigEndian.Uint16(message[6:])
	authority := binary.BigEndian.Uint16(message[8:])
	additional := binary.BigEndian.Uint16(message[10:])
	if answers != 0 || additional > maxQueryAdditional {
		return verdictMalformed
	}
	// An IXFR question brings the SOA it knows (RFC 1995 section 3), no other anything.
	if authority > 1 || authority == 1 && q.qtype != typeIXFR {
		return verdictMalformed
	}
	if !q.parseRecords(message, int(authority), int(additional)) {
		return verdictMalformed
	}
	return q.classify(questions == 0)
}

// vet judges a well-formed query by what it asks.
func (q *parsedQuery) classify(noQuestion bool) queryVerdict {
	switch {
	case noQuestion && q.tsig.timeAndFudge != nil:
		return verdictMalformed
	case q.tsig.timeAndFudge != nil:
		return verdictUnknownTSIGKey // RFC 8945 section 5.2.1
	case q.ednsVersion != 0:
		return verdictBadVersion // RFC 6891 section 6.1.3
	case noQuestion && q.cookie == nil:
		return verdictMalformed
	case noQuestion:
		return verdictCookieOnly
	case q.class != classIN:
		return verdictRefused
	case q.qtype == typeOPT:
		return verdictMalformed // a record of messages, not of zones: RFC 6891 section 6.1.1
	case q.qtype < firstMetaType || q.qtype >= TypeANY:
		return verdictStandardQuery
	case q.qtype == typeAXFR || q.qtype == typeIXFR:
		return verdictRefused // a policy, not ignorance: RFC 5936 section 2.2.1
	case q.qtype == firstMetaType || q.qtype == typeTSIG:
		return verdictMalformed // NXNAME (RFC 9824 section 3.5), and a record of messages
	}
	return verdictNotImplemented // also what is not assigned yet (RFC 8906 section 3.1.2)
}

// question reads the question. On success q.end is behind it.
func (q *parsedQuery) parseQuestion(message []byte) bool {
	length := 0
	if q.prefetched != nil {
		length = q.prefetched.length
	} else {
		length = nameLength(message[headerSize:])
	}
	end := headerSize + length + 4
	if length == 0 || end > len(message) {
		return false
	}
	q.qname = message[headerSize : headerSize+length]
	q.qtype = Type(binary.BigEndian.Uint16(message[end-4:]))
	q.class = binary.BigEndian.Uint16(message[end-2:])
	q.questionEnd = end
	return true
}

// records reads what follows the question, to the last octet.
func (q *parsedQuery) parseRecords(message []byte, authority, additional int) bool {
	off := q.questionEnd
	for i := range authority + additional {
		owner := off
		length, uncompressed := ownerNameLength(message[off:])
		fixed := off + length
		if length == 0 || fixed+recordFixedSize > len(message) {
			return false
		}
		data := fixed + recordFixedSize
		off = data + int(binary.BigEndian.Uint16(message[data-2:]))
		t := Type(binary.BigEndian.Uint16(message[fixed:]))
		isLast := i == authority+additional-1
		ok := off <= len(message)
		switch {
		case t == typeOPT && i >= authority:
			// Marked as seen before it is judged, and only with its whole head
			// there: the FORMERR to a bad OPT has one (RFC 6891 section 7) and is
			// no longer than the query.
			isDuplicate := q.hasEDNS
			q.hasEDNS = true
			ok = ok && !isDuplicate && length == 1 && q.parseOPT(message[fixed:off])
		case t == typeOPT:
			ok = false
		case t == typeTSIG && ok:
			var key []byte
			if uncompressed {
				key = message[owner:fixed]
			}
			ok = isLast && i >= authority && q.parseTSIG(key, message[fixed:off])
		}
		if !ok {
			return false
		}
	}
	return off == len(message)
}

// opt reads an OPT record from its type on (RFC 6891 section 6.1.2). Flags that we
// do not know are passed over. What another version has for options is not ours to
// judge: it is told that we do not know it (section 6.1.3).
func (q *parsedQuery) parseOPT(record []byte) bool {
	q.udpSize = max(MinUDPSize, binary.BigEndian.Uint16(record[2:]))
	q.ednsVersion = record[5]
	q.dnssecOK = record[6]&ednsFlagDO != 0
	return q.ednsVersion != 0 || q.parseOptions(record[recordFixedSize:])
}

// options reads the options of an OPT record. Those that we do not know are passed
// over; so are cookies after the first (RFC 7873 section 5.2), and what a keepalive
// option says (RFC 7828 section 3.2.1 has clients say nothing).
func (q *parsedQuery) parseOptions(parseOptions []byte) bool {
	for len(parseOptions) > 0 {
		if len(parseOptions) < optionHeaderSize {
			return false
		}
		next := optionHeaderSize + int(binary.BigEndian.Uint16(parseOptions[2:]))
		if next > len(parseOptions) {
			return false
		}
		switch binary.BigEndian.Uint16(parseOptions) {
		case optionNSID:
			q.wantsNSID = true
		case optionKeepalive:
			q.wantsKeepalive = true
		case optionCookie:
			if q.cookie != nil {
				break
			}
			if !isValidCookieLength(next - optionHeaderSize) {
				return false // and not kept: the reply repeats all of a client's half
			}
			q.cookie = parseOptions[optionHeaderSize:next]
		}
		parseOptions = parseOptions[next:]
	}
	return true
}

// signature reads a TSIG record from its type on (RFC 8945 section 4.2).
func (q *parsedQuery) parseTSIG(key, record []byte) bool {
	const timeAndFudgeSize, macSize, tailSize = 8, 2, 6 // tail: original id, error, other length
	if binary.BigEndian.Uint16(record[2:]) != classANY || binary.BigEndian.Uint32(record[4:]) != 0 {
		return false
	}
	data := record[recordFixedSize:]
	algorithm := nameLength(data)
	rest := data[algorithm:]
	if algorithm == 0 || len(rest) < timeAndFudgeSize+macSize+tailSize {
		return false
	}
	mac := int(binary.BigEndian.Uint16(rest[timeAndFudgeSize:]))
	after := rest[timeAndFudgeSize+macSize:]
	if len(after) < mac+tailSize {
		return false
	}
	after = after[mac:]
	if len(after) != tailSize+int(binary.BigEndian.Uint16(after[4:])) {
		return false
	}
	q.tsig = tsigFields{keyName: key, algorithm: data[:algorithm], timeAndFudge: rest[:timeAndFudgeSize], originalID: after[:2]}
	return true
}

// nameLength is the length of the uncompressed name at the beginning of b, root
// label included; 0 where there is none: cut off, too long, a compression
// pointer or one of the reserved label types. A pointer in the first name of a
// message has nowhere legal to point (RFC 1035 section 4.1.4: a prior occurrence).
func nameLength(b []byte) int {
	for off := 0; off < len(b) && off < maxNameLength; {
		label := int(b[off])
		if label == 0 {
			return off + 1
		}
		if label > maxLabelLength {
			return 0
		}
		off += 1 + label
	}
	return 0
}

// ownerLength is nameLength for a name that may end in a compression pointer,
// which is passed over, not followed; plain says that there was none.
func ownerNameLength(b []byte) (length int, uncompressed bool) {
	for off := 0; off < len(b) && off < maxNameLength; {
		label := int(b[off])
		switch {
		case label == 0:
			return off + 1, true
		case label >= 0xc0 && off+2 <= len(b):
			return off + 2, false
		case label > maxLabelLength:
			return 0, false
		}
		off += 1 + label
	}
	return 0, false
}

// fold writes name to dst with A to Z in lower case. Length octets are at most
// 63 and so never letters, which lets eight octets go at a time whatever they are.
// Where there is more behind the name, as in a message, the last eight go so too.
func foldName(dst *[256]byte, name []byte) {
	const (
		ones = 0x0101010101010101
		high = 0x80 * ones
	)
	if rounded := (len(name) + 7) &^ 7; rounded <= min(cap(name), len(dst)) {
		name = name[:rounded]
	}
	i := 0
	for ; i+8 <= len(name); i += 8 {
		x := binary.LittleEndian.Uint64(name[i:])
		low := x &^ high
		// The high bit of an octet of each sum says "at least A" and "past Z".
		upper := (low + (0x80-'A')*ones) &^ (low + (0x80-'Z'-1)*ones) &^ x & high
		binary.LittleEndian.PutUint64(dst[i:], x|upper>>2)
	}
	for ; i < len(name); i++ {
		c := name[i]
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		dst[i] = c
	}
}
