package peer

import (
	"errors"
	"fmt"
	"net"
	"os"
)

// track registers an authenticated connection. It fails if the peer already has maxConnsPerPeer
// connections, or if the transport (for a Raft connection, its Raft layer) is closed.
func (t *Transport) track(c net.Conn, info connInfo) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil || info.protocol == protocolRaft && t.raftCtx.Err() != nil {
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
