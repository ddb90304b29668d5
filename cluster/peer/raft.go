package peer

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// Who sends what. The library's transport decodes messages where no connection is
// in sight, and the library believes what their headers say: whose vote it is asked
// for, who leads. So the connections of each peer have a transport of their own:
// what comes out of it was sent by the node whose certificate opened them, and a
// header that names another is refused.

// ForRaft is the stream layer of a transport that only sends: see Hear.
func (l *Transport) RaftStreamLayer() raft.StreamLayer { return outgoing{l} }

// outgoing implements raft.StreamLayer over the link.
type outgoing struct{ link *Transport }

// Accept implements net.Listener.
func (s outgoing) Accept() (net.Conn, error) {
	<-s.link.ctx.Done()
	return nil, net.ErrClosed
}

// Addr implements net.Listener: what peers dial.
func (s outgoing) Addr() net.Addr { return s.link.advertise }

// Close implements net.Listener. It ends Raft's part of the link, for good.
func (s outgoing) Close() error {
	s.link.closeRaft()
	return nil
}

// Dial implements raft.StreamLayer.
func (s outgoing) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.link.raftCtx, timeout)
	defer cancel()
	return s.link.connect(ctx, "", string(target), protocolRaft)
}

// sender is the connections of one peer: the stream layer of a transport that only receives.
type sender struct {
	outgoing
	conns chan net.Conn
}

// Accept implements net.Listener.
func (s sender) Accept() (net.Conn, error) {
	select {
	case c := <-s.conns:
		return c, nil
	case <-s.link.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. The connections are closed with the link's.
func (s sender) Close() error { return nil }

// Hear passes on what peers say of Raft, each in its own name, until stop is closed or the link
// is. It makes a transport over the connections of each peer; how many there are is bounded by
// how many members the cluster had.
func (l *Transport) ServeRaft(over func(raft.StreamLayer) *raft.NetworkTransport, checked chan<- raft.RPC, stop <-chan struct{}) {
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	senders := make(map[string]sender)
	for {
		var c *trackedConn
		select {
		case c = <-l.raft:
		case <-stop:
			return
		case <-ctx.Done():
			return
		}
		from, known := senders[c.peer]
		if !known {
			from = sender{outgoing{l}, make(chan net.Conn)}
			senders[c.peer] = from
			network := over(from)
			defer func() { // at the end of all
				network.Close() // it has nothing to say
				network.CloseStreams()
			}()
			go l.vouch(ctx, c.peer, network.Consumer(), checked)
		}
		select {
		case from.conns <- c:
		case <-stop:
			c.Close()
		case <-ctx.Done():
			c.Close()
		}
	}
}

// vouch passes on what a peer says in its own name.
func (l *Transport) vouch(ctx context.Context, peer string, received <-chan raft.RPC, checked chan<- raft.RPC) {
	for {
		select {
		case rpc := <-received:
			if err := l.speaksFor(peer, rpc); err != nil {
				l.c.OnReject("message of Raft refused", peer, "peer", peer, "error", err)
				rpc.Respond(nil, err)
				continue
			}
			select {
			case checked <- rpc:
			case <-ctx.Done():
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// speaksFor is nil where the header of a message names the node that sent it, at
// an address that is no other member's.
func (l *Transport) speaksFor(peer string, rpc raft.RPC) error {
	message, ok := rpc.Command.(raft.WithRPCHeader)
	if !ok {
		return fmt.Errorf("message %T has no header", rpc.Command)
	}
	h := message.GetRPCHeader()
	if string(h.ID) != peer {
		return fmt.Errorf("a message of node %q came with the certificate of node %q", h.ID, peer)
	}
	if owner := l.ownerOf(string(h.Addr)); owner != "" && owner != peer {
		return fmt.Errorf("node %q gives the address of node %q, %s, as its own: check link.advertise", peer, owner, h.Addr)
	}
	return nil
}
