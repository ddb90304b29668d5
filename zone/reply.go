package zone

import (
	"encoding/binary"

	"authd/zone/dnsdata"
)

// Record data is stored without compression pointers, because the position of a name in a reply
// depends on the question. Replies therefore copy records as they are, and only the SOA record is
// encoded each time.

// appendRecordSections appends the answer, authority and additional sections of res to dst, which
// must already hold the header and question of a message that begins at offset start. It sets AA,
// TC, RCODE and the three record counts; the caller sets the other header fields. It does not
// allocate if dst has enough capacity.
//
// The message does not exceed limit bytes. The caller must reserve space for its OPT record and add
// that to ARCOUNT. Additional records that do not fit are omitted. If any other record or any glue
// does not fit (RFC 9471, section 3.1), the message is reduced to its header and question, with TC
// set.
func appendRecordSections(dst []byte, start int, res *lookupResult, limit int) []byte {
	var w replyWriter
	w.out, w.messageStart, w.maxOutLen, w.lookup = dst, start, start+limit, res
	questionEnd := len(dst)
	var counts [3]uint16 // answer, authority, additional
	fits := true
	for i := 0; i < res.numRefs && fits; i++ {
		section := 2
		switch {
		case i < res.numAnswerRefs:
			section = 0
		case i < res.numAnswerRefs+res.numAuthorityRefs:
			section = 1
		}
		if w.writeRRset(i) {
			counts[section] += res.rrsetRefs[i].numRecords
		} else if section < 2 || res.rrsetRefs[i].isGlue {
			fits = false
		}
	}
	if !fits {
		w.out, counts = w.out[:questionEnd], [3]uint16{}
	}
	h := w.out[start:]
	h[2] &^= flagAA | flagTC
	if res.authoritative {
		h[2] |= flagAA
	}
	if !fits {
		h[2] |= flagTC
	}
	h[3] = h[3]&^0x0f | res.rcode()
	for i, n := range counts {
		binary.BigEndian.PutUint16(h[offsetANCount+2*i:], n)
	}
	return w.out
}

// Flags in the third byte of the message header (RFC 1035, section 4.1.1).
const (
	flagAA = 0x04
	flagTC = 0x02
)

// A replyWriter writes the RRsets of a lookupResult to a message.
type replyWriter struct {
	out          []byte
	messageStart int // offset of the message in out
	maxOutLen    int // maximum length of out
	lookup       *lookupResult
}

// writeRRset appends the RRset at index i of the lookup and reports whether it fit. If it does not fit,
// nothing is appended.
func (w *replyWriter) writeRRset(i int) bool {
	r := &w.lookup.rrsetRefs[i]
	r.outputOffset = len(w.out)
	owner := w.messageOffset(r.owner)
	if owner > maxPointerOffset {
		return false
	}
	pointer := 0xc000 | uint16(owner)
	if r.isSOA {
		return w.writeSOA(pointer)
	}
	off := len(w.out)
	if off+len(r.wire) > w.maxOutLen {
		return false
	}
	w.out = append(w.out, r.wire...)
	if pointer == questionNamePointer {
		return true
	}
	for off < len(w.out) {
		binary.BigEndian.PutUint16(w.out[off:], pointer)
		off += recordHeaderSize + bigEndian16(w.out[off+10:])
	}
	return true
}

// messageOffset returns the offset of loc from the start of the message.
func (w *replyWriter) messageOffset(loc nameLocation) int {
	if loc.rrsetRefIndex == refIndexQuestion {
		return headerSize + int(loc.offset)
	}
	return w.lookup.rrsetRefs[loc.rrsetRefIndex].outputOffset - w.messageStart + int(loc.offset)
}

// maxPointerOffset is the largest offset that a compression pointer can hold (RFC 1035, section
// 4.1.4). The question, CNAME chains and referral hosts always lie below it. Only the target of an
// SVCB or HTTPS record can lie beyond it, because their parameters can be long.
const maxPointerOffset = 0x3fff

// SOA timers in seconds (RFC 1035, section 3.3.13), which secondaries rely on if they miss a
// NOTIFY, and the size of the SOA record's five numeric fields in bytes.
const (
	soaRefresh     = 7200
	soaRetry       = 1800
	soaExpire      = 1209600
	soaNumbersSize = 5 * 4
)

// writeSOA appends the SOA record, with pointer as its owner, and reports whether it fit. It is the
// only record whose data is compressed, which RFC 3597, section 4, allows.
func (w *replyWriter) writeSOA(pointer uint16) bool {
	s := &w.lookup.soa
	mname, rname := len(s.mname), len(s.rname) // encoded lengths
	rnamePointer := pointer                    // points to the suffix of rname
	if s.mnamePrefixLen > 0 {
		mname = s.mnamePrefixLen + 2
	} else {
		rnamePointer = 0xc000 | uint16(len(w.out)-w.messageStart+recordHeaderSize+mname-(rname-s.rnamePrefixLen))
	}
	if s.rnamePrefixLen > 0 {
		rname = s.rnamePrefixLen + 2
	}
	length := mname + rname + soaNumbersSize
	if len(w.out)+recordHeaderSize+length > w.maxOutLen {
		return false
	}
	w.out = appendRecordHeader(w.out, pointer, dnsdata.TypeSOA, s.ttl, length)
	w.writeName(s.mname, s.mnamePrefixLen, pointer)
	w.writeName(s.rname, s.rnamePrefixLen, rnamePointer)
	w.out = s.appendNumbers(w.out)
	return true
}

// writeName appends the first prefixLen bytes of n followed by a compression pointer. If prefixLen
// is 0, it appends n in full.
func (w *replyWriter) writeName(n dnsdata.Name, prefixLen int, pointer uint16) {
	if prefixLen == 0 {
		w.out = append(w.out, n...)
		return
	}
	w.out = append(w.out, n[:prefixLen]...)
	w.out = binary.BigEndian.AppendUint16(w.out, pointer)
}

// rrset returns s as the SOA RRset of the zone at apex.
func (s *soaRecord) rrset(apex dnsdata.Name) dnsdata.RRset {
	data := s.appendNumbers([]byte(s.mname + s.rname))
	return dnsdata.RRset{Owner: apex, Type: dnsdata.TypeSOA, TTL: TTLSOA, Data: [][]byte{data}}
}

func (s *soaRecord) appendNumbers(out []byte) []byte {
	for _, n := range [...]uint32{s.serial, soaRefresh, soaRetry, soaExpire, TTLNegative} {
		out = binary.BigEndian.AppendUint32(out, n)
	}
	return out
}
