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
func Identify(ctx context.Context, over Network, address string) (shown *x509.Certificate, silent bool) {
	if over == nil {
		over = tcp{}
	}
	c, err := over.Dial(ctx, address)
	if err != nil {
		return nil, false // nobody, as far as can be told from here
	}
	defer c.Close()
	until, _ := ctx.Deadline()
	c.SetDeadline(until)
	client := tls.Client(c, &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocolCall},
		InsecureSkipVerify: true, // the caller looks at what is shown
		VerifyConnection: func(s tls.ConnectionState) error {
			shown = s.PeerCertificates[0]
			return nil
		},
	})
	err = client.HandshakeContext(ctx)
	var n net.Error
	silent = shown == nil && (errors.As(err, &n) && n.Timeout() || errors.Is(err, context.DeadlineExceeded) ||
		errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET))
	return shown, silent
}
