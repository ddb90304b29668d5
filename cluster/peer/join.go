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

// A joining node has no certificate yet. It authenticates a member by the CA certificate that the
// member presents, and then sends a single request.

const (
	// These limit the duration of a join, the number of joins in progress, and the size of a
	// request. The size is small because the sender is unauthenticated.
	joinTimeout        = 20 * time.Second
	maxConcurrentJoins = 4
	maxJoinFrameSize   = 16 << 10
)

// Join sends req to the member at address to ask for admission to the cluster, and decodes the
// response into reply. A nil network means TCP. The request is sent only after verify has accepted
// the member's certificate chain, which starts with the leaf.
func Join(
	ctx context.Context, network Network, address string, verify func(chain []*x509.Certificate) error, req, reply any,
) error {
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
		InsecureSkipVerify: true, // verify replaces the host name check, which is useless here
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

// serveJoin serves a join request from a node that has no certificate yet. It calls removePending
// only once it has read the request. Until then the connection counts as unauthenticated, and the
// transport may close it to make room for newer ones. That way idle connections cannot keep a new
// node from joining.
func (t *Transport) serveJoin(c net.Conn, removePending func()) {
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.ctx, joinTimeout)
	defer cancel()
	defer context.AfterFunc(t.ctx, func() { c.Close() })()
	from := c.RemoteAddr().String()
	c.SetDeadline(time.Now().Add(t.handshakeTimeout)) // the request follows the handshake at once
	var req cbor.RawMessage
	err := readFrameLimit(bufio.NewReader(c), &req, maxJoinFrameSize)
	removePending()
	c.SetDeadline(time.Now().Add(joinTimeout))
	if err != nil {
		t.cfg.OnReject("reading join request", remoteHost(c), "from", from, "error", err)
		return
	}
	select {
	case t.joinSem <- struct{}{}:
		defer func() { <-t.joinSem }()
	default:
		return // the joining node retries
	}
	if err := writeFrame(c, bufio.NewWriter(c), t.cfg.HandleJoin(ctx, from, req)); err != nil {
		t.cfg.Logger.Warn("answering join request", "from", from, "error", err)
	}
}

// joinTLSConfig returns a copy of base that requests no client certificate and presents the CA
// certificate after this node's own.
func (t *Transport) joinTLSConfig(base *tls.Config, hello *tls.ClientHelloInfo) (*tls.Config, error) {
	cfg := base.Clone()
	cfg.GetConfigForClient = nil
	cfg.ClientAuth = tls.NoClientCert
	cfg.VerifyConnection = nil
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
	cfg.GetCertificate = nil
	cfg.Certificates = []tls.Certificate{cert}
	return cfg, nil
}
