package zone

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"authd/zone/dnsdata"
)

// A worstCaseQuery is a message that may be more expensive to answer than a typical DKIM query.
type worstCaseQuery struct {
	name    string
	message []byte
}

// newWorstCaseIndex returns an index with the given number of ordinary domains, plus zones that
// reach every lookup limit. It also returns a typical query for each ordinary domain.
func newWorstCaseIndex(t testing.TB, domains int) (*Index, [][]byte) {
	idx, questions := newLargeIndex(t, domains)
	typical := make([][]byte, len(questions))
	for i, q := range questions {
		typical[i] = packTestQuery(t, dnsdata.Name(q.qname).String(), uint16(q.qtype), withEDNS(1232))
	}
	e := idx.Edit()
	// Build a CNAME chain through ten zones.
	for i := range 10 {
		p := delegatedPlan(t, fmt.Sprintf("hop%d.test", i), digitsToDomainID(fmt.Sprintf("%026d", 9_000_000+i)))
		p.Records = []dnsdata.RRset{mustRRset(t, fmt.Sprintf("a.hop%d.test", i),
			dnsdata.TypeCNAME, 300, fmt.Sprintf("a.hop%d.test", i+1))}
		e.Put("", mustRender(t, p))
	}
	p := delegatedPlan(t, "worst.test", digitsToDomainID(fmt.Sprintf("%026d", 9_100_000)))
	deep := strings.Repeat("x.", 121) + "worst.test"
	var servers, exchangers []string
	for i := range 13 {
		host := fmt.Sprintf("ns%d.cut.worst.test", i)
		servers = append(servers, host)
		p.Records = append(p.Records, mustRRset(t, host, dnsdata.TypeA, 300, "192.0.2.9"),
			mustRRset(t, host, dnsdata.TypeAAAA, 300, "2001:db8::9"))
	}
	for i := range 20 {
		host := fmt.Sprintf("mx%d.worst.test", i)
		exchangers = append(exchangers, "10 "+host)
		p.Records = append(p.Records, mustRRset(t, host, dnsdata.TypeA, 300, "192.0.2.9", "192.0.2.10"),
			mustRRset(t, host, dnsdata.TypeAAAA, 300, "2001:db8::9"))
	}
	// Add as many MX hosts without addresses as a reply can name, and the longest CNAME chain of
	// the longest names, which ends at hosts with equally long names.
	var bare, long []string
	for i := range 60 {
		bare = append(bare, fmt.Sprintf("10 h%d.worst.test", i))
	}
	for i := range 4 {
		long = append(long, fmt.Sprintf("10 %s%d.l.worst.test", strings.Repeat("m.", 117), i))
		p.Records = append(p.Records, mustRRset(t, long[i][3:], dnsdata.TypeA, 300, "192.0.2.9"),
			mustRRset(t, long[i][3:], dnsdata.TypeAAAA, 300, "2001:db8::9"))
	}
	link := func(i int) string { return fmt.Sprintf("%s%d.l.worst.test", strings.Repeat("c.", 117), i) }
	for i := range maxCNAMEHops - 1 {
		p.Records = append(p.Records, mustRRset(t, link(i), dnsdata.TypeCNAME, 300, link(i+1)))
	}
	// Add a name with the maximum number of types, which an MX RRset names maxAdditionalHosts
	// times, and the maximum number of names with the same hash.
	var repeated []string
	for i := range maxAdditionalHosts {
		repeated = append(repeated, fmt.Sprintf("%d types.worst.test", i))
	}
	for i := range maxTypesPerName {
		p.Records = append(p.Records,
			dnsdata.RRset{Owner: mustParseName(t, "types.worst.test"), Type: privateUseRRType(i), TTL: 300, Data: [][]byte{{0}}})
	}
	for _, label := range collidingLabels(t, p.Zone, maxHashCollisions) {
		s := mustRRset(t, "x.test", dnsdata.TypeTXT, 300, `"alike"`)
		s.Owner = mustChild(p.Zone, label)
		p.Records = append(p.Records, s)
	}
	p.Records = append(p.Records, mustRRset(t, "again.worst.test", dnsdata.TypeMX, 300, repeated...),
		mustRRset(t, "bare.worst.test", dnsdata.TypeMX, 300, bare...), mustRRset(t, "long.worst.test", dnsdata.TypeMX, 300, long...),
		mustRRset(t, link(maxCNAMEHops-1), dnsdata.TypeMX, 300, long[:2]...),
		mustRRset(t, "cut.worst.test", dnsdata.TypeNS, 300, servers...),
		mustRRset(t, "many.worst.test", dnsdata.TypeMX, 300, exchangers...),
		mustRRset(t, "*.wild.worst.test", dnsdata.TypeTXT, 300, `"any"`),
		mustRRset(t, deep, dnsdata.TypeTXT, 300, `"deep"`))
	e.Put("", mustRender(t, p))
	e.Commit()
	return idx, typical
}

// privateUseRRType returns the i-th private-use type. Its data is opaque, and it sorts after all
// common types.
func privateUseRRType(i int) dnsdata.Type { return dnsdata.Type(65280 + i) }

// worstCaseQueries returns the most expensive known queries for the index from newWorstCaseIndex.
func worstCaseQueries(t testing.TB) []worstCaseQuery {
	label := strings.Repeat("y", 63)
	longest := label + "." + label + "." + label + "." + strings.Repeat("z", 50) + ".worst.test."
	q := func(name string, qtype uint16) []byte { return packTestQuery(t, name, qtype, withEDNS(1232)) }
	list := []worstCaseQuery{
		{"127 labels, not ours", q(strings.Repeat("x.", 127), dns.TypeTXT)},
		{"123 labels that exist", q(strings.Repeat("x.", 121)+"worst.test.", dns.TypeTXT)},
		{"123 labels below an existing name", q("y."+strings.Repeat("x.", 120)+"worst.test.", dns.TypeTXT)},
		{"124 labels below a platform zone", q(strings.Repeat("x.", 122)+"p.example.", dns.TypeTXT)},
		{"110 labels below a token", q(strings.Repeat("x.", 106)+testDomainID+".dkim.p.example.", dns.TypeTXT)},
		{"longest name, no such name", q(longest, dns.TypeTXT)},
		{"chain of aliases through ten zones", q("a.hop0.test.", dns.TypeTXT)},
		{"wildcard, 100 labels deep", q(strings.Repeat("x.", 100)+"wild.worst.test.", dns.TypeTXT)},
		{"referral with 26 addresses of glue", q("below.cut.worst.test.", dns.TypeA)},
		{"MX with 40 RRsets of addresses", q("many.worst.test.", dns.TypeMX)},
		{"MX with 60 hosts without addresses", packTestQuery(t, "bare.worst.test.", dns.TypeMX, withEDNS(4096))},
		{"MX with 4 hosts of 121 labels", q("long.worst.test.", dns.TypeMX)},
		{"8 aliases of 121 labels to MX with hosts of 121 labels",
			q(strings.Repeat("c.", 117)+"0.l.worst.test.", dns.TypeMX)},
		{"MX with 16 times a host of 32 types", q("again.worst.test.", dns.TypeMX)},
		{"last of 32 types", q("types.worst.test.", uint16(privateUseRRType(maxTypesPerName-1)))},
		{"a name like seven others", q(mustChild(mustParseName(t, "worst.test"),
			collidingLabels(t, mustParseName(t, "worst.test"), maxHashCollisions)[maxHashCollisions-1]).String(),
			dns.TypeTXT)},
		{"ANY", q("many.worst.test.", dns.TypeANY)},
	}
	options := func(m *dns.Msg) {
		o := m.IsEdns0()
		for range 250 {
			o.Option = append(o.Option, &dns.EDNS0_LOCAL{Code: 65001})
		}
	}
	list = append(list,
		worstCaseQuery{"250 EDNS options", packTestQuery(t, "many.worst.test.", dns.TypeTXT, withEDNS(1232), options)})
	header := func(questions, additional uint16) []byte {
		b := make([]byte, headerSize)
		binary.BigEndian.PutUint16(b[4:], questions)
		binary.BigEndian.PutUint16(b[10:], additional)
		return b
	}
	records := header(1, 65535)
	records = append(records, "\x05worst\x04test\x00\x00\x10\x00\x01"...)
	records = append(records, bytes.Repeat([]byte{0, 0, 1, 0, 1, 0, 0, 0, 0, 0, 0}, 100)...)
	pointers := append(header(1, 1), "\x05worst\x04test\x00\x00\x10\x00\x01"...)
	pointers = append(pointers, bytes.Repeat([]byte{0xc0, headerSize}, 500)...)
	list = append(list, worstCaseQuery{"100 records behind the question", records},
		worstCaseQuery{"500 compression pointers", pointers},
		worstCaseQuery{"a pointer to itself", append(header(1, 0), 0xc0, headerSize, 0, 16, 0, 1)},
		worstCaseQuery{"1,200 bytes of ones", bytes.Repeat([]byte{1}, 1200)},
		worstCaseQuery{"a header alone", header(1, 0)})
	return list
}

// BenchmarkWorstCaseQueries measures the most expensive known queries, relative to typical DKIM
// queries for random domains. It answers them in batches like the server, and reports CPU time
// without sockets:
//
//	go test -run '^$' -bench WorstCaseQueries ./zone
func BenchmarkWorstCaseQueries(b *testing.B) {
	idx, typical := newWorstCaseIndex(b, 50_000)
	r := NewResponder(idx, "")
	buffer := make([]byte, 0, MaxUDPSize)
	batch := make([][]byte, maxPrefetchBatch)
	typicalCost := 0.0
	measure := func(name string, messages [][]byte) {
		b.Run(name, func(b *testing.B) {
			runtime.LockOSThread() // required by threadCPUTime
			defer runtime.UnlockOSThread()
			i := uint32(1)
			remaining := 0
			start := threadCPUTime(b)
			for b.Loop() {
				if remaining == 0 {
					for k := range batch {
						i = i*1664525 + 1013904223
						batch[k] = messages[int(uint64(i)*uint64(len(messages))>>32)]
					}
					r.Prefetch(batch)
					remaining = len(batch)
				}
				remaining--
				r.UsePrefetched(remaining)
				r.Reply(buffer, batch[remaining], false)
			}
			cost := float64(threadCPUTime(b)-start) / float64(b.N)
			if name == "mail" {
				typicalCost = cost
			}
			b.ReportMetric(cost, "cpu-ns/op")
			b.ReportMetric(cost/typicalCost, "of-mail")
		})
	}
	measure("mail", typical)
	for _, s := range worstCaseQueries(b) {
		measure(strings.ReplaceAll(s.name, ",", ""), [][]byte{s.message})
	}
}

// threadCPUTime returns the CPU time used by the calling thread, in nanoseconds.
func threadCPUTime(b *testing.B) int64 {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now); err != nil {
		b.Fatal(err)
	}
	return now.Nano()
}

// No query may allocate or exceed the lookup limits, and each worst case must produce the answer
// that it was designed for.
func TestWorstCaseQueriesStayWithinLimits(t *testing.T) {
	idx, _ := newWorstCaseIndex(t, 100)
	r := NewResponder(idx, "")
	want := map[string]int{
		"chain of aliases through ten zones":                     maxCNAMEHops,
		"123 labels that exist":                                  1,
		"wildcard, 100 labels deep":                              1,
		"MX with 40 RRsets of addresses":                         20,
		"MX with 60 hosts without addresses":                     60,
		"8 aliases of 121 labels to MX with hosts of 121 labels": 3,
		"MX with 16 times a host of 32 types":                    16,
		"last of 32 types":                                       1,
		"a name like seven others":                               1,
	}
	for _, s := range worstCaseQueries(t) {
		if n := testing.AllocsPerRun(10, func() { r.Reply(make([]byte, 0, MaxTCPSize), s.message, false) }); n > 1 {
			t.Errorf("%s: %v allocations, want at most 1 for the buffer", s.name, n)
		}
		r.result = lookupResult{}
		reply := r.Reply(make([]byte, 0, MaxTCPSize), s.message, true)
		if res := &r.result; res.numRefs > maxRRsetRefs || res.cnameHops > maxCNAMEHops {
			t.Errorf("%s: %d RRsets and %d CNAME hops, want at most %d and %d",
				s.name, res.numRefs, res.cnameHops, maxRRsetRefs, maxCNAMEHops)
		}
		if len(s.message) < headerSize+5 || s.message[2] != 0 || len(reply) == 0 {
			continue
		}
		m := mustUnpack(t, reply)
		if n, ok := want[s.name]; ok && len(m.Answer) != n {
			t.Errorf("%s: reply %s has %d answers, want %d", s.name, describeReply(m), len(m.Answer), n)
		}
	}
	if !slices.ContainsFunc(worstCaseQueries(t), func(s worstCaseQuery) bool { return len(s.message) > 1000 }) {
		t.Error("no worst-case query exceeds 1000 bytes, want at least one")
	}
}
