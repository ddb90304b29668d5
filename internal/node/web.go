package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/leader"
)

// publicCertificate is the certificate that a CA issued for all nodes.
type publicCertCache struct {
	node   *cluster.Node
	logger *slog.Logger

	mu      sync.Mutex // guards what follows
	sealed  []byte     // what current was read from
	current *tls.Certificate
	failed  bool // sealed could not be opened; the key-encryption key may still arrive
}

// get gives the certificate for a host. nil: it is for others, or there is none.
func (cache *publicCertCache) forHost(host string) *tls.Certificate {
	if c := cache.load(); c != nil && c.Leaf.VerifyHostname(host) == nil {
		return c
	}
	return nil
}

// any gives the certificate; nil: there is none.
func (cache *publicCertCache) load() *tls.Certificate {
	secret, _ := cache.node.State().Nodes().Secret(leader.CertificateSecretName)
	cache.mu.Lock()
	defer cache.mu.Unlock()
	changed := !bytes.Equal(secret.Sealed, cache.sealed)
	if !changed && !cache.failed {
		return cache.current
	}
	var err error
	cache.current, err = cache.decrypt()
	cache.sealed = secret.Sealed
	cache.failed = err != nil
	if cache.failed && changed {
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
	// webPoll is how often a node without a public certificate sees whether there is one.
	publicCertPollInterval = time.Second
)

// serveWeb answers at port 443 as soon as there is a public certificate: the API by its name, and the pages by all others. If another program has
// the port, such as a proxy, it keeps it.
func (p *process) serveHTTPS(ctx context.Context, api *apiserver.Handler, pages http.Handler) {
	for p.publicCert.load() == nil {
		select {
		case <-time.After(publicCertPollInterval):
		case <-ctx.Done():
			return
		}
	}
	var addrs []netip.AddrPort
	for _, dns := range p.config.DNS.Listen.addrPorts() {
		addrs = append(addrs, netip.AddrPortFrom(dns.Addr(), httpsPort))
	}
	server, err := listen.Open(listen.Config{
		Name: "the pages and the API", Addrs: addrs, CertFile: p.config.Peer.CertFile, KeyFile: p.config.Peer.KeyFile, GetCertificate: p.identity.Certificate, GetPublicCertificate: p.publicCert.forHost, Handler: hostRouter{api, pages}, Logger: p.logger,
	})
	if err != nil {
		p.logger.Info("port 443 is not used", "reason", err)
		return
	}
	<-ctx.Done()
	drainCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), drainTimeout)
	defer cancel()
	if err := server.Close(drainCtx); err != nil {
		p.logger.Info("requests at port 443 were cut", "error", err)
	}
}

// webHandler has the API at api.P, and the pages at setup.P and all other names.
type hostRouter struct {
	*apiserver.Handler
	pages http.Handler
}

func (h hostRouter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(strings.ToLower(r.Host), "api.") {
		h.Handler.ServeHTTP(w, r)
		return
	}
	h.pages.ServeHTTP(w, r)
}
