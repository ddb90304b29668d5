package transfer

import (
	"encoding/binary"
	"encoding/hex"
	"errors"

	"github.com/miekg/dns"

	"authd/zone"
	"authd/zone/dnsdata"
)

// Sizes in bytes (RFC 1035, sections 3.3.13 and 4.1).
const (
	headerSize        = 12
	questionFixedSize = 4  // the part of a question after its name
	recordFixedSize   = 10 // the part of a record between its owner and its data
	soaFixedSize      = 20 // the part of SOA data after the two names
)

// These limit the number of records in a request, and its size in bytes. A request has at most an
// SOA, an OPT and a TSIG record, which fit into that size even with the longest names.
const (
	maxRequestRecords = 3
	maxRequestSize    = 2048
)

var errMalformed = errors.New("the message is malformed or truncated")

// A request is a message with one question that ends in a TSIG record.
type request struct {
	dns.Msg
	questionName dnsdata.Name // the question name
	qtype        uint16
	tsigKeyName  dnsdata.Name
}

// parseRequest unpacks a request that is not yet authenticated.
func parseRequest(wire []byte) (*request, error) {
	nameSize, tsigSize, ok := checkRequestShape(wire)
	r := new(request)
	if !ok || r.Unpack(wire) != nil || len(r.Question) != 1 || r.IsTsig() == nil {
		return nil, errMalformed
	}
	r.qtype = r.Question[0].Qtype
	r.questionName, _ = dnsdata.ParseName(r.Question[0].Name) // The library has checked both names.
	r.tsigKeyName, _ = dnsdata.ParseName(r.IsTsig().Hdr.Name)
	// Error replies repeat the question and the TSIG record, so compression would amplify them.
	if len(r.questionName) != nameSize || dns.Len(r.IsTsig()) != tsigSize {
		return nil, errMalformed
	}
	return r, nil
}

// checkRequestShape reports whether wire has the structure of a request, and returns the sizes of
// its question name and of its last record. It bounds the cost of [dns.Msg.Unpack], which runs on
// the threads that answer queries and would expand hundreds of compressed names.
func checkRequestShape(wire []byte) (nameSize, lastSize int, ok bool) {
	if len(wire) < headerSize || len(wire) > maxRequestSize {
		return 0, 0, false
	}
	field := func(off int) int { return int(binary.BigEndian.Uint16(wire[off:])) }
	questions := field(4)
	records := field(6) + field(8) + field(10)
	_, off, err := dns.UnpackDomainName(wire, headerSize)
	if err != nil || questions != 1 || records > maxRequestRecords {
		return 0, 0, false
	}
	nameSize = off - headerSize
	off += questionFixedSize
	for i := range records {
		_, fixed, err := dns.UnpackDomainName(wire, off)
		if err != nil || fixed+recordFixedSize > len(wire) {
			return 0, 0, false
		}
		t, isLast := uint16(field(fixed)), i == records-1
		isUnexpectedType := !isLast && t != dns.TypeSOA && t != dns.TypeOPT
		if isLast != (t == dns.TypeTSIG) || isUnexpectedType {
			return 0, 0, false
		}
		lastSize = fixed + recordFixedSize + field(fixed+recordFixedSize-2) - off
		off += lastSize
	}
	return nameSize, lastSize, off == len(wire)
}

// newReply returns an empty reply, with an OPT record if r has one (RFC 6891, section 6.1.1).
func (r *request) newReply(rcode int) *dns.Msg {
	m := new(dns.Msg).SetRcode(&r.Msg, rcode)
	m.Authoritative = rcode == dns.RcodeSuccess
	m.Compress = rcode == dns.RcodeSuccess
	if r.IsEdns0() != nil {
		m.SetEdns0(zone.MaxUDPSize, false)
	}
	return m
}

// ixfrSerial returns the serial of the secondary's copy, which an IXFR request carries.
func (r *request) ixfrSerial() (serial uint32, ok bool) { return firstSerial(r.Ns) }

// firstSerial returns the serial of the first SOA record in a section.
func firstSerial(section []dns.RR) (serial uint32, ok bool) {
	for _, rr := range section {
		if soa, ok := rr.(*dns.SOA); ok {
			return soa.Serial, true
		}
	}
	return 0, false
}

// newRR converts one record of set. Only the types whose data may be compressed (RFC 3597,
// section 4) are decoded. All other data reach the secondary exactly as they are stored.
func newRR(set dnsdata.RRset, data []byte) dns.RR {
	h := dns.RR_Header{Name: set.Owner.String(), Rrtype: uint16(set.Type), Class: dns.ClassINET, Ttl: set.TTL}
	switch set.Type {
	case dnsdata.TypeNS:
		return &dns.NS{Hdr: h, Ns: dnsdata.Name(data).String()}
	case dnsdata.TypeCNAME:
		return &dns.CNAME{Hdr: h, Target: dnsdata.Name(data).String()}
	case dnsdata.TypePTR:
		return &dns.PTR{Hdr: h, Ptr: dnsdata.Name(data).String()}
	case dnsdata.TypeMX:
		return &dns.MX{Hdr: h, Preference: binary.BigEndian.Uint16(data), Mx: dnsdata.Name(data[2:]).String()}
	}
	return &dns.RFC3597{Hdr: h, Rdata: hex.EncodeToString(data)}
}

// isNewerSerial reports whether serial a is greater than b in serial number arithmetic (RFC 1982,
// section 3.2).
func isNewerSerial(a, b uint32) bool { return int32(a-b) > 0 }
