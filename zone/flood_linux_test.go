//go:build linux && !portable

package zone

import (
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/testenv"
	"authd/zone/dnsdata"
)

// A floodConfig describes a flood of UDP queries from one /24, which is sent in bursts of a
// millisecond.
type floodConfig struct {
	numSockets, queriesPerSecond int
	duration                     time.Duration
	numLegitimateQueries         int // sent by a legitimate client in the same prefix
}

const (
	lightFloodQPS    = 20_000 // a rate that a busy two-core machine can still send
	distinctNamesQPS = 20_000
)

// floodStats counts the queries and replies of a flood.
type floodStats struct {
	queries, replies, untruncatedReplies   atomic.Int64
	truncatedReplies                       atomic.Int64
	queryBytes, replyBytes, truncatedBytes atomic.Int64 // truncatedBytes covers the replies without an answer
}

// startFloodServer starts a server for idx with the production limits.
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

// dialFlooder opens the ith socket of a flood, from an address in 127.0.77.0/24.
func dialFlooder(t testing.TB, s *Server, i int) *net.UDPConn {
	t.Helper()
	conn, err := net.DialUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 77, byte(1+i))},
		net.UDPAddrFromAddrPort(s.Addresses()[0]))
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

// maxUnansweredQueries is the number of queries that the smallest socket buffer holds with room to
// spare.
const maxUnansweredQueries = 128

// minTruncatedReplies is the number of replies over the rate limit that a flood must provoke.
const minTruncatedReplies = 1000

// run sends message repeatedly until f.duration has passed and minTruncatedReplies have arrived, so
// a slow machine floods for longer. It pauses while the server is behind, because the kernel would
// otherwise drop queries whenever the machine stalls.
func (f floodConfig) run(t testing.TB, s *Server, message []byte, stats *floodStats) {
	t.Helper()
	var workers sync.WaitGroup
	start := time.Now()
	isOver := func() bool {
		if stats.truncatedReplies.Load() < minTruncatedReplies {
			return time.Since(start) > testTimeout
		}
		return time.Since(start) > f.duration
	}
	for i := range f.numSockets {
		conn := dialFlooder(t, s, i)
		conn.SetReadBuffer(4 << 20)
		workers.Go(func() { stats.countReplies(conn) })
		workers.Go(func() {
			for done := 0; !isOver(); time.Sleep(time.Millisecond) {
				due := int(time.Since(start).Seconds() * float64(f.queriesPerSecond) / float64(f.numSockets))
				for ; done < due && stats.queries.Load()-stats.replies.Load() < maxUnansweredQueries; done++ {
					if _, err := conn.Write(message); err == nil {
						stats.queries.Add(1)
						stats.queryBytes.Add(int64(len(message)))
					}
				}
			}
			waitForReplies(conn, stats)
		})
	}
	workers.Wait()
}

// waitForReplies waits until no more replies arrive, and then closes conn.
func waitForReplies(conn *net.UDPConn, stats *floodStats) {
	for last := int64(-1); last != stats.replies.Load(); time.Sleep(200 * time.Millisecond) {
		last = stats.replies.Load()
	}
	conn.Close()
}

// countReplies counts the replies on conn until it is closed.
func (stats *floodStats) countReplies(conn *net.UDPConn) {
	buffer := make([]byte, MaxTCPSize)
	for {
		n, err := conn.Read(buffer)
		if err != nil {
			return
		}
		stats.replies.Add(1)
		stats.replyBytes.Add(int64(n))
		if isCompleteAnswer(buffer[:n]) {
			stats.untruncatedReplies.Add(1)
		} else {
			stats.truncatedReplies.Add(1)
			stats.truncatedBytes.Add(int64(n))
		}
	}
}

// isCompleteAnswer reports whether reply has an answer and is not truncated.
func isCompleteAnswer(reply []byte) bool {
	return len(reply) >= headerSize && reply[2]&2 == 0 && binary.BigEndian.Uint16(reply[6:]) > 0
}

// resolveDuringFlood queries like a resolver in the flooded prefix, and reports whether it got the
// answer. It retries after a lost datagram, and falls back to TCP after a truncated reply.
func resolveDuringFlood(address, qname string) bool {
	from := net.IPv4(127, 0, 77, 200)
	m := new(dns.Msg).SetQuestion(qname, dns.TypeTXT)
	m.SetEdns0(1232, false)
	for range 3 {
		udp := dns.Client{Timeout: testTimeout / 3, Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: from}}}
		reply, _, err := udp.Exchange(m, address)
		if err != nil {
			continue
		}
		if reply.Truncated {
			tcp := dns.Client{
				Net:     "tcp",
				Timeout: testTimeout / 3,
				Dialer:  &net.Dialer{LocalAddr: &net.TCPAddr{IP: from}},
			}
			if reply, _, err = tcp.Exchange(m, address); err != nil {
				continue
			}
		}
		return len(reply.Answer) == 1
	}
	return false
}

// This is TestSpoofedFloodIsNotAmplified with real sockets.
func TestClientResolvesDuringSpoofedFlood(t *testing.T) {
	testenv.MarkSlow(t)
	checkClientResolvesDuringFlood(t, floodConfig{
		numSockets:           8,
		queriesPerSecond:     lightFloodQPS,
		duration:             3 * time.Second,
		numLegitimateQueries: 100,
	})
}

// checkClientResolvesDuringFlood floods a server while a legitimate client queries it, checks the
// result, and returns the flood's statistics.
func checkClientResolvesDuringFlood(t *testing.T, f floodConfig) *floodStats {
	s := startFloodServer(t, newPacketTestIndex(t))
	const qname = "key.p-dns.test."
	message := packTestQuery(t, qname, dns.TypeTXT, withEDNS(1232))
	stats := new(floodStats)
	resolved, stop := 0, make(chan struct{})
	go func() {
		defer close(stop)
		for range f.numLegitimateQueries {
			if resolveDuringFlood(s.Addresses()[0].String(), qname) {
				resolved++
			}
			time.Sleep(f.duration / time.Duration(2*f.numLegitimateQueries))
		}
	}()
	start := time.Now()
	f.run(t, s, message, stats)
	<-stop
	elapsed := time.Since(start)
	t.Logf("%d queries, %d replies, %d of them complete, %d bytes in, %d out; the client resolved %d of %d",
		stats.queries.Load(),
		stats.replies.Load(), stats.untruncatedReplies.Load(), stats.queryBytes.Load(),
		stats.replyBytes.Load(), resolved, f.numLegitimateQueries)
	if resolved < f.numLegitimateQueries*99/100 {
		t.Errorf("the client resolved %d of %d queries, want at least 99 percent", resolved, f.numLegitimateQueries)
	}
	truncated, limited := stats.truncatedReplies.Load(), s.Stats().RateLimited["answer"]
	if truncated < minTruncatedReplies || limited < minTruncatedReplies {
		t.Fatalf("the flood did not reach the rate limit: %d replies truncated and %d limited, want at least %d",
			truncated, limited, minTruncatedReplies)
	}
	// Allow the initial burst, plus the sustained rate in case a busy machine pauses the flood.
	limit := int64(defaultAnswerRate*(elapsed.Seconds()+1)) + int64(s.shared.limiter.initialAllowance())
	if stats.untruncatedReplies.Load() > limit {
		t.Errorf("got %d complete replies in %s, want at most %d", stats.untruncatedReplies.Load(), elapsed, limit)
	}
	if stats.truncatedBytes.Load() > stats.queryBytes.Load() {
		t.Errorf("truncated replies total %d bytes, want at most the %d bytes of the queries",
			stats.truncatedBytes.Load(), stats.queryBytes.Load())
	}
	if n := s.Stats().Dropped; n > 0 { // excludes datagrams that the kernel drops on a busy machine
		t.Errorf("Stats().Dropped = %d, want 0: rate limits must not drop queries", n)
	}
	return stats
}

// A large mail receiver queries the keys of thousands of customers, and must not be rate limited.
func TestDistinctNamesAreNotTruncatedOverUDP(t *testing.T) {
	names := 20_000
	if !testenv.Integration {
		names = 4_000
	}
	checkDistinctNamesNotLimited(t, names)
}

func checkDistinctNamesNotLimited(t *testing.T, names int) {
	idx, questions := newLargeIndex(t, names)
	messages := make([][]byte, len(questions))
	for i, q := range questions {
		messages[i] = packTestQuery(t, dnsdata.Name(q.qname).String(), uint16(q.qtype), withEDNS(1232))
	}
	s := startFloodServer(t, idx)
	// Each socket waits for the replies to one burst before it sends the next. The kernel would
	// otherwise drop the queries that a stall of the machine has held up.
	const numSockets, burstSize = 8, 8
	var workers sync.WaitGroup
	var truncated atomic.Int64
	start := time.Now()
	for i := range numSockets {
		conn := dialFlooder(t, s, i)
		share := messages[i*len(messages)/numSockets : (i+1)*len(messages)/numSockets]
		workers.Go(func() {
			defer conn.Close()
			buffer, due := make([]byte, MaxTCPSize), start
			for burst := range slices.Chunk(share, burstSize) {
				time.Sleep(time.Until(due))
				due = due.Add(numSockets * burstSize * time.Second / distinctNamesQPS)
				conn.SetDeadline(time.Now().Add(testTimeout))
				for _, m := range burst {
					conn.Write(m)
				}
				for range burst {
					n, err := conn.Read(buffer)
					if err != nil {
						t.Errorf("reading a reply: %v, want one for each query", err)
						return
					}
					if !isCompleteAnswer(buffer[:n]) {
						truncated.Add(1)
					}
				}
			}
		})
	}
	workers.Wait()
	t.Logf("%d queries in %s", len(messages), time.Since(start))
	if n := truncated.Load(); n > 0 {
		t.Errorf("%d of %d replies were truncated, want none", n, len(messages))
	}
}
