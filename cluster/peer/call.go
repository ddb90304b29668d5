package peer

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// Requests and replies are CBOR (RFC 8949) frames with a four-byte length prefix. Many calls can be
// in flight on one connection.
const (
	// maxFrameSize is large enough for a Raft log entry or its result.
	maxFrameSize = 4 << 20
	// maxConcurrentCalls limits the handlers running for one connection.
	maxConcurrentCalls = 2048
	// writeTimeout limits how long writing a frame to the socket may block.
	writeTimeout = 5 * time.Second
	// maxCallTimeout caps the deadline of a handler. It also applies when the caller has set no
	// deadline.
	maxCallTimeout = time.Minute
)

// CallKind identifies the operation that a call requests. Users of the package define the values.
type CallKind uint8

type callRequest struct {
	ID            uint64          `cbor:"1,keyasint"`
	Kind          CallKind        `cbor:"2,keyasint"`
	TimeoutMillis int64           `cbor:"3,keyasint"` // time until the caller's deadline
	Body          cbor.RawMessage `cbor:"4,keyasint"`
}

type callReply struct {
	ID        uint64          `cbor:"1,keyasint"`
	ErrorCode uint8           `cbor:"2,keyasint"`
	ErrorText string          `cbor:"3,keyasint,omitempty"`
	Body      cbor.RawMessage `cbor:"4,keyasint,omitempty"`
}

func writeFrame(c net.Conn, w *bufio.Writer, v any) error {
	body, err := cbor.Marshal(v)
	if err != nil {
		return err
	}
	if len(body) > maxFrameSize {
		return fmt.Errorf("frame size %d exceeds limit of %d bytes", len(body), maxFrameSize)
	}
	if err := c.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return err
	}
	var size [4]byte
	binary.BigEndian.PutUint32(size[:], uint32(len(body)))
	w.Write(size[:]) // errors are sticky and returned by Flush
	w.Write(body)
	return w.Flush()
}

func readFrame(r *bufio.Reader, v any) error { return readFrameLimit(r, v, maxFrameSize) }

func readFrameLimit(r *bufio.Reader, v any, limit uint32) error {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(size[:])
	if n > limit {
		return fmt.Errorf("frame size %d exceeds limit of %d bytes", n, limit)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return err
	}
	return cbor.Unmarshal(body, v)
}

// A Handler serves one call from peer. Its reply is encoded as CBOR.
type Handler func(ctx context.Context, peer string, kind CallKind, body []byte) (reply any, err error)

// serveCalls serves calls on c until the connection fails or is closed.
func (t *Transport) serveCalls(peer string, c net.Conn) {
	ctx, cancel := context.WithCancel(t.ctx)
	r, w := bufio.NewReader(c), bufio.NewWriter(c)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var writeMu sync.Mutex
	sem := make(chan struct{}, maxConcurrentCalls)
	for {
		var req callRequest
		if err := readFrame(r, &req); err != nil {
			return
		}
		sem <- struct{}{}
		wg.Go(func() {
			defer func() { <-sem }()
			reply := t.handleCall(ctx, peer, req)
			writeMu.Lock()
			defer writeMu.Unlock()
			if writeFrame(c, w, reply) != nil {
				c.Close()
			}
		})
	}
}

func (t *Transport) handleCall(ctx context.Context, peer string, req callRequest) callReply {
	timeout := min(max(time.Duration(req.TimeoutMillis)*time.Millisecond, 0), maxCallTimeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reply := callReply{ID: req.ID}
	body, err := t.cfg.Handler(ctx, peer, req.Kind, req.Body)
	if err == nil && body != nil {
		reply.Body, err = cbor.Marshal(body)
	}
	if err != nil {
		reply.ErrorCode = t.cfg.EncodeError(err)
		reply.ErrorText = err.Error()
		reply.Body = nil
	}
	return reply
}

// Call sends args to node id at address, waits for the response and decodes it into reply, unless
// reply is nil. If the error wraps [ErrNotSent], the node definitely did not receive the request.
func (t *Transport) Call(ctx context.Context, id, address string, kind CallKind, args, reply any) error {
	c, err := t.clientFor(id, address)
	if err != nil {
		return err
	}
	r, err := c.call(ctx, kind, args)
	switch {
	case err != nil:
		return err
	case r.ErrorCode != 0:
		return t.cfg.DecodeError(r.ErrorCode, r.ErrorText)
	case reply == nil:
		return nil
	}
	return cbor.Unmarshal(r.Body, reply)
}

func (t *Transport) clientFor(id, address string) (*callClient, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.callClients == nil {
		return nil, fmt.Errorf("%w: node closed", ErrNotSent)
	}
	key := id + " " + address
	c := t.callClients[key]
	if c == nil {
		c = newCallClient(func(ctx context.Context) (net.Conn, error) {
			return t.connect(ctx, id, address, protocolCall)
		})
		t.callClients[key] = c
	}
	return c, nil
}

func (t *Transport) closeClients() {
	t.mu.Lock()
	clients := t.callClients
	t.callClients = nil
	t.mu.Unlock()
	for _, c := range clients {
		c.Close()
	}
}

// ErrNotSent indicates that a request never left this node.
var ErrNotSent = errors.New("not sent")

// A callClient makes calls to one peer over a single connection, which it dials on demand.
type callClient struct {
	dial func(ctx context.Context) (net.Conn, error)

	dialSem chan struct{} // allows one dial at a time

	// mu guards conn.
	mu   sync.Mutex
	conn *callConn
}

func newCallClient(dial func(ctx context.Context) (net.Conn, error)) *callClient {
	return &callClient{dial: dial, dialSem: make(chan struct{}, 1)}
}

// call sends a request and waits for the reply. Its errors are those of [Transport.Call].
func (c *callClient) call(ctx context.Context, kind CallKind, args any) (*callReply, error) {
	body, err := cbor.Marshal(args)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	conn, err := c.getConn(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	timeout := maxCallTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = time.Until(deadline)
	}
	return conn.roundTrip(ctx, callRequest{Kind: kind, TimeoutMillis: timeout.Milliseconds(), Body: body})
}

func (c *callClient) liveConn() *callConn {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == nil {
		return nil
	}
	select {
	case <-c.conn.done:
		return nil
	default:
		return c.conn
	}
}

// getConn returns the current connection, or dials one. It returns as soon as ctx is done, but a
// handshake in progress continues for the benefit of later calls. Otherwise, calls with short
// deadlines could never connect to a distant peer.
func (c *callClient) getConn(ctx context.Context) (*callConn, error) {
	if conn := c.liveConn(); conn != nil {
		return conn, nil
	}
	select {
	case c.dialSem <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	type result struct {
		conn *callConn
		err  error
	}
	done := make(chan result, 1)
	go func() {
		conn, err := c.ensureConn(ctx)
		<-c.dialSem
		done <- result{conn, err}
	}()
	select {
	case r := <-done:
		return r.conn, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// ensureConn dials a connection unless there is a live one. The caller must hold c.dialSem.
func (c *callClient) ensureConn(ctx context.Context) (*callConn, error) {
	if conn := c.liveConn(); conn != nil {
		return conn, nil
	}
	raw, err := c.dial(ctx)
	if err != nil {
		return nil, err
	}
	conn := &callConn{
		conn: raw, w: bufio.NewWriter(raw),
		pending: make(map[uint64]chan *callReply), done: make(chan struct{}),
	}
	go conn.readLoop()
	c.mu.Lock()
	c.conn = conn
	c.mu.Unlock()
	return conn, nil
}

// Close closes the current connection, if any, and waits for its read loop to exit.
func (c *callClient) Close() {
	if conn := c.liveConn(); conn != nil {
		conn.conn.Close()
		<-conn.done
	}
}

// A callConn multiplexes calls over one connection.
type callConn struct {
	conn   net.Conn
	lastID atomic.Uint64
	done   chan struct{} // closed when readLoop exits

	// writeMu guards w.
	writeMu sync.Mutex
	w       *bufio.Writer

	// mu guards pending.
	mu      sync.Mutex
	pending map[uint64]chan *callReply
}

var errConnectionLost = errors.New("connection lost before the reply arrived")

func (c *callConn) roundTrip(ctx context.Context, req callRequest) (*callReply, error) {
	req.ID = c.lastID.Add(1)
	replyCh := make(chan *callReply, 1)
	c.mu.Lock()
	c.pending[req.ID] = replyCh
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		delete(c.pending, req.ID)
		c.mu.Unlock()
	}()
	c.writeMu.Lock()
	err := writeFrame(c.conn, c.w, req)
	c.writeMu.Unlock()
	if err != nil {
		// Part or all of the request may have been sent, so this is not ErrNotSent.
		c.conn.Close()
		return nil, fmt.Errorf("sending call: %w", err)
	}
	select {
	case r := <-replyCh:
		return r, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-c.done:
		select {
		case r := <-replyCh:
			return r, nil
		default:
			return nil, errConnectionLost
		}
	}
}

// readLoop delivers replies to the pending calls until the connection fails or is closed.
func (c *callConn) readLoop() {
	defer close(c.done)
	defer c.conn.Close()
	r := bufio.NewReader(c.conn)
	for {
		reply := new(callReply)
		if err := readFrame(r, reply); err != nil {
			return
		}
		c.mu.Lock()
		replyCh := c.pending[reply.ID]
		delete(c.pending, reply.ID)
		c.mu.Unlock()
		if replyCh != nil {
			replyCh <- reply
		}
	}
}
