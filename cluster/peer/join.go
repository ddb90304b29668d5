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
	joinTime     = 20 * time.Second
	maxJoins     = 4
	maxJoinFrame = 16 << 10
)

// Join asks a member at an address to be let in, over a network (nil: TCP). verify accepts the
// certificates that the member shows, its own first; nothing is sent before.
func Join(ctx context.Context, over Network, address string, verify func(shown []*x509.Certificate) error, ask, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, joinTime)
	defer cancel()
	if over == nil {
		over = tcp{}
	}
	conn, err := over.Dial(ctx, address)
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
	if err := writeFrame(c, bufio.NewWriter(c), ask); err != nil {
		return err
	}
	return readFrameOf(bufio.NewReader(c), reply, maxJoinFrame)
}

// welcomeJoin answers a node that has no certificate yet. Until its request is there, it is a stranger like any other: if there are
// too many, the oldest has to go. So connections that say nothing keep no new node out. met ends that.
func (l *Transport) welcomeJoin(c net.Conn, met func()) {
	defer c.Close()
	ctx, cancel := context.WithTimeout(l.ctx, joinTime)
	defer cancel()
	defer context.AfterFunc(l.ctx, func() { c.Close() })()
	from := c.RemoteAddr().String()
	c.SetDeadline(time.Now().Add(l.patience)) // the request comes right behind the handshake
	var ask cbor.RawMessage
	err := readFrameOf(bufio.NewReader(c), &ask, maxJoinFrame)
	met()
	c.SetDeadline(time.Now().Add(joinTime))
	if err != nil {
		l.c.OnReject("reading a request to join", hostOf(c), "from", from, "error", err)
		return
	}
	select {
	case l.joins <- struct{}{}:
		defer func() { <-l.joins }()
	default:
		return // it tries again
	}
	if err := writeFrame(c, bufio.NewWriter(c), l.c.HandleJoin(ctx, from, ask)); err != nil {
		l.c.Logger.Warn("answering a request to join", "from", from, "error", err)
	}
}

// joinConfig asks for no certificate and shows the CA's behind our own.
func (l *Transport) joinConfig(t *tls.Config, hello *tls.ClientHelloInfo) (*tls.Config, error) {
	j := t.Clone()
	j.GetConfigForClient = nil
	j.ClientAuth = tls.NoClientCert
	j.NextProtos = []string{protocolJoin}
	ca, err := l.c.CACert()
	if err != nil {
		return nil, err
	}
	var own tls.Certificate
	if t.GetCertificate != nil {
		pair, err := t.GetCertificate(hello)
		if err != nil {
			return nil, err
		}
		own = *pair
	} else {
		own = t.Certificates[0]
	}
	own.Certificate = [][]byte{own.Certificate[0], ca}
	j.GetCertificate, j.Certificates = nil, []tls.Certificate{own}
	return j, nil
}
