package peer

import (
	"errors"
	"fmt"
	"net"
	"os"
)

// track counts a connection in, within the bound for one peer.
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
		return fmt.Errorf("node %q has %d connections already", info.peer, n)
	}
	t.conns[c] = info
	return nil
}

// ConnectedFrom says whether a peer has connections of Raft to this node. A process that
// leads has, and all of them end with it.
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

// Broken counts kept connections that had ended when they were used.
func (t *Transport) ConnErrors() uint64 { return t.connErrors.Load() }

// note counts an error of a connection that is not only slow.
func (t *Transport) countError(err error) {
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		t.connErrors.Add(1)
	}
}

func (t *Transport) closeConn(c net.Conn) {
	t.mu.Lock()
	delete(t.conns, c)
	t.mu.Unlock()
	c.Close()
}

// trackedConn leaves the count when it is closed.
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
