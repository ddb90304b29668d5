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
func (t *Transport) RaftStreamLayer() raft.StreamLayer { return outboundLayer{t} }

// outgoing implements raft.StreamLayer over the link.
type outboundLayer struct{ transport *Transport }

// Accept implements net.Listener.
func (s outboundLayer) Accept() (net.Conn, error) {
	<-s.transport.ctx.Done()
	return nil, net.ErrClosed
}

// Addr implements net.Listener: what peers dial.
func (s outboundLayer) Addr() net.Addr { return s.transport.advertise }

// Close implements net.Listener. It ends Raft's part of the link, for good.
func (s outboundLayer) Close() error {
	s.transport.closeRaft()
	return nil
}

// Dial implements raft.StreamLayer.
func (s outboundLayer) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.transport.raftCtx, timeout)
	defer cancel()
	return s.transport.connect(ctx, "", string(target), protocolRaft)
}

// sender is the connections of one peer: the stream layer of a transport that only receives.
type inboundLayer struct {
	outboundLayer
	conns chan net.Conn
}

// Accept implements net.Listener.
func (s inboundLayer) Accept() (net.Conn, error) {
	select {
	case c := <-s.conns:
		return c, nil
	case <-s.transport.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. The connections are closed with the link's.
func (s inboundLayer) Close() error { return nil }

// Hear passes on what peers say of Raft, each in its own name, until stop is closed or the link
// is. It makes a transport over the connections of each peer; how many there are is bounded by
// how many members the cluster had.
func (t *Transport) ServeRaft(newTransport func(raft.StreamLayer) *raft.NetworkTransport, verified chan<- raft.RPC, stop <-chan struct{}) {
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	layers := make(map[string]inboundLayer)
	for {
		var c *trackedConn
		select {
		case c = <-t.raftConns:
		case <-stop:
			return
		case <-ctx.Done():
			return
		}
		layer, ok := layers[c.peer]
		if !ok {
			layer = inboundLayer{outboundLayer{t}, make(chan net.Conn)}
			layers[c.peer] = layer
			raftTransport := newTransport(layer)
			defer func() { // at the end of all
				raftTransport.Close() // it has nothing to say
				raftTransport.CloseStreams()
			}()
			go t.forwardVerified(ctx, c.peer, raftTransport.Consumer(), verified)
		}
		select {
		case layer.conns <- c:
		case <-stop:
			c.Close()
		case <-ctx.Done():
			c.Close()
		}
	}
}

// vouch passes on what a peer says in its own name.
func (t *Transport) forwardVerified(ctx context.Context, peer string, received <-chan raft.RPC, verified chan<- raft.RPC) {
	for {
		select {
		case rpc := <-received:
			if err := t.verifySender(peer, rpc); err != nil {
				t.cfg.OnReject("message of Raft refused", peer, "peer", peer, "error", err)
				rpc.Respond(nil, err)
				continue
			}
			select {
			case verified <- rpc:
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
func (t *Transport) verifySender(peer string, rpc raft.RPC) error {
	message, ok := rpc.Command.(raft.WithRPCHeader)
	if !ok {
		return fmt.Errorf("message %T has no header", rpc.Command)
	}
	h := message.GetRPCHeader()
	if string(h.ID) != peer {
		return fmt.Errorf("a message of node %q came with the certificate of node %q", h.ID, peer)
	}
	if owner := t.addressOwner(string(h.Addr)); owner != "" && owner != peer {
		return fmt.Errorf("node %q gives the address of node %q, %s, as its own: check link.advertise", peer, owner, h.Addr)
	}
	return nil
}
