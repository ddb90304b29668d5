package peer

import (
	"context"
	"errors"
	"sync"
	"time"
)

// headStart is how long a node's configured address may take to answer before the one that the node gave itself is tried, too.
const headStart = 250 * time.Millisecond

// places remembers where peers are. Nodes know each other by their certificates, and an address is only news: each node gives its own
// whenever it connects.
type places struct {
	mu      sync.Mutex        // guards what follows
	given   map[string]string // by peer: the last address that it gave as its own, or that an operator gave
	reached map[string]string // by peer: where this node reached it last
}

// Moved notes where a peer is, as an operator says. A wrong address does no harm, because whoever answers there needs the peer's
// certificate.
func (l *Transport) SetPeerAddress(peer, address string) {
	l.places.mu.Lock()
	defer l.places.mu.Unlock()
	l.places.given[peer] = address
}

// Place is the address that a peer gave last as its own, and the one where this node reached it last; both may be empty.
func (l *Transport) PeerAddresses(peer string) (given, reached string) {
	l.places.mu.Lock()
	defer l.places.mu.Unlock()
	return l.places.given[peer], l.places.reached[peer]
}

func (l *Transport) reachedAt(peer, address string) {
	l.places.mu.Lock()
	defer l.places.mu.Unlock()
	l.places.reached[peer] = address
}

// connect connects to a node at its configured address. If that fails or takes long, it also tries the address that the node gave last.
// id may be empty if only the address is known: then any member may answer there.
func (l *Transport) connect(ctx context.Context, id, target, protocol string) (*trackedConn, error) {
	if id == "" {
		id = l.c.MemberAt(target)
	}
	given, _ := l.PeerAddresses(id)
	if given == "" || given == target {
		return l.dial(ctx, id, target, protocol)
	}
	type outcome struct {
		conn *trackedConn
		err  error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outcomes, failed := make(chan outcome, 2), make(chan struct{})
	go func() {
		c, err := l.dial(ctx, id, target, protocol)
		outcomes <- outcome{c, err}
	}()
	go func() {
		select {
		case <-time.After(headStart):
		case <-failed:
		case <-ctx.Done():
		}
		c, err := l.dial(ctx, id, given, protocol)
		outcomes <- outcome{c, err}
	}()
	first := <-outcomes
	if first.err != nil {
		close(failed)
		second := <-outcomes
		if second.err != nil {
			return nil, errors.Join(first.err, second.err)
		}
		return second.conn, nil
	}
	go func() {
		if late := <-outcomes; late.err == nil {
			late.conn.Close()
		}
	}()
	return first.conn, nil
}

// ownerOf is the member that is known at an address; empty: none, or one that has moved away.
func (l *Transport) ownerOf(address string) string {
	owner := l.c.MemberAt(address)
	if given, _ := l.PeerAddresses(owner); given != "" && given != address {
		return ""
	}
	return owner
}
