package peer

import (
	"context"
	"errors"
	"sync"
	"time"
)

// headStart is how long a node's configured address may take to answer before the one that the node gave itself is tried, too.
const fallbackDelay = 250 * time.Millisecond

// places remembers where peers are. Nodes know each other by their certificates, and an address is only news: each node gives its own
// whenever it connects.
type addressBook struct {
	mu         sync.Mutex        // guards what follows
	advertised map[string]string // by peer: the last address that it gave as its own, or that an operator gave
	lastDialed map[string]string // by peer: where this node reached it last
}

// Moved notes where a peer is, as an operator says. A wrong address does no harm, because whoever answers there needs the peer's
// certificate.
func (t *Transport) SetPeerAddress(peer, address string) {
	t.addrs.mu.Lock()
	defer t.addrs.mu.Unlock()
	t.addrs.advertised[peer] = address
}

// Place is the address that a peer gave last as its own, and the one where this node reached it last; both may be empty.
func (t *Transport) PeerAddresses(peer string) (advertised, lastDialed string) {
	t.addrs.mu.Lock()
	defer t.addrs.mu.Unlock()
	return t.addrs.advertised[peer], t.addrs.lastDialed[peer]
}

func (t *Transport) setLastDialed(peer, address string) {
	t.addrs.mu.Lock()
	defer t.addrs.mu.Unlock()
	t.addrs.lastDialed[peer] = address
}

// connect connects to a node at its configured address. If that fails or takes long, it also tries the address that the node gave last.
// id may be empty if only the address is known: then any member may answer there.
func (t *Transport) connect(ctx context.Context, id, target, protocol string) (*trackedConn, error) {
	if id == "" {
		id = t.cfg.MemberAt(target)
	}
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
	results, failed := make(chan result, 2), make(chan struct{})
	go func() {
		c, err := t.dial(ctx, id, target, protocol)
		results <- result{c, err}
	}()
	go func() {
		select {
		case <-time.After(fallbackDelay):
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

// ownerOf is the member that is known at an address; empty: none, or one that has moved away.
func (t *Transport) addressOwner(address string) string {
	owner := t.cfg.MemberAt(address)
	if advertised, _ := t.PeerAddresses(owner); advertised != "" && advertised != address {
		return ""
	}
	return owner
}
