package peer

import (
	"context"
	"errors"
	"sync"
	"time"
)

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
