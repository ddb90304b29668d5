package zone

import (
	"bytes"
	"encoding/binary"

	"authd/zone/dnsdata"
)

// A parsedQuery holds the fields of a DNS query that the server uses. Its slices alias the message.
type parsedQuery struct {
	opcode           uint8
	recursionDesired bool // copied to the reply (RFC 1035, section 4.1.1)

	prefetchedName *hashedName // the name as parsed by Responder.Prefetch, or nil; parse does not reset it
	qname          []byte      // in wire format, in its original case
	qtype          dnsdata.Type
	class          uint16
	questionEnd    int // offset after the question, or headerSize if none was parsed

	hasEDNS        bool
	ednsVersion    uint8
	dnssecOK       bool
	udpSize        uint16 // the requestor's UDP payload size, at least 512
	wantsNSID      bool   // the NSID option is present (RFC 5001)
	wantsKeepalive bool   // the edns-tcp-keepalive option is present (RFC 7828)
	cookie         []byte // data of the first COOKIE option (RFC 7873), or nil

	tsig tsigFields // zero if the message is unsigned
}

// tsigFields holds the fields of a TSIG record (RFC 8945, section 4.2) that a BADKEY reply repeats.
type tsigFields struct {
	keyName      []byte // nil if the name was compressed; the reply then has no TSIG record
	algorithm    []byte
	timeAndFudge []byte // 8 bytes
	originalID   []byte // 2 bytes
}

// A queryVerdict is the decision on how to handle a message, made before any lookup.
type queryVerdict uint8

const (
	verdictStandardQuery  queryVerdict = iota // a single question to look up in the index
	verdictDrop                               // send no reply
	verdictMalformed                          // FORMERR
	verdictNotImplemented                     // NOTIMP
	verdictRefused                            // REFUSED
	verdictBadVersion                         // BADVERS: the EDNS version is not 0
	verdictUnknownTSIGKey                     // NOTAUTH with BADKEY, unless the TSIGHandler has the key
	verdictCookieOnly                         // NOERROR: a COOKIE option without a question (RFC 7873, section 5.4)
	verdictServerID                           // NOERROR: CH TXT id.server (RFC 4892)
)

const (
	headerSize          = 12
	recordFixedSize     = 10 // bytes between a record's owner name and its data
	optSize             = 1 + recordFixedSize
	classIN             = 1
	classCH             = 3
	classANY            = 255
	optionNSID          = 3
	optionKeepalive     = 11 // edns-tcp-keepalive (RFC 7828)
	optionExtendedError = 15 // extended DNS error (RFC 8914)
	opcodeQuery         = 0
	ednsFlagDO          = 0x80 // in the third byte of the OPT record's TTL (RFC 6891, section 6.1.3)
	optionHeaderSize    = 4

	// maxQueryAdditionalRecords limits the additional records in a query to an OPT record and a
	// signature. Queries with more are rejected by their count alone, so that no packet can force a
	// long scan.
	maxQueryAdditionalRecords = 2

	// maxEntriesScannedForOPT limits the questions and records that findOPT examines. No message of
	// [MaxUDPSize] bytes has more records.
	maxEntriesScannedForOPT = 128

	// serverIDName is id.server in wire format.
	serverIDName = "\x02id\x06server\x00"
)

// Query types and meta-types, which never appear in a zone (RFC 6895, section 3.1).
const (
	typeOPT  dnsdata.Type = 41
	typeTSIG dnsdata.Type = 250
	typeIXFR dnsdata.Type = 251
	typeAXFR dnsdata.Type = 252

	// firstMetaType is the start of the range that RFC 6895 reserves for query types and
	// meta-types.
	firstMetaType dnsdata.Type = 128
)

// parse parses message into q and decides how to handle it. It accepts any input, and never follows
// compression pointers, so its work is linear in the length of the message. Bytes after the last
// record make a message malformed.
func (q *parsedQuery) parse(message []byte) queryVerdict {
	q.opcode = 0
	q.recursionDesired = false
	q.qname = nil
	q.qtype = 0
	q.class = 0
	q.questionEnd = headerSize
	q.hasEDNS = false
	q.ednsVersion = 0
	q.dnssecOK = false
	q.udpSize = MinUDPSize
	q.wantsNSID = false
	q.wantsKeepalive, q.cookie = false, nil
	q.tsig = tsigFields{}

	if len(message) < headerSize || message[2]&0x80 != 0 {
		return verdictDrop // too short to answer, or a response, where replying could start a loop
	}
	q.opcode = message[2] >> 3 & 0x0f
	q.recursionDesired = message[2]&0x01 != 0
	if q.opcode != opcodeQuery {
		q.findOPT(message)
		return verdictNotImplemented
	}
	questions := binary.BigEndian.Uint16(message[4:])
	if questions > 1 {
		return verdictMalformed
	}
	if questions == 1 && !q.parseQuestion(message) {
		return verdictMalformed
	}
	answers := binary.BigEndian.Uint16(message[6:])
	authority := binary.BigEndian.Uint16(message[8:])
	additional := binary.BigEndian.Uint16(message[10:])
	if answers != 0 || additional > maxQueryAdditionalRecords {
		return verdictMalformed
	}
	// Only an IXFR query may have an authority record: the SOA of the client's version (RFC 1995,
	// section 3).
	if authority > 1 || (authority == 1 && q.qtype != typeIXFR) {
		return verdictMalformed
	}
	if !q.parseRecords(message, int(authority), int(additional)) {
		return verdictMalformed
	}
	return q.classify(questions == 0)
}

// findOPT parses only the OPT record of a message with an unsupported opcode, such as NOTIFY or
// UPDATE. A reply without one would imply that the server lacks EDNS (RFC 6891, section 7).
func (q *parsedQuery) findOPT(message []byte) {
	count := func(off int) int { return bigEndian16(message[off:]) }
	questions := count(4)
	firstAdditional := questions + count(6) + count(8)
	rest := message[headerSize:]
	for i := range min(firstAdditional+count(10), maxEntriesScannedForOPT) {
		owner, _ := ownerNameLength(rest)
		end := owner + recordFixedSize
		if i < questions {
			end = owner + 4
		} else if end <= len(rest) {
			end += bigEndian16(rest[end-2:])
		}
		if owner == 0 || end > len(rest) {
			return
		}
		if i >= firstAdditional && dnsdata.Type(binary.BigEndian.Uint16(rest[owner:])) == typeOPT {
			q.hasEDNS = true
			q.parseOPT(rest[owner:end]) // the reply is NOTIMP even if an option is malformed
			return
		}
		rest = rest[end:]
	}
}

// classify returns the verdict for a syntactically valid query.
func (q *parsedQuery) classify(noQuestion bool) queryVerdict {
	switch {
	case noQuestion && q.tsig.timeAndFudge != nil:
		return verdictMalformed
	case q.tsig.timeAndFudge != nil:
		return verdictUnknownTSIGKey // RFC 8945, section 5.2.1
	case q.ednsVersion != 0:
		return verdictBadVersion // RFC 6891, section 6.1.3
	case noQuestion && q.cookie == nil:
		return verdictMalformed
	case noQuestion:
		return verdictCookieOnly
	case q.class == classCH && q.qtype == dnsdata.TypeTXT && bytes.EqualFold(q.qname, []byte(serverIDName)):
		return verdictServerID
	case q.class != classIN:
		return verdictRefused
	case q.qtype == typeOPT:
		return verdictMalformed // OPT is a pseudo-record that no zone holds (RFC 6891, section 6.1.1)
	case q.qtype < firstMetaType || q.qtype >= dnsdata.TypeANY:
		return verdictStandardQuery
	case q.qtype == typeAXFR || q.qtype == typeIXFR:
		return verdictRefused // refused by policy rather than unimplemented (RFC 5936, section 2.2.1)
	case q.qtype == firstMetaType || q.qtype == typeTSIG:
		return verdictMalformed // NXNAME (RFC 9824, section 3.5) and TSIG cannot be queried
	}
	return verdictNotImplemented // includes unassigned meta-types (RFC 8906, section 3.1.2)
}

// parseQuestion parses the question section and reports whether it is valid. On success it sets
// q.questionEnd.
func (q *parsedQuery) parseQuestion(message []byte) bool {
	length := 0
	if q.prefetchedName != nil {
		length = q.prefetchedName.length
	} else {
		length = dnsdata.NameLength(message[headerSize:])
	}
	end := headerSize + length + 4
	if length == 0 || end > len(message) {
		return false
	}
	q.qname = message[headerSize : headerSize+length]
	q.qtype = dnsdata.Type(binary.BigEndian.Uint16(message[end-4:]))
	q.class = binary.BigEndian.Uint16(message[end-2:])
	q.questionEnd = end
	return true
}

// parseRecords parses the authority and additional sections, and reports whether they are valid and
// end exactly at the end of the message.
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
		off = data + bigEndian16(message[data-2:])
		t := dnsdata.Type(binary.BigEndian.Uint16(message[fixed:]))
		isLast := i == authority+additional-1
		ok := off <= len(message)
		switch {
		case t == typeOPT && i >= authority:
			// Set hasEDNS before validating the record, because the FORMERR for a bad OPT record
			// must include one (RFC 6891, section 7). The record's fixed fields are known to be
			// present, so that reply is no longer than the query.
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

// parseOPT parses an OPT record, starting at its type field (RFC 6891, section 6.1.2), and reports
// whether it is valid. It ignores unknown flags. It does not parse the options of other EDNS
// versions, which are answered with BADVERS (section 6.1.3).
func (q *parsedQuery) parseOPT(record []byte) bool {
	q.udpSize = max(MinUDPSize, binary.BigEndian.Uint16(record[2:]))
	q.ednsVersion = record[5]
	q.dnssecOK = record[6]&ednsFlagDO != 0
	return q.ednsVersion != 0 || q.parseOptions(record[recordFixedSize:])
}

// parseOptions parses the options of an OPT record and reports whether they are valid. It
// ignores unknown options, all cookies but the first (RFC 7873, section 5.2), and the data of a
// keepalive option, which clients must leave empty (RFC 7828, section 3.2.1).
func (q *parsedQuery) parseOptions(options []byte) bool {
	for len(options) > 0 {
		if len(options) < optionHeaderSize {
			return false
		}
		next := optionHeaderSize + bigEndian16(options[2:])
		if next > len(options) {
			return false
		}
		switch binary.BigEndian.Uint16(options) {
		case optionNSID:
			q.wantsNSID = true
		case optionKeepalive:
			q.wantsKeepalive = true
		case optionCookie:
			if q.cookie != nil {
				break
			}
			if !isValidCookieLength(next - optionHeaderSize) {
				return false // leave q.cookie unset, because a reply needs a complete client cookie
			}
			q.cookie = options[optionHeaderSize:next]
		}
		options = options[next:]
	}
	return true
}

// parseTSIG parses a TSIG record, starting at its type field (RFC 8945, section 4.2), and reports
// whether it is well formed.
func (q *parsedQuery) parseTSIG(key, record []byte) bool {
	const timeAndFudgeSize, macSize, tailSize = 8, 2, 6 // the tail is the original ID, error and other length
	if binary.BigEndian.Uint16(record[2:]) != classANY || binary.BigEndian.Uint32(record[4:]) != 0 {
		return false
	}
	data := record[recordFixedSize:]
	algorithm := dnsdata.NameLength(data)
	rest := data[algorithm:]
	if algorithm == 0 || len(rest) < timeAndFudgeSize+macSize+tailSize {
		return false
	}
	mac := bigEndian16(rest[timeAndFudgeSize:])
	after := rest[timeAndFudgeSize+macSize:]
	if len(after) < mac+tailSize {
		return false
	}
	after = after[mac:]
	if len(after) != tailSize+bigEndian16(after[4:]) {
		return false
	}
	q.tsig = tsigFields{
		keyName:      key,
		algorithm:    data[:algorithm],
		timeAndFudge: rest[:timeAndFudgeSize],
		originalID:   after[:2],
	}
	return true
}

// ownerNameLength is like NameLength, but allows the name to end in a compression pointer, which it
// does not follow. It also reports whether the name is uncompressed.
func ownerNameLength(b []byte) (length int, uncompressed bool) {
	for off := 0; off < len(b) && off < dnsdata.MaxNameLength; {
		label := int(b[off])
		switch {
		case label == 0:
			return off + 1, true
		case label >= 0xc0 && off+2 <= len(b):
			return off + 2, false
		case label > dnsdata.MaxLabelLength:
			return 0, false
		}
		off += 1 + label
	}
	return 0, false
}

// copyNameLowercase copies name to dst, converting ASCII letters to lower case. Length bytes are at
// most 63 and never look like letters, so it can process eight bytes at a time without regard to
// labels. If name has spare capacity, as it does within a message, the tail is processed in the
// same way.
func copyNameLowercase(dst *[256]byte, name []byte) {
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
		// The high bit of each byte is set in the first sum if it is at least 'A', and in the
		// second if it is above 'Z'.
		upper := (low + (0x80-'A')*ones) &^ (low + (0x80-'Z'-1)*ones) &^ x & high
		binary.LittleEndian.PutUint64(dst[i:], x|upper>>2)
	}
	for ; i < len(name); i++ {
		dst[i] = dnsdata.ToLowerASCII(name[i])
	}
}

func bigEndian16[T string | []byte](data T) int { return int(data[0])<<8 | int(data[1]) }
