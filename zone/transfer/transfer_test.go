package transfer

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
	"authd/zone/dnsdata"
)

const (
	testZoneApex   = "p-dns.test."
	testTSIGSecret = "c2VjcmV0IG9mIHRoaXJ0eS10d28gb2N0ZXRzIGxvbmc="
)

var testSecretsByKeyName = map[string]string{"authd-far.": testTSIGSecret}

func mustName(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

// A fakeSource is a [Source] with one zone and one key.
type fakeSource struct {
	mu                  sync.Mutex
	serial              uint32
	rrsets              []dnsdata.RRset
	changesBySerial     map[uint32]Changes
	resumeTransfer      chan struct{} // if not nil, a full transfer waits on it after the first RRset
	activeFullTransfers atomic.Int32  // full transfers in progress
	peakFullTransfers   atomic.Int32
}

func (c *fakeSource) Key(n dnsdata.Name) (Key, bool) {
	return Key{n, []byte("secret of thirty-two octets long")}, n == mustName("authd-far.")
}

func testSOA(serial uint32) dnsdata.RRset {
	data := []byte(mustName("ns1."+testZoneApex) + mustName("hostmaster."+testZoneApex))
	for _, n := range []uint32{serial, 3600, 600, 86400, 300} {
		data = binary.BigEndian.AppendUint32(data, n)
	}
	return dnsdata.RRset{Owner: mustName(testZoneApex), Type: dnsdata.TypeSOA, TTL: 300, Data: [][]byte{data}}
}

func (c *fakeSource) Zone(n, _ dnsdata.Name) (Zone, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sets := c.rrsets
	return Zone{
		SOA: testSOA(c.serial),
		Records: func(yield func(dnsdata.RRset) bool) {
			c.mu.Lock()
			c.peakFullTransfers.Store(max(c.peakFullTransfers.Load(), c.activeFullTransfers.Add(1)))
			c.mu.Unlock()
			defer c.activeFullTransfers.Add(-1)
			for i, set := range sets {
				if !yield(set) {
					return
				}
				if i == 0 && c.resumeTransfer != nil {
					<-c.resumeTransfer
				}
			}
		},
		ChangesSince: func(serial uint32) (Changes, bool) {
			c, ok := c.changesBySerial[serial]
			return c, ok
		},
	}, n == mustName(testZoneApex)
}

func mustRRset(t testing.TB, owner string, kind dnsdata.Type, values ...string) dnsdata.RRset {
	t.Helper()
	set, err := dnsdata.ParseRRset(mustName(owner), kind, 300, values)
	if err != nil {
		t.Fatal(err)
	}
	return set
}

// newSmallSource returns a source whose zone has one record of each type that contains a name.
func newSmallSource(t testing.TB) *fakeSource {
	return &fakeSource{serial: 7, changesBySerial: map[uint32]Changes{}, rrsets: []dnsdata.RRset{
		mustRRset(t, testZoneApex, dnsdata.TypeNS, "ns1."+testZoneApex, "ns2.other.test."),
		mustRRset(t, "ns1."+testZoneApex, dnsdata.TypeA, "192.0.2.1", "192.0.2.2"),
		mustRRset(t, "k1.abc."+testZoneApex, dnsdata.TypeTXT, `"v=DKIM1; p=abc"`),
		mustRRset(t, "b.abc."+testZoneApex, dnsdata.TypeMX, "10 mx.abc."+testZoneApex),
		mustRRset(t, "c.abc."+testZoneApex, dnsdata.TypeCNAME, "k1.abc."+testZoneApex),
		mustRRset(t, "_sip._tcp."+testZoneApex, dnsdata.TypeSRV, "0 5 443 mx.abc."+testZoneApex),
		mustRRset(t, "d."+testZoneApex, dnsdata.TypePTR, "abc."+testZoneApex),
	}}
}

// A refusalLog collects the refusals that a server reports.
type refusalLog struct {
	mu    sync.Mutex
	lines []string
}

func (r *refusalLog) add(_ netip.Addr, reason string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = append(r.lines, reason)
}

func (r *refusalLog) drain() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	lines := strings.Join(r.lines, "\n")
	r.lines = nil
	return lines
}

// testTimeout limits how long tests wait for a reply.
const testTimeout = time.Minute

// startServer starts a DNS server that serves zone transfers from c.
func startServer(t testing.TB, c *fakeSource) (address string, s *Server, refused *refusalLog) {
	t.Helper()
	refused = &refusalLog{}
	s = New(Config{Source: c, OnReject: refused.add})
	server, err := zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1,
		Index: zone.NewIndex(), TSIGHandler: s, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		server.Close(ctx)
	})
	return server.Addresses()[0].String(), s, refused
}

// signedRequest returns a query for the test zone with a TSIG record.
func signedRequest(kind uint16) *dns.Msg {
	m := new(dns.Msg).SetQuestion(testZoneApex, kind)
	m.SetTsig("authd-far.", dns.HmacSHA256, 300, time.Now().Unix())
	return m
}

// signedIXFR returns an IXFR request for the changes since serial, with a TSIG record.
func signedIXFR(serial uint32) *dns.Msg {
	m := new(dns.Msg).SetIxfr(testZoneApex, serial, "ns1."+testZoneApex, "hostmaster."+testZoneApex)
	return m.SetTsig("authd-far.", dns.HmacSHA256, 300, time.Now().Unix())
}

// receiveZoneTransfer performs the transfer m with miekg/dns, which verifies every message. It
// returns the records and the number of messages.
func receiveZoneTransfer(t testing.TB, address string, m *dns.Msg) (records []string, messages int) {
	t.Helper()
	client := dns.Transfer{TsigSecret: testSecretsByKeyName, DialTimeout: testTimeout, ReadTimeout: testTimeout}
	in, err := client.In(m, address)
	if err != nil {
		t.Fatal(err)
	}
	for e := range in {
		if e.Error != nil {
			t.Fatal(e.Error)
		}
		messages++
		for _, rr := range e.RR {
			records = append(records, rr.String())
		}
	}
	return records, messages
}

// formatRRsets returns the records in sets as miekg/dns formats them.
func formatRRsets(t testing.TB, sets ...dnsdata.RRset) (lines []string) {
	t.Helper()
	for _, set := range sets {
		for _, value := range set.Values() {
			rr, err := dns.NewRR(fmt.Sprintf("%s %d IN %s %s", set.Owner, set.TTL, set.Type, value))
			if err != nil {
				t.Fatal(err)
			}
			lines = append(lines, rr.String())
		}
	}
	return lines
}

func checkRecords(t *testing.T, got, want []string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestAXFRSendsWholeZone(t *testing.T) {
	c := newSmallSource(t)
	long := strings.Repeat("x", 250)
	for i := range 2000 {
		c.rrsets = append(c.rrsets, mustRRset(t, fmt.Sprintf("k1.n%d.%s", i, testZoneApex), dnsdata.TypeTXT, long))
	}
	c.rrsets = append(c.rrsets, mustRRset(t, "longest."+testZoneApex, dnsdata.TypeTXT, strings.Repeat("y", 16_000)))
	address, _, _ := startServer(t, c)
	got, messages := receiveZoneTransfer(t, address, signedRequest(dns.TypeAXFR))
	checkRecords(t, got,
		slices.Concat(formatRRsets(t, testSOA(7)), formatRRsets(t, c.rrsets...), formatRRsets(t, testSOA(7))))
	if messages > 40 { // the zone has about 560 kB
		t.Errorf("transfer took %d messages, want at most 40", messages)
	}
}

func TestIXFRSendsChangesSinceSerial(t *testing.T) {
	c := newSmallSource(t)
	removed := mustRRset(t, "k2.abc."+testZoneApex, dnsdata.TypeTXT, "old")
	added := mustRRset(t, "k2.abc."+testZoneApex, dnsdata.TypeTXT, "new")
	c.changesBySerial[5] = Changes{
		SOA:     testSOA(5),
		Removed: []dnsdata.RRset{removed},
		Added:   []dnsdata.RRset{added, c.rrsets[2]},
	}
	address, _, _ := startServer(t, c)
	for _, test := range []struct {
		serial uint32
		want   []dnsdata.RRset
	}{
		{5, []dnsdata.RRset{testSOA(7), testSOA(5), removed, testSOA(7), added, c.rrsets[2], testSOA(7)}},
		{7, []dnsdata.RRset{testSOA(7)}}, // up to date
		{8, []dnsdata.RRset{testSOA(7)}}, // newer than the primary
		{3, slices.Concat([]dnsdata.RRset{testSOA(7)}, c.rrsets, []dnsdata.RRset{testSOA(7)})}, // too old, so the whole zone is sent
	} {
		got, _ := receiveZoneTransfer(t, address, signedIXFR(test.serial))
		checkRecords(t, got, formatRRsets(t, test.want...))
	}

	client := dns.Client{TsigSecret: testSecretsByKeyName, Timeout: testTimeout}
	for _, m := range []*dns.Msg{signedIXFR(5), signedRequest(dns.TypeSOA),
		signedRequest(dns.TypeSOA).SetEdns0(1232, false)} {
		if m.IsEdns0() != nil { // the TSIG record must be last
			m.Extra[0], m.Extra[1] = m.Extra[1], m.Extra[0]
		}
		reply, _, err := client.Exchange(m, address)
		if err != nil {
			t.Fatal(err)
		}
		if len(reply.Answer) != 1 || !reply.Authoritative {
			t.Fatalf("reply over UDP = %v, want one authoritative answer", reply)
		}
		if got, want := reply.IsEdns0() != nil, m.IsEdns0() != nil; got != want {
			t.Errorf("reply over UDP has OPT = %t, want %t", got, want)
		}
		checkRecords(t, []string{reply.Answer[0].String()}, formatRRsets(t, testSOA(7)))
	}
}

func TestSeveralRequestsOnOneConnection(t *testing.T) {
	c := newSmallSource(t)
	address, _, _ := startServer(t, c)
	conn, err := dns.DialTimeout("tcp", address, testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for range 3 {
		checkAnswerCount(t, conn, signedRequest(dns.TypeSOA), 1)
		checkAnswerCount(t, conn, signedRequest(dns.TypeAXFR), 11)
		checkAnswerCount(t, conn, signedIXFR(7), 1)
	}
	// Pipelined requests are answered in order.
	for i := range 20 {
		m := signedRequest([]uint16{dns.TypeSOA, dns.TypeAXFR}[i%2])
		m.Id, m.IsTsig().OrigId = uint16(i), uint16(i)
		if _, err := conn.Write(signAndPack(t, m, testTSIGSecret)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 20 {
		if m, err := readUnverified(conn); err != nil || int(m.Id) != i {
			t.Fatalf("reply = %v, %v; want ID %d", m, err, i)
		}
	}
}

// readUnverified reads a message without verifying its signature.
func readUnverified(conn *dns.Conn) (*dns.Msg, error) {
	wire, err := conn.ReadMsgHeader(nil)
	m := new(dns.Msg)
	if err == nil {
		err = m.Unpack(wire)
	}
	return m, err
}

func checkAnswerCount(t *testing.T, conn *dns.Conn, m *dns.Msg, records int) {
	t.Helper()
	if _, err := conn.Write(signAndPack(t, m, testTSIGSecret)); err != nil {
		t.Fatal(err)
	}
	r, err := readUnverified(conn)
	if err != nil || len(r.Answer) != records || r.Id != m.Id {
		t.Fatalf("%s: reply = %v, %v; want ID %d and %d records",
			dns.TypeToString[m.Question[0].Qtype], r, err, m.Id, records)
	}
}

// exchangeRaw sends wire and returns the reply without verifying its signature.
func exchangeRaw(t *testing.T, network, address string, wire []byte) *dns.Msg {
	t.Helper()
	conn, err := dns.DialTimeout(network, address, testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(testTimeout))
	if _, err := conn.Write(wire); err != nil {
		t.Fatal(err)
	}
	m, err := readUnverified(conn)
	if err != nil {
		t.Fatalf("reading the reply over %s: %v", network, err)
	}
	return m
}

// signAndPack packs m, and signs it with secret if it has a TSIG record.
func signAndPack(t testing.TB, m *dns.Msg, secret string) []byte {
	t.Helper()
	if m.IsTsig() == nil {
		wire, err := m.Pack()
		if err != nil {
			t.Fatal(err)
		}
		return wire
	}
	wire, _, err := dns.TsigGenerate(m, secret, "", false)
	if err != nil {
		t.Fatal(err)
	}
	return wire
}

// truncateMAC shortens the MAC of a signed message to size bytes and adjusts the length fields.
func truncateMAC(wire []byte, size int) []byte {
	const tail = 6
	macOffset := len(wire) - tail - 32
	wire = slices.Concat(wire[:macOffset+size], wire[len(wire)-tail:])
	binary.BigEndian.PutUint16(wire[macOffset-2:], uint16(size))
	data := macOffset - 2 - 8 - len(mustName(dns.HmacSHA256))
	binary.BigEndian.PutUint16(wire[data-2:], binary.BigEndian.Uint16(wire[data-2:])-uint16(32-size))
	return wire
}

func TestBadRequestsAreRefused(t *testing.T) {
	const wrongSecret = "d3JvbmcgIG9mIHRoaXJ0eS10d28gb2N0ZXRzIGxvbmc="
	modify := func(m *dns.Msg, change func(*dns.Msg)) *dns.Msg { change(m); return m }
	old := modify(signedRequest(dns.TypeAXFR), func(m *dns.Msg) { m.IsTsig().TimeSigned -= 301 })
	sha512 := modify(signedRequest(dns.TypeAXFR), func(m *dns.Msg) { m.IsTsig().Algorithm = dns.HmacSHA512 })
	unknownKey := modify(signedRequest(dns.TypeAXFR), func(m *dns.Msg) { m.IsTsig().Hdr.Name = "stranger." })
	unknownZone := modify(signedRequest(dns.TypeAXFR), func(m *dns.Msg) { m.Question[0].Name = "other.test." })
	good := signAndPack(t, signedRequest(dns.TypeAXFR), testTSIGSecret)
	address, _, refused := startServer(t, newSmallSource(t))
	for _, test := range []struct {
		desc   string
		wire   []byte
		rcode  int
		tsig   int // the TSIG error code, or -1 if the reply has no TSIG record
		reason string
	}{
		{"unsigned AXFR", signAndPack(t, new(dns.Msg).SetAxfr(testZoneApex), ""),
			dns.RcodeRefused, -1, "without a TSIG signature"},
		{"unsigned IXFR", signAndPack(t, new(dns.Msg).SetIxfr(testZoneApex, 5, "a.", "b."), ""),
			dns.RcodeRefused, -1, "without a TSIG signature"},
		{"an unknown key", signAndPack(t, unknownKey, testTSIGSecret),
			dns.RcodeNotAuth, dns.RcodeBadKey, "unknown TSIG key"},
		{"another algorithm", signAndPack(t, sha512, testTSIGSecret),
			dns.RcodeNotAuth, dns.RcodeBadKey, "algorithm other than hmac-sha256"},
		{"a wrong secret", signAndPack(t, signedRequest(dns.TypeAXFR), wrongSecret),
			dns.RcodeNotAuth, dns.RcodeBadSig, "the TSIG secrets differ"},
		{"a replayed message", signAndPack(t, old, testTSIGSecret),
			dns.RcodeNotAuth, dns.RcodeBadTime, "the message was replayed"},
		{"a truncated MAC", truncateMAC(good, 20), dns.RcodeNotAuth, dns.RcodeBadTrunc, "a truncated signature"},
		{"a MAC of four bytes", truncateMAC(good, 4), dns.RcodeFormatError, -1, "malformed"},
		{"a message cut off", good[:len(good)-20], dns.RcodeFormatError, -1, "truncated"},
		{"another zone", signAndPack(t, unknownZone, testTSIGSecret), dns.RcodeNotAuth, 0, "AXFR of other.test."},
		{"another question", signAndPack(t, signedRequest(dns.TypeTXT), testTSIGSecret),
			dns.RcodeRefused, 0, "TXT of p-dns.test."},
		{"IXFR without a serial", signAndPack(t, signedRequest(dns.TypeIXFR), testTSIGSecret),
			dns.RcodeFormatError, 0, "IXFR of p-dns.test."},
	} {
		for _, network := range []string{"udp", "tcp"} {
			if network == "udp" && strings.HasPrefix(test.desc, "another ") &&
				test.tsig == 0 && test.rcode == dns.RcodeNotAuth {
				continue // AXFR over UDP is malformed
			}
			reply := exchangeRaw(t, network, address, test.wire)
			code := -1
			if s := reply.IsTsig(); s != nil {
				code = int(s.Error)
			}
			if reply.Rcode != test.rcode || code != test.tsig || len(reply.Answer) > 0 {
				t.Errorf("%s over %s: reply = %v, want RCODE %d, TSIG error %d and no answers",
					test.desc, network, reply, test.rcode, test.tsig)
			}
			if reason := refused.drain(); !strings.Contains(reason, test.reason) {
				t.Errorf("%s over %s: reported refusal = %q, want it to contain %q",
					test.desc, network, reason, test.reason)
			}
		}
	}
	if reply := exchangeRaw(t, "udp", address, good); reply.Rcode != dns.RcodeFormatError {
		t.Errorf("reply to AXFR over UDP = %v, want FORMERR", reply)
	}
}

// A BADTIME reply must be signed and carry the server's current time.
func TestBadTimeReplyIncludesServerTime(t *testing.T) {
	address, _, _ := startServer(t, newSmallSource(t))
	m := signedRequest(dns.TypeSOA)
	m.IsTsig().TimeSigned -= 1000
	wire, mac, err := dns.TsigGenerate(m, testTSIGSecret, "", false)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := dns.DialTimeout("udp", address, testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.Write(wire)
	got, err := conn.ReadMsgHeader(nil)
	if err != nil {
		t.Fatal(err)
	}
	reply := new(dns.Msg)
	if err := reply.Unpack(got); err != nil {
		t.Fatal(err)
	}
	// Signing the same reply with the library must give the same MAC.
	signature := reply.IsTsig().MAC
	otherData := reply.IsTsig().OtherData
	if _, want, err := dns.TsigGenerate(reply, testTSIGSecret, mac, false); err != nil || signature != want {
		t.Errorf("MAC = %s, want %s (error %v)", signature, want, err)
	}
	var serverTime int64
	fmt.Sscanf(otherData, "%x", &serverTime)
	if off := time.Now().Unix() - serverTime; off < 0 || off > 60 {
		t.Errorf("server time = %d, which is %d seconds ago; want the current time", serverTime, off)
	}
}

func TestConcurrentTransfersAreLimited(t *testing.T) {
	c := newSmallSource(t)
	c.resumeTransfer = make(chan struct{})
	address, s, refused := startServer(t, c)
	s.transferSlotTimeout = 300 * time.Millisecond
	start := time.Now()
	var served, numRefused, failed atomic.Int32
	request := func() (*dns.Msg, error) {
		conn, err := dns.DialTimeout("tcp", address, testTimeout)
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(testTimeout))
		conn.Write(signAndPack(t, signedRequest(dns.TypeAXFR), testTSIGSecret))
		return readUnverified(conn)
	}
	var done sync.WaitGroup
	for range 1000 {
		done.Go(func() {
			m, err := request()
			// The server's shortest timeout is two seconds, so only a stall of the machine excuses
			// a closed connection.
			if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) && time.Since(start) >= 2*time.Second {
				m, err = request()
			}
			switch {
			case err == nil && m.Rcode == dns.RcodeRefused:
				if numRefused.Add(1) == 1000-maxTransfersPerKey {
					close(c.resumeTransfer)
				}
			case err == nil && len(m.Answer) > 0:
				served.Add(1)
			default:
				failed.Add(1)
			}
		})
	}
	done.Wait()
	if numRefused.Load() < 1000-maxTransfersPerKey {
		close(c.resumeTransfer) // lets the server close
	}
	if got := served.Load(); got != maxTransfersPerKey {
		t.Errorf("%d transfers were served, want %d", got, maxTransfersPerKey)
	}
	if got := numRefused.Load(); got != 1000-maxTransfersPerKey {
		t.Errorf("%d transfers were refused and %d failed, want all the rest refused", got, failed.Load())
	}
	if got := c.peakFullTransfers.Load(); got != maxTransfersPerKey {
		t.Errorf("%d transfers ran at once, want %d", got, maxTransfersPerKey)
	}
	seconds := int(time.Since(start)/time.Second) + 2 // include the partial seconds at both ends
	if lines := strings.Count(refused.drain(), "\n") + 1; lines > seconds*maxRefusalReportRate {
		t.Errorf("%d refusals were reported, want at most %d", lines, seconds*maxRefusalReportRate)
	}
	receiveZoneTransfer(t, address, signedRequest(dns.TypeAXFR)) // all slots must be free again
}

// startFakeSecondary starts a miekg/dns server on UDP and returns its address.
func startFakeSecondary(t *testing.T, secrets map[string]string, handle dns.HandlerFunc) netip.AddrPort {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &dns.Server{
		PacketConn:    conn,
		TsigSecret:    secrets,
		Handler:       handle,
		MsgAcceptFunc: func(dns.Header) dns.MsgAcceptAction { return dns.MsgAccept },
	}
	go server.ActivateAndServe()
	t.Cleanup(func() { conn.Close() })
	return conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

func TestNotifyAndQuerySerial(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux has more than one IPv4 loopback address")
	}
	k, _ := (&fakeSource{}).Key(mustName("authd-far."))
	var got atomic.Pointer[dns.Msg]
	var from, text atomic.Value
	text.Store([]string{"40"})
	server := startFakeSecondary(t, testSecretsByKeyName, func(w dns.ResponseWriter, m *dns.Msg) {
		got.Store(m)
		from.Store(w.RemoteAddr().(*net.UDPAddr).IP.String())
		reply := new(dns.Msg).SetReply(m)
		reply.Compress = true
		if w.TsigStatus() != nil {
			reply.Rcode = dns.RcodeNotAuth
		} else {
			if m.Question[0].Qtype == dns.TypeTXT {
				reply.Answer = []dns.RR{&dns.TXT{
					Hdr: dns.RR_Header{Name: m.Question[0].Name, Rrtype: dns.TypeTXT, Class: dns.ClassINET},
					Txt: text.Load().([]string),
				}}
			} else if m.Opcode == dns.OpcodeQuery {
				reply.Answer = []dns.RR{&dns.SOA{
					Hdr:    dns.RR_Header{Name: testZoneApex, Rrtype: dns.TypeSOA, Class: dns.ClassINET},
					Ns:     "ns1." + testZoneApex,
					Mbox:   "a." + testZoneApex,
					Serial: 41,
				}}
			}
			reply.SetTsig("authd-far.", dns.HmacSHA256, 300, time.Now().Unix())
		}
		w.WriteMsg(reply)
	})
	primaries := []netip.Addr{netip.MustParseAddr("2001:db8::1"),
		netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("127.0.0.9")}
	if err := Notify(t.Context(), server, k, testSOA(42), primaries); err != nil {
		t.Fatal(err)
	}
	if from.Load() != "127.0.0.9" {
		t.Errorf("NOTIFY came from %s, want the local primary 127.0.0.9", from.Load())
	}
	if m := got.Load(); m.Opcode != dns.OpcodeNotify || len(m.Answer) != 1 || m.Answer[0].(*dns.SOA).Serial != 42 {
		t.Errorf("secondary received %v, want a NOTIFY with serial 42", m)
	}
	if serial, err := QuerySerial(t.Context(), server, k, mustName(testZoneApex)); err != nil || serial != 41 {
		t.Errorf("QuerySerial = %d, %v; want 41", serial, err)
	}
	if serial, err := QuerySourceSerial(t.Context(), server, k, mustName(testZoneApex)); err != nil || serial != 40 {
		t.Errorf("QuerySourceSerial = %d, %v; want 40", serial, err)
	}
	if qname := got.Load().Question[0].Name; qname != "_serial.dkim."+testZoneApex {
		t.Errorf("QuerySourceSerial queried %s, want _serial.dkim in the zone", qname)
	}
	for _, invalid := range []string{"", "4o", "4294967296", "-1"} {
		text.Store([]string{invalid})
		_, err := QuerySourceSerial(t.Context(), server, k, mustName(testZoneApex))
		if err == nil || !strings.Contains(err.Error(), "invalid serial") {
			t.Errorf("QuerySourceSerial with TXT %q: error = %v, want an invalid serial", invalid, err)
		}
	}
	k.Secret = []byte("another one")
	_, err := QuerySerial(t.Context(), server, k, mustName(testZoneApex))
	if err == nil || !strings.Contains(err.Error(), "unsigned reply") {
		t.Errorf("QuerySerial with a wrong secret: error = %v, want an unsigned reply", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	unresponsive := startFakeSecondary(t, nil, func(dns.ResponseWriter, *dns.Msg) {})
	if err := Notify(ctx, unresponsive, k, testSOA(42), nil); err == nil || !strings.Contains(err.Error(), "no reply") {
		t.Errorf("Notify to an unresponsive server: error = %v, want no reply", err)
	}
}

// FuzzReply checks that any input gets a parsable reply that is not much longer than the input.
func FuzzReply(f *testing.F) {
	s := New(Config{Source: newSmallSource(f), OnReject: func(netip.Addr, string) {}})
	good := signAndPack(f, signedRequest(dns.TypeAXFR), testTSIGSecret)
	f.Add(good)
	f.Add(truncateMAC(good, 16))
	f.Add(signAndPack(f, signedIXFR(5), testTSIGSecret))
	f.Add(signAndPack(f, signedRequest(dns.TypeSOA).SetEdns0(1232, false), testTSIGSecret))
	f.Fuzz(func(t *testing.T, wire []byte) {
		if len(wire) < headerSize {
			return // the DNS server drops such messages
		}
		reply, transfer := s.Reply(nil, wire, netip.Addr{}, true)
		if transfer != nil {
			if err := transfer(func(m []byte) error { return new(dns.Msg).Unpack(m) }); err != nil {
				t.Fatal(err)
			}
			return
		}
		if err := new(dns.Msg).Unpack(reply); err != nil || len(reply) > len(wire)+200 {
			t.Fatalf("reply has %d bytes for a request of %d, Unpack error %v; want a valid reply at most 200 bytes longer", len(reply), len(wire), err)
		}
	})
}

// BenchmarkForgedRequest measures the cost of rejecting a request that is signed with the wrong
// secret.
func BenchmarkForgedRequest(b *testing.B) {
	s := New(Config{Source: newSmallSource(b), OnReject: func(netip.Addr, string) {}})
	wire := signAndPack(b, signedRequest(dns.TypeSOA), "d3JvbmcgIG9mIHRoaXJ0eS10d28gb2N0ZXRzIGxvbmc=")
	out := make([]byte, 0, zone.MaxUDPSize)
	for _, network := range []string{"tcp", "udp"} {
		b.Run(network, func(b *testing.B) {
			for b.Loop() {
				s.Reply(out, wire, netip.Addr{}, network == "tcp")
			}
		})
	}
}

// Concurrent transfers share one rate, and a small transfer is not delayed.
func TestThrottleIsSharedBetweenTransfers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := throttle{timePerRecord: time.Millisecond}
		start := time.Now()
		p.wait(50)
		if elapsed := time.Since(start); elapsed != 0 {
			t.Errorf("wait(50) took %s, want no delay", elapsed)
		}
		var wg sync.WaitGroup
		for range 2 {
			wg.Go(func() {
				for range 100 {
					p.wait(10)
				}
			})
		}
		wg.Wait()
		if elapsed := time.Since(start); elapsed != 2050*time.Millisecond-throttleBurst {
			t.Errorf("2,050 records took %s, want %s", elapsed, 2050*time.Millisecond-throttleBurst)
		}
	})
}

// BenchmarkAXFR measures packing and signing a zone of 100,000 DKIM keys.
func BenchmarkAXFR(b *testing.B) {
	c := newSmallSource(b)
	for i := range 100_000 {
		c.rrsets = append(c.rrsets,
			mustRRset(b, fmt.Sprintf("k%d.n%026d.%s", i%3, i/3, testZoneApex), dnsdata.TypeTXT, strings.Repeat("x", 400)))
	}
	s := New(Config{Source: c, OnReject: func(netip.Addr, string) {}})
	s.throttle.timePerRecord = 0
	wire := signAndPack(b, signedRequest(dns.TypeAXFR), testTSIGSecret)
	size := 0
	for b.Loop() {
		_, transfer := s.Reply(nil, wire, netip.Addr{}, true)
		size = 0
		transfer(func(m []byte) error { size += len(m); return nil })
	}
	b.ReportMetric(float64(size), "bytes")
}

// A DNS provider's servers drop or ignore queries that are signed with authd's key.
func TestQuerySourceSerialUnsigned(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	text := "17"
	server := &dns.Server{Listener: listener, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, r *dns.Msg) {
		m := new(dns.Msg).SetReply(r)
		if q := r.Question[0]; q.Name == "_serial.dkim."+testZoneApex && q.Qtype == dns.TypeTXT && text != "" {
			m.Answer = []dns.RR{&dns.TXT{
				Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET},
				Txt: []string{text},
			}}
		}
		if err := w.WriteMsg(m); err != nil {
			t.Error(err)
		}
	})}
	go server.ActivateAndServe()
	defer server.Shutdown()
	addr := netip.MustParseAddrPort(listener.Addr().String())
	if serial, err := QuerySourceSerialUnsigned(t.Context(), addr, mustName(testZoneApex)); err != nil || serial != 17 {
		t.Errorf("QuerySourceSerialUnsigned = %d, %v; want 17", serial, err)
	}
	for value, want := range map[string]string{
		"":    "does not have _serial.dkim.p-dns.test TXT",
		"new": `invalid serial "new"`,
	} {
		text = value
		_, err := QuerySourceSerialUnsigned(t.Context(), addr, mustName(testZoneApex))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("QuerySourceSerialUnsigned with TXT %q: error = %v, want one containing %q", value, err, want)
		}
	}
}
