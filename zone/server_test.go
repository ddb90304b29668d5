package zone

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/testenv"
)

// startTestServer starts a server on free ports of the given addresses, and closes it when the test
// ends.
func startTestServer(t testing.TB, l serverLimits, addresses ...string) *Server {
	t.Helper()
	if l.udpDrainDuration == udpDrainDuration {
		l.udpDrainDuration = 0 // skip the drain, because tests close many servers
	}
	c := ServerConfig{
		Workers: 2,
		Index:   newPacketTestIndex(t),
		NSID:    "node-1",
		Logger:  slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
	for _, a := range addresses {
		c.Listen = append(c.Listen, netip.AddrPortFrom(netip.MustParseAddr(a), 0))
	}
	s, err := listen(c, l)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		s.Close(ctx)
	})
	return s
}

// hasIPv6 reports whether the machine has the IPv6 loopback address, which many containers lack.
// With the build tag integration, it fails the test instead of returning false.
func hasIPv6(t testing.TB) bool {
	t.Helper()
	conn, err := net.ListenPacket("udp6", "[::1]:0")
	if err != nil {
		if testenv.Integration {
			t.Fatalf("the full tests need IPv6: %v", err)
		}
		t.Logf("testing only IPv4: %v", err)
		return false
	}
	conn.Close()
	return true
}

// usableAddresses returns its arguments, but omits those of IPv6 unless [hasIPv6] reports true.
func usableAddresses(t testing.TB, addresses ...string) []string {
	t.Helper()
	if hasIPv6(t) {
		return addresses
	}
	return slices.DeleteFunc(addresses, func(a string) bool { return netip.MustParseAddr(a).Is6() })
}

// testTimeout limits how long tests wait for an expected event.
const testTimeout = time.Minute

// testLimits returns the default limits with timeouts that no stall of the machine reaches. A test
// of a timeout shortens it.
func testLimits() serverLimits {
	l := defaultLimits()
	l.messageTimeout = 2 * testTimeout
	l.idleTimeout = 2 * testTimeout
	l.writeTimeout = 2 * testTimeout
	l.transferWriteTimeout = 2 * testTimeout
	return l
}

func mustDial(t testing.TB, network string, addr netip.AddrPort) net.Conn {
	t.Helper()
	conn, err := net.Dial(network, addr.String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(testTimeout))
	return conn
}

// exchangeUDP sends message as a datagram and returns the reply.
func exchangeUDP(t testing.TB, conn net.Conn, message []byte) []byte {
	t.Helper()
	if _, err := conn.Write(message); err != nil {
		t.Fatal(err)
	}
	buffer := make([]byte, MaxTCPSize)
	n, err := conn.Read(buffer)
	if err != nil {
		t.Fatal(err)
	}
	return buffer[:n]
}

func TestServerAnswersOverBothFamilies(t *testing.T) {
	s := startTestServer(t, testLimits(), usableAddresses(t, "127.0.0.1", "::1")...)
	for _, address := range s.Addresses() {
		for _, network := range []string{"udp", "tcp"} {
			t.Run(network+" "+address.Addr().String(), func(t *testing.T) {
				client := dns.Client{Net: network, Timeout: testTimeout}
				m := new(dns.Msg)
				m.SetQuestion("ShOrT.p-dns.test.", dns.TypeTXT)
				reply, _, err := client.Exchange(m, address.String())
				if err != nil {
					t.Fatal(err)
				}
				if describeReply(reply) != "NOERROR qd1" || len(reply.Answer) != 1 ||
					reply.Question[0].Name != "ShOrT.p-dns.test." {
					t.Errorf("reply = %s, want one answer and the question in its original case", reply)
				}
			})
		}
	}
}

func TestWildcardListenerRepliesFromQueriedAddress(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux has more than one IPv4 loopback address")
	}
	s := startTestServer(t, testLimits(), usableAddresses(t, "0.0.0.0", "::")...)
	for _, queried := range usableAddresses(t, "127.0.0.2", "127.0.0.3", "::1") {
		t.Run(queried, func(t *testing.T) {
			addr := netip.AddrPortFrom(netip.MustParseAddr(queried), s.Addresses()[0].Port())
			from := netip.MustParseAddr("127.0.0.1")
			if addr.Addr().Is6() {
				addr = netip.AddrPortFrom(addr.Addr(), s.Addresses()[1].Port())
				from = netip.IPv6Loopback()
			}
			// Use an unconnected socket, which also receives replies from the wrong address.
			conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(from, 0)))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(testTimeout))
			if _, err := conn.WriteToUDPAddrPort(packTestQuery(t, "short.p-dns.test.", dns.TypeTXT), addr); err != nil {
				t.Fatal(err)
			}
			buffer := make([]byte, MaxUDPSize)
			n, source, err := conn.ReadFromUDPAddrPort(buffer)
			if err != nil {
				t.Fatal(err)
			}
			if got := netip.AddrPortFrom(source.Addr().Unmap(), source.Port()); got != addr {
				t.Errorf("reply came from %s, want %s", got, addr)
			}
			if m := mustUnpack(t, buffer[:n]); len(m.Answer) != 1 {
				t.Errorf("reply = %s, want 1 answer", m)
			}
		})
	}
}

func TestEachDatagramInBatchIsAnswered(t *testing.T) {
	const clients, perClient = 10, 20 // more than one batch
	s := startTestServer(t, testLimits(), "127.0.0.1")
	names := []string{"short.p-dns.test.", "key.p-dns.test.", "none.p-dns.test.", "elsewhere.test."}
	var conns []net.Conn
	for range clients {
		conns = append(conns, mustDial(t, "udp", s.Addresses()[0]))
	}
	for i := range perClient {
		for j, conn := range conns {
			message := packTestQuery(t, names[(i+j)%len(names)], dns.TypeTXT)
			message[0], message[1] = byte(j), byte(i)
			conn.Write(message)
		}
	}
	buffer := make([]byte, MaxUDPSize)
	for j, conn := range conns {
		seen := map[byte]bool{}
		for range perClient {
			n, err := conn.Read(buffer)
			if err != nil {
				t.Fatalf("client %d after %d replies: %v", j, len(seen), err)
			}
			m := mustUnpack(t, buffer[:n])
			if want := names[(int(buffer[1])+j)%len(names)]; m.Question[0].Name != want || buffer[0] != byte(j) {
				t.Fatalf("client %d query %d: got the reply for %s, want %s", j, buffer[1], m.Question[0].Name, want)
			}
			seen[buffer[1]] = true
		}
		if len(seen) != perClient {
			t.Errorf("client %d: %d different replies, want %d", j, len(seen), perClient)
		}
	}
}

func TestServerSurvivesMalformedDatagrams(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	conn := mustDial(t, "udp", s.Addresses()[0])
	buffer := make([]byte, MaxTCPSize)
	for _, tc := range malformedCases(t) {
		conn.Write(tc.message)
		if tc.want == "silence" {
			continue
		}
		n, err := conn.Read(buffer)
		if err != nil {
			t.Fatalf("%s: %v", tc.name, err)
		}
		if got := describeReply(mustUnpack(t, buffer[:n])); got != tc.want {
			t.Errorf("%s: reply = %q, want %q", tc.name, got, tc.want)
		}
	}
	// This datagram exceeds maxUDPQuerySize.
	long := rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x00", 0, 8000, repeat("\xfd\xe9\x00\x00", 2000)))
	if got := describeReply(mustUnpack(t, exchangeUDP(t, conn, long))); got != "FORMERR qd1 opt" {
		t.Errorf("reply to a datagram of %d bytes = %q, want FORMERR qd1 opt", len(long), got)
	}
	m := mustUnpack(t, exchangeUDP(t, conn, packTestQuery(t, "short.p-dns.test.", dns.TypeTXT)))
	if len(m.Answer) != 1 {
		t.Errorf("reply to a valid query = %s, want 1 answer", m)
	}
}

func TestReflectionPortsGetNoReply(t *testing.T) {
	for _, port := range []uint16{0, 7, 19} {
		if !isReflectionPort(port) {
			t.Errorf("isReflectionPort(%d) = false, want true", port)
		}
	}
	for _, port := range []uint16{1, 53, 1024, 65535} {
		if isReflectionPort(port) {
			t.Errorf("isReflectionPort(%d) = true, want false", port)
		}
	}
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 9), Port: 19})
	if err != nil {
		t.Logf("cannot bind port 19, so only isReflectionPort was tested: %v", err)
		return
	}
	defer conn.Close()
	s := startTestServer(t, testLimits(), "127.0.0.1")
	conn.WriteToUDPAddrPort(packTestQuery(t, "short.p-dns.test.", dns.TypeTXT), s.Addresses()[0])
	waitFor(t, func() bool { return s.Stats().Dropped == 1 })
}

// waitFor polls cond until it is true, and fails the test after testTimeout.
func waitFor(t testing.TB, cond func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	timeout := time.After(testTimeout)
	for !cond() {
		select {
		case <-tick.C:
		case <-timeout:
			t.Fatal("timed out waiting for condition")
		}
	}
}

func TestStatsCountQueriesAndResponses(t *testing.T) {
	secondAddress, secondFamily := "::1", "ipv6"
	if !hasIPv6(t) {
		secondAddress, secondFamily = "127.0.0.1", "ipv4"
	}
	s := startTestServer(t, testLimits(), "127.0.0.1", secondAddress)
	txtQueries := map[string]uint64{"ipv4": 4}
	txtQueries[secondFamily]++
	first := mustDial(t, "udp", s.Addresses()[0])
	second := mustDial(t, "udp", s.Addresses()[1])
	for range 3 {
		exchangeUDP(t, first, packTestQuery(t, "short.p-dns.test.", dns.TypeTXT))
	}
	exchangeUDP(t, first, packTestQuery(t, "big.p-dns.test.", dns.TypeTXT))
	exchangeUDP(t, second, packTestQuery(t, "none.p-dns.test.", dns.TypeAAAA))
	exchangeUDP(t, second, rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x00", 1, 0, "")))
	exchangeUDP(t, second, packTestQuery(t, "elsewhere.test.", 65280))
	second.Write([]byte("short"))
	_, _, err := (&dns.Client{Net: "tcp", Timeout: testTimeout}).Exchange(new(dns.Msg).SetQuestion("short.p-dns.test.",
		dns.TypeMX), s.Addresses()[0].String())
	if err != nil {
		t.Fatal(err)
	}
	waitFor(t, func() bool {
		got := s.Stats()
		return got.Dropped == 1 && got.Responses["udp/NOERROR"] == 4 && got.Queries["tcp/ipv4/MX"] == 1 // the last message on each socket
	})
	got := s.Stats()
	for _, c := range []struct {
		counts map[string]uint64
		key    string
		want   uint64
	}{
		{got.Queries, "udp/ipv4/TXT", txtQueries["ipv4"]},
		{got.Queries, "udp/" + secondFamily + "/AAAA", 1},
		{got.Queries, "udp/" + secondFamily + "/TXT", txtQueries[secondFamily]},
		{got.Queries, "udp/" + secondFamily + "/other", 1},
		{got.Queries, "udp/" + secondFamily + "/MX", 0},
		{got.Responses, "udp/NOERROR", 4},
		{got.Responses, "udp/NXDOMAIN", 1},
		{got.Responses, "udp/BADVERS", 1},
		{got.Responses, "udp/REFUSED", 1},
		{got.Responses, "tcp/NOERROR", 1},
	} {
		if value, ok := c.counts[c.key]; !ok || value != c.want {
			t.Errorf("counter %s = %d, want %d", c.key, value, c.want)
		}
	}
}

func TestDurationBucketIndex(t *testing.T) {
	for d, want := range map[time.Duration]int{
		-1:               0,
		0:                0,
		1:                0,
		2000:             0,
		2001:             1,
		4000:             1,
		4001:             2,
		8000:             2,
		time.Millisecond: 9,
		time.Second:      19,
		2 * time.Second:  20,
		time.Hour:        20,
	} {
		if got := durationBucketIndex(d); got != want {
			t.Errorf("durationBucketIndex(%s) = %d, want %d", d, got, want)
		}
	}
}

func TestDurationHistogramCountsEveryMessage(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	udp := mustDial(t, "udp", s.Addresses()[0])
	tcp := mustDial(t, "tcp", s.Addresses()[0])
	const messages = 10
	for i := range messages {
		exchangeUDP(t, udp, queryWithID(t, "short.p-dns.test.", i))
		tcp.Write(frameMessages(queryWithID(t, "short.p-dns.test.", i), queryWithID(t, "big.p-dns.test.", i)))
		mustReadMessage(t, tcp)
		mustReadMessage(t, tcp)
	}
	count := func(proto string) (n uint64) {
		for _, c := range s.Stats().Durations[proto].Counts {
			n += c
		}
		return n
	}
	waitFor(t, func() bool { return count("udp") == messages && count("tcp") == 2*messages })
	for proto, d := range s.Stats().Durations {
		if len(d.Counts) != len(d.Bounds)+1 || d.Sum <= 0 || d.Bounds[0] != 2*time.Microsecond {
			t.Errorf("Durations[%s] = %+v, want one more count than bounds, a positive sum and a first bound of 2µs",
				proto, d)
		}
	}
}

func TestServerAppliesRateLimitsAndCookies(t *testing.T) {
	addresses := []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}
	if hasIPv6(t) {
		addresses = append(addresses, netip.MustParseAddrPort("[::1]:0"))
	}
	s, err := Listen(ServerConfig{
		Listen:    addresses,
		Index:     newPacketTestIndex(t),
		RateLimit: RateLimit{Answers: 1, NXDomains: 1, Errors: 1, Exempt: []netip.Prefix{}},
		Logger:    slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(t.Context())
	s.SetCookieSecrets(testCookieSecrets)
	for _, address := range s.Addresses() {
		conn := mustDial(t, "udp", address)
		good := replyCookie(mustUnpack(t, exchangeUDP(t, conn,
			packTestQuery(t, "short.p-dns.test.", dns.TypeTXT, withEDNS(1232, cookieOption(clientCookie))))))
		for range 20 {
			exchangeUDP(t, conn, packTestQuery(t, "key.p-dns.test.", dns.TypeTXT))
		}
		if m := mustUnpack(t, exchangeUDP(t, conn, packTestQuery(t, "key.p-dns.test.", dns.TypeTXT))); !m.Truncated {
			t.Errorf("%s: reply over the rate limit has no TC, want it truncated", address)
		}
		m := mustUnpack(t,
			exchangeUDP(t, conn, packTestQuery(t, "key.p-dns.test.", dns.TypeTXT, withEDNS(1232, cookieOption(good)))))
		if len(m.Answer) != 1 || replyCookie(m) != good {
			t.Errorf("%s: reply with a valid cookie = %s, want the answer and the same cookie", address, m)
		}
	}
	waitFor(t, func() bool { return s.Stats().RateLimited["answer"] >= uint64(10*len(addresses)) })
}

func TestCloseReleasesPort(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	address := s.Addresses()[0]
	for range 2 { // Close is idempotent
		if err := s.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	// Binding without SO_REUSEPORT fails if any socket is still open.
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(address))
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	if conn, err := net.Dial("tcp", address.String()); err == nil {
		conn.Close()
		t.Error("Dial after Close succeeded, want an error")
	}
}

// While a server closes, every query must get either a reply or a port unreachable error from the
// kernel. A timeout would mean that a query was accepted and then lost.
func TestCloseDropsNoQuerySilently(t *testing.T) {
	const rounds, clients = 5, 6
	query := packTestQuery(t, "short.p-dns.test.", dns.TypeTXT)
	l := testLimits()
	l.udpDrainDuration *= 2
	for _, addrStr := range usableAddresses(t, "127.0.0.1", "0.0.0.0", "::1", "::") {
		var answered atomic.Int64
		for range rounds {
			s := startTestServer(t, l, addrStr)
			address := s.Addresses()[0]
			if address.Addr().IsUnspecified() {
				address = netip.AddrPortFrom(netip.MustParseAddr(map[bool]string{true: "127.0.0.1",
					false: "::1"}[address.Addr().Is4()]), address.Port())
			}
			var wg sync.WaitGroup
			var replies atomic.Int64
			for range clients {
				conn := mustDial(t, "udp", address)
				wg.Go(func() {
					reply := make([]byte, MaxUDPSize)
					for {
						_, err := conn.Write(query)
						if err == nil {
							_, err = conn.Read(reply)
						}
						switch {
						case errors.Is(err, syscall.ECONNREFUSED):
							return
						case err != nil:
							t.Errorf("after %d queries to %s: %v", replies.Load(), address, err)
							return
						}
						replies.Add(1)
					}
				})
			}
			waitFor(t, func() bool { return replies.Load() > 2*clients || t.Failed() })
			if err := s.Close(t.Context()); err != nil {
				t.Error(err)
			}
			wg.Wait()
			answered.Add(replies.Load())
		}
		t.Logf("%s: %d answers", addrStr, answered.Load())
	}
}

func TestListenErrorsNameTheirCause(t *testing.T) {
	good := ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")},
		Index:  NewIndex(),
		Logger: slog.New(slog.DiscardHandler),
	}
	for _, c := range []struct {
		want   string
		change func(*ServerConfig)
	}{
		{"Listen", func(c *ServerConfig) { c.Listen = nil }},
		{"Workers", func(c *ServerConfig) { c.Workers = -1 }},
		{"Index", func(c *ServerConfig) { c.Index = nil }},
		{"NSID", func(c *ServerConfig) { c.NSID = strings.Repeat("n", MaxNSIDLength+1) }},
		{"Logger", func(c *ServerConfig) { c.Logger = nil }},
		{"RateLimit: responses_per_second", func(c *ServerConfig) { c.RateLimit.Answers = -1 }},
		{"RateLimit: exempt", func(c *ServerConfig) { c.RateLimit.Exempt = []netip.Prefix{{}} }},
		{"invalid", func(c *ServerConfig) { c.Listen = []netip.AddrPort{{}} }},
	} {
		config := good
		c.change(&config)
		if s, err := Listen(config); err == nil {
			s.Close(t.Context())
			t.Errorf("%s: Listen succeeded, want an error", c.want)
		} else if !strings.Contains(err.Error(), c.want) {
			t.Errorf("Listen error = %q, want it to contain %q", err, c.want)
		}
	}
}

func TestListenOpensAllAddressesOrNone(t *testing.T) {
	other, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	busy := other.LocalAddr().(*net.UDPAddr).AddrPort()
	s, err := Listen(ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0"), busy},
		Index:  NewIndex(),
		Logger: slog.New(slog.DiscardHandler),
	})
	if err == nil {
		s.Close(t.Context())
	}
	if !errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(err.Error(), busy.String()) {
		t.Errorf("Listen = %v, want EADDRINUSE for %s", err, busy)
	}
}

func TestCloseAbortsStalledConnection(t *testing.T) {
	l := testLimits()
	s := startTestServer(t, l, "127.0.0.1")
	conn := mustDial(t, "tcp", s.Addresses()[0])
	conn.Write([]byte{0, 100, 1}) // an incomplete message
	waitFor(t, func() bool { return s.numBusyConns() == 1 })
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.Close(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Close = %v, want context.Canceled", err)
	}
}

// numBusyConns returns the number of TCP connections that are not idle.
func (s *Server) numBusyConns() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for c := range s.conns {
		if !isIdleState(c.state.Load()) {
			n++
		}
	}
	return n
}

// Servers may share an explicitly configured port, but never one that the kernel picks.
func TestEphemeralPortsAreNotShared(t *testing.T) {
	var servers []*Server
	taken := map[netip.AddrPort]bool{}
	config := ServerConfig{
		Listen:    []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")},
		Workers:   2,
		Index:     NewIndex(),
		RateLimit: RateLimit{Off: true}, // its tables are large
		Logger:    slog.New(slog.DiscardHandler),
	}
	for range 300 { // enough for a collision in most runs if ports could be shared
		s, err := Listen(config)
		if err != nil {
			t.Fatal(err)
		}
		if addr := s.Addresses()[0]; taken[addr] {
			t.Errorf("two servers listen on %s, want distinct ports", addr)
		} else {
			taken[addr] = true
		}
		servers = append(servers, s)
	}
	var wg sync.WaitGroup
	for _, s := range servers {
		wg.Go(func() { s.Close(t.Context()) })
	}
	wg.Wait()
}

// A fakeTSIGHandler has a single key and echoes each message. It answers an AXFR over TCP with an
// endless transfer.
type fakeTSIGHandler struct {
	mu           sync.Mutex
	refusals     []string
	transferErrs chan error
}

func (h *fakeTSIGHandler) HasKey(key []byte) bool {
	return strings.EqualFold(string(key), "\x05known\x00")
}

func (h *fakeTSIGHandler) ReportRejection(_ netip.Addr, reason string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refusals = append(h.refusals, reason)
}

func (h *fakeTSIGHandler) Reply(dst, message []byte, _ netip.Addr, tcp bool) ([]byte, TransferFunc) {
	reply := append([]byte(nil), message...)
	reply[2] |= 0x80
	if m := new(dns.Msg); !tcp || m.Unpack(message) != nil || m.Question[0].Qtype != dns.TypeAXFR {
		return append(dst, reply...), nil
	}
	return dst, func(write func([]byte) error) error {
		for {
			if err := write(reply); err != nil {
				h.transferErrs <- err
				return err
			}
		}
	}
}

// startTSIGServer starts a server with a fakeTSIGHandler.
func startTSIGServer(t *testing.T, l serverLimits) (*Server, *fakeTSIGHandler) {
	t.Helper()
	h := &fakeTSIGHandler{transferErrs: make(chan error, 100)}
	l.udpDrainDuration = 0
	s, err := listen(ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1, Index: newPacketTestIndex(t),
		RateLimit: RateLimit{Exempt: []netip.Prefix{}}, TSIGHandler: h, Logger: slog.New(slog.DiscardHandler),
	}, l)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		if err := s.Close(ctx); err != nil {
			t.Errorf("closing: %v", err)
		}
	})
	return s, h
}

// packSignedQuery returns a query in wire format that is signed with the named key.
func packSignedQuery(t *testing.T, key string, qtype uint16) []byte {
	t.Helper()
	m := new(dns.Msg).SetQuestion("p-dns.test.", qtype)
	m.SetTsig(key, dns.HmacSHA256, 300, time.Now().Unix())
	wire, _, err := dns.TsigGenerate(m, "c2VjcmV0", "", false)
	if err != nil {
		t.Fatal(err)
	}
	return wire
}

func TestSignedMessagesGoToTSIGHandler(t *testing.T) {
	s, h := startTSIGServer(t, testLimits())
	for _, network := range []string{"udp", "tcp"} {
		send := func(message []byte) *dns.Msg {
			conn := mustDial(t, network, s.Addresses()[0])
			if network == "udp" {
				return mustUnpack(t, exchangeUDP(t, conn, message))
			}
			conn.Write(frameMessages(message))
			return mustReadMessage(t, conn)
		}
		if m := send(packSignedQuery(t, "Known.", dns.TypeSOA)); m.IsTsig() == nil || m.IsTsig().MACSize != 32 {
			t.Errorf("%s: reply for a known key = %v, want the handler's echo", network, m)
		}
		m := send(packSignedQuery(t, "stranger.", dns.TypeSOA))
		if m.Rcode != dns.RcodeNotAuth || m.IsTsig().Error != dns.RcodeBadKey {
			t.Errorf("%s: reply for an unknown key = %v, want NOTAUTH with BADKEY", network, m)
		}
		unsigned, err := new(dns.Msg).SetAxfr("p-dns.test.").Pack()
		if err != nil {
			t.Fatal(err)
		}
		if m := send(unsigned); m.Rcode != dns.RcodeRefused {
			t.Errorf("%s: reply to an unsigned AXFR = %v, want REFUSED", network, m)
		}
		if m := send(queryWithID(t, "short.p-dns.test.", 1)); len(m.Answer) != 1 {
			t.Errorf("%s: reply to a plain query = %v, want 1 answer", network, m)
		}
	}
	if len(h.refusals) != 4 {
		t.Errorf("reported refusals = %q, want 4", h.refusals)
	}
	waitFor(t, func() bool { // replies are counted after they are sent
		got := s.Stats().Responses
		return got["udp/NOERROR"] == 2 && got["tcp/NOERROR"] == 2 && got["tcp/REFUSED"] == 1
	})
}

// A transfer must end if the client stops reading, and also if it takes too long overall.
func TestSlowTransferTimesOut(t *testing.T) {
	l := testLimits()
	l.transferWriteTimeout = 200 * time.Millisecond
	s, h := startTSIGServer(t, l)
	conn := mustDial(t, "tcp", s.Addresses()[0])
	conn.Write(frameMessages(packSignedQuery(t, "known.", dns.TypeAXFR)))
	conn.Read(make([]byte, 1))
	if err := <-h.transferErrs; !isTimeout(err) {
		t.Errorf("transfer to a stalled client ended with %v, want a timeout", err)
	}
	// A client that keeps reading hits the overall timeout.
	l = testLimits()
	l.transferTimeout = 300 * time.Millisecond
	s, h = startTSIGServer(t, l)
	conn = mustDial(t, "tcp", s.Addresses()[0])
	conn.Write(frameMessages(packSignedQuery(t, "known.", dns.TypeAXFR)))
	go discardInput(conn)
	if err := <-h.transferErrs; !isTimeout(err) {
		t.Errorf("endless transfer ended with %v, want a timeout", err)
	}
}

func isTimeout(err error) bool {
	var timeout net.Error
	return errors.As(err, &timeout) && timeout.Timeout()
}

func discardInput(conn net.Conn) {
	for b := make([]byte, 64<<10); ; {
		if _, err := conn.Read(b); err != nil {
			return
		}
	}
}

// The test runs more transfers than maxActiveConns allows, and then exceeds the connection limit.
// Queries must still be answered, and no transfer may be evicted.
func TestTransfersDoNotBlockQueries(t *testing.T) {
	const transfers = 4
	l := testLimits()
	l.maxActiveConns = 1
	l.maxConnsPerPrefix = transfers + 2
	l.evictionGracePeriod = 0
	s, h := startTSIGServer(t, l)
	for range transfers {
		conn := mustDial(t, "tcp", s.Addresses()[0])
		conn.Write(frameMessages(packSignedQuery(t, "known.", dns.TypeAXFR)))
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 20 {
		conn := mustDial(t, "tcp", s.Addresses()[0])
		conn.Write(frameMessages(queryWithID(t, "short.p-dns.test.", i)))
		mustReadMessage(t, conn)
	}
	if got := s.countConns(); got.Evicted == 0 || len(h.transferErrs) != 0 {
		t.Errorf("connection stats = %+v and %d transfers ended; want evictions, but no ended transfer",
			got, len(h.transferErrs))
	}
	// The cleanup checks that Close does not wait for the transfers.
}
