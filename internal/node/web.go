package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"authd/cluster"
	"authd/internal/apiserver/listen"
	"authd/internal/leader"
)

// A publicCertCache holds the decrypted form of the publicly trusted certificate that all nodes
// share.
type publicCertCache struct {
	node   *cluster.Node
	logger *slog.Logger

	mu            sync.Mutex // guards the fields below
	sealed        []byte     // the ciphertext from which current was decrypted
	current       *tls.Certificate
	decryptFailed bool // decryption failed; retried because the KEK may still arrive
}

// forHost returns the certificate if there is one and it is valid for host. Otherwise it returns
// nil.
func (cache *publicCertCache) forHost(host string) *tls.Certificate {
	if c := cache.load(); c != nil && c.Leaf.VerifyHostname(host) == nil {
		return c
	}
	return nil
}

// load returns the current certificate, or nil if there is none.
func (cache *publicCertCache) load() *tls.Certificate {
	secret, _ := cache.node.State().Nodes().Secret(leader.CertificateSecretName)
	cache.mu.Lock()
	defer cache.mu.Unlock()
	changed := !bytes.Equal(secret.Sealed, cache.sealed)
	if !changed && !cache.decryptFailed {
		return cache.current
	}
	var err error
	cache.current, err = cache.decrypt()
	cache.sealed = secret.Sealed
	cache.decryptFailed = err != nil
	if cache.decryptFailed && changed {
		cache.logger.Error("the public certificate cannot be used", "error", err)
	}
	return cache.current
}

func (cache *publicCertCache) decrypt() (*tls.Certificate, error) {
	c, err := leader.PublicCertificate(cache.node.Keyring)
	if err == nil && len(c.Chain) == 0 {
		return nil, nil
	}
	cert := &tls.Certificate{Certificate: c.Chain}
	if err == nil {
		cert.PrivateKey, err = x509.ParsePKCS8PrivateKey(c.Key)
	}
	if err == nil {
		cert.Leaf, err = x509.ParseCertificate(c.Chain[0])
	}
	if err != nil {
		return nil, err
	}
	return cert, nil
}

const (
	httpsPort = 443
	// publicCertPollInterval is how often a node without a public certificate checks for one.
	publicCertPollInterval = time.Second
)

// serveHTTPS serves the setup pages on port 443, once there is a public certificate and until ctx
// is done. If another program, such as a proxy, has the port, it returns.
func (p *process) serveHTTPS(ctx context.Context, pages http.Handler) {
	for p.publicCert.load() == nil {
		if !sleep(ctx, publicCertPollInterval) {
			return
		}
	}
	var addrs []netip.AddrPort
	for _, dns := range p.config.DNS.Listen.addrPorts() {
		addrs = append(addrs, netip.AddrPortFrom(dns.Addr(), httpsPort))
	}
	server, err := openUnlessTaken(listen.Config{
		Name:                 "the setup pages",
		Addrs:                addrs,
		GetCertificate:       p.node.Certificates.Current,
		GetPublicCertificate: p.publicCert.forHost,
		Handler:              pages,
		Logger:               p.logger,
	})
	if err != nil {
		p.logger.Info("not listening on port 443", "reason", err)
		return
	}
	<-ctx.Done()
	if err := withTimeout(drainTimeout, server.Close); err != nil {
		p.logger.Info("requests on port 443 were interrupted by shutdown", "error", err)
	}
}

// openUnlessTaken opens a server that waits for the addresses that this machine does not have yet,
// as the DNS server does. It does not wait for a port in use, which it would take from a proxy
// during the proxy's restart.
func openUnlessTaken(c listen.Config) (*listen.Server, error) {
	for _, addr := range c.Addrs {
		ln, err := net.Listen("tcp", addr.String())
		if err == nil {
			ln.Close()
		} else if !errors.Is(err, syscall.EADDRNOTAVAIL) {
			return nil, err
		}
	}
	c.OnListenRetry = func(error) {}
	return listen.Open(c)
}
