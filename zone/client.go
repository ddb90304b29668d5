package zone

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

const (
	// maxClientQueriesPerBatch limits the queries that one caller sends at once.
	maxClientQueriesPerBatch = 1024
	// clientWriteTimeout limits the time to write a batch of queries.
	clientWriteTimeout = 2 * time.Second
	// clientQueryTimeout limits each call of [Client.Query]. A connection that has delivered no
	// reply for clientStallTimeout when an exchange fails is closed, because its server may be
	// gone.
	clientQueryTimeout, clientStallTimeout = 10 * time.Second, 500 * time.Millisecond
)

// A Question is the name and type of a DNS query.
type Question struct {
	Name dnsdata.Name
	Type dnsdata.Type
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
	ctx    context.Context // done once the client is closed
	cancel context.CancelFunc

	mu sync.Mutex // guards conns
	// conns holds the latest connection to each server, or nil. A caller takes it out of the channel
	// while it dials, so that the others wait.
	conns map[string]chan *clientConn
}

// NewClient returns a client. The caller must close it.
func NewClient() *Client {
	ctx, cancel := context.WithCancel(context.Background())
	return &Client{ctx: ctx, cancel: cancel, conns: map[string]chan *clientConn{}}
}

// Close closes the client's connections.
func (c *Client) Close() { c.cancel() }

// Query sends questions to server and returns the replies in the same order, in wire format and
// with their IDs set to 0. If it returns an error, it returns no replies.
func (c *Client) Query(ctx context.Context, server string, questions []Question) ([][]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, clientQueryTimeout)
	defer cancel()
	var replies [][]byte
	for rest := questions; len(rest) > 0; rest = questions[len(replies):] {
		cc, err := c.connect(ctx, server)
		if err != nil {
			return nil, fmt.Errorf("query DNS server %s: %w", server, err)
		}
		got, err := cc.exchange(ctx, rest[:min(len(rest), maxClientQueriesPerBatch)])
		replies = append(replies, got...)
		// Servers close a working connection when it is idle, or has carried many queries.
		canResume := errors.Is(err, errConnClosed) && cc.numReplies.Load() > 0
		if err != nil && !canResume {
			return nil, fmt.Errorf("query DNS server %s: %w", server, err)
		}
	}
	return replies, nil
}

// connect returns the open connection to server, or dials one.
func (c *Client) connect(ctx context.Context, server string) (*clientConn, error) {
	if c.ctx.Err() != nil {
		return nil, net.ErrClosed
	}
	c.mu.Lock()
	latest := c.conns[server]
	if latest == nil {
		latest = make(chan *clientConn, 1)
		latest <- nil
		c.conns[server] = latest
	}
	c.mu.Unlock()

	var cc *clientConn
	select {
	case cc = <-latest:
		defer func() { latest <- cc }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if cc != nil && cc.ctx.Err() == nil {
		return cc, nil
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", server)
	if err != nil {
		return nil, err
	}
	cc = &clientConn{conn: conn}
	cc.ctx, cc.close = context.WithCancel(c.ctx)
	context.AfterFunc(cc.ctx, func() { conn.Close() })
	go cc.readReplies()
	return cc, nil
}

// A clientConn is a TCP connection that carries pipelined queries.
type clientConn struct {
	conn       net.Conn
	ctx        context.Context // done once close is called
	close      context.CancelFunc
	numQueries atomic.Uint64 // its low bits are the latest ID
	numReplies atomic.Uint64
	pending    sync.Map // of pendingQuery, by ID
}

// A pendingQuery is a query that awaits its reply.
type pendingQuery struct {
	question []byte // the query as sent, without its header
	reply    chan []byte
}

var errConnClosed = errors.New("connection closed before all replies arrived")

// exchange sends questions, and returns their replies up to the first one that is missing.
func (cc *clientConn) exchange(ctx context.Context, questions []Question) (replies [][]byte, err error) {
	var out []byte
	var queries []pendingQuery
	for _, q := range questions {
		id := uint16(cc.numQueries.Add(1))
		wire, err := q.packQuery(id)
		if err != nil {
			return nil, err
		}
		query := pendingQuery{wire[headerSize:], make(chan []byte, 1)}
		cc.pending.Store(id, query)
		queries = append(queries, query)
		out = append(binary.BigEndian.AppendUint16(out, uint16(len(wire))), wire...)
	}
	start := time.Now()
	repliesBefore := cc.numReplies.Load()
	timeout := time.AfterFunc(clientWriteTimeout, cc.close)
	cc.conn.Write(out) // if this fails, so does readReplies
	timeout.Stop()
	for _, query := range queries {
		select {
		case reply := <-query.reply:
			replies = append(replies, reply)
		case <-cc.ctx.Done():
			if len(query.reply) == 0 {
				return replies, errConnClosed
			}
			replies = append(replies, <-query.reply)
		case <-ctx.Done():
			if cc.numReplies.Load() == repliesBefore && time.Since(start) > clientStallTimeout {
				cc.close()
			}
			return replies, ctx.Err()
		}
	}
	return replies, nil
}

// readReplies delivers replies until the connection fails, or a reply does not repeat the question
// that was sent with its ID.
func (cc *clientConn) readReplies() {
	defer cc.close()
	framed := dns.Conn{Conn: cc.conn}
	for {
		var header dns.Header
		reply, err := framed.ReadMsgHeader(&header)
		if err != nil {
			return
		}
		value, _ := cc.pending.LoadAndDelete(header.Id)
		query, ok := value.(pendingQuery)
		if !ok || !bytes.HasPrefix(reply[headerSize:], query.question) {
			return
		}
		clear(reply[:2])
		cc.numReplies.Add(1)
		query.reply <- reply
	}
}

// QuerySOA returns the serial of the zone apex, for which server must be authoritative.
func (c *Client) QuerySOA(ctx context.Context, server string, apex dnsdata.Name) (serial uint32, err error) {
	replies, err := c.Query(ctx, server, []Question{{apex, dnsdata.TypeSOA}})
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

// compareBatchSize is the number of queries that [Client.Compare] sends at once. Third-party
// servers accept fewer pipelined queries than authd does.
const compareBatchSize = 100

// A Difference describes a question that two servers answer differently.
type Difference struct {
	Index    int // position in the list of questions
	Old, New string
}

// NoRecords is the answer in a [Difference] for a server that has no records of the requested type.
const NoRecords = "nothing"

// Compare sends the same questions to two servers and returns those for which their records differ.
// It ignores TTLs, the order of records, and how TXT data is split into strings.
func (c *Client) Compare(ctx context.Context, old, new string, questions []Question) ([]Difference, error) {
	var diffs []Difference
	for start := 0; start < len(questions); start += compareBatchSize {
		batch := questions[start:min(start+compareBatchSize, len(questions))]
		var answers [2][]string
		for i, server := range []string{old, new} {
			replies, err := c.Query(ctx, server, batch)
			if err != nil {
				return diffs, err
			}
			for n, reply := range replies {
				text, err := summarizeRecords(reply, batch[n].Type)
				if err != nil {
					return diffs, fmt.Errorf("parse reply from %s to %s: %w", server, batch[n], err)
				}
				answers[i] = append(answers[i], text)
			}
		}
		for n := range batch {
			if answers[0][n] != answers[1][n] {
				diffs = append(diffs, Difference{Index: start + n, Old: answers[0][n], New: answers[1][n]})
			}
		}
	}
	return diffs, nil
}

// summarizeRecords returns the records of type t in reply as normalized text. If there are none, it
// returns the error RCODE, the CNAME target, or [NoRecords].
func summarizeRecords(reply []byte, t dnsdata.Type) (string, error) {
	var m dns.Msg
	if err := m.Unpack(reply); err != nil {
		return "", err
	}
	if m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
		return dns.RcodeToString[m.Rcode], nil
	}
	var records []string
	alias := ""
	for _, rr := range m.Answer {
		switch rr := rr.(type) {
		case *dns.CNAME:
			alias = "alias of " + strings.ToLower(rr.Target)
		case *dns.TXT:
			records = append(records, strings.Join(rr.Txt, ""))
		default:
			if rr.Header().Rrtype == uint16(t) {
				records = append(records, strings.ToLower(strings.TrimPrefix(rr.String(), rr.Header().String())))
			}
		}
	}
	switch {
	case len(records) > 0:
		slices.Sort(records)
		return strings.Join(records, ", "), nil
	case alias != "":
		return alias, nil // the target is in a zone that the server does not serve
	}
	return NoRecords, nil
}
