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

// FetchCertificate returns the certificate of the server listening at address, or nil if it gets
// none. A nil network means TCP. The certificate is not verified: an expired one still shows that a
// node is running. FetchCertificate needs no certificate of its own, because a node presents its
// certificate before it checks the client's.
//
// The unresponsive result is true if something accepted the connection but timed out or hung up
// without presenting a certificate, as a stopped or overloaded process would.
func FetchCertificate(ctx context.Context, network Network, address string) (cert *x509.Certificate, unresponsive bool) {
	if network == nil {
		network = tcpNetwork{}
	}
	c, err := network.Dial(ctx, address)
	if err != nil {
		return nil, false // nothing is reachable from here
	}
	defer c.Close()
	deadline, _ := ctx.Deadline()
	c.SetDeadline(deadline)
	client := tls.Client(c, &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocolCall},
		InsecureSkipVerify: true, // the caller inspects the certificate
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
