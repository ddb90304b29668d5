package zone

import (
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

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
