package cluster

import (
	"context"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/peer"
)

// A simNetwork connects nodes in simulated time. Its connections are in memory, and block in ways
// that [testing/synctest] recognizes. Each direction between two hosts can be cut. Data sent during
// a cut is delayed, as if the kernel retransmitted it, and a connection that is cut for
// deadConnTimeout fails at both ends.
type simNetwork struct {
	// mu guards the fields below and all connections.
	mu        sync.Mutex
	latency   time.Duration               // one way
	listeners map[string]*simListener     // by address
	cutSince  map[linkDirection]time.Time // when each cut began
	conns     map[*simConn]bool
	firewalls map[string]bool // hosts that accept no connections
}

// deadConnTimeout is how long a connection survives a cut. It simulates the TCP timeout that
// package peer sets.
const deadConnTimeout = 15 * time.Second

// A simAddr implements [net.Addr].
type simAddr string

func (simAddr) Network() string  { return "wire" }
func (a simAddr) String() string { return string(a) }

type linkDirection struct{ from, to string }

func newSimNetwork(latency time.Duration) *simNetwork {
	return &simNetwork{
		latency: latency, listeners: make(map[string]*simListener),
		cutSince: make(map[linkDirection]time.Time), conns: make(map[*simConn]bool),
		firewalls: make(map[string]bool),
	}
}

// setLatency sets the one-way delay for data sent from now on.
func (sn *simNetwork) setLatency(latency time.Duration) {
	sn.mu.Lock()
	defer sn.mu.Unlock()
	sn.latency = latency
}

// setFirewall sets whether connections to host are rejected. The host can still connect to others.
func (sn *simNetwork) setFirewall(host string, rejects bool) {
	sn.mu.Lock()
	defer sn.mu.Unlock()
	sn.firewalls[host] = rejects
}

// cut blocks the traffic in one direction between two hosts.
func (sn *simNetwork) cut(from, to string) {
	sn.mu.Lock()
	defer sn.mu.Unlock()
	d, since := linkDirection{from, to}, time.Now()
	if !sn.cutSince[d].IsZero() {
		return
	}
	sn.cutSince[d] = since
	time.AfterFunc(deadConnTimeout, func() {
		sn.mu.Lock()
		defer sn.mu.Unlock()
		if !sn.cutSince[d].Equal(since) {
			return
		}
		for c := range sn.conns {
			if c.localHost == from && c.remoteHost == to || c.localHost == to && c.remoteHost == from {
				c.err = syscall.ETIMEDOUT
				c.changed.Broadcast()
			}
		}
	})
}

// heal unblocks the traffic in one direction between two hosts.
func (sn *simNetwork) heal(from, to string) {
	sn.mu.Lock()
	defer sn.mu.Unlock()
	delete(sn.cutSince, linkDirection{from, to})
	for c := range sn.conns {
		c.changed.Broadcast()
	}
}

// isCut reports whether either direction between two hosts is cut.
func (sn *simNetwork) isCut(a, b string) bool {
	sn.mu.Lock()
	defer sn.mu.Unlock()
	return sn.isCutLocked(a, b)
}

func (sn *simNetwork) isCutLocked(a, b string) bool {
	return !sn.cutSince[linkDirection{a, b}].IsZero() || !sn.cutSince[linkDirection{b, a}].IsZero()
}

// forHost returns the network as seen from host.
func (sn *simNetwork) forHost(host string) peer.Network { return simHostNetwork{sn, host} }

type simHostNetwork struct {
	network *simNetwork
	host    string
}

// Listen implements peer.Network.
func (n simHostNetwork) Listen(_ context.Context, addr string) (net.Listener, error) {
	sn := n.network
	sn.mu.Lock()
	defer sn.mu.Unlock()
	if sn.listeners[addr] != nil {
		return nil, syscall.EADDRINUSE
	}
	l := &simListener{network: sn, addr: addr, backlog: make(chan *simConn, 64), closed: make(chan struct{})}
	sn.listeners[addr] = l
	return l, nil
}

// Dial implements [peer.Network]. While the hosts are cut off from each other, it retries until ctx
// is done.
func (n simHostNetwork) Dial(ctx context.Context, to string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(to)
	if err != nil {
		return nil, err
	}
	for n.network.isCut(n.host, host) {
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	sn := n.network
	sn.mu.Lock()
	defer sn.mu.Unlock()
	if sn.firewalls[host] {
		return nil, syscall.EHOSTUNREACH
	}
	l := sn.listeners[to]
	if l == nil {
		return nil, syscall.ECONNREFUSED
	}
	client := &simConn{network: sn, localHost: n.host, remoteHost: host, changed: sync.NewCond(&sn.mu)}
	server := &simConn{network: sn, localHost: host, remoteHost: n.host, changed: sync.NewCond(&sn.mu), peer: client}
	client.peer = server
	select {
	case l.backlog <- server:
	default:
		return nil, syscall.ECONNREFUSED
	}
	sn.conns[client], sn.conns[server] = true, true
	return client, nil
}

type simListener struct {
	network *simNetwork
	addr    string
	backlog chan *simConn
	closed  chan struct{}
}

// Accept implements net.Listener.
func (l *simListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.backlog:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *simListener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.addr] != l {
		return net.ErrClosed
	}
	delete(l.network.listeners, l.addr)
	close(l.closed)
	for {
		select {
		case c := <-l.backlog:
			c.closeLocked()
		default:
			return nil
		}
	}
}

// Addr implements net.Listener.
func (l *simListener) Addr() net.Addr { return simAddr(l.addr) }

// A simConn is one end of a simulated connection. It is guarded by simNetwork.mu.
type simConn struct {
	network               *simNetwork
	localHost, remoteHost string
	peer                  *simConn
	changed               *sync.Cond

	inbound    []simPacket
	peerClosed bool
	closed     bool
	err        error
	// readTimer wakes blocked readers at readDeadline.
	readDeadline, writeDeadline time.Time
	readTimer                   *time.Timer
}

// A simPacket is the data of one Write, with the time at which it arrives.
type simPacket struct {
	data      []byte
	arrivesAt time.Time
}

func deadlinePassed(deadline time.Time) bool {
	return !deadline.IsZero() && !time.Now().Before(deadline)
}

// Read implements net.Conn.
func (c *simConn) Read(b []byte) (int, error) {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	for {
		switch open := c.network.cutSince[linkDirection{c.remoteHost, c.localHost}].IsZero(); {
		case c.closed:
			return 0, net.ErrClosed
		case c.err != nil:
			return 0, c.err
		case deadlinePassed(c.readDeadline):
			return 0, os.ErrDeadlineExceeded
		case open && len(c.inbound) > 0 && !time.Now().Before(c.inbound[0].arrivesAt):
			first := &c.inbound[0]
			n := copy(b, first.data)
			first.data = first.data[n:]
			if len(first.data) == 0 {
				c.inbound = c.inbound[1:]
			}
			return n, nil
		case open && len(c.inbound) == 0 && c.peerClosed:
			return 0, io.EOF
		}
		c.changed.Wait()
	}
}

// Write implements [net.Conn]. It never blocks, because the send buffer is unlimited.
func (c *simConn) Write(b []byte) (int, error) {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	switch {
	case c.closed:
		return 0, net.ErrClosed
	case c.err != nil:
		return 0, c.err
	case deadlinePassed(c.writeDeadline):
		return 0, os.ErrDeadlineExceeded
	case c.peer.closed:
		return 0, syscall.ECONNRESET
	}
	peer := c.peer
	peer.inbound = append(peer.inbound, simPacket{append([]byte(nil), b...), time.Now().Add(c.network.latency)})
	if c.network.latency == 0 {
		peer.changed.Broadcast()
		return len(b), nil
	}
	time.AfterFunc(c.network.latency, peer.wake)
	return len(b), nil
}

func (c *simConn) wake() {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	c.changed.Broadcast()
}

// Close implements net.Conn.
func (c *simConn) Close() error {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	c.closeLocked()
	return nil
}

func (c *simConn) closeLocked() {
	c.closed, c.peer.peerClosed = true, true
	delete(c.network.conns, c)
	if c.readTimer != nil {
		c.readTimer.Stop()
	}
	c.changed.Broadcast()
	c.peer.changed.Broadcast()
}

// SetDeadline implements net.Conn.
func (c *simConn) SetDeadline(t time.Time) error {
	c.SetWriteDeadline(t)
	return c.SetReadDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (c *simConn) SetReadDeadline(t time.Time) error {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	if c.closed {
		return net.ErrClosed
	}
	c.readDeadline = t
	if c.readTimer != nil {
		c.readTimer.Stop()
	}
	if !t.IsZero() {
		c.readTimer = time.AfterFunc(time.Until(t), c.wake)
	}
	c.changed.Broadcast()
	return nil
}

// SetWriteDeadline implements net.Conn.
func (c *simConn) SetWriteDeadline(t time.Time) error {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	c.writeDeadline = t
	return nil
}

// LocalAddr implements net.Conn.
func (c *simConn) LocalAddr() net.Addr { return simAddr(c.localHost) }

// RemoteAddr implements net.Conn.
func (c *simConn) RemoteAddr() net.Addr { return simAddr(c.remoteHost) }

func TestSimNetworkCutAndHeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sn := newSimNetwork(50 * time.Millisecond)
		l, err := sn.forHost("b").Listen(t.Context(), "b:1")
		must(t, err)
		a, err := sn.forHost("a").Dial(t.Context(), "b:1")
		must(t, err)
		b, err := l.Accept()
		must(t, err)
		readWithin := func(timeout time.Duration) error {
			must(t, b.SetReadDeadline(time.Now().Add(timeout)))
			_, err := b.Read(make([]byte, 8))
			return err
		}
		start := time.Now()
		a.Write([]byte("one"))
		if err := readWithin(time.Minute); err != nil || time.Since(start) != sn.latency {
			t.Errorf("Read returned %v after %s, want nil after %s", err, time.Since(start), sn.latency)
		}
		sn.cut("a", "b")
		a.Write([]byte("two"))
		if err := readWithin(10 * time.Second); err == nil {
			t.Error("Read across a cut succeeded, want a timeout")
		}
		sn.heal("a", "b")
		if err := readWithin(0 + time.Second); err != nil {
			t.Errorf("Read after heal = %v, want the delayed data", err)
		}
		sn.cut("b", "a") // the opposite direction
		a.Write([]byte("three"))
		if err := readWithin(time.Second); err != nil {
			t.Errorf("Read with only the opposite direction cut = %v, want nil", err)
		}
		time.Sleep(deadConnTimeout)
		if err := readWithin(time.Second); err != syscall.ETIMEDOUT {
			t.Errorf("Read after deadConnTimeout = %v, want ETIMEDOUT", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := sn.forHost("a").Dial(ctx, "b:1"); err == nil {
			t.Error("Dial across a cut succeeded, want an error")
		}
		must(t, a.Close())
		must(t, b.Close())
		must(t, l.Close())
		if _, err := sn.forHost("b").Dial(t.Context(), "b:1"); err != syscall.ECONNREFUSED {
			t.Errorf("Dial without a listener = %v, want ECONNREFUSED", err)
		}
	})
}
