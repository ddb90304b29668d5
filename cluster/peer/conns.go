package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"
)

// track registers an authenticated connection. It fails if the peer already has maxConnsPerPeer
// connections, or if the transport (for a Raft connection, its Raft layer) is closed.
func (t *Transport) track(c net.Conn, info connInfo) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	isRaftClosed := info.protocol == protocolRaft && t.raftCtx.Err() != nil
	if t.ctx.Err() != nil || isRaftClosed {
		return net.ErrClosed
	}
	n := 0
	for _, other := range t.conns {
		if other.peer == info.peer {
			n++
		}
	}
	if n >= maxConnsPerPeer {
		return fmt.Errorf("node %q already has %d connections", info.peer, n)
	}
	t.conns[c] = info
	return nil
}

// HasRaftConnFrom reports whether peer has an inbound Raft connection to this node. A running
// leader has at least one, and all of them close when its process exits.
func (t *Transport) HasRaftConnFrom(peer string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		if c.peer == peer && c.inbound && c.protocol == protocolRaft {
			return true
		}
	}
	return false
}

// ConnErrors returns the number of reads and writes that have failed, other than by timeout, on
// Raft connections and outbound call connections. An increase during a request suggests that a
// pooled connection was dead.
func (t *Transport) ConnErrors() uint64 { return t.connErrors.Load() }

// countError counts err in ConnErrors unless it is nil or a timeout.
func (t *Transport) countError(err error) {
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		t.connErrors.Add(1)
	}
}

// closeConn unregisters and closes c.
func (t *Transport) closeConn(c net.Conn) {
	t.mu.Lock()
	delete(t.conns, c)
	t.mu.Unlock()
	c.Close()
}

// A trackedConn counts its I/O errors and unregisters itself from the transport when it is closed.
type trackedConn struct {
	net.Conn
	transport *Transport
	peer      string
}

// Read implements net.Conn.
func (c *trackedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.transport.countError(err)
	return n, err
}

// Write implements net.Conn.
func (c *trackedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.transport.countError(err)
	return n, err
}

func (c *trackedConn) Close() error {
	c.transport.closeConn(c.Conn)
	return nil
}

// advertisedAddressDialDelay is how long connect waits for a peer's configured address before it
// also tries the address that the peer advertised.
const advertisedAddressDialDelay = 250 * time.Millisecond

// An addressBook remembers the addresses of peers. A node is identified by its certificate, so an
// address is only a hint. Each node advertises its own on every connection.
type addressBook struct {
	mu               sync.Mutex        // guards the fields below
	advertisedByPeer map[string]string // by peer: last address from its Hello or from SetPeerAddress
	lastDialedByPeer map[string]string // by peer: last address dialed successfully
}

// SetPeerAddress records an address at which peer may be reachable, such as one supplied by an
// operator. A wrong address is harmless, because the node that answers there must present the
// peer's certificate.
func (t *Transport) SetPeerAddress(peer, address string) {
	t.addrs.mu.Lock()
	defer t.addrs.mu.Unlock()
	t.addrs.advertisedByPeer[peer] = address
}

// PeerAddresses returns the address that peer last advertised (or that was set with SetPeerAddress)
// and the address at which this node last reached it. Either may be empty.
func (t *Transport) PeerAddresses(peer string) (advertised, lastDialed string) {
	t.addrs.mu.Lock()
	defer t.addrs.mu.Unlock()
	return t.addrs.advertisedByPeer[peer], t.addrs.lastDialedByPeer[peer]
}

func (t *Transport) setLastDialed(peer, address string) {
	t.addrs.mu.Lock()
	defer t.addrs.mu.Unlock()
	t.addrs.lastDialedByPeer[peer] = address
}

// connect dials node id at target, its configured address. If that fails or takes longer than
// advertisedAddressDialDelay, it also tries the node's advertised address and returns the first
// connection that succeeds.
func (t *Transport) connect(ctx context.Context, id, target, protocol string) (*trackedConn, error) {
	advertised, _ := t.PeerAddresses(id)
	if advertised == "" || advertised == target {
		return t.dial(ctx, id, target, protocol)
	}
	type result struct {
		conn *trackedConn
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result, 2)
	failed := make(chan struct{})
	go func() {
		c, err := t.dial(ctx, id, target, protocol)
		results <- result{c, err}
	}()
	go func() {
		select {
		case <-time.After(advertisedAddressDialDelay):
		case <-failed:
		case <-ctx.Done():
		}
		c, err := t.dial(ctx, id, advertised, protocol)
		results <- result{c, err}
	}()
	first := <-results
	if first.err != nil {
		close(failed)
		second := <-results
		if second.err != nil {
			return nil, errors.Join(first.err, second.err)
		}
		return second.conn, nil
	}
	go func() {
		if loser := <-results; loser.err == nil {
			loser.conn.Close()
		}
	}()
	return first.conn, nil
}

// tcpUserTimeout is how long sent data may remain unacknowledged before the connection is
// considered dead.
const tcpUserTimeout = 15 * time.Second

// tcpAddr is a net.Addr for an advertised address.
type tcpAddr string

func (tcpAddr) Network() string  { return "tcp" }
func (a tcpAddr) String() string { return string(a) }

// A Network provides the connections that a [Transport] runs over. It is TCP except in tests that
// use virtual time.
type Network interface {
	Listen(ctx context.Context, address string) (net.Listener, error)
	Dial(ctx context.Context, address string) (net.Conn, error)
}

// tcpNetwork is a Network that quickly detects peers that vanish without closing the connection.
type tcpNetwork struct{}

// Listen implements Network.
func (tcpNetwork) Listen(ctx context.Context, address string) (net.Listener, error) {
	config := net.ListenConfig{Control: setUserTimeout}
	return config.Listen(ctx, "tcp", address)
}

// Dial implements Network.
func (tcpNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	dialer := net.Dialer{
		Control:         setUserTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 3},
	}
	return dialer.DialContext(ctx, "tcp", address)
}
