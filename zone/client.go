package zone

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	// maxClientQueriesPerBatch limits the queries that are sent at once. A connection is replaced
	// after maxClientQueriesPerConn queries, because servers limit how many they accept on one
	// connection.
	maxClientQueriesPerBatch, maxClientQueriesPerConn = 1024, 2048
	// clientWriteTimeout limits the time to write a batch of queries.
	clientWriteTimeout = 2 * time.Second
	// clientQueryTimeout limits each call of [Client.Query]. A connection that has delivered no
	// reply for clientStallTimeout when an exchange fails is closed, because its server may be
	// gone.
	clientQueryTimeout, clientStallTimeout = 10 * time.Second, 500 * time.Millisecond
)

// A Question is the name and type of a DNS query.
type Question struct {
	Name Name
	Type Type
}

func (q Question) String() string { return q.Type.String() + " of " + q.Name.String() }

// packQuery returns a query for q in wire format, without the RD flag or EDNS.
func (q Question) packQuery(id uint16) ([]byte, error) {
	m := new(dns.Msg)
	m.SetQuestion(q.Name.String(), uint16(q.Type))
	m.Id, m.RecursionDesired = id, false
	wire, err := m.Pack()
	if err != nil {
		return nil, fmt.Errorf("pack query for %s: %w", q, err)
	}
	return wire, nil
}

// A Client queries authoritative servers over TCP. It keeps one connection to each server and
// pipelines the queries of all callers on it (RFC 7766, section 6.2.1.1). It is safe for concurrent
// use.
type Client struct {
	localResponders sync.Pool // of *localResponder

	// mu guards the fields below.
	mu            sync.Mutex
	connsByServer map[string]*serverConnEntry
	closed        bool
}

// A serverConnEntry holds a [Client]'s connection to one server.
type serverConnEntry struct {
	dialSem chan struct{} // semaphore that is held while dialing
	conn    *clientConn   // nil before the first dial; guarded by Client.mu
}

// NewClient returns a client whose propagation checks compare replies with those of the given
// index. The caller must close it.
func NewClient(idx *Index) *Client {
	c := &Client{connsByServer: make(map[string]*serverConnEntry)}
	c.localResponders.New = func() any { return &localResponder{NewResponder(idx, ""), make([]byte, 0, MaxTCPSize)} }
	return c
}

// Close closes the client's connections.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, s := range c.connsByServer {
		if s.conn != nil {
			s.conn.conn.Close()
		}
	}
}

// Query sends questions to server and returns the replies in the same order, in wire format and
// with their IDs set to 0. If it returns an error, it returns no replies.
func (c *Client) Query(ctx context.Context, server string, questions []Question) ([][]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, clientQueryTimeout)
	defer cancel()
	var replies [][]byte
	for len(questions) > 0 {
		batch := questions[:min(len(questions), maxClientQueriesPerBatch)]
		batchReplies, err := c.queryWithRetry(ctx, server, batch)
		if err != nil {
			return nil, fmt.Errorf("query DNS server %s: %w", server, err)
		}
		replies = append(replies, batchReplies...)
		questions = questions[len(batch):]
	}
	return replies, nil
}

// queryWithRetry sends one batch of questions. It retries if a reused connection fails, because the
// server may have closed it.
func (c *Client) queryWithRetry(ctx context.Context, server string, questions []Question) ([][]byte, error) {
	for {
		cc, reused, err := c.getConn(ctx, server, len(questions))
		if err != nil {
			return nil, err
		}
		replies, err := cc.exchange(ctx, questions)
		if err == nil || !reused || ctx.Err() != nil {
			return replies, err
		}
	}
}

// getConn returns a connection to server with capacity for numQueries more queries, and reports
// whether it was reused rather than dialed.
func (c *Client) getConn(ctx context.Context, server string, numQueries int) (cc *clientConn, reused bool, err error) {
	s, cc := c.reusableConn(server, numQueries)
	if cc != nil {
		return cc, true, nil
	}
	select {
	case s.dialSem <- struct{}{}: // only one of several concurrent callers dials
		defer func() { <-s.dialSem }()
	case <-ctx.Done():
		return nil, false, ctx.Err()
	}
	if _, cc := c.reusableConn(server, numQueries); cc != nil {
		return cc, true, nil
	}
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "tcp", server)
	if err != nil {
		return nil, false, err
	}
	cc = &clientConn{conn: conn, numQueries: numQueries, numReserved: numQueries, pendingByID: make(map[uint16]pendingQuery), readLoopDone: make(chan struct{})}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		conn.Close()
		return nil, false, net.ErrClosed
	}
	s.conn = cc
	go cc.readLoop()
	return cc, false, nil
}

// reusableConn returns the entry for server, and its open connection if numQueries queries could be
// reserved on it. Otherwise the connection is nil.
func (c *Client) reusableConn(server string, numQueries int) (*serverConnEntry, *clientConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.connsByServer[server]
	if s == nil {
		s = &serverConnEntry{dialSem: make(chan struct{}, 1)}
		c.connsByServer[server] = s
	}
	if s.conn == nil || !s.conn.reserveQueries(numQueries) {
		return s, nil
	}
	return s, s.conn
}

// A clientConn is a TCP connection that carries pipelined queries.
type clientConn struct {
	conn         net.Conn
	readLoopDone chan struct{} // closed when readLoop exits

	writeMu sync.Mutex // serializes writes to conn

	// mu guards the fields below.
	mu          sync.Mutex
	numQueries  int // queries counted against maxClientQueriesPerConn
	numReserved int // queries that are reserved but not yet in pendingByID
	lastQueryID uint16
	lastReplyAt time.Time
	pendingByID map[uint16]pendingQuery
}

// A pendingQuery is a query that awaits its reply. The caller owns the batch's replies once all of
// them have arrived.
type pendingQuery struct {
	question     []byte // the query as sent, without its header
	batch        *queryBatch
	indexInBatch int
}

type queryBatch struct {
	replies       [][]byte
	numUnanswered int
	done          chan struct{}
}

// reserveQueries reserves capacity for n more queries and reports whether it succeeded. If the
// connection is exhausted, it is closed as soon as no queries are reserved or pending.
func (cc *clientConn) reserveQueries(n int) bool {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	select {
	case <-cc.readLoopDone:
		return false
	default:
	}
	if cc.numQueries+n > maxClientQueriesPerConn {
		cc.numQueries = maxClientQueriesPerConn
		cc.closeIfExhausted()
		return false
	}
	cc.numQueries += n
	cc.numReserved += n
	return true
}

// closeIfExhausted closes the connection if it has reached maxClientQueriesPerConn and no queries
// are reserved or pending. The caller must hold cc.mu.
func (cc *clientConn) closeIfExhausted() {
	if cc.numQueries >= maxClientQueriesPerConn && cc.numReserved == 0 && len(cc.pendingByID) == 0 {
		cc.conn.Close()
	}
}

func (cc *clientConn) exchange(ctx context.Context, questions []Question) ([][]byte, error) {
	b := &queryBatch{replies: make([][]byte, len(questions)), numUnanswered: len(questions), done: make(chan struct{})}
	out, ids, err := cc.registerQueries(b, questions)
	if err != nil {
		return nil, err
	}
	start := time.Now()
	cc.writeMu.Lock()
	err = cc.conn.SetWriteDeadline(start.Add(clientWriteTimeout))
	if err == nil {
		_, err = cc.conn.Write(out)
	}
	cc.writeMu.Unlock()
	if err != nil {
		cc.conn.Close()
		return nil, err
	}
	select {
	case <-b.done:
		return b.replies, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-cc.readLoopDone:
		select {
		case <-b.done:
			return b.replies, nil
		default:
			err = errors.New("connection closed before all replies arrived")
		}
	}
	cc.mu.Lock()
	defer cc.mu.Unlock()
	for _, id := range ids {
		delete(cc.pendingByID, id)
	}
	cc.closeIfExhausted()
	if cc.lastReplyAt.Before(start) && time.Since(start) > clientStallTimeout {
		cc.conn.Close()
	}
	return nil, err
}

// registerQueries assigns IDs to questions, which the caller must have reserved, and marks them as
// pending. It returns the length-prefixed queries and their IDs.
func (cc *clientConn) registerQueries(b *queryBatch, questions []Question) (out []byte, ids []uint16, err error) {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	cc.numReserved -= len(questions)
	for i, q := range questions {
		cc.lastQueryID++ // the connection is replaced long before IDs wrap around
		wire, err := q.packQuery(cc.lastQueryID)
		if err != nil {
			return nil, nil, err
		}
		cc.pendingByID[cc.lastQueryID] = pendingQuery{wire[headerSize:], b, i}
		ids = append(ids, cc.lastQueryID)
		out = append(binary.BigEndian.AppendUint16(out, uint16(len(wire))), wire...)
	}
	return out, ids, nil
}

// readLoop delivers replies to the waiting callers until the connection fails.
func (cc *clientConn) readLoop() {
	defer close(cc.readLoopDone)
	defer cc.conn.Close()
	for {
		var size [lengthPrefixSize]byte
		if _, err := io.ReadFull(cc.conn, size[:]); err != nil {
			return
		}
		reply := make([]byte, binary.BigEndian.Uint16(size[:]))
		if _, err := io.ReadFull(cc.conn, reply); err != nil || len(reply) < headerSize {
			return
		}
		if !cc.deliverReply(binary.BigEndian.Uint16(reply), reply) {
			return
		}
	}
}

// deliverReply stores a reply in its batch. It returns false if the reply does not repeat the
// question that was sent with that ID.
func (cc *clientConn) deliverReply(id uint16, reply []byte) bool {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	pq, ok := cc.pendingByID[id]
	if !ok {
		return true // the caller is no longer waiting
	}
	if !bytes.HasPrefix(reply[headerSize:], pq.question) {
		return false
	}
	delete(cc.pendingByID, id)
	cc.lastReplyAt = time.Now()
	reply[0], reply[1] = 0, 0
	pq.batch.replies[pq.indexInBatch] = reply
	pq.batch.numUnanswered--
	if pq.batch.numUnanswered == 0 {
		close(pq.batch.done)
	}
	cc.closeIfExhausted()
	return true
}

// QuerySOA returns the serial of the zone apex, for which server must be authoritative.
func (c *Client) QuerySOA(ctx context.Context, server string, apex Name) (serial uint32, err error) {
	replies, err := c.Query(ctx, server, []Question{{apex, TypeSOA}})
	if err != nil {
		return 0, err
	}
	var m dns.Msg
	if err := m.Unpack(replies[0]); err != nil {
		return 0, fmt.Errorf("parse reply from %s: %w", server, err)
	}
	if m.Authoritative && len(m.Answer) > 0 {
		if soa, ok := m.Answer[0].(*dns.SOA); ok {
			return soa.Serial, nil
		}
	}
	return 0, fmt.Errorf("%s does not serve %s: %s", server, apex.Host(), dns.RcodeToString[m.Rcode])
}
