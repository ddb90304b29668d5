//go:build !portable

package zone

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"authd/internal/testenv"
)

// startServerLimitingLoopback starts a server on loopback that applies its limits to all client
// addresses except 127.200.0.0/16.
func startServerLimitingLoopback(t testing.TB, l serverLimits) *Server {
	t.Helper()
	s, err := listen(ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1, Index: newPacketTestIndex(t),
		RateLimit: RateLimit{Exempt: []netip.Prefix{netip.MustParsePrefix("127.200.0.0/16")}},
		Logger:    slog.New(slog.DiscardHandler),
	}, l)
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

// dialFrom opens a TCP connection to s from the loopback address from.
func dialFrom(t testing.TB, s *Server, from string) net.Conn {
	t.Helper()
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).Dial("tcp", s.Addresses()[0].String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(testTimeout))
	return conn
}

func TestPrefixLimitEvictsOwnConnections(t *testing.T) {
	l := testLimits()
	l.maxConnsPerPrefix, l.maxConns = 4, 100
	s := startServerLimitingLoopback(t, l)
	query := frameMessages(queryWithID(t, "short.p-dns.test.", 1))
	roundTrip := func(conn net.Conn) { conn.Write(query); mustReadMessage(t, conn) }
	neighbor := dialFrom(t, s, "127.0.2.1") // idle the longest, but in another prefix
	roundTrip(neighbor)
	var conns []net.Conn
	for i := range 12 {
		conn := dialFrom(t, s, fmt.Sprintf("127.0.1.%d", i+1))
		roundTrip(conn)
		waitFor(t, func() bool { return s.numBusyConns() == 0 })
		conns = append(conns, conn)
	}
	for _, conn := range conns[:8] {
		expectConnClosed(t, conn)
	}
	for _, conn := range append(conns[8:], neighbor) {
		roundTrip(conn)
	}
	if got := s.countConns(); got != (connCounts{Open: 5, Accepted: 13, Evicted: 8}) {
		t.Errorf("connection stats = %+v, want 5 open, 13 accepted, 8 evicted", got)
	}
	for range 12 { // an exempt prefix has no connection limit
		conn := dialFrom(t, s, "127.200.0.1")
		roundTrip(conn)
		conns = append(conns, conn)
	}
	if got := s.countConns().Open; got != 17 {
		t.Errorf("%d connections open, want 17", got)
	}
}

func TestIdleConnsAreEvictedBeforeStalled(t *testing.T) {
	l := testLimits()
	l.maxConnsPerPrefix = 3
	l.evictionGracePeriod = 0
	s := startServerLimitingLoopback(t, l)
	query := frameMessages(queryWithID(t, "short.p-dns.test.", 1))
	stalled := []net.Conn{dialFrom(t, s, "127.0.1.1"), dialFrom(t, s, "127.0.1.2")}
	for i, conn := range stalled {
		conn.Write(query[:5])
		waitFor(t, func() bool { return s.numBusyConns() == i+1 })
	}
	idle := dialFrom(t, s, "127.0.1.3")
	idle.Write(query)
	mustReadMessage(t, idle)
	waitFor(t, func() bool { return s.numBusyConns() == 2 })
	for i, victim := range []net.Conn{idle, stalled[0], stalled[1]} {
		conn := dialFrom(t, s, fmt.Sprintf("127.0.1.%d", 10+i))
		conn.Write(query[:5]) // this connection now stalls too
		expectConnClosed(t, victim)
		waitFor(t, func() bool { return s.numBusyConns() == 3 && len(s.openConns()) == 3 })
	}
}

// dialNonReadingClient opens a connection that sends queries forever and never reads, and waits
// until the server's write has stalled. The channel is closed when the connection fails.
func dialNonReadingClient(t *testing.T, s *Server) (conn net.Conn, closed chan struct{}) {
	t.Helper()
	conn = mustDial(t, "tcp", s.Addresses()[0])
	conn.(*net.TCPConn).SetReadBuffer(4096)
	closed = make(chan struct{})
	go func() {
		defer close(closed)
		for query := frameMessages(queryWithID(t, "huge.p-dns.test.", 1)); ; {
			if _, err := conn.Write(query); err != nil {
				return
			}
		}
	}()
	waitFor(t, func() bool {
		for _, c := range s.openConns() {
			if c.conn.RemoteAddr().String() == conn.LocalAddr().String() {
				state := c.state.Load()
				return state >= 0 && state&waitFlagBlockedWrite != 0 &&
					time.Since(s.shared.startTime)-time.Duration(state>>waitFlagBits) > s.limits.evictionGracePeriod
			}
		}
		return false
	})
	return conn, closed
}

// A client that sends queries but does not read can be evicted, and its kernel buffers are limited.
func TestNonReadingClientIsEvicted(t *testing.T) {
	l := testLimits()
	l.maxConns = 1
	l.evictionGracePeriod = 20 * time.Millisecond
	l.maxQueriesPerConn = 1 << 20
	s := startTestServer(t, l, "127.0.0.1")
	_, closed := dialNonReadingClient(t, s)
	raw, err := s.openConns()[0].conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	for _, option := range []int{unix.SO_SNDBUF, unix.SO_RCVBUF} {
		if err := withFD(raw, func(fd int) error {
			if n, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, option); err != nil || n != 2*tcpBufferSize {
				t.Errorf("getsockopt(%d) = %d, %v; want %d", option, n, err, 2*tcpBufferSize)
			}
			return nil
		}); err != nil {
			t.Error(err)
		}
	}
	other := mustDial(t, "tcp", s.Addresses()[0])
	other.Write(frameMessages(queryWithID(t, "short.p-dns.test.", 2)))
	mustReadMessage(t, other)
	<-closed
	if got := s.countConns(); got != (connCounts{Open: 1, Accepted: 2, Evicted: 1}) {
		t.Errorf("connection stats = %+v, want 1 open, 2 accepted, 1 evicted", got)
	}
}

// A connection must release the activeConnSem semaphore while it waits for its client to read, and
// however it ends.
func TestActiveConnSlotsAreReleased(t *testing.T) {
	l := testLimits()
	l.maxActiveConns = 1
	l.evictionGracePeriod = 20 * time.Millisecond
	l.maxQueriesPerConn = 1 << 20
	s := startTestServer(t, l, "127.0.0.1")
	conn, closed := dialNonReadingClient(t, s)
	roundTrip := func() {
		t.Helper()
		other := mustDial(t, "tcp", s.Addresses()[0])
		other.Write(frameMessages(queryWithID(t, "short.p-dns.test.", 2)))
		mustReadMessage(t, other)
	}
	roundTrip() // while the first connection is blocked in a write
	broken := mustDial(t, "tcp", s.Addresses()[0])
	broken.Write([]byte{0, 1, 0}) // too short to get a reply
	expectConnClosed(t, broken)
	conn.Close()
	<-closed
	waitFor(t, func() bool { return len(s.activeConnSem) == 0 })
	roundTrip()
	s.activeConnSem <- struct{}{} // simulate another active connection
	waiting := mustDial(t, "tcp", s.Addresses()[0])
	waiting.Write(frameMessages(queryWithID(t, "short.p-dns.test.", 3)))
	waitFor(t, func() bool { return s.numBusyConns() == 1 })
	waiting.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
	if _, err := waiting.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("Read without a free slot: error = %v, want a timeout", err)
	}
	waiting.SetReadDeadline(time.Now().Add(testTimeout))
	<-s.activeConnSem
	mustReadMessage(t, waiting)
}

// A connection that has been served and is waiting to be served again is evicted in favor of one
// that has not been served yet.
func TestAlreadyServedWaitingConnIsEvictedForNewConn(t *testing.T) {
	l := testLimits()
	l.maxConns, l.maxActiveConns = 2, 1
	l.evictionGracePeriod = testTimeout // a new connection must not count as stalled
	s := startTestServer(t, l, "127.0.0.1")
	query := frameMessages(queryWithID(t, "short.p-dns.test.", 1))
	var served []net.Conn
	for range l.maxConns {
		conn := mustDial(t, "tcp", s.Addresses()[0])
		conn.Write(query)
		mustReadMessage(t, conn)
		served = append(served, conn)
	}
	waitFor(t, func() bool { return s.numBusyConns() == 0 })
	s.activeConnSem <- struct{}{} // simulate another active connection
	t.Cleanup(func() {
		select {
		case <-s.activeConnSem:
		default:
		}
	})
	for i, conn := range served {
		conn.Write(query)
		waitFor(t, func() bool { return s.numBusyConns() == i+1 })
	}
	first := mustDial(t, "tcp", s.Addresses()[0])
	second := mustDial(t, "tcp", s.Addresses()[0])
	for i, conn := range []net.Conn{first, second} {
		conn.Write(query)
		expectConnClosed(t, served[i]) // evicted before a slot is free
		waitFor(t, func() bool { return s.numBusyConns() == i+1 && len(s.openConns()) == l.maxConns })
	}
	expectConnClosed(t, mustDial(t, "tcp", s.Addresses()[0])) // rejected, because both connections await their first answer
	<-s.activeConnSem
	mustReadMessage(t, first)
	mustReadMessage(t, second)
	if got := s.countConns(); got != (connCounts{Open: 2, Accepted: 4, Evicted: 2, Rejected: 1}) {
		t.Errorf("connection stats = %+v, want 2 open, 4 accepted, 2 evicted, 1 rejected", got)
	}
}

// A connection that is blocked in a write holds only its replies, and not the responder that built
// them.
func TestNonReadingClientsUseLittleMemory(t *testing.T) {
	testenv.MarkSlow(t)
	const readers, maxBytesPerConn = 24, 64 << 10
	l := testLimits()
	l.evictionGracePeriod = 20 * time.Millisecond
	l.maxQueriesPerConn = 1 << 20
	s := startTestServer(t, l, "127.0.0.1")
	heap := func() uint64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // sync.Pool keeps objects for one more cycle
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	dialNonReadingClient(t, s)
	before := heap()
	for range readers {
		dialNonReadingClient(t, s)
	}
	perConn := (int64(heap()) - int64(before)) / readers
	t.Logf("%d bytes per connection", perConn)
	if perConn > maxBytesPerConn {
		t.Errorf("heap grew by %d bytes per connection, want at most %d", perConn, maxBytesPerConn)
	}
}

// This is a small version of TestTCPAvailableWithTenThousandConnections.
func TestTCPAvailableDuringConnectionFlood(t *testing.T) {
	l := testLimits()
	l.maxConns = 128
	l.maxConnsPerPrefix = 32
	l.evictionGracePeriod = 20 * time.Millisecond
	l.messageTimeout = 300 * time.Millisecond
	checkAvailableDuringConnFlood(t, l, connFloodConfig{
		numIdleConns:      300,
		numStallingConns:  200,
		numSourcePrefixes: 20,
		redialDelay:       200 * time.Millisecond,
	}, 100)
}

// Attackers that pipeline queries continuously are never idle, but must still be evicted.
func TestTCPAvailableDuringPipelinedFlood(t *testing.T) {
	testenv.MarkSlow(t)
	l := testLimits()
	l.maxConns = 64
	l.maxConnsPerPrefix = 16
	l.maxQueriesPerConn = 1 << 20
	checkAvailableDuringConnFlood(t, l,
		connFloodConfig{numPipeliningConns: 100, numSourcePrefixes: 10, redialDelay: 50 * time.Millisecond}, 20)
}

// A connFloodConfig describes an attack with connections that are idle, stall in the middle of a
// message, or send queries continuously. They come from several prefixes, including
// the legitimate client's, and each reconnects after redialDelay when it is closed.
type connFloodConfig struct {
	numIdleConns, numStallingConns, numPipeliningConns, numSourcePrefixes int
	redialDelay                                                           time.Duration
}

// checkAvailableDuringConnFlood checks that a legitimate client gets its answers during the attack
// c.
func checkAvailableDuringConnFlood(t *testing.T, l serverLimits, c connFloodConfig, numQueries int) {
	s := startServerLimitingLoopback(t, l)
	address := s.Addresses()[0].String()
	query := frameMessages(queryWithID(t, "short.p-dns.test.", 1))
	stop := make(chan struct{})
	var attackers sync.WaitGroup
	for i := range c.numIdleConns + c.numStallingConns + c.numPipeliningConns {
		var data []byte
		switch {
		case i >= c.numIdleConns+c.numStallingConns:
			data = bytes.Repeat(query, 100)
		case i >= c.numIdleConns:
			data = query[:5]
		}
		from := fmt.Sprintf("127.0.%d.%d", i%c.numSourcePrefixes, 2+i/c.numSourcePrefixes%250)
		attackers.Go(func() { runAttacker(address, from, data, c.redialDelay, stop) })
	}
	waitFor(t, func() bool {
		stats := s.countConns()
		return stats.Accepted+stats.Rejected >= uint64(c.numIdleConns+c.numStallingConns+c.numPipeliningConns)
	})
	answered, failures := 0, map[string]int{}
	var longest time.Duration
	for range numQueries {
		client := dns.Client{Net: "tcp", Timeout: 5 * time.Second}
		m := new(dns.Msg).SetQuestion("short.p-dns.test.", dns.TypeTXT)
		for range 5 { // retry like a resolver, because on a busy machine the client itself may be evicted
			reply, took, err := client.Exchange(m, address)
			if err == nil && len(reply.Answer) == 1 {
				answered++
				longest = max(longest, took)
				break
			}
			failures[fmt.Sprint(err)]++
		}
		if open := len(s.openConns()); open > l.maxConns {
			t.Fatalf("%d connections open, want at most %d", open, l.maxConns)
		}
	}
	t.Logf("%d of %d answered, the slowest after %s; %+v", answered, numQueries, longest, s.countConns())
	if answered < numQueries*99/100 { // rounds down, so one of twenty may fail
		t.Errorf("%d of %d queries answered, want at least 99 percent; failures: %v", answered, numQueries, failures)
	}
	close(stop)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	s.Close(ctx)
	attackers.Wait()
}

// runAttacker keeps a connection open until stop is closed. It sends data once and waits, or sends
// it repeatedly if it consists of complete queries.
func runAttacker(address, from string, data []byte, redialDelay time.Duration, stop <-chan struct{}) {
	const connTimeout = 2 * time.Second
	for {
		conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}, Timeout: time.Second}).Dial("tcp",
			address)
		if err == nil {
			conn.Write(data)
			conn.SetDeadline(time.Now().Add(connTimeout))
			if len(data) > 5 {
				go io.Copy(io.Discard, conn)
				for err == nil { // until the connection is closed
					_, err = conn.Write(data)
				}
			}
			conn.Read(make([]byte, 1)) // wait for the server to close it
			conn.Close()
		}
		select {
		case <-stop:
			return
		case <-time.After(redialDelay):
		}
	}
}
