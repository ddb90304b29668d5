package zone

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	// askPart is how many questions are sent at once, and askReused after how many a
	// connection is replaced: servers bound how many they take from one.
	maxQueriesPerBatch, maxQueriesPerConn = 1024, 2048
	// askWrite is how long a server may take to take questions.
	clientWriteTimeout = 2 * time.Second
	// askDeadline bounds an exchange whose caller set no limit, and askSilence how long
	// a connection may be silent before it is not used again: its server may be gone.
	clientQueryTimeout, clientStallTimeout = 10 * time.Second, 500 * time.Millisecond
)

// Question is what an authoritative server is asked.
type Question struct {
	Name Name
	Type Type
}

func (q Question) String() string { return q.Type.String() + " of " + q.Name.String() }

// message asks it, without recursion and without EDNS.
func (q Question) packQuery(id uint16) ([]byte, error) {
	m := new(dns.Msg)
	m.SetQuestion(q.Name.String(), uint16(q.Type))
	m.Id, m.RecursionDesired = id, false
	wire, err := m.Pack()
	if err != nil {
		return nil, fmt.Errorf("asking for %s: %w", q, err)
	}
	return wire, nil
}

// Client asks authoritative servers over TCP, one connection a server, which is kept
// for as long as the server does; the questions of all callers are pipelined on it
// (RFC 7766 section 6.2.1.1). Safe for concurrent use.
type Client struct {
	localResponders sync.Pool // of *mirror

	// mu guards what follows.
	mu      sync.Mutex
	servers map[string]*clientServer
	closed  bool
}

// askServer is the connection to one server.
type clientServer struct {
	dialing chan struct{} // holds one value while somebody dials
	conn    *clientConn   // nil: none yet; guarded by Client.mu
}

// NewClient makes a Client whose PropagationCheck compares replies with those of a tree. Close it.
func NewClient(idx *Index) *Client {
	c := &Client{servers: make(map[string]*clientServer)}
	c.localResponders.New = func() any { return &localResponder{NewResponder(idx, ""), make([]byte, 0, MaxTCPSize)} }
	return c
}

// Close ends its connections.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, s := range c.servers {
		if s.conn != nil {
			s.conn.conn.Close()
		}
	}
}

// Ask gives a server's replies, in the order of the questions, with ID 0. The error
// is of the connection: nothing is known then.
func (c *Client) Query(ctx context.Context, server string, questions []Question) ([][]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, clientQueryTimeout)
	defer cancel()
	var replies [][]byte
	for len(questions) > 0 {
		batch := questions[:min(len(questions), maxQueriesPerBatch)]
		batchReplies, err := c.queryWithRetry(ctx, server, batch)
		if err != nil {
			return nil, fmt.Errorf("asking the DNS listener at %s: %w", server, err)
		}
		replies, questions = append(replies, batchReplies...), questions[len(batch):]
	}
	return replies, nil
}

// ask sends the questions, and repeats them once if the server had closed the kept connection.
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

// connection finds the one that is kept, or makes one.
func (c *Client) getConn(ctx context.Context, server string, numQueries int) (cc *clientConn, reused bool, err error) {
	s, cc := c.reusableConn(server, numQueries)
	if cc != nil {
		return cc, true, nil
	}
	select {
	case s.dialing <- struct{}{}: // of many who come at once one dials
		defer func() { <-s.dialing }()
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
	cc = &clientConn{conn: conn, numQueries: numQueries, pending: make(map[uint16]pendingQuery), done: make(chan struct{})}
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

// kept finds the connection that is kept and takes so many more questions, or nil.
func (c *Client) reusableConn(server string, numQueries int) (*clientServer, *clientConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.servers[server]
	if s == nil {
		s = &clientServer{dialing: make(chan struct{}, 1)}
		c.servers[server] = s
	}
	if s.conn == nil || !s.conn.reserve(numQueries) {
		return s, nil
	}
	return s, s.conn
}

// askConn is a connection with questions under way.
type clientConn struct {
	conn net.Conn
	done chan struct{} // closed when the connection has ended

	writeMu sync.Mutex // one message after the other

	// mu guards what follows.
	mu         sync.Mutex
	numQueries int
	lastID     uint16
	lastReply  time.Time // when the last reply came
	pending    map[uint16]pendingQuery
}

// asking is a question under way. Its replies belong to the caller once all are there.
type pendingQuery struct {
	question []byte // as sent, from the header on
	batch    *queryBatch
	index    int
}

type queryBatch struct {
	replies   [][]byte
	remaining int
	done      chan struct{}
}

// take says whether the connection may carry so many more questions. If not, the connection closes
// when all its questions are answered.
func (cc *clientConn) reserve(n int) bool {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	select {
	case <-cc.done:
		return false
	default:
	}
	if cc.numQueries+n > maxQueriesPerConn {
		cc.numQueries = maxQueriesPerConn
		cc.closeIfExhausted()
		return false
	}
	cc.numQueries += n
	return true
}

// retire closes a used up connection that has nothing under way.
func (cc *clientConn) closeIfExhausted() {
	if cc.numQueries >= maxQueriesPerConn && len(cc.pending) == 0 {
		cc.conn.Close()
	}
}

func (cc *clientConn) exchange(ctx context.Context, questions []Question) ([][]byte, error) {
	b := &queryBatch{replies: make([][]byte, len(questions)), remaining: len(questions), done: make(chan struct{})}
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
	case <-cc.done:
		select {
		case <-b.done:
			return b.replies, nil
		default:
			err = errors.New("the connection ended before all replies were there")
		}
	}
	cc.mu.Lock()
	defer cc.mu.Unlock()
	for _, id := range ids {
		delete(cc.pending, id)
	}
	if cc.lastReply.Before(start) && time.Since(start) > clientStallTimeout {
		cc.conn.Close()
	}
	return nil, err
}

// begin gives questions their IDs and makes the octets to send.
func (cc *clientConn) registerQueries(b *queryBatch, questions []Question) (out []byte, ids []uint16, err error) {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	for i, q := range questions {
		cc.lastID++ // no ID is used twice: a connection is given up long before
		wire, err := q.packQuery(cc.lastID)
		if err != nil {
			return nil, nil, err
		}
		cc.pending[cc.lastID] = pendingQuery{wire[headerSize:], b, i}
		ids = append(ids, cc.lastID)
		out = append(binary.BigEndian.AppendUint16(out, uint16(len(wire))), wire...)
	}
	return out, ids, nil
}

// read hands replies to those who ask.
func (cc *clientConn) readLoop() {
	defer close(cc.done)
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
		if !cc.deliver(binary.BigEndian.Uint16(reply), reply) {
			return
		}
	}
}

// deliver hands a reply to its caller; false for one that no server of ours sends.
func (cc *clientConn) deliver(id uint16, reply []byte) bool {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	pq, ok := cc.pending[id]
	if !ok {
		return true // the caller has given up
	}
	if !bytes.HasPrefix(reply[headerSize:], pq.question) {
		return false
	}
	delete(cc.pending, id)
	cc.lastReply = time.Now()
	reply[0], reply[1] = 0, 0
	pq.batch.replies[pq.index] = reply
	if pq.batch.remaining--; pq.batch.remaining == 0 {
		close(pq.batch.done)
	}
	cc.closeIfExhausted()
	return true
}

// TextAnswer is what a server answered for a name's TXT.
type TXTAnswer struct {
	Text string // of the one record, its strings joined
	// Problem is why there is no Text: "NXDOMAIN", "no TXT record"; empty otherwise.
	Problem string
}

// Texts asks a server for the TXT of names, in their order.
func (c *Client) QueryTXT(ctx context.Context, server string, names []Name) ([]TXTAnswer, error) {
	questions := make([]Question, len(names))
	for i, n := range names {
		questions[i] = Question{n, TypeTXT}
	}
	replies, err := c.Query(ctx, server, questions)
	if err != nil {
		return nil, err
	}
	answers := make([]TXTAnswer, len(replies))
	for i, reply := range replies {
		var m dns.Msg
		if err := m.Unpack(reply); err != nil {
			return nil, fmt.Errorf("reading what %s answers: %w", server, err)
		}
		answers[i] = parseTXTAnswer(&m)
	}
	return answers, nil
}

func parseTXTAnswer(m *dns.Msg) TXTAnswer {
	switch {
	case m.Rcode != dns.RcodeSuccess:
		return TXTAnswer{Problem: dns.RcodeToString[m.Rcode]}
	case !m.Authoritative:
		return TXTAnswer{Problem: "an answer without authority"}
	case len(m.Answer) != 1:
		return TXTAnswer{Problem: fmt.Sprintf("%d records", len(m.Answer))}
	}
	txt, ok := m.Answer[0].(*dns.TXT)
	if !ok {
		return TXTAnswer{Problem: "no TXT record"}
	}
	return TXTAnswer{Text: strings.Join(txt.Txt, "")}
}
