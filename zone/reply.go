package zone

import "encoding/binary"

// Records are stored without compression pointers, because where a name stands in a message
// depends on the question. So a reply copies them, and only the SOA is written anew.

// appendAnswer appends the sections of an answer to dst, where header and
// question of the message that starts at offset start are already written, and
// sets AA, TC, RCODE and the four counts in its header, OPCODE, QR, RD and the
// rest being the caller's. The message never gets longer than limit octets: the
// caller leaves room for its OPT record and counts it in ARCOUNT himself
// afterwards. What does not fit is cut down to header and question with TC;
// additional records are dropped before that, without TC, other than glue
// (RFC 9471 section 3.1). With room in dst it does not allocate.
func appendAnswer(dst []byte, start int, q *parsedQuery, res *lookupResult, limit int) []byte {
	var w replyWriter
	w.out, w.start, w.limit, w.res = dst, start, start+limit, res
	questionEnd := len(dst)
	var counts [3]uint16 // answer, authority, additional
	fits := true
	for i := 0; i < res.numRefs && fits; i++ {
		section := 2
		switch {
		case i < res.numAnswer:
			section = 0
		case i < res.numAnswer+res.numAuthority:
			section = 1
		}
		if w.writeRRset(i) {
			counts[section] += res.refs[i].count
		} else if section < 2 || res.refs[i].isGlue {
			fits = false
		}
	}
	if !fits {
		w.out, counts = w.out[:questionEnd], [3]uint16{}
	}
	h := w.out[start:]
	h[2] &^= flagAA | flagTC
	if res.aa {
		h[2] |= flagAA
	}
	if !fits {
		h[2] |= flagTC
	}
	h[3] = h[3]&^0x0f | res.rcode
	for i, n := range counts {
		binary.BigEndian.PutUint16(h[offsetANCount+2*i:], n)
	}
	return w.out
}

// Flags in the third octet of a header (RFC 1035 section 4.1.1).
const (
	flagAA = 0x04
	flagTC = 0x02
)

// writer writes the refs of an answer into a message.
type replyWriter struct {
	out   []byte
	start int // of the message
	limit int // of out
	res   *lookupResult
}

// write appends a ref; false, and nothing appended, where it does not fit.
func (w *replyWriter) writeRRset(i int) bool {
	r := &w.res.refs[i]
	r.writtenAt = len(w.out)
	if w.messageOffset(r.owner) > maxPointerOffset {
		return false
	}
	pointer := w.pointerTo(r.owner)
	if r.kind == refSOA {
		return w.writeSOA(pointer)
	}
	off := len(w.out)
	if off+len(r.wire) > w.limit {
		return false
	}
	w.out = append(w.out, r.wire...)
	if pointer == questionPointer {
		return true
	}
	for off < len(w.out) {
		binary.BigEndian.PutUint16(w.out[off:], pointer)
		off += recordHeaderSize + int(binary.BigEndian.Uint16(w.out[off+10:]))
	}
	return true
}

// offset is where in the message, counted from its start, a place is.
func (w *replyWriter) messageOffset(loc nameLocation) int {
	if loc.ref == inQuestion {
		return headerSize + int(loc.offset)
	}
	return w.res.refs[loc.ref].writtenAt - w.start + int(loc.offset)
}

// maxPointer is how far into a message a compression pointer reaches (RFC 1035
// section 4.1.4). The question, the records of a chain and the hosts of a referral are
// nearer. Only a host that SVCB or HTTPS records name may be farther: their parameters can be long.
const maxPointerOffset = 0x3fff

func (w *replyWriter) pointerTo(loc nameLocation) uint16 {
	return 0xc000 | uint16(w.messageOffset(loc))
}

// Timers of our SOA records in seconds (RFC 1035 section 3.3.13).
// Secondaries that hear of no changes go by them.
const (
	soaRefresh     = 7200
	soaRetry       = 1800
	soaExpire      = 1209600
	soaNumbersSize = 5 * 4
)

// writeSOA writes the SOA, the only record whose data are compressed (RFC 3597
// section 4): all others are copied as they were built, for whatever question.
func (w *replyWriter) writeSOA(pointer uint16) bool {
	s := &w.res.soa
	mname, rname := len(s.mname), len(s.rname) // as written
	rnamePointer := pointer                    // where the end of rname is
	if s.mnamePrefixLen > 0 {
		mname = s.mnamePrefixLen + 2
	} else {
		rnamePointer = 0xc000 | uint16(len(w.out)-w.start+recordHeaderSize+mname-(rname-s.rnamePrefixLen))
	}
	if s.rnamePrefixLen > 0 {
		rname = s.rnamePrefixLen + 2
	}
	length := mname + rname + soaNumbersSize
	if len(w.out)+recordHeaderSize+length > w.limit {
		return false
	}
	w.writeRecordHeader(pointer, TypeSOA, s.ttl, length)
	w.writeName(s.mname, s.mnamePrefixLen, pointer)
	w.writeName(s.rname, s.rnamePrefixLen, rnamePointer)
	w.out = s.appendNumbers(w.out)
	return true
}

// cut writes a name of which the first octets differ from what a pointer leads
// to; none: the whole name.
func (w *replyWriter) writeName(n Name, prefixLen int, pointer uint16) {
	if prefixLen == 0 {
		w.out = append(w.out, n...)
		return
	}
	w.out = append(w.out, n[:prefixLen]...)
	w.out = binary.BigEndian.AppendUint16(w.out, pointer)
}

// appendData appends the RDATA without compression.
func (s *soaRecord) appendData(out []byte) []byte {
	out = append(out, s.mname...)
	out = append(out, s.rname...)
	return s.appendNumbers(out)
}

func (s *soaRecord) appendNumbers(out []byte) []byte {
	for _, n := range [...]uint32{s.serial, soaRefresh, soaRetry, soaExpire, TTLNegative} {
		out = binary.BigEndian.AppendUint32(out, n)
	}
	return out
}

// head writes a record up to its data.
func (w *replyWriter) writeRecordHeader(pointer uint16, t Type, ttl uint32, length int) {
	be := binary.BigEndian
	w.out = be.AppendUint16(w.out, pointer)
	w.out = be.AppendUint16(w.out, uint16(t))
	w.out = be.AppendUint16(w.out, classIN)
	w.out = be.AppendUint32(w.out, ttl)
	w.out = be.AppendUint16(w.out, uint16(length))
}
