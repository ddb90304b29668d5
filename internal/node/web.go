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
type publicCertificate struct {
	node   *cluster.Node
	logger *slog.Logger

	mu      sync.Mutex // guards what follows
	sealed  []byte     // what current was read from
	current *tls.Certificate
	failed  bool // sealed could not be opened; the key-encryption key may still arrive
}

// get gives the certificate for a host. nil: it is for others, or there is none.
func (p *publicCertificate) get(host string) *tls.Certificate {
	if c := p.any(); c != nil && c.Leaf.VerifyHostname(host) == nil {
		return c
	}
	return nil
}

// any gives the certificate; nil: there is none.
func (p *publicCertificate) any() *tls.Certificate {
	secret, _ := p.node.State().Nodes().Secret(leader.CertificateSecretName)
	p.mu.Lock()
	defer p.mu.Unlock()
	changed := !bytes.Equal(secret.Sealed, p.sealed)
	if !changed && !p.failed {
		return p.current
	}
	var err error
	p.current, err = p.read()
	p.sealed = secret.Sealed
	p.failed = err != nil
	if p.failed && changed {
		p.logger.Error("the public certificate cannot be used", "error", err)
	}
	return p.current
}

func (p *publicCertificate) read() (*tls.Certificate, error) {
	c, err := leader.PublicCertificate(p.node.Keyring)
	if err == nil && len(c.Chain) == 0 {
		return nil, nil
	}
	read := &tls.Certificate{Certificate: c.Chain}
	if err == nil {
		read.PrivateKey, err = x509.ParsePKCS8PrivateKey(c.Key)
	}
	if err == nil {
		read.Leaf, err = x509.ParseCertificate(c.Chain[0])
	}
	if err != nil {
		return nil, err
	}
	return read, nil
}

const (
	webPort = 443
	// webPoll is how often a node without a public certificate sees whether there is one.
	webPoll = time.Second
)

// serveWeb answers at port 443 as soon as there is a public certificate: the API by its name, and the pages by all others. If another program has
// the port, such as a proxy, it keeps it.
func (s *process) serveWeb(ctx context.Context, api *apiserver.Handler, pages http.Handler) {
	for s.public.any() == nil {
		select {
		case <-time.After(webPoll):
		case <-ctx.Done():
			return
		}
	}
	var at []netip.AddrPort
	for _, dns := range s.config.DNS.Listen.ports() {
		at = append(at, netip.AddrPortFrom(dns.Addr(), webPort))
	}
	web, err := listen.Open(listen.Config{
		Name: "the pages and the API", Addrs: at, CertFile: s.config.Peer.CertFile, KeyFile: s.config.Peer.KeyFile, GetCertificate: s.identity.Certificate, GetPublicCertificate: s.public.get, Handler: webHandler{api, pages}, Logger: s.logger,
	})
	if err != nil {
		s.logger.Info("port 443 is not used", "reason", err)
		return
	}
	<-ctx.Done()
	drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), drainTime)
	defer cancel()
	if err := web.Close(drain); err != nil {
		s.logger.Info("requests at port 443 were cut", "error", err)
	}
}

// webHandler has the API at api.P, and the pages at setup.P and all other names.
type webHandler struct {
	*apiserver.Handler
	pages http.Handler
}

func (h webHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(strings.ToLower(r.Host), "api.") {
		h.Handler.ServeHTTP(w, r)
		return
	}
	h.pages.ServeHTTP(w, r)
}
