package zone

import (
	"encoding/binary"
	"net"
	"sync/atomic"
	"time"
)

const (
	// maxTCPQuery is how much of a query over TCP is looked at. Queries are some
	// dozens of octets; the rest of a longer one is passed over and its beginning
	// gets the FORMERR that a cut-off message deserves.
	maxTCPQuerySize  = 4096
	lengthPrefixSize = 2 // of the prefix of a message (RFC 1035 section 4.2.2)

	// flushAt is how many octets of replies to pipelined queries are collected
	// before they are written.
	tcpFlushThreshold = 16 << 10

	// drainFirst is how long a connection that came just before closing, or while it
	// lasts, has for its first message.
	closingReadTimeout = 200 * time.Millisecond

	// lingerTime and lingerOctets bound the reading after our last reply: closing
	// with unread octets would reset the connection and lose the reply.
	lingerTimeout  = time.Second
	maxLingerBytes = 64 << 10
)

// tcpConn is one connection. Only its own goroutine touches what is not atomic.
type tcpConn struct {
	conn     *net.TCPConn
	counters *socketCounters
	from     querySource
	// state is what the connection does: waitsSince, or one of the two below.
	state   atomic.Int64
	evicted chan struct{} // closed when another took the connection's place

	buffer       [lengthPrefixSize + maxTCPQuerySize]byte
	buffered     int       // octets in buffer
	skip         int       // octets of an overlong message still to be passed over
	messageStart time.Time // when the message in buffer began
	numQueries   int       // messages so far

	transfer TransferFunc // the reply to the last message, which is not written yet
}

const (
	connBusy         = -1 // answering
	connEvicted      = -2
	connTransferring = -3 // writing a transfer
)

// waitsSince is the state of a connection that waits for octets since a time
// after the server's start: for a message, or in the middle of one.
func waitingState(d time.Duration, midMessage, served bool) int64 {
	state := int64(d) << waitFlagBits
	if midMessage {
		state |= waitMidMessage
	}
	if served {
		state |= waitServedBefore
	}
	return state
}

const (
	waitMidMessage   = 1 // in the middle of a message
	waitServedBefore = 2 // had an answer before
	waitForWrite     = 4 // for its client to take what it asked for
	waitForSlot      = 8 // to be answered
	waitFlagBits     = 4
)

// idle says whether a connection in a state waits for a message.
func isIdleState(state int64) bool {
	return state >= 0 && state&(waitMidMessage|waitForWrite|waitForSlot) == 0
}

// spare says how much would be lost if a waiting connection were closed. The lowest goes first:
//
//	0  it had its answers, or had time to ask and did not
//	1  it stalls in a message, or does not read its replies
//	2  it had answers and waits for another turn
//	3  its replies are being written
//	4  it came just now
//
// A connection that waits for its first turn is spareNever. If a client has been silent since before
// patience (a time after the server's start), it had time to ask.
func evictionRank(state int64, stalledBefore time.Duration) int {
	isStalled := time.Duration(state>>waitFlagBits) <= stalledBefore
	switch {
	case state&waitForSlot != 0 && state&waitServedBefore != 0:
		return 2
	case state&waitForSlot != 0:
		return rankNeverEvict
	case isIdleState(state) && (isStalled || state&waitServedBefore != 0):
		return 0
	case isStalled:
		return 1
	case state&waitForWrite != 0:
		return 3
	}
	return 4
}

const rankNeverEvict = 5

// admit starts serving a connection. Where its prefix, or the server, has too many, a
// waiting one makes room. The new one is turned away only where all the others are
// being answered or wait for their first answer.
func (s *Server) admitConn(conn *net.TCPConn, counts *socketCounters) {
	remote := conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr()
	c := &tcpConn{conn: conn, counters: counts, from: newQuerySource(remote, true), evicted: make(chan struct{})}
	c.state.Store(waitingState(time.Since(s.shared.startTime), false, false))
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

// place takes a connection in, and says whether there was room.
func (s *Server) registerConn(c *tcpConn) bool {
	prefix := c.from.prefixKey()
	s.mu.Lock()
	defer s.mu.Unlock()
	ok := true
	if siblings := s.connsByPrefix[prefix]; len(siblings) >= s.limits.maxConnsPerPrefix && !s.config.RateLimit.isExempt(c.from.addr().Unmap()) {
		ok = s.evictOne(siblings)
	}
	if ok && len(s.conns) >= s.limits.maxConns {
		ok = s.evictOne(s.conns)
	}
	if !ok {
		s.rejected++
		return false
	}
	s.accepted++
	s.conns[c] = struct{}{}
	if s.connsByPrefix[prefix] == nil {
		s.connsByPrefix[prefix] = map[*tcpConn]struct{}{}
	}
	s.connsByPrefix[prefix][c] = struct{}{}
	return true
}

// drop forgets a connection. The caller holds mu.
func (s *Server) unregisterConn(c *tcpConn) {
	delete(s.conns, c)
	prefix := c.from.prefixKey()
	delete(s.connsByPrefix[prefix], c)
	if len(s.connsByPrefix[prefix]) == 0 {
		delete(s.connsByPrefix, prefix)
	}
}

// evictSample bounds how many connections are looked at for one to evict: the longest
// waiting of a random sample has waited nearly as long as any.
const evictionSampleSize = 128

// evict closes a connection of a set that waits and says whether there was one.
// The caller holds mu.
func (s *Server) evictOne(set map[*tcpConn]struct{}) bool {
	const maxAttempts = 4 // the one chosen may get what it waits for meanwhile
	for range maxAttempts {
		c, state := s.chooseVictim(set)
		if c == nil {
			return false
		}
		if c.state.CompareAndSwap(state, connEvicted) {
			c.conn.Close()
			close(c.evicted)
			s.unregisterConn(c)
			s.evicted++
			return true
		}
	}
	return false
}

// choose finds the connection to evict: of those with the lowest rank the one that has
// waited longest.
func (s *Server) chooseVictim(set map[*tcpConn]struct{}) (chosen *tcpConn, state int64) {
	stalledBefore := time.Since(s.shared.startTime) - s.limits.stallTimeout
	bestRank, examined := 0, 0
	for c := range set {
		if examined++; examined > evictionSampleSize {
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
		if chosen == nil || rank < bestRank || rank == bestRank && current < state {
			chosen, state, bestRank = c, current, rank
		}
	}
	return chosen, state
}

func (s *Server) connectionStats() ConnectionStats {
	s.mu.Lock()
	defer s.mu.Unlock()
	return ConnectionStats{Open: len(s.conns), Accepted: s.accepted, Evicted: s.evicted, Rejected: s.rejected}
}

// closeIdle closes every connection that waits for a message or reads a transfer: another node sends the
// zone as well. It spares connections that came just
// now, because their first message may be under way. Connections that begin to wait later close by
// themselves.
func (s *Server) closeIdleConns() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		state := c.state.Load()
		if isIdleState(state) && state&waitServedBefore == 0 && time.Since(s.shared.startTime)-time.Duration(state>>waitFlagBits) < closingReadTimeout {
			c.conn.SetReadDeadline(time.Now().Add(closingReadTimeout))
			continue
		}
		if state == connTransferring || isIdleState(state) && c.state.CompareAndSwap(state, connEvicted) {
			c.conn.Close()
		}
	}
}

// serve answers the messages of a connection in the order they came.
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

// read waits for more octets; false ends the connection.
func (s *Server) readMore(c *tcpConn) bool {
	isIdle := c.buffered == 0 && c.skip == 0
	start, deadline := c.messageStart, c.messageStart.Add(s.limits.messageTimeout)
	if isIdle {
		start = time.Now()
		deadline = start.Add(s.limits.idleTimeout)
	}
	state := waitingState(start.Sub(s.shared.startTime), !isIdle, c.numQueries > 0)
	c.state.Store(state)
	if isIdle {
		if s.closing.Load() {
			if c.numQueries > 0 {
				return false
			}
			deadline = start.Add(closingReadTimeout) // accepted while closing
		}
	}
	c.conn.SetReadDeadline(deadline)
	if isIdle && s.closing.Load() && deadline.Sub(start) > closingReadTimeout {
		c.conn.SetReadDeadline(start.Add(closingReadTimeout)) // closeIdle may have come before the line above
	}
	n, err := c.conn.Read(c.buffer[c.buffered:])
	if !c.state.CompareAndSwap(state, connBusy) {
		return false // evicted
	}
	if isIdle {
		c.messageStart = time.Now()
	}
	c.buffered += n
	return err == nil
}

// turn waits until the connection may be answered; false: another took its place
// meanwhile.
func (s *Server) acquireSlot(c *tcpConn) bool {
	select {
	case s.activeConns <- struct{}{}:
		return true
	default:
	}
	state := waitingState(time.Since(s.shared.startTime), false, c.numQueries > 0) | waitForSlot
	c.state.Store(state)
	select {
	case s.activeConns <- struct{}{}:
	case <-c.evicted:
		return false
	}
	if !c.state.CompareAndSwap(state, connBusy) {
		<-s.activeConns
		return false
	}
	return true
}

// answerBuffered answers every whole message in the buffer; false ends the
// connection. It holds a turn while it answers, and none while it writes, which may
// have to wait for the reader.
func (s *Server) answerBuffered(c *tcpConn) bool {
	start, queriesBefore := time.Now(), c.numQueries
	defer func() {
		if c.numQueries > queriesBefore {
			c.counters.observeDuration(c.numQueries-queriesBefore, time.Since(start))
		}
	}()
	off := min(c.skip, c.buffered)
	c.skip -= off
	for more := true; more; {
		if !s.acquireSlot(c) {
			return false
		}
		out, ok := s.replyBuffers.Get().(*[]byte), false
		off, more, ok = s.appendReplies(c, out, off)
		<-s.activeConns
		ok = s.writeReplies(c, *out) && ok
		*out = (*out)[:0]
		s.replyBuffers.Put(out)
		if ok && c.transfer != nil {
			transferStart := time.Now()
			ok, more = s.sendTransfer(c), true
			start = start.Add(time.Since(transferStart)) // no answer took that long
		}
		if !ok {
			return false
		}
	}
	if off > 0 {
		c.buffered = copy(c.buffer[:], c.buffer[off:c.buffered])
		if c.skip == 0 { // else the message that began then goes on
			c.messageStart = time.Now()
		}
	}
	return true
}

// answerSome appends to out the replies to the messages in the buffer from at on,
// until there are enough to be written, and says how far it got, whether there may
// be more, and whether the connection may go on.
func (s *Server) appendReplies(c *tcpConn, out *[]byte, off int) (next int, more, ok bool) {
	r := s.responders.Get().(*Responder)
	defer s.responders.Put(r)
	defer c.counters.drainBatch(&r.counts)
	r.beginBatch(time.Now())
	for c.numQueries < s.limits.maxQueriesPerConn && c.buffered-off >= lengthPrefixSize {
		length := int(binary.BigEndian.Uint16(c.buffer[off:]))
		size := min(length, maxTCPQuerySize)
		if c.buffered-off-lengthPrefixSize < size {
			break
		}
		off += lengthPrefixSize
		c.numQueries++
		if *out, ok = r.appendFramedReply(*out, c.buffer[off:off+size], &c.from); !ok {
			return off, false, false
		}
		off += size
		c.skip = length - size
		if skipped := min(c.skip, c.buffered-off); skipped > 0 {
			off += skipped
			c.skip -= skipped
		}
		if r.transfer != nil {
			c.transfer, r.transfer = r.transfer, nil
			return off, true, true
		}
		if len(*out) >= tcpFlushThreshold {
			return off, true, true
		}
	}
	return off, false, true
}

// flush writes replies. A client that does not read them in time loses the
// connection, and sooner where its place is wanted.
func (s *Server) writeReplies(c *tcpConn, out []byte) bool {
	if len(out) == 0 {
		return true
	}
	start := time.Now()
	state := waitingState(start.Sub(s.shared.startTime), false, true) | waitForWrite
	c.state.Store(state)
	c.conn.SetWriteDeadline(start.Add(s.limits.writeTimeout))
	_, err := c.conn.Write(out)
	return c.state.CompareAndSwap(state, connBusy) && err == nil
}

// linger ends a connection from our side without losing replies under way.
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

// appendFramed appends the reply to a message with its length in front. A message
// that gets none (too short, a response) is no client's: false ends the connection.
func (r *Responder) appendFramedReply(out, message []byte, from *querySource) ([]byte, bool) {
	start := len(out)
	out = r.reply(append(out, 0, 0), message, from)
	length := len(out) - start - lengthPrefixSize
	if r.transfer != nil {
		return out[:start], true
	}
	if length == 0 {
		return out[:start], false
	}
	binary.BigEndian.PutUint16(out[start:], uint16(length))
	return out, true
}
