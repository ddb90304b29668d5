package zone

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// frameMessages concatenates messages, each preceded by its length as on a TCP connection.
func frameMessages(messages ...[]byte) []byte {
	var b []byte
	for _, m := range messages {
		b = binary.BigEndian.AppendUint16(b, uint16(len(m)))
		b = append(b, m...)
	}
	return b
}

// readMessage reads one length-prefixed message.
func readMessage(conn net.Conn) ([]byte, error) {
	var prefix [2]byte
	if _, err := io.ReadFull(conn, prefix[:]); err != nil {
		return nil, err
	}
	message := make([]byte, binary.BigEndian.Uint16(prefix[:]))
	_, err := io.ReadFull(conn, message)
	return message, err
}

func mustReadMessage(t testing.TB, conn net.Conn) *dns.Msg {
	t.Helper()
	b, err := readMessage(conn)
	if err != nil {
		t.Fatal(err)
	}
	return mustUnpack(t, b)
}

// expectConnClosed checks that the server closes conn without sending more data.
func expectConnClosed(t testing.TB, conn net.Conn) {
	t.Helper()
	n, err := conn.Read(make([]byte, 1))
	if n != 0 || err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("Read = %d, %v; want the connection to be closed", n, err)
	}
}

func queryWithID(t testing.TB, name string, n int) []byte {
	message := packTestQuery(t, name, dns.TypeTXT)
	binary.BigEndian.PutUint16(message, uint16(n))
	return message
}

func TestPipelinedQueriesAreAnsweredInOrder(t *testing.T) {
	const queries = 1000
	s := startTestServer(t, testLimits(), "127.0.0.1")
	conn := mustDial(t, "tcp", s.Addresses()[0])
	names := []string{"short.p-dns.test.", "big.p-dns.test.", "none.p-dns.test."}
	var stream []byte
	for i := range queries {
		stream = append(stream, frameMessages(queryWithID(t, names[i%len(names)], i))...)
	}
	go conn.Write(stream)
	for i := range queries {
		if m := mustReadMessage(t, conn); int(m.Id) != i || m.Question[0].Name != names[i%len(names)] || m.Truncated {
			t.Fatalf("reply %d has ID %d, name %s, TC %t; want the complete reply to query %d",
				i, m.Id, m.Question[0].Name, m.Truncated, i)
		}
	}
}

func TestSplitMessagesAreAnswered(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	conn := mustDial(t, "tcp", s.Addresses()[0]).(*net.TCPConn)
	conn.SetNoDelay(true)
	both := frameMessages(queryWithID(t, "short.p-dns.test.", 1), queryWithID(t, "big.p-dns.test.", 2))
	for i := range both { // send each byte, including the length prefixes, in its own segment
		conn.Write(both[i : i+1])
	}
	for want := uint16(1); want <= 2; want++ {
		if m := mustReadMessage(t, conn); m.Id != want || len(m.Answer) != 1 {
			t.Errorf("reply = %s, want ID %d and 1 answer", m, want)
		}
	}
}

func TestHalfClosedConnectionGetsItsReplies(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	conn := mustDial(t, "tcp", s.Addresses()[0]).(*net.TCPConn)
	conn.Write(frameMessages(queryWithID(t, "short.p-dns.test.", 1), queryWithID(t, "huge.p-dns.test.", 2)))
	conn.CloseWrite()
	for want := uint16(1); want <= 2; want++ {
		if m := mustReadMessage(t, conn); m.Id != want {
			t.Errorf("reply ID = %d, want %d", m.Id, want)
		}
	}
	expectConnClosed(t, conn)
}

func TestBareLengthPrefixGetsNoReply(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	conn := mustDial(t, "tcp", s.Addresses()[0]).(*net.TCPConn)
	conn.Write([]byte{0, 40})
	conn.CloseWrite()
	expectConnClosed(t, conn)
}

func TestUnanswerableMessageClosesConnection(t *testing.T) {
	for name, message := range map[string][]byte{
		"length 0":  {},
		"length 11": bytes.Repeat([]byte{1}, 11),
		"response":  rawMessage(0x8000, 1, 0, 0, 0, txtQuestion),
	} {
		t.Run(name, func(t *testing.T) {
			s := startTestServer(t, testLimits(), "127.0.0.1")
			conn := mustDial(t, "tcp", s.Addresses()[0])
			conn.Write(frameMessages(queryWithID(t, "short.p-dns.test.", 7), message))
			if m := mustReadMessage(t, conn); m.Id != 7 {
				t.Errorf("reply ID = %d, want 7: earlier queries must still be answered", m.Id)
			}
			expectConnClosed(t, conn)
		})
	}
}

func TestMalformedMessagesKeepTheConnection(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	conn := mustDial(t, "tcp", s.Addresses()[0])
	for _, tc := range malformedCases(t) {
		if tc.want == "silence" {
			continue
		}
		conn.Write(frameMessages(tc.message))
		if got := describeReply(mustReadMessage(t, conn)); got != tc.want {
			t.Errorf("%s: reply = %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestOversizedMessageIsSkipped(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	conn := mustDial(t, "tcp", s.Addresses()[0])
	options := 65000
	long := rawMessage(0, 1, 0, 0, 1, txtQuestion,
		rawOPT("\x00", 0, uint16(options), repeat("\xfd\xe9\x00\x00", options/4)))
	go conn.Write(frameMessages(long, queryWithID(t, "short.p-dns.test.", 2),
		long, long, queryWithID(t, "short.p-dns.test.", 3)))
	for _, want := range []string{"FORMERR qd1 opt", "NOERROR qd1",
		"FORMERR qd1 opt", "FORMERR qd1 opt", "NOERROR qd1"} {
		if got := describeReply(mustReadMessage(t, conn)); got != want {
			t.Errorf("reply = %q, want %q", got, want)
		}
	}
}

// dialAndExchange opens a connection, sends data and reads a reply. The server may close the
// connection instead, but only if the machine has stalled for timeout. It then starts again.
func dialAndExchange(t *testing.T, s *Server, data []byte, timeout time.Duration) net.Conn {
	t.Helper()
	for range maxStalls {
		start := time.Now()
		conn := mustDial(t, "tcp", s.Addresses()[0])
		conn.Write(data)
		_, err := readMessage(conn)
		if err == nil {
			return conn
		}
		if elapsed := time.Since(start); elapsed < timeout {
			t.Fatalf("reading the reply after %s: %v, want no error before %s", elapsed, err, timeout)
		}
	}
	t.Fatalf("no reply on %d connections", maxStalls)
	return nil
}

// maxStalls limits how often a test of a timeout starts again because the machine has stalled.
const maxStalls = 10

func TestTricklingDoesNotExtendMessageDeadline(t *testing.T) {
	for name, initialBytes := range map[string]int{
		"after the length prefix": 0,
		"beyond maxTCPQuerySize":  maxTCPQuerySize,
	} {
		t.Run(name, func(t *testing.T) {
			l := testLimits()
			l.messageTimeout = time.Second
			s := startTestServer(t, l, "127.0.0.1")
			prefix := append([]byte{0xff, 0xff}, make([]byte, initialBytes)...)
			var conn net.Conn
			if initialBytes > 0 {
				conn = dialAndExchange(t, s, prefix, l.messageTimeout)
			} else {
				conn = mustDial(t, "tcp", s.Addresses()[0])
				conn.Write(prefix)
			}
			start := time.Now()
			stop := make(chan struct{})
			defer close(stop)
			go func() {
				tick := time.NewTicker(20 * time.Millisecond)
				defer tick.Stop()
				for {
					select {
					case <-stop:
						return
					case <-tick.C:
						conn.Write([]byte{0})
					}
				}
			}()
			expectConnClosed(t, conn)
			if elapsed := time.Since(start); elapsed > testTimeout/2 {
				t.Errorf("connection lasted %s, want it closed soon after %s", elapsed, l.messageTimeout)
			}
		})
	}
}

func TestIdleConnectionTimesOut(t *testing.T) {
	l := testLimits()
	l.idleTimeout = time.Second
	s := startTestServer(t, l, "127.0.0.1")
	expectConnClosed(t, dialAndExchange(t, s, frameMessages(queryWithID(t, "short.p-dns.test.", 1)), l.idleTimeout))
}

func TestWriteTimeoutClosesConnection(t *testing.T) {
	l := testLimits()
	l.writeTimeout = 100 * time.Millisecond
	s := startTestServer(t, l, "127.0.0.1")
	dialer := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 4096)
		})
	}}
	conn, err := dialer.Dial("tcp", s.Addresses()[0].String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(testTimeout))
	query := frameMessages(queryWithID(t, "huge.p-dns.test.", 1))
	// Each reply has 30,000 bytes and none is read, so the server's write times out. It closes the
	// connection, and writing to it then fails.
	for err == nil {
		_, err = conn.Write(query)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("client write timed out, want the server to close the connection first")
	}
	if got := len(s.openConns()); got != 0 {
		waitFor(t, func() bool { return len(s.openConns()) == 0 })
	}
	dialAndExchange(t, s, frameMessages(queryWithID(t, "short.p-dns.test.", 2)), l.writeTimeout)
}

func (s *Server) openConns() []*tcpConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	var conns []*tcpConn
	for c := range s.conns {
		conns = append(conns, c)
	}
	return conns
}

func TestOldestIdleConnectionIsEvictedFirst(t *testing.T) {
	const limit = 20
	l := testLimits()
	l.maxConns = limit
	s := startTestServer(t, l, "127.0.0.1")
	var conns []net.Conn
	for i := range limit {
		conn := mustDial(t, "tcp", s.Addresses()[0])
		conn.Write(frameMessages(queryWithID(t, "short.p-dns.test.", i)))
		mustReadMessage(t, conn)
		waitFor(t, func() bool { return s.numBusyConns() == 0 }) // so that connections become idle in this order
		conns = append(conns, conn)
	}
	// Start a message on the oldest connection. It is then not idle, and must not be evicted.
	message := frameMessages(queryWithID(t, "short.p-dns.test.", 99))
	conns[0].Write(message[:5])
	waitFor(t, func() bool { return s.numBusyConns() == 1 })
	for i := range 3 * limit {
		conn := mustDial(t, "tcp", s.Addresses()[0])
		conn.Write(frameMessages(queryWithID(t, "short.p-dns.test.", i)))
		if m := mustReadMessage(t, conn); int(m.Id) != i {
			t.Fatalf("new connection %d got a reply with ID %d, want its own", i, m.Id)
		}
		if n := len(s.openConns()); n > limit {
			t.Fatalf("%d connections, want at most %d", n, limit)
		}
		if i == 0 {
			expectConnClosed(t, conns[1])
			conns[2].Write(frameMessages(queryWithID(t, "short.p-dns.test.", 7)))
			mustReadMessage(t, conns[2]) // only one connection was evicted
		}
	}
	conns[0].Write(message[5:])
	if m := mustReadMessage(t, conns[0]); m.Id != 99 {
		t.Errorf("reply ID = %d, want 99", m.Id)
	}
}

func TestNewConnRejectedWhenAllAreBusy(t *testing.T) {
	l := testLimits()
	l.maxConns = 2
	s := startTestServer(t, l, "127.0.0.1")
	for range 2 {
		conn := mustDial(t, "tcp", s.Addresses()[0])
		conn.Write(frameMessages(queryWithID(t, "short.p-dns.test.", 1)))
		mustReadMessage(t, conn)
	}
	waitFor(t, func() bool { return s.numBusyConns() == 0 }) // the server no longer changes their states after this
	for _, c := range s.openConns() {
		c.state.Store(connBusy)
	}
	expectConnClosed(t, mustDial(t, "tcp", s.Addresses()[0]))
}

func TestQueriesPerConnectionAreLimited(t *testing.T) {
	l := testLimits()
	l.maxQueriesPerConn = 5
	s := startTestServer(t, l, "127.0.0.1")
	conn := mustDial(t, "tcp", s.Addresses()[0])
	// The server must drain the excess queries. Closing with unread data would reset the
	// connection, and a reset can discard replies.
	conn.Write(bytes.Repeat(frameMessages(queryWithID(t, "short.p-dns.test.", 1)), 1000))
	for range l.maxQueriesPerConn {
		mustReadMessage(t, conn)
	}
	conn.(*net.TCPConn).CloseWrite()
	if _, err := conn.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the connection ended with %v, want %v", err, io.EOF)
	}
}

// Each write completes one message and begins the next, so the connection is always in mid-message.
// The time from which the message timeout counts must advance nevertheless.
func TestEachMessageGetsNewDeadline(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	conn := mustDial(t, "tcp", s.Addresses()[0])
	message := frameMessages(queryWithID(t, "short.p-dns.test.", 1))
	conn.Write(message[:5])
	waitFor(t, func() bool { return s.numBusyConns() == 1 })
	for range 3 {
		sentAt := time.Since(s.shared.startTime)
		conn.Write(slices.Concat(message[5:], message[:5]))
		mustReadMessage(t, conn)
		var state int64
		waitFor(t, func() bool { // until the server waits for the rest of the next message
			state = s.openConns()[0].state.Load()
			return state >= 0 && state&waitFlagBlockedWrite == 0
		})
		if startedAt := time.Duration(state >> waitFlagBits); startedAt < sentAt {
			t.Fatalf("the timeout counts from %s, want at least %s, when the message was sent", startedAt, sentAt)
		}
	}
}

func TestServerSurvivesResetDuringReply(t *testing.T) {
	s := startTestServer(t, testLimits(), "127.0.0.1")
	for range 20 {
		conn := mustDial(t, "tcp", s.Addresses()[0]).(*net.TCPConn)
		conn.Write(slices.Repeat(frameMessages(queryWithID(t, "huge.p-dns.test.", 1)), 10))
		conn.SetLinger(0)
		conn.Close()
	}
	conn := mustDial(t, "tcp", s.Addresses()[0])
	conn.Write(frameMessages(queryWithID(t, "short.p-dns.test.", 1)))
	mustReadMessage(t, conn)
	waitFor(t, func() bool { return len(s.openConns()) == 1 })
}

func TestCloseWaitsForActiveExchange(t *testing.T) {
	l := testLimits()
	s := startTestServer(t, l, "127.0.0.1")
	idle := mustDial(t, "tcp", s.Addresses()[0])
	busy := mustDial(t, "tcp", s.Addresses()[0])
	message := frameMessages(queryWithID(t, "short.p-dns.test.", 5))
	busy.Write(message[:10])
	waitFor(t, func() bool { return s.numBusyConns() == 1 && len(s.openConns()) == 2 })
	closed := make(chan error, 1)
	go func() { closed <- s.Close(t.Context()) }()
	expectConnClosed(t, idle)
	busy.Write(message[10:])
	if m := mustReadMessage(t, busy); m.Id != 5 {
		t.Errorf("reply ID = %d, want 5", m.Id)
	}
	expectConnClosed(t, busy)
	if err := <-closed; err != nil {
		t.Errorf("Close = %v, want nil", err)
	}
}

// FuzzTCPStream writes arbitrary bytes to a connection in two parts and then half-closes it. The
// server must send the length-prefixed replies in order, up to the first message that gets none.
func FuzzTCPStream(f *testing.F) {
	framed := func(messages ...[]byte) (stream []byte) {
		for _, m := range messages {
			stream = append(binary.BigEndian.AppendUint16(stream, uint16(len(m))), m...)
		}
		return stream
	}
	seeds := seedQueries(f)
	for _, q := range seeds {
		f.Add(framed(q, seeds[0]), uint16(1))
	}
	f.Add(framed(seeds...), uint16(100))
	f.Add(framed(append(bytes.Clone(seeds[0]), make([]byte, maxTCPQuerySize)...), seeds[0]), uint16(maxTCPQuerySize+1))
	f.Add(framed(nil, seeds[0]), uint16(0))
	f.Add([]byte{0xff, 0xff, 0}, uint16(2))
	s := startTestServer(f, testLimits(), "127.0.0.1")
	address := s.Addresses()[0]
	oracle := newResponder(s.config.Index, s.config.NSID, s.shared)
	f.Fuzz(func(t *testing.T, stream []byte, cut uint16) {
		if len(stream) > 4*maxTCPQuerySize {
			return // larger streams and their replies could fill the socket buffers
		}
		conn, err := net.Dial("tcp", address.String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(testTimeout))
		split := min(int(cut), len(stream))
		for _, part := range [][]byte{stream[:split], stream[split:]} {
			if _, err := conn.Write(part); err != nil && len(part) > 0 {
				break // the server has closed the connection
			}
		}
		_ = conn.(*net.TCPConn).CloseWrite() // fails if the server has already closed
		got, _ := io.ReadAll(conn)           // the server may reset the connection
		want, endedEarly := expectedReplies(oracle, stream)
		compareReplies(t, got, want, endedEarly)
	})
}

// expectedReplies returns the replies to the complete messages in stream, and reports whether a
// message without a reply ends the connection.
func expectedReplies(r *Responder, stream []byte) (replies [][]byte, endedEarly bool) {
	r.BeginBatch(time.Now())
	for len(stream) >= lengthPrefixSize {
		length := int(binary.BigEndian.Uint16(stream))
		stream = stream[lengthPrefixSize:]
		size := min(length, maxTCPQuerySize)
		if len(stream) < size {
			break
		}
		reply := r.reply(nil, stream[:size], &querySource{tcp: true})
		if len(reply) == 0 {
			return replies, true
		}
		replies = append(replies, reply)
		stream = stream[min(length, len(stream)):]
	}
	return replies, false
}

// compareReplies compares only the lengths, headers and questions of the replies, because cookies
// contain a timestamp. If mayBeIncomplete is set, the last replies may be missing.
func compareReplies(t *testing.T, got []byte, want [][]byte, mayBeIncomplete bool) {
	t.Helper()
	for i, w := range want {
		if len(got) < lengthPrefixSize || len(got) < lengthPrefixSize+int(binary.BigEndian.Uint16(got)) {
			if !mayBeIncomplete {
				t.Fatalf("reply %d of %d is missing; remaining data: %x", i, len(want), got)
			}
			return
		}
		length := int(binary.BigEndian.Uint16(got))
		reply := got[lengthPrefixSize : lengthPrefixSize+length]
		end := headerSize
		if _, nameEnd, err := dns.UnpackDomainName(w, headerSize); err == nil && binary.BigEndian.Uint16(w[4:]) > 0 {
			end = nameEnd + 4 // QTYPE and QCLASS
		}
		if length != len(w) || !bytes.Equal(reply[:end], w[:end]) {
			t.Fatalf("reply %d is\n%x, want\n%x", i, reply, w)
		}
		got = got[lengthPrefixSize+length:]
	}
	if len(got) > 0 {
		t.Fatalf("got %d bytes after the last reply, want none: %x", len(got), got)
	}
}

// connCounts holds the counters for TCP connections.
type connCounts struct {
	Open     int
	Accepted uint64
	Evicted  uint64 // closed to admit a new connection
	Rejected uint64 // closed on arrival because no connection could be evicted
}

func (s *Server) countConns() connCounts {
	s.mu.Lock()
	defer s.mu.Unlock()
	return connCounts{
		Open:     len(s.conns),
		Accepted: s.numAcceptedConns,
		Evicted:  s.numEvictedConns,
		Rejected: s.numRejectedConns,
	}
}
