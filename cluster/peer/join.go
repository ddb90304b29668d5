package peer

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// A node that joins has no certificate yet. It accepts a member by the CA that the member
// shows, and sends one request.

const (
	// joinTime bounds a join, maxJoins how many are under way, maxJoinFrame what a
	// stranger may send.
	joinTimeout        = 20 * time.Second
	maxConcurrentJoins = 4
	maxJoinFrameSize   = 16 << 10
)

// Join asks a member at an address to be let in, over a network (nil: TCP). verify accepts the
// certificates that the member shows, its own first; nothing is sent before.
func Join(ctx context.Context, network Network, address string, verify func(chain []*x509.Certificate) error, req, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if network == nil {
		network = tcpNetwork{}
	}
	conn, err := network.Dial(ctx, address)
	if err != nil {
		return err
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	c := tls.Client(conn, &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocolJoin},
		InsecureSkipVerify: true, // by verify instead: a name says nothing here
		VerifyConnection:   func(s tls.ConnectionState) error { return verify(s.PeerCertificates) },
	})
	if err := c.HandshakeContext(ctx); err != nil {
		return err
	}
	if err := writeFrame(c, bufio.NewWriter(c), req); err != nil {
		return err
	}
	return readFrameLimit(bufio.NewReader(c), reply, maxJoinFrameSize)
}

// welcomeJoin answers a node that has no certificate yet. Until its request is there, it is a stranger like any other: if there are
// too many, the oldest has to go. So connections that say nothing keep no new node out. met ends that.
func (t *Transport) serveJoin(c net.Conn, removePending func()) {
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.ctx, joinTimeout)
	defer cancel()
	defer context.AfterFunc(t.ctx, func() { c.Close() })()
	from := c.RemoteAddr().String()
	c.SetDeadline(time.Now().Add(t.handshakeTimeout)) // the request comes right behind the handshake
	var req cbor.RawMessage
	err := readFrameLimit(bufio.NewReader(c), &req, maxJoinFrameSize)
	removePending()
	c.SetDeadline(time.Now().Add(joinTimeout))
	if err != nil {
		t.cfg.OnReject("reading a request to join", remoteHost(c), "from", from, "error", err)
		return
	}
	select {
	case t.joinSem <- struct{}{}:
		defer func() { <-t.joinSem }()
	default:
		return // it tries again
	}
	if err := writeFrame(c, bufio.NewWriter(c), t.cfg.HandleJoin(ctx, from, req)); err != nil {
		t.cfg.Logger.Warn("answering a request to join", "from", from, "error", err)
	}
}

// joinConfig asks for no certificate and shows the CA's behind our own.
func (t *Transport) joinTLSConfig(base *tls.Config, hello *tls.ClientHelloInfo) (*tls.Config, error) {
	cfg := base.Clone()
	cfg.GetConfigForClient = nil
	cfg.ClientAuth = tls.NoClientCert
	cfg.NextProtos = []string{protocolJoin}
	ca, err := t.cfg.CACert()
	if err != nil {
		return nil, err
	}
	var cert tls.Certificate
	if base.GetCertificate != nil {
		pair, err := base.GetCertificate(hello)
		if err != nil {
			return nil, err
		}
		cert = *pair
	} else {
		cert = base.Certificates[0]
	}
	cert.Certificate = [][]byte{cert.Certificate[0], ca}
	cfg.GetCertificate, cfg.Certificates = nil, []tls.Certificate{cert}
	return cfg, nil
}
