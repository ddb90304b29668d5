//go:build linux && !portable

package zone

import (
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// floodOf is queries of one /24 through sockets, paced in bursts of a millisecond.
type floodConfig struct {
	sockets, perSecond int
	duration           time.Duration
	clientQueries      int // of a client in that prefix
}

const (
	quickFloodQPS    = 20_000 // queries a second that a busy machine of two cores still sends
	distinctNamesQPS = 20_000
)

// sent is what a flood came to.
type floodStats struct {
	queries, replies, complete             atomic.Int64
	queryBytes, replyBytes, truncatedBytes atomic.Int64 // octets; cut: of the replies without an answer
}

// flooded serves a tree with the limits of production.
func startFloodServer(t testing.TB, idx *Index) *Server {
	t.Helper()
	s, err := listen(ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1, Index: idx,
		RateLimit: RateLimit{Exempt: []netip.Prefix{netip.MustParsePrefix("127.200.0.0/16")}},
		Logger:    slog.New(slog.DiscardHandler),
	}, defaultLimits())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close(t.Context()) })
	return s
}

// run sends messages in turn, from addresses of 127.0.77.0/24: each once, or again
// and again until the time is up.
func (f floodConfig) run(t testing.TB, s *Server, messages [][]byte, once bool, stats *floodStats) {
	t.Helper()
	var workers sync.WaitGroup
	deadline := time.Now().Add(f.duration)
	for i := range f.sockets {
		conn, err := net.DialUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 77, byte(1+i))}, net.UDPAddrFromAddrPort(s.Addresses()[0]))
		if err != nil {
			t.Fatal(err)
		}
		conn.SetReadBuffer(4 << 20)
		workers.Go(func() { stats.countReplies(conn) })
		workers.Go(func() {
			start, done := time.Now(), 0
			for next := i; time.Now().Before(deadline) && (!once || next < len(messages)); {
				due := int(time.Since(start).Seconds() * float64(f.perSecond) / float64(f.sockets))
				for ; done < due && (!once || next < len(messages)); done++ {
					m := messages[next%len(messages)]
					if _, err := conn.Write(m); err == nil {
						stats.queries.Add(1)
						stats.queryBytes.Add(int64(len(m)))
					}
					next += f.sockets
				}
				time.Sleep(time.Millisecond)
			}
			waitForReplies(conn, stats)
		})
	}
	workers.Wait()
}

// waitForReplies gives those that are under way the time to come.
func waitForReplies(conn *net.UDPConn, stats *floodStats) {
	for last := int64(-1); last != stats.replies.Load(); time.Sleep(200 * time.Millisecond) {
		last = stats.replies.Load()
	}
	conn.Close()
}

// read counts the replies that come to a socket until it is closed.
func (stats *floodStats) countReplies(conn *net.UDPConn) {
	buffer := make([]byte, MaxTCPSize)
	for {
		n, err := conn.Read(buffer)
		if err != nil {
			return
		}
		stats.replies.Add(1)
		stats.replyBytes.Add(int64(n))
		if n >= headerSize && buffer[2]&2 == 0 && binary.BigEndian.Uint16(buffer[6:]) > 0 {
			stats.complete.Add(1)
		} else {
			stats.truncatedBytes.Add(int64(n))
		}
	}
}

// resolve asks as a resolver in the flooded prefix does: again where a datagram is
// lost, over TCP where the answer is cut.
func resolveDuringFlood(address, qname string) bool {
	from := net.IPv4(127, 0, 77, 200)
	m := new(dns.Msg).SetQuestion(qname, dns.TypeTXT)
	m.SetEdns0(1232, false)
	for range 3 {
		udp := dns.Client{Timeout: 2 * time.Second, Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: from}}}
		reply, _, err := udp.Exchange(m, address)
		if err != nil {
			continue
		}
		if reply.Truncated {
			tcp := dns.Client{Net: "tcp", Timeout: 5 * time.Second, Dialer: &net.Dialer{LocalAddr: &net.TCPAddr{IP: from}}}
			if reply, _, err = tcp.Exchange(m, address); err != nil {
				continue
			}
		}
		return len(reply.Answer) == 1
	}
	return false
}

// Through sockets, what TestFloodInTheNameOfAPrefixIsNotAmplified says of the
// responder; flood_lab_test.go has it at the rate of the acceptance.
func TestClientResolvesDuringSpoofedFlood(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	testFlood(t, floodConfig{sockets: 8, perSecond: quickFloodQPS, duration: 3 * time.Second, clientQueries: 100})
}

// testFlood gives what was sent.
func testFlood(t *testing.T, f floodConfig) *floodStats {
	s := startFloodServer(t, newPacketTestIndex(t))
	const qname = "key.p-dns.test."
	message := packTestQuery(t, qname, dns.TypeTXT, withEDNS(1232))
	stats := new(floodStats)
	resolved, stop := 0, make(chan struct{})
	go func() {
		defer close(stop)
		for range f.clientQueries {
			if resolveDuringFlood(s.Addresses()[0].String(), qname) {
				resolved++
			}
			time.Sleep(f.duration / time.Duration(2*f.clientQueries))
		}
	}()
	start := time.Now()
	f.run(t, s, [][]byte{message}, false, stats)
	<-stop
	elapsed := time.Since(start)
	t.Logf("%d queries, %d replies, %d of them in full, %d octets in, %d out; the client resolved %d of %d", stats.queries.Load(),
		stats.replies.Load(), stats.complete.Load(), stats.queryBytes.Load(), stats.replyBytes.Load(), resolved, f.clientQueries)
	if resolved < f.clientQueries*99/100 {
		t.Errorf("the client resolved %d of %d, want 99 of 100", resolved, f.clientQueries)
	}
	// A burst, and then at most the limit, where a busy machine pauses the flood.
	if limit := int64(defaultAnswerRate*(elapsed.Seconds()+1)) + int64(s.shared.limiter.initialAllowance()); stats.complete.Load() > limit {
		t.Errorf("%d replies in full in %s, at most %d", stats.complete.Load(), elapsed, limit)
	}
	if stats.truncatedBytes.Load() > stats.queryBytes.Load() {
		t.Errorf("%d octets out to %d in, without the replies in full", stats.truncatedBytes.Load(), stats.queryBytes.Load())
	}
	if n := s.Stats().Dropped; n > 0 { // the kernel may drop others, if the machine is busy
		t.Errorf("%d queries got no reply: silence is no limit", n)
	}
	return stats
}

// A mail receiver asks for thousands of customers: none of its answers is cut.
func TestDistinctNamesAreNotTruncatedOverUDP(t *testing.T) {
	names := 20_000
	if testing.Short() {
		names = 4_000
	}
	testDistinctNames(t, names)
}

func testDistinctNames(t *testing.T, names int) {
	idx, questions := newLargeIndex(t, names)
	messages := make([][]byte, len(questions))
	for i, q := range questions {
		messages[i] = packTestQuery(t, Name(q.qname).String(), uint16(q.qtype), withEDNS(1232))
	}
	s := startFloodServer(t, idx)
	var stats floodStats
	floodConfig{sockets: 8, perSecond: distinctNamesQPS, duration: time.Minute}.run(t, s, messages, true, &stats)
	t.Logf("%d queries, %d replies, %d of them in full", stats.queries.Load(), stats.replies.Load(), stats.complete.Load())
	if truncated := stats.replies.Load() - stats.complete.Load(); truncated > 0 || stats.replies.Load() < int64(names)*9/10 {
		t.Errorf("%d replies to %d names, %d of them cut", stats.replies.Load(), names, truncated)
	}
}
