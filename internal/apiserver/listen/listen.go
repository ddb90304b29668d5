// Package listen takes HTTP connections, for the API and for the pages. Slow and hostile clients cannot take them all.
//
// listen.go has the sockets, certificates and limits, connections.go says which connection makes room for another, and local.go has the
// socket for commands on the same machine. The package does not know who asks: the server says which requests showed a token ([Vouch]).
package listen

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"
)

// Limits bound what one client, and all of them, can take of the server.
type Limits struct {
	ReadHeaderTimeout    time.Duration // until a request's header is read
	ReadTimeout          time.Duration // until its body is read
	WriteTimeout         time.Duration // until its reply is written
	IdleTimeout          time.Duration // between requests of one connection
	MaxHeaderBytes       int
	MaxConns             int // at once
	MaxConnsPerAddr      int // of them from one client address; loopback is exempt
	MaxStreamsPerConn    int // of one HTTP/2 connection
	MaxAnonymousRequests int // requests under way that have shown no token

	CertReloadInterval time.Duration // until a new certificate is noticed
}

// What one HTTP/2 connection may have the server keep for it before anybody has looked
// at a token. The library would take frames of 1 MiB and keep as much beside.
const (
	maxFrameSize    = 16 << 10  // the least that RFC 9113 section 4.2 lets a server take
	maxStreamBuffer = 64 << 10  // that a request may send ahead of its reader
	maxConnBuffer   = 256 << 10 // the same of all requests of a connection
)

// DefaultLimits are what a slow or hostile client must not get past. The write
// timeout leaves room for ?wait=served behind a slow proposal.
func DefaultLimits() Limits {
	return Limits{
		ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 15 * time.Second, WriteTimeout: 30 * time.Second, IdleTimeout: 60 * time.Second,
		MaxHeaderBytes: 16 << 10, MaxConns: 1024, MaxConnsPerAddr: 128, MaxStreamsPerConn: 100, MaxAnonymousRequests: 1024, CertReloadInterval: 10 * time.Second,
	}
}

// Config is what Open needs.
type Config struct {
	// Listen are the addresses. Without TLS all must be loopback addresses. Required.
	Addrs []netip.AddrPort
	// CertFile and KeyFile are the certificate chain and its key in PEM, read
	// again when they change; empty: plain HTTP, on loopback alone.
	CertFile, KeyFile string
	// Local is the path of a Unix socket that serves too, without TLS or token, to
	// this node's own user; empty: none. That it cannot be opened is logged, and ends
	// nothing: the disk may be full.
	SocketPath string
	// Certificate, where set, is used in place of what those files hold.
	GetCertificate func() *tls.Certificate
	// Public gives the certificate that all nodes share if it is for a host, and nil otherwise. If Public is nil, there is none.
	GetPublicCertificate func(host string) *tls.Certificate
	// Spare is used until those files can be read; nil: Open fails then.
	GetFallbackCertificate func() *tls.Certificate
	// Late is told why some addresses cannot be listened on yet. The server tries again until it can, and then says nil.
	// If Late is nil, Open fails instead.
	OnListenRetry func(err error)
	// LoopbackHostOnly applies [RequireLoopbackHost] to all requests. It is for nodes that are never
	// behind a proxy, which would forward its own host name.
	LoopbackHostOnly bool
	// Name is what listens, for messages; empty: the API.
	Name string
	// Handler is a *Handler, or anything else. Required.
	Handler http.Handler
	// Logger takes what goes wrong below HTTP. Required.
	Logger *slog.Logger

	// Limits bound what clients can take. The zero value means DefaultLimits.
	Limits Limits
}

// Server is the API, or the pages, listening.
type Server struct {
	http      http.Server
	listeners []net.Listener
	wg        sync.WaitGroup
	closing   chan struct{} // closed by the first Close
	closeOnce sync.Once
}

// Open opens the sockets and starts serving. It refuses plain HTTP off
// loopback: tokens and private keys would travel in clear. The error names the
// address.
func Open(c Config) (*Server, error) {
	if c.Handler == nil || c.Logger == nil || len(c.Addrs) == 0 {
		return nil, errors.New("listening for the API: addresses, handler and logger are required")
	}
	if c.Name == "" {
		c.Name = "the API"
	}
	if c.Limits == (Limits{}) {
		c.Limits = DefaultLimits()
	}
	s := &Server{closing: make(chan struct{})}
	conns := newConnTracker(c.Limits, func(string) {})
	if h, ok := c.Handler.(interface{ RecordRejection(reason string) }); ok {
		conns.onReject = h.RecordRejection
	}
	s.configureHTTP(c, conns)
	useTLS := c.CertFile != "" || c.KeyFile != ""
	if useTLS {
		if err := s.configureTLS(c); err != nil {
			return nil, err
		}
	}
	var pending []netip.AddrPort
	for _, addr := range c.Addrs {
		ln, err := listenOn(c.Name, addr, useTLS)
		if err != nil && c.OnListenRetry != nil {
			pending = append(pending, addr)
			c.OnListenRetry(err)
			continue
		}
		if err != nil {
			for _, opened := range s.listeners {
				err = errors.Join(err, opened.Close())
			}
			return nil, err
		}
		s.listeners = append(s.listeners, ln)
	}
	s.serveLocalSocket(c)
	serve := func(ln net.Listener) {
		s.wg.Go(func() {
			var err error
			if useTLS {
				err = s.http.ServeTLS(&limitListener{ln, conns}, "", "")
			} else {
				err = s.http.Serve(&limitListener{ln, conns})
			}
			if !errors.Is(err, http.ErrServerClosed) {
				c.Logger.Error("a listener ended", "for", c.Name, "addr", ln.Addr().String(), "error", err)
			}
		})
	}
	for _, ln := range s.listeners {
		serve(ln)
	}
	if len(pending) > 0 {
		s.wg.Go(func() { s.retryListen(c, pending, useTLS, serve) })
	}
	return s, nil
}

// latePause is how long the server waits before it tries again to listen on an address.
const listenRetryInterval = time.Second

// listenLate tries again until all addresses are listened on.
func (s *Server) retryListen(c Config, pending []netip.AddrPort, useTLS bool, serve func(net.Listener)) {
	tick := time.NewTicker(listenRetryInterval)
	defer tick.Stop()
	for len(pending) > 0 {
		select {
		case <-tick.C:
		case <-s.closing:
			return
		}
		var lastErr error
		pending = slices.DeleteFunc(pending, func(addr netip.AddrPort) bool {
			ln, err := listenOn(c.Name, addr, useTLS)
			if err != nil {
				lastErr = err
				return false
			}
			serve(ln) // if the server was closed meanwhile, this closes the socket
			return true
		})
		c.OnListenRetry(lastErr)
	}
}

// configure sets up HTTP within the limits.
func (s *Server) configureHTTP(c Config, conns *connTracker) {
	l := c.Limits
	handler := conns.limitAnonymous(c.Handler)
	if c.LoopbackHostOnly {
		handler = RequireLoopbackHost(handler)
	}
	s.http = http.Server{
		Handler: handler, ReadHeaderTimeout: l.ReadHeaderTimeout, ReadTimeout: l.ReadTimeout, WriteTimeout: l.WriteTimeout, IdleTimeout: l.IdleTimeout,
		MaxHeaderBytes: l.MaxHeaderBytes, HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: l.MaxStreamsPerConn, MaxReadFrameSize: maxFrameSize,
			MaxReceiveBufferPerStream: maxStreamBuffer, MaxReceiveBufferPerConnection: maxConnBuffer,
			// Write bounds a request's time, not that of a connection whose other end
			// takes nothing more; a ping tells whether one is there at all.
			WriteByteTimeout: l.WriteTimeout, SendPingTimeout: l.IdleTimeout,
		},
		ConnContext: contextWithConn, ConnState: trackIdle,
		ErrorLog: slog.NewLogLogger(c.Logger.Handler(), slog.LevelDebug),
	}
	if h, ok := c.Handler.(interface{ CloseStreams() }); ok {
		s.http.RegisterOnShutdown(h.CloseStreams)
	}
}

// secure sets up TLS with the certificate of the files, or the one given in its place.
func (s *Server) configureTLS(c Config) error {
	getOwnCert := func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.GetCertificate(), nil }
	if c.GetCertificate == nil {
		cert, err := newCertReloader(&c)
		if err != nil && c.GetFallbackCertificate != nil {
			c.Logger.Error("another certificate is used, which clients may refuse", "for", c.Name, "error", err)
			cert = &certReloader{certFile: c.CertFile, keyFile: c.KeyFile, interval: c.Limits.CertReloadInterval, logger: c.Logger, current: c.GetFallbackCertificate(), stamps: [2]fileStamp{{size: -1}}}
		} else if err != nil {
			return err
		}
		if h, ok := c.Handler.(interface {
			WatchCertificate(status func() (notAfter time.Time, err error))
		}); ok {
			h.WatchCertificate(cert.status)
		}
		getOwnCert = cert.getCertificate
	}
	// Without "h2" here net/http sets HTTP/2 up only if it serves TLS before the local
	// socket. It would offer HTTP/2 all the same, and fail every client that takes it.
	s.http.TLSConfig = &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1"}}
	s.http.TLSConfig.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		if c.GetPublicCertificate != nil {
			if public := c.GetPublicCertificate(hello.ServerName); public != nil {
				return public, nil
			}
		}
		return getOwnCert(hello)
	}
	return nil
}

func (s *Server) serveLocalSocket(c Config) {
	if c.SocketPath == "" {
		return
	}
	ln, err := listenLocal(c.SocketPath)
	if err != nil {
		c.Logger.Warn("commands on this machine need a token", "error", err)
		return
	}
	s.wg.Go(func() {
		if err := s.http.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
			c.Logger.Error("the API stopped listening", "addr", c.SocketPath, "error", err)
		}
	})
}

func listenOn(name string, addr netip.AddrPort, useTLS bool) (net.Listener, error) {
	if !useTLS && !addr.Addr().Unmap().IsLoopback() {
		return nil, fmt.Errorf("listening for %s on %s: plain HTTP is for loopback addresses; configure a certificate", name, addr)
	}
	// By family, so that 0.0.0.0 and [::] can both be listened on.
	network := "tcp6"
	if addr.Addr().Is4() {
		network = "tcp4"
	}
	ln, err := net.Listen(network, addr.String())
	if err != nil {
		return nil, fmt.Errorf("listening for %s on %s: %w", name, addr, err)
	}
	return ln, nil
}

// Addresses are those that the server has listened on from the start.
func (s *Server) Addresses() (addrs []net.Addr) {
	for _, ln := range s.listeners {
		addrs = append(addrs, ln.Addr())
	}
	return addrs
}

// Close stops accepting, lets running requests end until ctx is done, then cuts
// them.
func (s *Server) Close(ctx context.Context) error {
	s.closeOnce.Do(func() { close(s.closing) })
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = errors.Join(fmt.Errorf("ending requests: %w", err), s.http.Close())
	}
	s.wg.Wait()
	return err
}

// certificate is read again when its files change: at a handshake, and not more
// often than every period.
type certReloader struct {
	certFile, keyFile string
	interval          time.Duration
	logger            *slog.Logger

	mu        sync.Mutex // guards what follows; taken by every handshake
	current   *tls.Certificate
	stamps    [2]fileStamp // of the files that current was read from
	checkedAt time.Time
	loadErr   error // why the files as they are now are not used
}

// fileStamp changes when a file is replaced or written.
type fileStamp struct {
	modTime time.Time
	size    int64
}

func newCertReloader(cfg *Config) (*certReloader, error) {
	c := &certReloader{certFile: cfg.CertFile, keyFile: cfg.KeyFile, interval: cfg.Limits.CertReloadInterval, logger: cfg.Logger}
	stamps := c.statFiles()
	if err := c.load(stamps); err != nil {
		return nil, err
	}
	c.checkedAt = time.Now()
	return c, nil
}

func (c *certReloader) statFiles() (s [2]fileStamp) {
	for i, name := range []string{c.certFile, c.keyFile} {
		if info, err := os.Stat(name); err == nil {
			s[i] = fileStamp{info.ModTime(), info.Size()}
		}
	}
	return s
}

func (c *certReloader) load(stamps [2]fileStamp) error {
	pair, err := tls.LoadX509KeyPair(c.certFile, c.keyFile)
	if err != nil {
		return fmt.Errorf("reading the certificate of %s: %w", c.certFile, err)
	}
	c.current, c.stamps = &pair, stamps
	return nil
}

// get gives the certificate for a handshake. Where new files do not fit
// together, the one in use stays.
func (c *certReloader) getCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reloadLocked()
	return c.current, nil
}

// refresh reads the files again if it is time and they changed. Called with mu held.
func (c *certReloader) reloadLocked() {
	now := time.Now()
	if now.Sub(c.checkedAt) < c.interval {
		return
	}
	c.checkedAt, c.loadErr = now, nil
	if stamps := c.statFiles(); stamps != c.stamps {
		if c.loadErr = c.load(stamps); c.loadErr != nil {
			c.logger.Error("the old certificate stays in use", "file", c.certFile, "error", c.loadErr)
		}
	}
}

// state is when the certificate in use ends, and why newer files are not used.
func (c *certReloader) status() (notAfter time.Time, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reloadLocked()
	return c.current.Leaf.NotAfter, c.loadErr
}
