package peer

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// The Raft library trusts the sender named in a message header, such as the candidate in a vote
// request or the leader in an append, and its transport does not expose the connection that a
// message arrived on. To authenticate senders, each peer's connections get a raft.NetworkTransport
// of their own. Every message from it was sent by the node whose certificate opened the
// connections, and is rejected if its header names another node.

// RaftAddress returns the address by which Raft knows node id at address, in the form
// "id@host:port". Raft uses addresses to pool connections and to remember votes, and requires them
// to be unique. With the ID in it, an address stays unambiguous when nodes swap theirs.
func RaftAddress(id, address string) raft.ServerAddress {
	return raft.ServerAddress(id + "@" + address)
}

// SplitRaftAddress is the inverse of [RaftAddress].
func SplitRaftAddress(a raft.ServerAddress) (id, address string) {
	id, address, _ = strings.Cut(string(a), "@")
	return id, address
}

// RaftStreamLayer returns the stream layer for a raft.NetworkTransport that only sends, as node id.
// Inbound messages are delivered by [Transport.ServeRaft].
func (t *Transport) RaftStreamLayer(id string) raft.StreamLayer { return outboundLayer{t, id} }

// outboundLayer is a raft.StreamLayer that dials peers and never accepts.
type outboundLayer struct {
	transport *Transport
	nodeID    string
}

// Accept implements net.Listener. It blocks until the transport is closed.
func (l outboundLayer) Accept() (net.Conn, error) {
	<-l.transport.ctx.Done()
	return nil, net.ErrClosed
}

// Addr implements net.Listener. It returns this node's [RaftAddress].
func (l outboundLayer) Addr() net.Addr {
	return tcpAddr(RaftAddress(l.nodeID, *l.transport.advertise.Load()))
}

// Close implements net.Listener. It permanently shuts down Raft traffic on the transport.
func (l outboundLayer) Close() error {
	l.transport.closeRaft()
	return nil
}

// Dial implements raft.StreamLayer.
func (l outboundLayer) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(l.transport.raftCtx, timeout)
	defer cancel()
	id, address := SplitRaftAddress(target)
	return l.transport.connect(ctx, id, address, protocolRaft)
}

// inboundLayer is the raft.StreamLayer of a raft.NetworkTransport that only receives. It accepts
// the connections of a single peer.
type inboundLayer struct {
	outboundLayer
	conns chan net.Conn
}

// Accept implements net.Listener.
func (l inboundLayer) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.transport.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. It does nothing, because the [Transport] closes the connections.
func (l inboundLayer) Close() error { return nil }

// ServeRaft sends inbound Raft messages to verified after checking their sender. It returns when
// stop or t is closed. It calls newTransport once per peer and keeps the results until it returns,
// so their number is bounded by the number of members that the cluster has had.
func (t *Transport) ServeRaft(
	newTransport func(raft.StreamLayer) *raft.NetworkTransport, verified chan<- raft.RPC, stop <-chan struct{},
) {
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
			layer = inboundLayer{outboundLayer{transport: t}, make(chan net.Conn)}
			layers[c.peer] = layer
			raftTransport := newTransport(layer)
			defer func() { // runs when ServeRaft returns, not per iteration
				raftTransport.Close() // never fails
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

// forwardVerified forwards the messages from peer that pass verifySender, and responds to the
// others with an error.
func (t *Transport) forwardVerified(
	ctx context.Context, peer string, received <-chan raft.RPC, verified chan<- raft.RPC,
) {
	for {
		select {
		case rpc := <-received:
			if err := verifySender(peer, rpc); err != nil {
				t.cfg.OnReject("Raft message rejected", peer, "peer", peer, "error", err)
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

// verifySender checks that the header of rpc names peer as the sender, both in its ID and in its
// address.
func verifySender(peer string, rpc raft.RPC) error {
	message, ok := rpc.Command.(raft.WithRPCHeader)
	if !ok {
		return fmt.Errorf("message %T has no header", rpc.Command)
	}
	h := message.GetRPCHeader()
	if string(h.ID) != peer {
		return fmt.Errorf("message from node %q arrived with the certificate of node %q", h.ID, peer)
	}
	if id, _ := SplitRaftAddress(raft.ServerAddress(h.Addr)); id != peer {
		return fmt.Errorf("message from node %q has the address of node %q", peer, id)
	}
	return nil
}
