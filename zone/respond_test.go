package zone

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

func TestQuestionAndFlagsAreEchoed(t *testing.T) {
	idx := newPacketTestIndex(t)
	message := packTestQuery(t, "ShOrT.p-DNS.test.", dns.TypeTXT, func(m *dns.Msg) {
		m.RecursionDesired = true
		m.RecursionAvailable = true
		m.AuthenticatedData = true
		m.CheckingDisabled = true
		m.Zero = true
		m.Truncated = true
		m.Authoritative = true
	})
	reply := NewResponder(idx, "").Reply(nil, message, false)
	if got := describeReply(mustUnpack(t, reply)); got != "NOERROR qd1" {
		t.Errorf("reply = %q, want no flags but QR, AA and RD", got)
	}
	if m := mustUnpack(t, reply); !m.RecursionDesired || !m.Authoritative || !m.Response {
		t.Errorf("reply header = %s, want QR, AA and RD", m.MsgHdr.String())
	}
	end := len(message)
	if !bytes.Equal(reply[headerSize:end], message[headerSize:end]) || !bytes.Equal(reply[:2], message[:2]) {
		t.Errorf("reply does not repeat the ID and question exactly:\nquery %x\nreply %x", message, reply)
	}
}

func TestReplyAppendsToBuffer(t *testing.T) {
	idx := newPacketTestIndex(t)
	message := packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withEDNS(1232))
	want := NewResponder(idx, "").Reply(nil, message, true)
	got := NewResponder(idx, "").Reply([]byte("prefix"), message, true)
	if string(got[:6]) != "prefix" || !bytes.Equal(got[6:], want) {
		t.Errorf("Reply(prefix) = %q\nwant prefix followed by %q", got, want)
	}
}

func TestReplySizeLimits(t *testing.T) {
	idx := newPacketTestIndex(t)
	for _, c := range []struct {
		name string
		size int // EDNS payload size, or 0 for no EDNS
		tcp  bool
		tc   bool
	}{
		{"short", 0, false, false},
		{"key", 0, false, false},
		{"medium", 0, false, true},
		{"medium", 100, false, true}, // sizes below 512 count as 512 (RFC 6891, section 6.2.3)
		{"medium", 512, false, true},
		{"medium", 1232, false, false},
		{"medium", 65535, false, false},
		{"big", 65535, false, true}, // capped at MaxUDPSize
		{"big", 0, true, false},
		{"big", 512, true, false}, // the payload size only applies to UDP
		{"huge", 0, true, false},
	} {
		t.Run(fmt.Sprintf("%s of %d tcp %t", c.name, c.size, c.tcp), func(t *testing.T) {
			var change []func(*dns.Msg)
			if c.size > 0 {
				change = append(change, withEDNS(uint16(c.size)))
			}
			message := packTestQuery(t, c.name+".p-dns.test.", dns.TypeTXT, change...)
			reply := NewResponder(idx, "").Reply(nil, message, c.tcp)
			m := mustUnpack(t, reply)
			limit := map[bool]int{false: min(MaxUDPSize, max(MinUDPSize, c.size)), true: MaxTCPSize}[c.tcp]
			if len(reply) > limit || m.Truncated != c.tc {
				t.Errorf("reply has %d bytes, TC %t; want at most %d, TC %t", len(reply), m.Truncated, limit, c.tc)
			}
			if c.tc && len(m.Answer)+len(m.Ns) != 0 {
				t.Errorf("truncated reply = %s, want no records", m)
			}
			if !c.tc && len(m.Answer) != 1 {
				t.Errorf("reply has %d answers, want 1", len(m.Answer))
			}
			if (m.IsEdns0() != nil) != (c.size > 0) {
				t.Errorf("reply has OPT = %t, want %t", m.IsEdns0() != nil, c.size > 0)
			}
		})
	}
}

func TestReplyOPTIgnoresUnknownFlagsAndOptions(t *testing.T) {
	idx := newPacketTestIndex(t)
	message := packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withEDNS(4096,
		&dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: []byte{192, 0, 2, 0}},
		&dns.EDNS0_LOCAL{Code: 65001, Data: []byte("unknown")}), func(m *dns.Msg) {
		m.IsEdns0().SetDo()
		m.IsEdns0().SetZ(0x1234)
	})
	opt := replyFromIndex(t, idx, message, false).IsEdns0()
	if opt.UDPSize() != MaxUDPSize {
		t.Errorf("OPT: UDPSize() = %v, want %v", opt.UDPSize(), MaxUDPSize)
	}
	if opt.Version() != 0 {
		t.Errorf("OPT: Version() = %v, want 0", opt.Version())
	}
	if !opt.Do() {
		t.Error("OPT lacks the DO flag of the query")
	}
	if opt.Z() != 0 {
		t.Errorf("OPT: Z() = %v, want 0", opt.Z())
	}
	if len(opt.Option) != 0 {
		t.Fatalf("OPT: len(Option) = %v, want 0", len(opt.Option))
	}
	if opt := replyFromIndex(t, idx,
		packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withEDNS(1232)), false).IsEdns0(); opt.Do() {
		t.Error("reply has DO set, want it clear as in the query")
	}
}

func TestNSIDSentOnlyOnRequest(t *testing.T) {
	idx := newPacketTestIndex(t)
	withNSID := withEDNS(1232, &dns.EDNS0_NSID{Code: dns.EDNS0NSID})
	for _, c := range []struct {
		name, qname string
		change      func(*dns.Msg)
		want        string
	}{
		{"requested", "short.p-dns.test.", withNSID, "6e6f64652d31"},
		{"requested in a refused query", "elsewhere.test.", withNSID, "6e6f64652d31"},
		{"not requested", "short.p-dns.test.", withEDNS(1232), ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := ""
			for _, o := range replyFromIndex(t, idx,
				packTestQuery(t, c.qname, dns.TypeTXT, c.change), false).IsEdns0().Option {
				if nsid, ok := o.(*dns.EDNS0_NSID); ok {
					got += nsid.Nsid
				}
			}
			if got != c.want {
				t.Errorf("NSID = %q, want %q", got, c.want)
			}
		})
	}
	without := NewResponder(idx, "").Reply(nil, packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withNSID), false)
	if n := len(mustUnpack(t, without).IsEdns0().Option); n != 0 {
		t.Errorf("server without NSID sent %d options, want 0", n)
	}
}

func TestNSIDCountsTowardSizeLimit(t *testing.T) {
	// With the longest NSID, an answer that no longer fits into 512 bytes must be truncated rather
	// than exceed the limit.
	idx := newPacketTestIndex(t)
	nsid := string(bytes.Repeat([]byte("n"), MaxNSIDLength+50))
	for _, name := range []string{"key.p-dns.test.", "medium.p-dns.test.", "short.p-dns.test."} {
		message := packTestQuery(t, name, dns.TypeTXT, withEDNS(512, &dns.EDNS0_NSID{Code: dns.EDNS0NSID}))
		reply := NewResponder(idx, nsid).Reply(nil, message, false)
		m := mustUnpack(t, reply)
		if len(reply) > 512 || m.IsEdns0() == nil || m.Truncated == (name == "short.p-dns.test.") {
			t.Errorf("%s: reply has %d bytes, TC %t; want at most 512 bytes with OPT, and TC unless the record is short", name, len(reply), m.Truncated)
		}
	}
}

func TestUnknownTSIGKeyGetsBadKey(t *testing.T) {
	message := signedQuery(t)
	reply := NewResponder(newPacketTestIndex(t), "").Reply(nil, message, false)
	m := mustUnpack(t, reply)
	if got := describeReply(m); got != "NOTAUTH qd1 opt tsig" {
		t.Fatalf("reply = %q, want NOTAUTH qd1 opt tsig", got)
	}
	sent := mustUnpack(t, message).IsTsig()
	got := m.IsTsig()
	if got.Hdr.Name != sent.Hdr.Name {
		t.Errorf("TSIG: Hdr.Name = %v, want %v", got.Hdr.Name, sent.Hdr.Name)
	}
	if got.Algorithm != sent.Algorithm {
		t.Errorf("TSIG: Algorithm = %v, want %v", got.Algorithm, sent.Algorithm)
	}
	if got.TimeSigned != sent.TimeSigned {
		t.Errorf("TSIG: TimeSigned = %v, want %v", got.TimeSigned, sent.TimeSigned)
	}
	if got.OrigId != sent.OrigId {
		t.Errorf("TSIG: OrigId = %v, want %v", got.OrigId, sent.OrigId)
	}
	if got.MACSize != 0 {
		t.Errorf("TSIG: MACSize = %v, want 0", got.MACSize)
	}
	if got.Error != dns.RcodeBadKey {
		t.Errorf("TSIG: Error = %v, want %v", got.Error, dns.RcodeBadKey)
	}
	if len(reply) > len(message) {
		t.Errorf("reply has %d bytes, want at most the query's %d", len(reply), len(message))
	}
}

// For any input, the reply must be parsable, repeat the question and respect the size limit. An
// error reply must not be longer than the query, apart from EDNS options.
func TestRepliesToMutatedQueriesAreWellFormed(t *testing.T) {
	const mutations, opcodeRD = 50_000, 0x79
	random := rand.New(rand.NewPCG(8906, 1))
	seeds := append(seedQueries(t),
		packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withEDNS(1232)),
		packTestQuery(t, "big.p-dns.test.", dns.TypeTXT),
		packTestQuery(t, "medium.p-dns.test.", dns.TypeTXT, withEDNS(700)))
	responder := NewResponder(newPacketTestIndex(t), "")
	buffer := make([]byte, 0, MaxTCPSize)
	for i := range mutations {
		message := mutateQuery(random, seeds)
		reply := responder.Reply(buffer, message, i%2 == 0)
		if len(reply) == 0 {
			if len(message) >= headerSize && message[2]&0x80 == 0 {
				t.Fatalf("no reply to %x", message)
			}
			continue
		}
		m := mustUnpack(t, reply)
		answered := m.Rcode == dns.RcodeSuccess || m.Rcode == dns.RcodeNameError
		if !answered && len(reply) > len(message)+responder.optLength()-optSize {
			t.Fatalf("error reply has %d bytes, want at most the query's %d plus options: %x",
				len(reply), len(message), message)
		}
		if limit := responder.query.maxReplySize(i%2 == 0); len(reply) > limit {
			t.Fatalf("reply has %d bytes, want at most %d: %x", len(reply), limit, message)
		}
		if !m.Response {
			t.Fatalf("reply to %x lacks QR", message)
		}
		if !bytes.Equal(reply[:2], message[:2]) {
			t.Fatalf("reply does not repeat the ID of %x", message)
		}
		if m.RecursionAvailable || m.AuthenticatedData || m.CheckingDisabled || m.Zero {
			t.Fatalf("reply header = %s for query %x, want no RA, AD, CD or Z", m.MsgHdr.String(), message)
		}
		if reply[2]&opcodeRD != message[2]&opcodeRD {
			t.Fatalf("reply does not repeat OPCODE and RD of %x", message)
		}
		if len(m.Question) == 1 && !bytes.Equal(reply[headerSize:responder.query.questionEnd], message[headerSize:responder.query.questionEnd]) {
			t.Fatalf("reply does not repeat the question of %x", message)
		}
	}
}

func TestReplyDoesNotAllocate(t *testing.T) {
	responder := NewResponder(newPacketTestIndex(t), "node-1")
	buffer := make([]byte, 0, MaxTCPSize)
	for name, message := range map[string][]byte{
		"answer": packTestQuery(t, "short.p-dns.test.", dns.TypeTXT,
			withEDNS(1232, &dns.EDNS0_NSID{Code: dns.EDNS0NSID})),
		"truncated": packTestQuery(t, "big.p-dns.test.", dns.TypeTXT, withEDNS(1232)),
		"NXDOMAIN":  packTestQuery(t, "none.p-dns.test.", dns.TypeTXT, withEDNS(1232)),
		"NODATA":    packTestQuery(t, "short.p-dns.test.", dns.TypeA),
		"any":       packTestQuery(t, "short.p-dns.test.", dns.TypeANY),
		"refused":   packTestQuery(t, "elsewhere.test.", dns.TypeTXT, withEDNS(1232)),
		"malformed": packTestQuery(t, "short.p-dns.test.", dns.TypeTXT)[:20],
		"signed":    signedQuery(t),
		"id.server": packTestQuery(t, "id.server.", dns.TypeTXT, withClassCH),
		"dropped":   {1, 2, 3},
	} {
		for _, tcp := range []bool{false, true} {
			if n := testing.AllocsPerRun(200, func() { responder.Reply(buffer, message, tcp) }); n != 0 {
				t.Errorf("%s, TCP %t: %v allocations, want 0", name, tcp, n)
			}
		}
	}
}

// A reply may use its size limit exactly, but not one byte more. A truncated reply has no records,
// and its counts are zero.
func TestTruncationAtExactSizeLimit(t *testing.T) {
	p := delegatedPlan(t, "send.customer.test", testDomainID)
	p.Records = []dnsdata.RRset{mustRRset(t, "old.send.customer.test", dnsdata.TypeCNAME, 300, "elsewhere.test."),
		mustRRset(t, "t.send.customer.test", dnsdata.TypeTXT, 300, "x")}
	idx := newTestIndex(t, p)
	for _, c := range []struct {
		name    string
		t       dnsdata.Type
		outcome Outcome
	}{
		{"t.send.customer.test", dnsdata.TypeTXT, OutcomeFound}, {"nothing.send.customer.test", dnsdata.TypeA, OutcomeNXDomain},
		{"send.customer.test", dnsdata.TypeSOA, OutcomeFound}, {"old.send.customer.test", dnsdata.TypeA, OutcomeAlias},
	} {
		q := newParsedQuery(t, c.name, c.t)
		res := new(lookupResult)
		idx.lookup(q, res)
		if res.outcome != c.outcome {
			t.Fatalf("%s: outcome = %d, want %d", c.name, res.outcome, c.outcome)
		}
		reply := func(limit int) ([]byte, bool) {
			out := appendRecordSections(appendQuestion(make([]byte, 0, MaxTCPSize), q), 0, res, limit)
			return out, out[2]&flagTC != 0
		}
		full, _ := reply(MaxTCPSize)
		if exact, truncated := reply(len(full)); truncated || len(exact) != len(full) {
			t.Errorf("%s %s: reply of %d bytes was truncated at a limit of %d, want it complete",
				c.name, c.t, len(full), len(full))
		}
		short, truncated := reply(len(full) - 1)
		if !truncated || len(short) != q.questionEnd {
			t.Errorf("%s %s: reply has %d bytes at a limit of %d, TC %v; want only the question and TC",
				c.name, c.t, len(short), len(full)-1, truncated)
		}
		for _, off := range []int{offsetANCount, offsetANCount + 2, offsetARCount} {
			if n := binary.BigEndian.Uint16(short[off:]); n != 0 {
				t.Errorf("%s %s: truncated reply has a section count of %d, want 0", c.name, c.t, n)
			}
		}
	}
}

func TestNSIDIsTruncatedToMaxLength(t *testing.T) {
	r := NewResponder(newPacketTestIndex(t), strings.Repeat("n", MaxNSIDLength+1))
	m := mustUnpack(t, r.Reply(nil, packTestQuery(t, "short.p-dns.test.",
		dns.TypeTXT, withEDNS(1232, &dns.EDNS0_NSID{Code: dns.EDNS0NSID})), false))
	for _, o := range m.IsEdns0().Option {
		if id, ok := o.(*dns.EDNS0_NSID); ok {
			if len(id.Nsid) != 2*MaxNSIDLength {
				t.Errorf("NSID has %d bytes, want %d", len(id.Nsid)/2, MaxNSIDLength)
			}
			return
		}
	}
	t.Error("reply has no NSID option, want one")
}

func TestNotImplementedReplyKeepsOPT(t *testing.T) {
	r := NewResponder(newPacketTestIndex(t), "")
	record := &dns.TXT{Hdr: dns.RR_Header{Name: "p-dns.test.", Rrtype: dns.TypeTXT}, Txt: []string{"x"}}
	records := []dns.RR{record, record, record}
	for opcode := 1; opcode < 16; opcode++ {
		for n := range len(records) + 1 {
			message := packTestQuery(t, "p-dns.test.", dns.TypeSOA, func(m *dns.Msg) {
				m.Opcode = opcode
				m.Compress = true
				m.Question = m.Question[:min(n, 1)]
				m.Answer = records[:n]
				m.Ns = records[:n]
				m.Extra = records[:n:n]
				m.SetEdns0(1232, true)
			})
			for end := headerSize; end <= len(message); end++ {
				m := mustUnpack(t, r.Reply(nil, message[:end:end], false))
				opt := m.IsEdns0()
				if m.Rcode != dns.RcodeNotImplemented || (opt != nil && opt.Do()) != (end == len(message)) {
					t.Fatalf("Reply(%x) = %v, want NOTIMP, with OPT if the query's is complete", message[:end], m)
				}
			}
		}
	}
}

func withClassCH(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS }

func TestServerIDAnswersLikeNSID(t *testing.T) {
	message := packTestQuery(t, "ID.Server.", dns.TypeTXT, withClassCH,
		withEDNS(512, &dns.EDNS0_NSID{Code: dns.EDNS0NSID}))
	r := newRateLimitedResponder(t, RateLimit{})
	r.nsid = strings.Repeat("n", MaxNSIDLength)
	reply := r.Reply(nil, message, false)
	want := fmt.Sprintf("[ID.Server.\t0\tCH\tTXT\t%q]", r.nsid)
	if m := mustUnpack(t, reply); fmt.Sprint(m.Answer) != want || len(reply) > MinUDPSize {
		t.Errorf("answer = %v in %d bytes, want %s in at most 512", m.Answer, len(reply), want)
	}

	from := udpQuerySource("192.0.2.1")
	exhaustRateLimit(t, r, message, from)
	reply = r.reply(nil, message, from)
	if m := mustUnpack(t, reply); !m.Truncated || len(reply) > len(message) {
		t.Errorf("rate-limited reply = %v, want it truncated and no longer than the query", m)
	}

	r.nsid = ""
	if m := mustUnpack(t, r.Reply(nil, message, false)); m.Rcode != dns.RcodeRefused {
		t.Errorf("reply of a server without NSID = %v, want REFUSED", m)
	}
}

// The names in an SOA record are compressed, as RFC 3597, section 4, allows. In a platform zone
// both point to the owner. In a delegated zone, RNAME points to the suffix of MNAME.
func TestSOANamesAreCompressed(t *testing.T) {
	idx := newTestIndex(t, delegatedPlan(t, "send.customer.test", testDomainID))
	r := NewResponder(idx, "")
	for _, c := range []struct{ qname, data string }{
		{"nothing.p.example", "\x03ns1\xc0\x14\x0ahostmaster\xc0\x14"},
		{"p.example", "\x03ns1\xc0\x0c\x0ahostmaster\xc0\x0c"},
		// The SOA record is at offset 44, its data at 56, and p.example is 31 bytes into MNAME.
		{"nothing.send.customer.test", "\x1a" + testDomainID + "\x03ns1\x01p\x07example\x00\x0ahostmaster\xc0\x57"},
	} {
		qname := mustParseName(t, c.qname)
		packet := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, qname...)
		reply := r.Reply(nil, append(packet, 0, byte(dnsdata.TypeSRV), 0, classIN), false)
		rdataStart := len(packet) + 4 + recordHeaderSize
		if !bytes.HasPrefix(reply[rdataStart:], []byte(c.data)) || len(reply) != rdataStart+len(c.data)+soaNumbersSize {
			t.Errorf("%s: SOA data = %q, want %q followed by the timers", c.qname, reply[rdataStart:], c.data)
		}
		mustUnpack(t, reply)
	}
}
