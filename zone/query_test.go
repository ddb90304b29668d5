package zone

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// FuzzQuery compares authd's query parser with that of miekg/dns on arbitrary input. The corpus is
// in testdata/fuzz/FuzzQuery.
func FuzzQuery(f *testing.F) {
	for _, seed := range seedQueries(f) {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		if diff := compareParsers(message); diff != "" {
			t.Errorf("parsers disagree: %s\n%s", diff, hex.Dump(message))
		}
	})
}

// This is a deterministic counterpart of FuzzQuery that runs with every test run.
func TestParserAgreesOnMutatedQueries(t *testing.T) { compareParsersOnMutations(t, 100_000, 6891) }

func compareParsersOnMutations(t *testing.T, mutations int, seed uint64) {
	random := rand.New(rand.NewPCG(1035, seed))
	seeds := seedQueries(t)
	verdicts := map[queryVerdict]int{}
	var q parsedQuery
	for range mutations {
		message := mutateQuery(random, seeds)
		if diff := compareParsers(message); diff != "" {
			t.Fatalf("parsers disagree: %s\n%s", diff, hex.Dump(message))
		}
		verdicts[q.parse(message)]++
	}
	for v := verdictStandardQuery; v <= verdictCookieOnly; v++ {
		if verdicts[v] < 100 {
			t.Errorf("verdict %d occurred %d times, want at least 100; the mutations no longer cover it",
				v, verdicts[v])
		}
	}
}

// compareParsers parses message with both parsers and describes any difference that oracleVerdict
// does not document as intentional. It returns "" if there is none.
func compareParsers(message []byte) string {
	var q parsedQuery
	got := q.parse(message)
	want, m := oracleVerdict(message)
	if got != want {
		return fmt.Sprintf("verdict %d, want %d", got, want)
	}
	if got == verdictDrop || m == nil {
		return ""
	}
	if q.recursionDesired != m.RecursionDesired || int(q.opcode) != m.Opcode {
		return fmt.Sprintf("header rd %t opcode %d, want %s",
			q.recursionDesired, q.opcode, m.MsgHdr.String())
	}
	if got == verdictNotImplemented && q.opcode != opcodeQuery || got == verdictMalformed {
		return ""
	}
	if len(m.Question) == 0 {
		if q.qname != nil {
			return fmt.Sprintf("name %q, want none", q.qname)
		}
		return compareEDNS(&q, m)
	}
	name := make([]byte, dnsdata.MaxNameLength+1)
	length, err := dns.PackDomainName(m.Question[0].Name, name, 0, nil, false)
	if err != nil || !bytes.Equal(q.qname, name[:length]) {
		return fmt.Sprintf("name %q, want %q", q.qname, name[:length])
	}
	var p hashedName
	p.setQueryName(q.qname)
	if !isLowercaseOf(p.suffix(p.numLabels), name[:length]) {
		return fmt.Sprintf("folded name %q of %q", p.suffix(p.numLabels), name[:length])
	}
	if uint16(q.qtype) != m.Question[0].Qtype || q.class != m.Question[0].Qclass {
		return fmt.Sprintf("type %d class %d, want %v", q.qtype, q.class, m.Question[0])
	}
	return compareEDNS(&q, m)
}

// compareEDNS is the part of compareParsers that checks the OPT record.
func compareEDNS(q *parsedQuery, m *dns.Msg) string {
	opt := m.IsEdns0()
	if q.hasEDNS != (opt != nil) {
		return fmt.Sprintf("EDNS %t, want %t", q.hasEDNS, opt != nil)
	}
	if opt == nil {
		return ""
	}
	hasOption := func(code uint16) bool {
		return slices.ContainsFunc(opt.Option, func(o dns.EDNS0) bool { return o.Option() == code })
	}
	cookie := firstCookie(opt)
	if hex.EncodeToString(q.cookie) != cookie || q.wantsKeepalive != hasOption(dns.EDNS0TCPKEEPALIVE) {
		return fmt.Sprintf("cookie %x keepalive %t, want %s", q.cookie, q.wantsKeepalive, opt)
	}
	nsid := hasOption(dns.EDNS0NSID)
	if q.ednsVersion != opt.Version() || q.dnssecOK != opt.Do() ||
		q.udpSize != max(MinUDPSize, opt.UDPSize()) || q.wantsNSID != nsid {
		return fmt.Sprintf("EDNS version %d DO %t size %d NSID %t, want %s",
			q.ednsVersion, q.dnssecOK, q.udpSize, q.wantsNSID, opt)
	}
	return ""
}

// isLowercaseOf reports whether folded equals name with only its ASCII letters converted to lower
// case.
func isLowercaseOf(folded, name []byte) bool {
	for i, c := range name {
		if 'A' <= c && c <= 'Z' {
			c |= 0x20
		}
		if folded[i] != c {
			return false
		}
	}
	return true
}

// oracleVerdict returns the expected verdict for message, and the message as miekg/dns parsed it,
// if it could. It repeats the policy decisions of [parsedQuery.parse] on the library's fields. The
// parsers intentionally differ in these cases:
//
//  1. authd rejects a compression pointer in the QNAME, because nothing precedes the first name.
//
//  2. authd rejects bytes after the last record, which miekg/dns ignores.
//
//  3. authd rejects section counts that exceed the records present, whereas miekg/dns stops early.
//
//  4. authd skips the owner and data of records other than OPT and TSIG, which miekg/dns parses.
//
//  5. authd likewise skips the data of EDNS options that it does not use.
//
//  6. authd rejects an OPT owner that is a pointer to a root label (RFC 6891, section 6.1.2).
//
//  7. authd skips the options of other EDNS versions, which miekg/dns parses as version 0.
//
//  8. authd rejects a TSIG record with truncated data or a compressed algorithm name (RFC 8945,
//     section 4.2).
func oracleVerdict(message []byte) (queryVerdict, *dns.Msg) {
	if len(message) < headerSize || message[2]&0x80 != 0 {
		return verdictDrop, nil
	}
	header := new(dns.Msg)
	header.Unpack(message) // fills in the header even if the rest is invalid
	if header.Opcode != dns.OpcodeQuery {
		return verdictNotImplemented, header
	}
	count := func(off int) int { return bigEndian16(message[off:]) }
	if count(4) > 1 {
		return verdictMalformed, header
	}
	readable, cleaned := stripPartsParserIgnores(message)
	if !readable {
		return verdictMalformed, header
	}
	m := new(dns.Msg)
	if err := m.Unpack(cleaned); err != nil {
		return verdictMalformed, header
	}
	question := dns.Question{Qtype: dns.TypeNone}
	if len(m.Question) == 1 {
		question = m.Question[0]
	}
	if count(6) != 0 || count(8) > 1 || count(8) == 1 && question.Qtype != dns.TypeIXFR || count(10) > 2 {
		return verdictMalformed, m
	}
	if slices.ContainsFunc(m.Ns, func(rr dns.RR) bool { return isType(rr, dns.TypeOPT) || isType(rr, dns.TypeTSIG) }) {
		return verdictMalformed, m
	}
	var opts, signatures int
	for i, rr := range m.Extra {
		h := rr.Header()
		switch {
		case isType(rr, dns.TypeOPT):
			opts++
			if h.Name != "." || opts > 1 {
				return verdictMalformed, m
			}
			if cookie := firstCookie(rr.(*dns.OPT)); cookie != "" && !isValidCookieLength(len(cookie)/2) ||
				cookie == "" && hasCookie(rr.(*dns.OPT)) {
				return verdictMalformed, m
			}
		case isType(rr, dns.TypeTSIG):
			signatures++
			if i != len(m.Extra)-1 || h.Class != dns.ClassANY || h.Ttl != 0 {
				return verdictMalformed, m
			}
		}
	}
	if len(m.Question) == 0 && (signatures > 0 || opts == 0 || m.IsEdns0().Version() == 0 && !hasCookie(m.IsEdns0())) {
		return verdictMalformed, m
	}
	return oracleQuestionVerdict(question, m, signatures > 0), m
}

func hasCookie(opt *dns.OPT) bool {
	return slices.ContainsFunc(opt.Option, func(o dns.EDNS0) bool { return o.Option() == dns.EDNS0COOKIE })
}

// firstCookie returns the first cookie in opt in hexadecimal, or "" if there is none.
func firstCookie(opt *dns.OPT) string {
	for _, o := range opt.Option {
		if c, ok := o.(*dns.EDNS0_COOKIE); ok {
			return c.Cookie
		}
	}
	return ""
}

func isType(rr dns.RR, t uint16) bool { return rr.Header().Rrtype == t }

func oracleQuestionVerdict(question dns.Question, m *dns.Msg, signed bool) queryVerdict {
	opt := m.IsEdns0()
	switch t := question.Qtype; {
	case signed:
		return verdictUnknownTSIGKey
	case opt != nil && opt.Version() != 0:
		return verdictBadVersion
	case len(m.Question) == 0:
		return verdictCookieOnly
	case question.Qclass == dns.ClassCHAOS && t == dns.TypeTXT && dns.CanonicalName(question.Name) == "id.server.":
		return verdictServerID
	case question.Qclass != dns.ClassINET:
		return verdictRefused
	case t == dns.TypeANY:
		return verdictStandardQuery
	case t == dns.TypeAXFR, t == dns.TypeIXFR:
		return verdictRefused
	case t == dns.TypeOPT, t == dns.TypeTSIG, t == dns.TypeNXNAME:
		return verdictMalformed
	case t >= 128 && t <= 255:
		return verdictNotImplemented
	}
	return verdictStandardQuery
}

// stripPartsParserIgnores applies the intentional differences listed at oracleVerdict. It reports
// whether message is valid by authd's rules, and returns a copy without the parts that authd skips,
// for miekg/dns to parse.
func stripPartsParserIgnores(message []byte) (readable bool, cleaned []byte) {
	off := headerSize
	if binary.BigEndian.Uint16(message[4:]) == 1 {
		name, end, err := dns.UnpackDomainName(message, headerSize)
		if err != nil || end+4 > len(message) {
			return false, nil
		}
		uncompressed := make([]byte, dnsdata.MaxNameLength+1)
		if n, err := dns.PackDomainName(name, uncompressed, 0, nil, false); err != nil || n != end-headerSize {
			return false, nil // difference 1
		}
		off = end + 4
	}
	cleaned = slices.Clone(message[:off])
	records := 0
	for _, count := range []int{6, 8, 10} {
		records += bigEndian16(message[count:])
	}
	for range min(records, 8) { // higher counts are rejected anyway
		length, uncompressed := skipOwnerName(message[off:])
		fixed := off + length
		if length == 0 || fixed+10 > len(message) {
			return false, nil // difference 3, or truncated
		}
		owner := message[off:fixed]
		end := fixed + 10 + bigEndian16(message[fixed+8:])
		if end > len(message) {
			return false, nil
		}
		data := message[fixed+10 : end]
		t := binary.BigEndian.Uint16(message[fixed:])
		switch {
		case t == dns.TypeOPT && len(owner) > 1:
			return false, nil // difference 6; any other non-root owner is invalid too
		case t == dns.TypeOPT && message[fixed+5] != 0:
			data = nil // difference 7
		case t == dns.TypeOPT:
			options, ok := keepKnownOptions(data)
			if !ok {
				return false, nil
			}
			data = options // difference 5
		case t == dns.TypeTSIG:
			if n, uncompressed := skipOwnerName(data); !uncompressed || !isCompleteTSIG(data[n:]) {
				return false, nil // difference 8
			}
			if !uncompressed {
				owner = []byte{0} // difference 4: pointers are not followed
			}
		default:
			owner, data, t = []byte{0}, nil, dns.TypeNULL // difference 4
		}
		cleaned = append(cleaned, owner...)
		cleaned = binary.BigEndian.AppendUint16(cleaned, t)
		cleaned = append(cleaned, message[fixed+2:fixed+8]...)
		cleaned = binary.BigEndian.AppendUint16(cleaned, uint16(len(data)))
		cleaned = append(cleaned, data...)
		off = end
	}
	return off == len(message), cleaned // difference 2
}

// skipOwnerName returns the length of the name at the start of b, which may end in a pointer, or 0
// if it is invalid.
func skipOwnerName(b []byte) (length int, uncompressed bool) {
	for off := 0; off < len(b) && off < 255; off += 1 + int(b[off]) {
		switch {
		case b[off] == 0:
			return off + 1, true
		case b[off] >= 0xc0 && off+1 < len(b):
			return off + 2, false
		case b[off] >= 0x40:
			return 0, false
		}
	}
	return 0, false
}

// isCompleteTSIG reports whether TSIG data, starting at the time field, has exactly the length that
// its MAC size and other length imply.
func isCompleteTSIG(data []byte) bool {
	if len(data) < 16 {
		return false
	}
	mac := bigEndian16(data[8:])
	if len(data) < 16+mac {
		return false
	}
	return len(data) == 16+mac+bigEndian16(data[14+mac:])
}

// keepKnownOptions returns the EDNS options in data that authd uses, with the data of keepalive
// options removed. It reports whether data is well formed.
func keepKnownOptions(data []byte) (kept []byte, ok bool) {
	for len(data) > 0 {
		if len(data) < 4 {
			return nil, false
		}
		end := 4 + bigEndian16(data[2:])
		if end > len(data) {
			return nil, false
		}
		switch binary.BigEndian.Uint16(data) {
		case dns.EDNS0NSID, dns.EDNS0COOKIE:
			kept = append(kept, data[:end]...)
		case dns.EDNS0TCPKEEPALIVE:
			kept = append(kept, 0, dns.EDNS0TCPKEEPALIVE, 0, 0)
		}
		data = data[end:]
	}
	return kept, true
}

// seedQueries returns a variety of messages to start mutation and fuzzing from.
func seedQueries(t testing.TB) [][]byte {
	t.Helper()
	var seeds [][]byte
	add := func(m *dns.Msg) {
		b, err := m.Pack()
		if err != nil {
			t.Fatal(err)
		}
		seeds = append(seeds, b)
	}
	longest := strings.Repeat(strings.Repeat("a", 63)+".", 3) + strings.Repeat("b", 61) + "."
	names := []string{".", "test.", "Big.P-dns.TEST.", "k1.token.dkim.p-dns.test.",
		`\000\032\200Z.p-dns.test.`, longest, strings.Repeat("x.", 127)}
	for i, name := range names {
		m := new(dns.Msg)
		m.SetQuestion(name, []uint16{dns.TypeTXT, dns.TypeA, dns.TypeANY, dns.TypeMX}[i%4])
		add(m)
		m.SetEdns0(uint16(100*i*i), i%2 == 0)
		add(m)
	}
	for _, question := range []uint16{0, dns.TypeOPT, 128, dns.TypeTKEY,
		dns.TypeTSIG, dns.TypeAXFR, dns.TypeIXFR, dns.TypeMAILB, 65535} {
		m := new(dns.Msg)
		m.SetQuestion("p-dns.test.", question)
		m.SetEdns0(1232, true)
		m.Extra[0].(*dns.OPT).Option = []dns.EDNS0{&dns.EDNS0_NSID{Code: dns.EDNS0NSID},
			&dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: "0123456789abcdef"}}
		add(m)
	}
	for _, cookie := range []string{"0123456789abcdef", "0123456789abcdef010000005cf79f111f8130c3eee29480"} {
		m := new(dns.Msg)
		m.SetEdns0(1232, false)
		m.Extra[0].(*dns.OPT).Option = []dns.EDNS0{&dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: cookie},
			&dns.EDNS0_TCP_KEEPALIVE{Code: dns.EDNS0TCPKEEPALIVE}}
		add(m)
		m.SetQuestion("p-dns.test.", dns.TypeTXT)
		add(m)
	}
	ixfr := new(dns.Msg)
	ixfr.SetIxfr("p-dns.test.", 1, "ns1.p-dns.test.", "mail.p-dns.test.")
	add(ixfr)
	version := new(dns.Msg)
	version.SetQuestion("p-dns.test.", dns.TypeSOA)
	version.SetEdns0(4096, true)
	version.Extra[0].(*dns.OPT).SetVersion(1)
	add(version)
	chaos := new(dns.Msg)
	chaos.SetQuestion("version.bind.", dns.TypeTXT)
	chaos.Question[0].Qclass = dns.ClassCHAOS
	add(chaos)
	for _, opcode := range []int{dns.OpcodeNotify, dns.OpcodeUpdate, 15} {
		m := new(dns.Msg)
		m.SetQuestion("p-dns.test.", dns.TypeSOA)
		m.Opcode = opcode
		add(m)
	}
	response := new(dns.Msg)
	response.SetReply(version)
	add(response)
	return append(seeds, signedQuery(t))
}

func signedQuery(t testing.TB) []byte {
	t.Helper()
	m := new(dns.Msg)
	m.SetQuestion("p-dns.test.", dns.TypeSOA)
	m.SetEdns0(1232, false)
	m.SetTsig("key.test.", dns.HmacSHA256, 300, 1_800_000_000)
	b, _, err := dns.TsigGenerate(m, "c2VjcmV0", "", false)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// mutateQuery returns a copy of a random seed with up to three random changes.
func mutateQuery(random *rand.Rand, seeds [][]byte) []byte {
	message := slices.Clone(seeds[random.IntN(len(seeds))])
	for range random.IntN(4) {
		if len(message) == 0 {
			break
		}
		off := random.IntN(len(message))
		switch random.IntN(6) {
		case 0:
			message[off] = byte(random.Uint32())
		case 1:
			message[off] ^= 1 << random.IntN(8)
		case 2:
			message[off] = []byte{0, 1, 63, 64, 0x80, 0xc0, 0xff, 41, 250}[random.IntN(9)]
		case 3:
			message = message[:off]
		case 4:
			message = slices.Insert(message, off, byte(random.Uint32()))
		case 5:
			other := seeds[random.IntN(len(seeds))]
			message = append(message, other[random.IntN(len(other)):]...)
			if len(message) > headerSize {
				message[11]++ // raise ARCOUNT so that the appended bytes may parse as a record
			}
		}
	}
	return message
}

func TestFoldNameChangesOnlyLetters(t *testing.T) {
	name := make([]byte, 255)
	for i := range name {
		name[i] = byte(i)
	}
	for shift := range 256 {
		for i := range name {
			name[i] = byte(i + shift)
		}
		var folded [256]byte
		copyNameLowercase(&folded, name)
		if !isLowercaseOf(folded[:255], name) {
			t.Fatalf("copyNameLowercase(%q) = %q, want only ASCII letters changed", name, folded[:255])
		}
	}
}

// newPacketTestIndex returns an index for the message and socket tests. It serves p-dns.test with
// TXT records of 20 to 30,000 bytes, on both sides of each reply size limit.
func newPacketTestIndex(t testing.TB) *Index {
	t.Helper()
	apex := mustParseName(t, "p-dns.test")
	text := func(owner string, length int) dnsdata.RRset {
		return dnsdata.TextRRset(mustParseName(t, owner), 300, strings.Repeat("x", length))
	}
	platform, err := RenderPlatform(PlatformPlan{
		Number: 1, Apex: apex, Contact: mustParseName(t, "hostmaster.p-dns.test"), Serial: 1,
		NS: []dnsdata.Name{mustParseName(t, "ns1.p-dns.test")},
		Records: []dnsdata.RRset{
			text("short.p-dns.test", 20), text("key.p-dns.test", 400), text("medium.p-dns.test", 800),
			text("big.p-dns.test", 3000), text("huge.p-dns.test", 30_000),
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	idx := NewIndex()
	edit := idx.Edit()
	edit.SetPlatform(1, platform)
	edit.Commit()
	return idx
}

// packTestQuery returns a query in wire format. The change functions may modify it before it is
// packed.
func packTestQuery(t testing.TB, name string, qtype uint16, change ...func(*dns.Msg)) []byte {
	t.Helper()
	m := new(dns.Msg)
	m.SetQuestion(name, qtype)
	m.RecursionDesired = false
	for _, c := range change {
		c(m)
	}
	b, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func withEDNS(size uint16, options ...dns.EDNS0) func(*dns.Msg) {
	return func(m *dns.Msg) {
		m.SetEdns0(size, false)
		m.IsEdns0().Option = options
	}
}

// replyFromIndex returns a new responder's reply to message, or nil if it sends none.
func replyFromIndex(t testing.TB, idx *Index, message []byte, tcp bool) *dns.Msg {
	t.Helper()
	b := NewResponder(idx, "node-1").Reply(nil, message, tcp)
	if len(b) == 0 {
		return nil
	}
	return mustUnpack(t, b)
}

func mustUnpack(t testing.TB, b []byte) *dns.Msg {
	t.Helper()
	m := new(dns.Msg)
	if err := m.Unpack(b); err != nil {
		t.Fatalf("Unpack reply: %v: %x", err, b)
	}
	return m
}

// describeReply returns a one-line summary of the RCODE, flags and meta-records of m, or "silence"
// if m is nil.
func describeReply(m *dns.Msg) string {
	if m == nil {
		return "silence"
	}
	parts := []string{rcodeNames[m.Rcode]}
	for flag, set := range map[string]bool{
		"tc": m.Truncated,
		"ra": m.RecursionAvailable,
		"ad": m.AuthenticatedData,
		"cd": m.CheckingDisabled,
		"z":  m.Zero,
	} {
		if set {
			parts = append(parts, flag)
		}
	}
	parts = append(parts, fmt.Sprintf("qd%d", len(m.Question)))
	if m.IsEdns0() != nil {
		parts = append(parts, "opt")
	}
	if m.IsTsig() != nil {
		parts = append(parts, "tsig")
	}
	return strings.Join(parts, " ")
}
