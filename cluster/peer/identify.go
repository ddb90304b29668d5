package peer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"syscall"
)

// Identify finds out who accepts connections at an address, over a network (nil: TCP). A node
// shows its certificate before it asks for one; an expired one lives as well. silent: something
// accepts and doesn't say what it is. It may be a process that was stopped, or one that has too
// much to do.
func Identify(ctx context.Context, network Network, address string) (cert *x509.Certificate, unresponsive bool) {
	if network == nil {
		network = tcpNetwork{}
	}
	c, err := network.Dial(ctx, address)
	if err != nil {
		return nil, false // nobody, as far as can be told from here
	}
	defer c.Close()
	deadline, _ := ctx.Deadline()
	c.SetDeadline(deadline)
	client := tls.Client(c, &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocolCall},
		InsecureSkipVerify: true, // the caller looks at what is shown
		VerifyConnection: func(s tls.ConnectionState) error {
			cert = s.PeerCertificates[0]
			return nil
		},
	})
	err = client.HandshakeContext(ctx)
	var netErr net.Error
	unresponsive = cert == nil && (errors.As(err, &netErr) && netErr.Timeout() || errors.Is(err, context.DeadlineExceeded) ||
		errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET))
	return cert, unresponsive
}
