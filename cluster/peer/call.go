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

// Calls between nodes are frames of CBOR (RFC 8949) behind a length of four
// bytes, any number under way on one connection.
const (
	// maxFrame holds a log entry, or what came of it.
	maxFrame = 4 << 20
	// maxCalls bounds the calls of one connection that are worked on.
	maxCalls = 128
	// writeTime is how long a frame may take to be taken by the kernel.
	writeTime = 5 * time.Second
	// callTime bounds a call whose caller set no limit.
	callTime = time.Minute
)

// Kind is what a call asks. Callers give the values their meaning.
type Kind uint8

type callRequest struct {
	ID            uint64          `cbor:"1,keyasint"`
	Kind          Kind            `cbor:"2,keyasint"`
	TimeoutMillis int64           `cbor:"3,keyasint"` // milliseconds that the caller waits
	Body          cbor.RawMessage `cbor:"4,keyasint"`
}

type callReply struct {
	ID   uint64          `cbor:"1,keyasint"`
	Code uint8           `cbor:"2,keyasint"`
	Text string          `cbor:"3,keyasint,omitempty"`
	Body cbor.RawMessage `cbor:"4,keyasint,omitempty"`
}

func writeFrame(c net.Conn, w *bufio.Writer, v any) error {
	body, err := cbor.Marshal(v)
	if err != nil {
		return err
	}
	if len(body) > maxFrame {
		return fmt.Errorf("frame of %d bytes, at most %d", len(body), maxFrame)
	}
	if err := c.SetWriteDeadline(time.Now().Add(writeTime)); err != nil {
		return err
	}
	var size [4]byte
	binary.BigEndian.PutUint32(size[:], uint32(len(body)))
	w.Write(size[:]) // a bufio.Writer keeps its first error for Flush
	w.Write(body)
	return w.Flush()
}

func readFrame(r *bufio.Reader, v any) error { return readFrameOf(r, v, maxFrame) }

func readFrameOf(r *bufio.Reader, v any, most uint32) error {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(size[:])
	if n > most {
		return fmt.Errorf("frame of %d bytes, at most %d", n, most)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return err
	}
	return cbor.Unmarshal(body, v)
}

// Handler answers one call. The reply is encoded as CBOR.
type Handler func(ctx context.Context, peer string, kind Kind, body []byte) (reply any, err error)

// serveCalls answers calls on a connection until it ends.
func (l *Transport) serveCalls(peer string, c net.Conn) {
	ctx, cancel := context.WithCancel(l.ctx)
	r, w := bufio.NewReader(c), bufio.NewWriter(c)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var writing sync.Mutex
	slots := make(chan struct{}, maxCalls)
	for {
		var q callRequest
		if err := readFrame(r, &q); err != nil {
			return
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			reply := l.answer(ctx, peer, q)
			writing.Lock()
			defer writing.Unlock()
			if writeFrame(c, w, reply) != nil {
				c.Close()
			}
		})
	}
}

func (l *Transport) answer(ctx context.Context, peer string, q callRequest) callReply {
	wait := min(max(time.Duration(q.TimeoutMillis)*time.Millisecond, 0), callTime)
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	reply := callReply{ID: q.ID}
	body, err := l.c.Handler(ctx, peer, q.Kind, q.Body)
	if err == nil && body != nil {
		reply.Body, err = cbor.Marshal(body)
	}
	if err != nil {
		reply.Code, reply.Text, reply.Body = l.c.EncodeError(err), err.Error(), nil
	}
	return reply
}

// Call asks the node that is reached at an address, and waits. The error is or wraps ErrNotSent
// where that node certainly did not get the request.
func (l *Transport) Call(ctx context.Context, id, address string, kind Kind, ask, reply any) error {
	c, err := l.caller(id, address)
	if err != nil {
		return err
	}
	r, err := c.call(ctx, kind, ask)
	switch {
	case err != nil:
		return err
	case r.Code != 0:
		return l.c.DecodeError(r.Code, r.Text)
	case reply == nil:
		return nil
	}
	return cbor.Unmarshal(r.Body, reply)
}

func (l *Transport) caller(id, address string) (*caller, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.callers == nil {
		return nil, fmt.Errorf("%w: node closed", ErrNotSent)
	}
	key := id + " " + address
	c := l.callers[key]
	if c == nil {
		c = newCaller(func(ctx context.Context) (net.Conn, error) { return l.connect(ctx, id, address, protocolCall) })
		l.callers[key] = c
	}
	return c, nil
}

func (l *Transport) closeCallers() {
	l.mu.Lock()
	callers := l.callers
	l.callers = nil
	l.mu.Unlock()
	for _, c := range callers {
		c.Close()
	}
}

// ErrNotSent is a call that never left this node.
var ErrNotSent = errors.New("not sent")

// caller makes calls to one peer over one connection, dialled when needed.
type caller struct {
	dial func(ctx context.Context) (net.Conn, error)

	dialing chan struct{} // holds one: a dial at a time

	// mu guards conn.
	mu   sync.Mutex
	conn *callConn
}

func newCaller(dial func(ctx context.Context) (net.Conn, error)) *caller {
	return &caller{dial: dial, dialing: make(chan struct{}, 1)}
}

// call asks and waits, as Link.Call does.
func (c *caller) call(ctx context.Context, kind Kind, ask any) (*callReply, error) {
	body, err := cbor.Marshal(ask)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	conn, err := c.connection(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotSent, err)
	}
	wait := callTime
	if deadline, ok := ctx.Deadline(); ok {
		wait = time.Until(deadline)
	}
	return conn.exchange(ctx, callRequest{Kind: kind, TimeoutMillis: wait.Milliseconds(), Body: body})
}

func (c *caller) live() *callConn {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == nil {
		return nil
	}
	select {
	case <-c.conn.gone:
		return nil
	default:
		return c.conn
	}
}

func (c *caller) connection(ctx context.Context) (*callConn, error) {
	if conn := c.live(); conn != nil {
		return conn, nil
	}
	select {
	case c.dialing <- struct{}{}:
		defer func() { <-c.dialing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if conn := c.live(); conn != nil {
		return conn, nil
	}
	raw, err := c.dial(ctx)
	if err != nil {
		return nil, err
	}
	conn := &callConn{
		conn: raw, w: bufio.NewWriter(raw),
		pending: make(map[uint64]chan *callReply), gone: make(chan struct{}),
	}
	go conn.read()
	c.mu.Lock()
	c.conn = conn
	c.mu.Unlock()
	return conn, nil
}

// Close ends the connection.
func (c *caller) Close() {
	if conn := c.live(); conn != nil {
		conn.conn.Close()
		<-conn.gone
	}
}

// callConn is a connection with calls under way.
type callConn struct {
	conn net.Conn
	last atomic.Uint64
	gone chan struct{} // closed when the connection has ended

	// writing guards w.
	writing sync.Mutex
	w       *bufio.Writer

	// mu guards pending.
	mu      sync.Mutex
	pending map[uint64]chan *callReply
}

var errConnectionLost = errors.New("connection lost before the answer came")

func (c *callConn) exchange(ctx context.Context, q callRequest) (*callReply, error) {
	q.ID = c.last.Add(1)
	answer := make(chan *callReply, 1)
	c.mu.Lock()
	c.pending[q.ID] = answer
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		delete(c.pending, q.ID)
		c.mu.Unlock()
	}()
	c.writing.Lock()
	err := writeFrame(c.conn, c.w, q)
	c.writing.Unlock()
	if err != nil {
		// How much of it went out is not known.
		c.conn.Close()
		return nil, fmt.Errorf("sending call: %w", err)
	}
	select {
	case r := <-answer:
		return r, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-c.gone:
		select {
		case r := <-answer:
			return r, nil
		default:
			return nil, errConnectionLost
		}
	}
}

// read hands answers to those who wait.
func (c *callConn) read() {
	defer close(c.gone)
	defer c.conn.Close()
	r := bufio.NewReader(c.conn)
	for {
		reply := new(callReply)
		if err := readFrame(r, reply); err != nil {
			return
		}
		c.mu.Lock()
		answer := c.pending[reply.ID]
		delete(c.pending, reply.ID)
		c.mu.Unlock()
		if answer != nil {
			answer <- reply
		}
	}
}
