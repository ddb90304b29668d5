package node

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/crypto/acme"

	"authd/cluster"
	"authd/internal/apiserver/listen"
	"authd/internal/leader"
	"authd/internal/node/buildinfo"
	"authd/internal/web/webui"
	"authd/state/nodes"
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
	// httpsCheckInterval is how often a node that does not have port 443 checks where it leads, and
	// httpsCheckTimeout limits that check.
	httpsCheckInterval = 10 * time.Second
	httpsCheckTimeout  = 5 * time.Second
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
		p.httpsListenErr.Store(&err)
		return
	}
	p.hasHTTPSPort.Store(true)
	<-ctx.Done()
	if err := withTimeout(drainTimeout, server.Close); err != nil {
		p.logger.Info("requests on port 443 were interrupted by shutdown", "error", err)
	}
}

// watchHTTPSPort keeps reporting whether setup links lead to something other than the setup pages,
// until the node has port 443 or ctx is done.
func (p *process) watchHTTPSPort(ctx context.Context) {
	defer p.problems.Delete("https")
	for !p.hasHTTPSPort.Load() {
		var listenErr error
		if err := p.httpsListenErr.Load(); err != nil {
			listenErr = *err
		}
		st := p.node.State()
		var problem error
		if z, ok := st.PlatformConfig().FirstZone(); ok && !st.PlatformConfig().NodesHidden() {
			problem = p.config.checkHTTPSPort(ctx, z.Apex.Host(), st.Settings().Appearance.SetupBaseURL, listenErr)
		}
		p.problems.Store("https", problem)
		if !sleep(ctx, httpsCheckInterval) {
			return
		}
	}
}

// CheckHTTPSPort returns an error if another web server on this machine would answer the setup
// links of a platform zone, which begin with baseURL. An empty baseURL means the default URL of the
// zone apex. No other URL is checked.
func (in *Installer) CheckHTTPSPort(ctx context.Context, apex, baseURL string) error {
	return in.config.checkHTTPSPort(ctx, apex, cmp.Or(baseURL, DefaultSetupBaseURL(apex)), nil)
}

// DefaultSetupBaseURL returns the URL at which the nodes serve the setup pages of a platform zone.
func DefaultSetupBaseURL(apex string) string { return "https://setup." + apex }

// checkHTTPSPort tests whether setup links work, by requesting a file of the setup pages from port
// 443 of this machine. It does nothing unless baseURL is the default URL of the zone apex. It
// returns an error if another web server answers, and does not proxy those pages. If nothing
// listens on the port, it returns an error only if listenErr, the node's own failure to open the
// port, is not nil.
func (c *nodeConfig) checkHTTPSPort(ctx context.Context, apex, baseURL string, listenErr error) error {
	if strings.TrimSuffix(baseURL, "/") != DefaultSetupBaseURL(apex) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, httpsCheckTimeout)
	defer cancel()
	ip := c.DNS.Listen[0].Addr()
	if ip.IsUnspecified() {
		ip = cmp.Or(interfaceAddress(hostIP(c.peerAddress())), loopback())
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", netip.AddrPortFrom(ip, httpsPort).String())
	if err != nil && listenErr != nil {
		return fmt.Errorf("setup links do not work, because this node could not open port 443: %w. "+
			"Make that port available, and restart the node", listenErr)
	}
	if err != nil || servesSetupPages(ctx, conn, DefaultSetupBaseURL(apex)) {
		return nil
	}
	target := "an address that you add to web.listen"
	if len(c.Web.Listen) > 0 {
		pages := c.Web.Listen[0].AddrPort
		if pages.Addr().IsUnspecified() {
			pages = netip.AddrPortFrom(ip, pages.Port())
		}
		target = "https://" + pages.String()
		if c.Web.PlainHTTP {
			target = "http://" + pages.String()
		}
	}
	return fmt.Errorf("another web server has port 443 on this machine, so setup links open that server. "+
		"Have it proxy the paths /s/ and /static/ of %s to %s, or stop it and restart the node",
		DefaultSetupBaseURL(apex), target)
}

// servesSetupPages reports whether the HTTPS server on conn answers for baseURL as a node does. It
// closes conn.
func servesSetupPages(ctx context.Context, conn net.Conn, baseURL string) bool {
	defer conn.Close()
	transport := &http.Transport{
		DialContext:     func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, // the request has no secret
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, baseURL+"/static/pages.css", nil)
	if err != nil {
		return false
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	return slices.Contains(resp.Header.Values("Content-Security-Policy"), webui.ContentSecurityPolicy("'none'"))
}

// openUnlessTaken opens a server, but fails if another program has one of its ports. Retrying would
// be harmful, because the node could take the port from a proxy while that restarts. If an address
// is merely not yet assigned to this machine, the server keeps trying to bind it, as the DNS server
// does.
func openUnlessTaken(settings listen.Config) (*listen.Server, error) {
	for _, addr := range settings.Addrs {
		ln, err := net.Listen("tcp", addr.String())
		if err == nil {
			ln.Close()
		} else if !errors.Is(err, syscall.EADDRNOTAVAIL) {
			return nil, err
		}
	}
	settings.OnListenRetry = func(error) {}
	return listen.Open(settings)
}

// obtainCertificate gets a certificate through ACME (RFC 8555). All nodes share one account at the
// CA, because the account key is derived from the root secret.
func (p *process) obtainCertificate(
	ctx context.Context, r leader.CertificateRequest,
) (result leader.CertificateResult, err error) {
	seed, err := p.node.Keyring.DerivedKey("ACME account")
	if err != nil {
		return result, err
	}
	accountKey, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), seed[:])
	if err != nil {
		return result, fmt.Errorf("derive ACME account key: %w", err)
	}
	client := &acme.Client{Key: accountKey, DirectoryURL: r.CA, UserAgent: "authd/" + buildinfo.String()}
	result.Chain, result.Key, err = orderCertificate(ctx, client, r)
	if acmeErr, ok := errors.AsType[*acme.Error](err); ok {
		result.RetryAfter, _ = acme.RateLimit(acmeErr)
	}
	return result, err
}

// orderCertificate generates a key and orders a certificate for it. It returns the DER chain and
// the key in PKCS #8 form.
func orderCertificate(
	ctx context.Context, ca *acme.Client, r leader.CertificateRequest,
) (chain [][]byte, key []byte, err error) {
	_, err = ca.Register(ctx, &acme.Account{}, acme.AcceptTOS)
	if err != nil && !errors.Is(err, acme.ErrAccountAlreadyExists) {
		return nil, nil, fmt.Errorf("register ACME account: %w", err)
	}
	var hosts []string
	for _, n := range r.Names {
		hosts = append(hosts, n.Host())
	}
	order, err := ca.AuthorizeOrder(ctx, acme.DomainIDs(hosts...))
	if err != nil {
		return nil, nil, fmt.Errorf("create ACME order: %w", err)
	}
	if err := completeChallenges(ctx, ca, order, r); err != nil {
		return nil, nil, err
	}
	if order, err = ca.WaitOrder(ctx, order.URI); err != nil {
		return nil, nil, fmt.Errorf("wait for ACME order: %w", err)
	}
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: hosts}, private)
	if err != nil {
		return nil, nil, err
	}
	if chain, _, err = ca.CreateCertFromOrder(ctx, order, csr, true); err != nil {
		return nil, nil, fmt.Errorf("finalize ACME order: %w", err)
	}
	key, err = x509.MarshalPKCS8PrivateKey(private)
	return chain, key, err
}

// completeChallenges completes the dns-01 challenges of an order. It skips authorizations that are
// still valid from an earlier order.
func completeChallenges(ctx context.Context, ca *acme.Client, order *acme.Order, r leader.CertificateRequest) error {
	pending := map[string]*acme.Challenge{}
	txtRecords := map[string]string{}
	for _, url := range order.AuthzURLs {
		authz, err := ca.GetAuthorization(ctx, url)
		if err != nil {
			return fmt.Errorf("get ACME authorization: %w", err)
		}
		for _, c := range authz.Challenges {
			if authz.Status != acme.StatusValid && c.Type == "dns-01" {
				pending[url] = c
				if txtRecords[authz.Identifier.Value], err = ca.DNS01ChallengeRecord(c.Token); err != nil {
					return err
				}
			}
		}
	}
	if len(pending) == 0 {
		return nil
	}
	if err := r.PublishChallenges(ctx, txtRecords); err != nil {
		return err
	}
	for url, c := range pending {
		if _, err := ca.Accept(ctx, c); err != nil {
			return fmt.Errorf("accept ACME challenge: %w", err)
		}
		if _, err := ca.WaitAuthorization(ctx, url); err != nil {
			return fmt.Errorf("CA rejected the ACME challenge: %w", err)
		}
	}
	return nil
}

// writeCA writes the sealed CA and, beside the configuration, ca.pem for clients of the API.
func (c *nodeConfig) writeCA(configPath string, ca nodes.CA) error {
	return errors.Join(
		replaceFile(c.Peer.EncryptedCAFile, cluster.EncodeCA(ca), 0o600),
		replaceFile(filepath.Join(filepath.Dir(configPath), "ca.pem"), certificatePEM(ca), 0o644),
	)
}

func certificatePEM(ca nodes.CA) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Certificate})
}

// certificateHosts returns the addresses and names for which the node's certificate is valid.
func (c *nodeConfig) certificateHosts() []string {
	peerHost, _, _ := net.SplitHostPort(c.peerAddress()) // already validated
	hosts := []string{peerHost}
	for _, a := range slices.Concat(c.API.Listen, c.Web.Listen) {
		if a.Addr() == netip.IPv4Unspecified() {
			hosts = append(hosts, loopback().String())
		} else if !a.Addr().IsUnspecified() {
			hosts = append(hosts, a.Addr().WithZone("").String())
		}
	}
	for _, text := range c.API.Hosts {
		host, _ := nodes.ParseAPIHost(text) // already validated
		hosts = append(hosts, host)
	}
	return hosts
}
