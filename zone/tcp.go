package zone

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxTCPQuerySize is the number of bytes of a TCP query that are parsed. Real queries have a
	// few dozen. The rest of a longer message is skipped, and it gets a FORMERR like any truncated
	// message.
	maxTCPQuerySize  = 4096
	lengthPrefixSize = 2 // precedes each message (RFC 1035, section 4.2.2)

	// tcpFlushThreshold is the number of bytes of replies to pipelined queries that are collected
	// before a write.
	tcpFlushThreshold = 16 << 10

	// closingReadTimeout is the time that a connection accepted shortly before or during shutdown
	// has to send its first message.
	closingReadTimeout = 200 * time.Millisecond

	// lingerTimeout and maxLingerBytes limit how long and how much the server reads after its last
	// reply. Closing a connection with unread data would reset it and could lose that reply.
	lingerTimeout  = time.Second
	maxLingerBytes = 64 << 10
)

// A tcpConn is a client's TCP connection. Its buffer and message fields belong to the goroutine
// that serves it.
type tcpConn struct {
	conn     *net.TCPConn
	counters *socketCounters
	from     querySource
	// state is a result of encodeWaitingConnState, or one of connBusy, connEvicted and
	// connInZoneTransfer.
	state   atomic.Int64
	evicted chan struct{} // closed when the connection is evicted to admit another

	buffer           [lengthPrefixSize + maxTCPQuerySize]byte
	bufferedBytes    int       // number of bytes in buffer
	bytesToDiscard   int       // bytes of an oversized message that remain to be discarded
	messageStartedAt time.Time // when the first byte of the buffered message arrived
	numQueries       int       // messages received so far

	pendingZoneTransfer TransferFunc // pending zone transfer in reply to the last message
}

const (
	connBusy           = -1 // answering queries
	connEvicted        = -2
	connInZoneTransfer = -3 // writing a zone transfer
)

// encodeWaitingConnState returns the state of a connection that has been waiting for input since d,
// measured from the start of the server. The low waitFlagBits bits of the state hold the wait
// flags.
func encodeWaitingConnState(d time.Duration, midMessage, served bool) int64 {
	state := int64(d) << waitFlagBits
	if midMessage {
		state |= waitFlagMidMessage
	}
	if served {
		state |= waitFlagServedBefore
	}
	return state
}

const (
	waitFlagMidMessage    = 1 // part of a message has arrived
	waitFlagServedBefore  = 2 // the connection has been answered before
	waitFlagBlockedWrite  = 4 // waiting for the client to accept its replies
	waitFlagActiveConnSem = 8 // waiting for the activeConnSem semaphore
	waitFlagBits          = 4
)

// isIdleState reports whether a connection in the given state is waiting for a new message.
func isIdleState(state int64) bool {
	return state >= 0 && state&(waitFlagMidMessage|waitFlagBlockedWrite|waitFlagActiveConnSem) == 0
}

// evictionRank ranks a waiting connection by the harm that closing it would do. When the server has
// too many connections, it closes the one with the lowest rank first:
//
//	0  idle, and already served or stalled before its first query
//	1  stalled in the middle of a message, or not reading its replies
//	2  already served, and waiting to be answered again
//	3  its replies are being written
//	4  just connected, or just began a message
//
// A connection that is waiting to be answered for the first time has rankNeverEvict. A connection
// is stalled if it began to wait no later than stalledBefore, measured from the start of the
// server.
func evictionRank(state int64, stalledBefore time.Duration) int {
	isStalled := time.Duration(state>>waitFlagBits) <= stalledBefore
	switch {
	case state&waitFlagActiveConnSem != 0 && state&waitFlagServedBefore != 0:
		return 2
	case state&waitFlagActiveConnSem != 0:
		return rankNeverEvict
	case isIdleState(state) && (isStalled || state&waitFlagServedBefore != 0):
		return 0
	case isStalled:
		return 1
	case state&waitFlagBlockedWrite != 0:
		return 3
	}
	return 4
}

const rankNeverEvict = 5

// admitConn starts serving conn. If its prefix or the server is at its connection limit, a waiting
// connection is evicted. conn is rejected only if all others are being answered or are waiting for
// their first answer.
func (s *Server) admitConn(conn *net.TCPConn, counts *socketCounters) {
	remote := conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr()
	c := &tcpConn{conn: conn, counters: counts, from: newQuerySource(remote, true), evicted: make(chan struct{})}
	c.state.Store(encodeWaitingConnState(time.Since(s.shared.startTime), false, false))
	if !s.registerConn(c) {
		conn.Close()
		return
	}
	s.wg.Go(func() {
		s.serveConn(c)
		conn.Close()
		s.mu.Lock()
		s.unregisterConn(c)
		s.mu.Unlock()
	})
}

// registerConn adds c to the open connections, evicting another if necessary, and reports whether
// it succeeded.
func (s *Server) registerConn(c *tcpConn) bool {
	prefix := c.from.prefixKey()
	s.mu.Lock()
	defer s.mu.Unlock()
	ok := true
	siblings := s.connsByPrefix[prefix]
	if len(siblings) >= s.limits.maxConnsPerPrefix && !s.config.RateLimit.isExempt(c.from.addr().Unmap()) {
		ok = s.evictOneConn(siblings)
	}
	if ok && len(s.conns) >= s.limits.maxConns {
		ok = s.evictOneConn(s.conns)
	}
	if !ok {
		s.numRejectedConns++
		return false
	}
	s.numAcceptedConns++
	s.conns[c] = struct{}{}
	if s.connsByPrefix[prefix] == nil {
		s.connsByPrefix[prefix] = map[*tcpConn]struct{}{}
	}
	s.connsByPrefix[prefix][c] = struct{}{}
	return true
}

// unregisterConn removes c from the open connections. The caller must hold s.mu.
func (s *Server) unregisterConn(c *tcpConn) {
	delete(s.conns, c)
	prefix := c.from.prefixKey()
	delete(s.connsByPrefix[prefix], c)
	if len(s.connsByPrefix[prefix]) == 0 {
		delete(s.connsByPrefix, prefix)
	}
}

// evictionSampleSize limits the connections that are examined to choose one to close when there are
// too many. A sample is enough, because the longest waiter in a random sample has waited nearly as
// long as the longest overall.
const evictionSampleSize = 128

// evictOneConn closes one waiting connection in set and reports whether it found one. The caller
// must hold s.mu.
func (s *Server) evictOneConn(set map[*tcpConn]struct{}) bool {
	const maxAttempts = 4 // the victim may become active before it is closed
	for range maxAttempts {
		c, state := s.chooseConnToEvict(set)
		if c == nil {
			return false
		}
		if c.state.CompareAndSwap(state, connEvicted) {
			c.conn.Close()
			close(c.evicted)
			s.unregisterConn(c)
			s.numEvictedConns++
			return true
		}
	}
	return false
}

// chooseConnToEvict returns the connection to evict from set, and the state in which it was
// observed. Among those of the lowest rank it picks the one that has waited longest. It returns nil
// if there is no candidate.
func (s *Server) chooseConnToEvict(set map[*tcpConn]struct{}) (chosen *tcpConn, state int64) {
	stalledBefore := time.Since(s.shared.startTime) - s.limits.evictionGracePeriod
	bestRank, examined := 0, 0
	for c := range set {
		examined++
		if examined > evictionSampleSize {
			break
		}
		current := c.state.Load()
		if current < 0 {
			continue
		}
		rank := evictionRank(current, stalledBefore)
		if rank == rankNeverEvict {
			continue
		}
		isEqualButOlder := rank == bestRank && current < state
		if chosen == nil || rank < bestRank || isEqualButOlder {
			chosen = c
			state = current
			bestRank = rank
		}
	}
	return chosen, state
}

// closeIdleConns closes the connections that are idle or in a zone transfer, which another node can
// serve instead. New connections get closingReadTimeout, because their first message may be in
// transit. Connections that become idle later close themselves.
func (s *Server) closeIdleConns() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		state := c.state.Load()
		waited := time.Since(s.shared.startTime) - time.Duration(state>>waitFlagBits)
		if isIdleState(state) && state&waitFlagServedBefore == 0 && waited < closingReadTimeout {
			c.conn.SetReadDeadline(time.Now().Add(closingReadTimeout))
			continue
		}
		if state == connInZoneTransfer {
			c.conn.Close()
			continue
		}
		if isIdleState(state) && c.state.CompareAndSwap(state, connEvicted) {
			c.conn.Close()
		}
	}
}

// serveConn answers the messages on c in order until the connection ends.
func (s *Server) serveConn(c *tcpConn) {
	for s.readMore(c) {
		if !s.answerBuffered(c) {
			return
		}
		if c.numQueries >= s.limits.maxQueriesPerConn {
			c.linger()
			return
		}
	}
}

// readMore reads more data into c's buffer and reports whether the connection may continue.
func (s *Server) readMore(c *tcpConn) bool {
	isIdle := c.bufferedBytes == 0 && c.bytesToDiscard == 0
	start, deadline := c.messageStartedAt, c.messageStartedAt.Add(s.limits.messageTimeout)
	if isIdle {
		start = time.Now()
		deadline = start.Add(s.limits.idleTimeout)
	}
	state := encodeWaitingConnState(start.Sub(s.shared.startTime), !isIdle, c.numQueries > 0)
	c.state.Store(state)
	c.conn.SetReadDeadline(deadline)
	if isIdle && s.closing.Load() { // closeIdleConns may have run before the two calls above
		if c.numQueries > 0 {
			return false
		}
		c.conn.SetReadDeadline(start.Add(closingReadTimeout))
	}
	n, err := c.conn.Read(c.buffer[c.bufferedBytes:])
	if !c.state.CompareAndSwap(state, connBusy) {
		return false // evicted
	}
	if isIdle {
		c.messageStartedAt = time.Now()
	}
	c.bufferedBytes += n
	return err == nil
}

// acquireActiveConnSem waits until c may be among the limited number of connections whose queries
// are being answered. It returns false if c is closed meanwhile to make room for a new connection.
func (s *Server) acquireActiveConnSem(c *tcpConn) bool {
	select {
	case s.activeConnSem <- struct{}{}:
		return true
	default:
	}
	state := encodeWaitingConnState(time.Since(s.shared.startTime), false, c.numQueries > 0) | waitFlagActiveConnSem
	c.state.Store(state)
	select {
	case s.activeConnSem <- struct{}{}:
	case <-c.evicted:
		return false
	}
	if !c.state.CompareAndSwap(state, connBusy) {
		<-s.activeConnSem
		return false
	}
	return true
}

// answerBuffered answers all complete messages in c's buffer and reports whether the connection may
// continue. It holds the activeConnSem semaphore while it builds replies, but not while it writes
// them, which may block on the client.
func (s *Server) answerBuffered(c *tcpConn) bool {
	start, queriesBefore := time.Now(), c.numQueries
	defer func() {
		if c.numQueries > queriesBefore {
			c.counters.observeDuration(c.numQueries-queriesBefore, time.Since(start))
		}
	}()
	off := min(c.bytesToDiscard, c.bufferedBytes)
	c.bytesToDiscard -= off
	for more := true; more; {
		if !s.acquireActiveConnSem(c) {
			return false
		}
		out, ok := s.replyBuffers.Get().(*[]byte), false
		off, more, ok = s.appendReplies(c, out, off)
		<-s.activeConnSem
		ok = s.writeReplies(c, *out) && ok
		*out = (*out)[:0]
		s.replyBuffers.Put(out)
		if ok && c.pendingZoneTransfer != nil {
			transferStart := time.Now()
			ok, more = s.sendTransfer(c), true
			start = start.Add(time.Since(transferStart)) // keep the transfer out of the latency histogram
		}
		if !ok {
			return false
		}
	}
	if off > 0 {
		c.bufferedBytes = copy(c.buffer[:], c.buffer[off:c.bufferedBytes])
		if c.bytesToDiscard == 0 { // otherwise the oversized message keeps its deadline
			c.messageStartedAt = time.Now()
		}
	}
	return true
}

// appendReplies appends to out the replies to the buffered messages from offset off, until
// tcpFlushThreshold is reached or a zone transfer begins. It returns the offset of the next
// message, and reports whether more messages may be buffered and whether the connection may
// continue.
func (s *Server) appendReplies(c *tcpConn, out *[]byte, off int) (next int, more, ok bool) {
	r := s.responders.Get().(*Responder)
	defer s.responders.Put(r)
	defer c.counters.addAndResetBatch(&r.batchStats)
	r.BeginBatch(time.Now())
	for c.numQueries < s.limits.maxQueriesPerConn && c.bufferedBytes-off >= lengthPrefixSize {
		length := bigEndian16(c.buffer[off:])
		size := min(length, maxTCPQuerySize)
		if c.bufferedBytes-off-lengthPrefixSize < size {
			break
		}
		off += lengthPrefixSize
		c.numQueries++
		if *out, ok = r.appendFramedReply(*out, c.buffer[off:off+size], &c.from); !ok {
			return off, false, false
		}
		off += size
		c.bytesToDiscard = length - size
		if skipped := min(c.bytesToDiscard, c.bufferedBytes-off); skipped > 0 {
			off += skipped
			c.bytesToDiscard -= skipped
		}
		if r.pendingZoneTransfer != nil {
			c.pendingZoneTransfer, r.pendingZoneTransfer = r.pendingZoneTransfer, nil
			return off, true, true
		}
		if len(*out) >= tcpFlushThreshold {
			return off, true, true
		}
	}
	return off, false, true
}

// writeReplies writes out to c and reports whether it succeeded. It fails if the client does not
// read within the write timeout, or if c is evicted before that.
func (s *Server) writeReplies(c *tcpConn, out []byte) bool {
	if len(out) == 0 {
		return true
	}
	start := time.Now()
	state := encodeWaitingConnState(start.Sub(s.shared.startTime), false, true) | waitFlagBlockedWrite
	c.state.Store(state)
	c.conn.SetWriteDeadline(start.Add(s.limits.writeTimeout))
	_, err := c.conn.Write(out)
	return c.state.CompareAndSwap(state, connBusy) && err == nil
}

// linger closes the write side of the connection and discards further input for a while, so that
// closing does not reset it and lose replies.
func (c *tcpConn) linger() {
	c.conn.CloseWrite()
	c.conn.SetReadDeadline(time.Now().Add(lingerTimeout))
	for total := 0; total < maxLingerBytes; {
		n, err := c.conn.Read(c.buffer[:])
		if err != nil {
			return
		}
		total += n
	}
}

// appendFramedReply appends the length-prefixed reply to message and reports whether the connection
// may continue. A message that gets no reply, because it is too short or is a response, cannot come
// from a real client and ends the connection.
func (r *Responder) appendFramedReply(out, message []byte, from *querySource) ([]byte, bool) {
	start := len(out)
	out = r.reply(append(out, 0, 0), message, from)
	length := len(out) - start - lengthPrefixSize
	if r.pendingZoneTransfer != nil {
		return out[:start], true
	}
	if length == 0 {
		return out[:start], false
	}
	binary.BigEndian.PutUint16(out[start:], uint16(length))
	return out, true
}

const (
	// tcpBufferSize is the size of a connection's send and receive buffers; the kernel doubles it.
	// With the defaults, each of thousands of clients that do not read could tie up megabytes. A
	// resolver with a round trip of 100 ms still gets a thousand answers per second.
	tcpBufferSize = 64 << 10

	// acceptDrainDuration is how long a closing listener keeps accepting established connections.
	// The kernel resets those that remain.
	acceptDrainDuration = 20 * time.Millisecond
	// maxAcceptDrainExtensions limits how often a closing listener extends its drain because more
	// connections have arrived.
	maxAcceptDrainExtensions = 50
	// acceptRetryDelay is the delay after a failed accept, which usually means that the process is
	// out of descriptors.
	acceptRetryDelay = 50 * time.Millisecond
)

// A tcpListener accepts the TCP connections for one address.
type tcpListener struct {
	server   *Server
	listener *net.TCPListener
	counters *socketCounters
}

func (s *Server) openTCP(address netip.AddrPort) (*tcpListener, error) {
	l, err := listenTCP(address)
	if err != nil {
		return nil, err
	}
	if err := limitSocketBuffers(l); err != nil {
		l.Close()
		return nil, err
	}
	return &tcpListener{server: s, listener: l, counters: s.newCounters("tcp", address)}, nil
}

// limitSocketBuffers sets the buffer sizes of l, which its accepted connections inherit.
func limitSocketBuffers(l *net.TCPListener) error {
	raw, err := l.SyscallConn()
	if err != nil {
		return err
	}
	var optErr error
	err = raw.Control(func(fd uintptr) {
		optErr = errors.Join(
			setSocketOption(int(fd), "SO_SNDBUF", unix.SOL_SOCKET, unix.SO_SNDBUF, tcpBufferSize),
			setSocketOption(int(fd), "SO_RCVBUF", unix.SOL_SOCKET, unix.SO_RCVBUF, tcpBufferSize))
	})
	return errors.Join(err, optErr)
}

func setSocketOption(fd int, name string, level, option, value int) error {
	return os.NewSyscallError("setsockopt "+name, unix.SetsockoptInt(fd, level, option, value))
}

func (l *tcpListener) port() uint16 {
	return l.listener.Addr().(*net.TCPAddr).AddrPort().Port()
}

func (l *tcpListener) startDrain() { l.listener.SetDeadline(time.Now().Add(acceptDrainDuration)) }

// hasPendingConn reports whether a connection is waiting to be accepted.
func (l *tcpListener) hasPendingConn() (pending bool) {
	raw, err := l.listener.SyscallConn()
	if err != nil {
		return false
	}
	raw.Control(func(fd uintptr) {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		pending = err == nil && n > 0
	})
	return pending
}

func (l *tcpListener) run() {
	defer l.listener.Close()
	for drains := 0; ; {
		conn, err := l.listener.AcceptTCP()
		switch {
		case err == nil:
			l.server.admitConn(conn, l.counters)
		case errors.Is(err, net.ErrClosed):
			return
		case l.server.closing.Load():
			// Keep accepting connections that were established at the last moment, because the
			// kernel resets those left over.
			drains++
			if drains > maxAcceptDrainExtensions || !l.hasPendingConn() {
				return
			}
			l.startDrain()
		default:
			l.server.config.Logger.Error("accepting DNS connection",
				"address", l.listener.Addr().String(), "error", err)
			select {
			case <-time.After(acceptRetryDelay):
			case <-l.server.closeStarted:
			}
		}
	}
}
