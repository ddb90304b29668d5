package transfer

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

func newTestServer(t testing.TB, c *fakeSource) *Server {
	t.Helper()
	s := New(Config{Source: c, OnReject: func(netip.Addr, string) {}})
	return s
}

// pointerBombRequest returns a request with n HIP records. Each has as many pointers to a long name as
// the library accepts.
func pointerBombRequest(t testing.TB, n int) []byte {
	m := signedRequest(dns.TypeSOA)
	m.Question[0].Name = strings.Repeat(strings.Repeat(`\000`, 62)+".", 4)
	m.Ns = slices.Repeat([]dns.RR{&dns.RFC3597{
		Hdr:   dns.RR_Header{Name: ".", Rrtype: dns.TypeHIP, Class: dns.ClassINET},
		Rdata: "00000000" + strings.Repeat("c00c", 10),
	}}, n)
	return signAndPack(t, m, testTSIGSecret)
}

func TestParseRequestRejectsUnusualShapes(t *testing.T) {
	with := func(change func(m *dns.Msg)) []byte {
		m := signedIXFR(5)
		change(m)
		return signAndPack(t, m, testTSIGSecret)
	}
	padding := &dns.OPT{
		Hdr:    dns.RR_Header{Name: ".", Rrtype: dns.TypeOPT},
		Option: []dns.EDNS0{&dns.EDNS0_PADDING{Padding: make([]byte, maxRequestSize)}},
	}
	compressed := signedRequest(dns.TypeSOA)
	compressed.Question[0].Name = "authd-far."
	compressed.Compress = true
	compressedKey, err := compressed.Pack()
	if err != nil {
		t.Fatal(err)
	}
	for desc, wire := range map[string][]byte{
		"HIP record":          pointerBombRequest(t, 1),
		"too many records":    with(func(m *dns.Msg) { m.Ns = slices.Repeat(m.Ns, maxRequestRecords) }),
		"too large":           with(func(m *dns.Msg) { m.Extra = []dns.RR{padding, m.IsTsig()} }),
		"two TSIG records":    with(func(m *dns.Msg) { m.Extra = slices.Repeat(m.Extra, 2) }),
		"two questions":       with(func(m *dns.Msg) { m.Question = slices.Repeat(m.Question, 2) }),
		"trailing byte":       append(signAndPack(t, signedIXFR(5), testTSIGSecret), 0),
		"compressed key name": compressedKey,
	} {
		if err := new(dns.Msg).Unpack(wire); err != nil {
			t.Fatalf("Unpack(%s) = %v, want nil", desc, err)
		}
		if _, err := parseRequest(wire); err != errMalformed {
			t.Errorf("parseRequest(%s) = %v, want %v", desc, err, errMalformed)
		}
	}
}

// TestTSIGErrorReplies checks the order of the checks in RFC 8945, section 5.2, and that only an
// authenticated request gets a signed error.
func TestTSIGErrorReplies(t *testing.T) {
	const wrongSecret = "d3Jvbmc="
	s := newTestServer(t, newSmallSource(t))
	for _, tt := range []struct {
		desc        string
		key         string
		secret      string
		age         uint64
		macSize     int
		want        uint16
		wantMACSize uint16
	}{
		{"key name in upper case", "AUTHD-far.", testTSIGSecret, 0, 32, 0, 32},
		{"unknown key", "stranger.", testTSIGSecret, 1000, 16, dns.RcodeBadKey, 0},
		{"wrong secret", "authd-far.", wrongSecret, 1000, 16, dns.RcodeBadSig, 0},
		{"expired", "authd-far.", testTSIGSecret, 1000, 16, dns.RcodeBadTime, 32},
		{"truncated", "authd-far.", testTSIGSecret, 0, 16, dns.RcodeBadTrunc, 32},
	} {
		m := signedRequest(dns.TypeSOA)
		request := m.IsTsig()
		request.Hdr.Name = tt.key
		request.TimeSigned -= tt.age
		wire, mac, err := dns.TsigGenerate(m, tt.secret, "", false)
		if err != nil {
			t.Fatal(err)
		}
		wire = truncateMAC(wire, tt.macSize)
		before := bytes.Clone(wire)
		out, _ := s.Reply(nil, wire, netip.Addr{}, true)
		if !bytes.Equal(wire, before) {
			t.Errorf("%s: Reply modified the request", tt.desc)
		}
		reply := new(dns.Msg)
		if err := reply.Unpack(out); err != nil || reply.IsTsig() == nil {
			t.Fatalf("%s: Reply = %v, %v, want a TSIG record", tt.desc, reply, err)
		}
		got := *reply.IsTsig()
		if got.Error != tt.want || got.MACSize != tt.wantMACSize ||
			tt.want != 0 && got.TimeSigned != request.TimeSigned {
			t.Errorf("%s: Reply has %v, want error %d, a MAC of %d bytes and the request's time",
				tt.desc, &got, tt.want, tt.wantMACSize)
		}
		if _, want, err := dns.TsigGenerate(reply, testTSIGSecret, mac[:2*tt.macSize], false); tt.want != 0 &&
			got.MAC != want {
			t.Errorf("%s: MAC = %s, want %s, %v", tt.desc, got.MAC, want, err)
		}
	}
}

func TestTransferPreservesAllBytesInNames(t *testing.T) {
	c := newSmallSource(t)
	for b := range 256 {
		owner, err := mustName(testZoneApex).Child(string([]byte{byte(b), 'x', byte(b)}))
		if err != nil {
			t.Fatal(err)
		}
		c.rrsets = append(c.rrsets,
			dnsdata.RRset{Owner: owner, Type: dnsdata.TypeCNAME, TTL: 300, Data: [][]byte{[]byte("\x01a" + owner)}})
	}
	address, _, _ := startServer(t, c)
	records, _ := receiveZoneTransfer(t, address, signedRequest(dns.TypeAXFR))
	for i, set := range c.rrsets[len(c.rrsets)-256:] {
		record := records[len(records)-257+i]
		fields := strings.Split(record, "\t")
		if mustName(fields[0]) != set.Owner || mustName(fields[4]) != dnsdata.Name(set.Data[0]) {
			t.Errorf("transferred %s, want %s CNAME %s", record, set.Owner, dnsdata.Name(set.Data[0]))
		}
	}
}

// The fake secondary sends stray datagrams before each reply, which the client must ignore.
func TestQuerySerialAuthenticatesReply(t *testing.T) {
	k, _ := (&fakeSource{}).Key(mustName("authd-far."))
	for _, tt := range []struct{ secret, wantErr string }{
		{testTSIGSecret, ""},
		{"d3Jvbmc=", "an invalid signature"},
		{"", "unsigned reply"},
	} {
		server := startFakeSecondary(t, testSecretsByKeyName, func(w dns.ResponseWriter, query *dns.Msg) {
			w.Write([]byte{1})
			w.Write(net.IPv6loopback)
			reply := new(dns.Msg).SetReply(query)
			reply.Answer = []dns.RR{newRR(testSOA(41), testSOA(41).Data[0])}
			wire, _ := reply.Pack()
			if tt.secret != "" {
				reply.SetTsig("authd-far.", dns.HmacSHA256, fudgeSeconds, time.Now().Unix())
				wire, _, _ = dns.TsigGenerate(reply, tt.secret, query.IsTsig().MAC, false)
			}
			w.Write(wire)
		})
		serial, err := QuerySerial(t.Context(), server, k, mustName(testZoneApex))
		if tt.wantErr == "" && (err != nil || serial != 41) {
			t.Errorf("QuerySerial = %d, %v, want 41", serial, err)
		}
		if tt.wantErr != "" && (err == nil || !strings.Contains(err.Error(), tt.wantErr)) {
			t.Errorf("QuerySerial = %d, %v, want an error with %q", serial, err, tt.wantErr)
		}
	}
}

// A secondary that lacks a zone but serves its parent replies with NODATA and the parent's SOA.
func TestQuerySerialIgnoresParentSOA(t *testing.T) {
	k, _ := (&fakeSource{}).Key(mustName("authd-far."))
	server := startFakeSecondary(t, testSecretsByKeyName, func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		reply.Ns = []dns.RR{newRR(testSOA(41), testSOA(41).Data[0])}
		reply.SetTsig("authd-far.", dns.HmacSHA256, fudgeSeconds, time.Now().Unix())
		w.WriteMsg(reply)
	})
	child := mustName("child." + testZoneApex)
	serial, err := QuerySerial(t.Context(), server, k, child)
	if err == nil || !strings.Contains(err.Error(), "does not have the zone") {
		t.Errorf("QuerySerial(%s) = %d, %v, want an error with \"no such zone\"", child, serial, err)
	}
}

// BenchmarkPointerBombRequest shows why requests are screened before the library unpacks them.
func BenchmarkPointerBombRequest(b *testing.B) {
	wire := pointerBombRequest(b, 40)
	b.Run("Unpack", func(b *testing.B) {
		for b.Loop() {
			new(dns.Msg).Unpack(wire)
		}
	})
	b.Run("parseRequest", func(b *testing.B) {
		for b.Loop() {
			parseRequest(wire)
		}
	})
}

func TestTSIGRejectsClearedTimers(t *testing.T) {
	s := newTestServer(t, newSmallSource(t))
	for field, clearField := range map[string]func(*dns.TSIG){
		"time":  func(r *dns.TSIG) { r.TimeSigned = 0 },
		"fudge": func(r *dns.TSIG) { r.Fudge = 0 },
	} {
		m := new(dns.Msg)
		if err := m.Unpack(signAndPack(t, signedRequest(dns.TypeSOA), testTSIGSecret)); err != nil {
			t.Fatal(err)
		}
		clearField(m.IsTsig())
		wire, err := m.Pack()
		if err != nil {
			t.Fatal(err)
		}
		out, _ := s.Reply(nil, wire, netip.Addr{}, true)
		if err := m.Unpack(out); err != nil || m.IsTsig() == nil || m.IsTsig().Error != dns.RcodeBadSig {
			t.Errorf("Reply with the %s cleared = %v, %v, want BADSIG", field, m, err)
		}
	}
}
