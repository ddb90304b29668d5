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
	frameSize  = 16 << 10  // the least that RFC 9113 section 4.2 lets a server take
	streamSize = 64 << 10  // that a request may send ahead of its reader
	unreadSize = 256 << 10 // the same of all requests of a connection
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
	OnListenRetry func(why error)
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
	http    http.Server
	sockets []net.Listener
	serving sync.WaitGroup
	closing chan struct{} // closed by the first Close
	close   sync.Once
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
	shared := newConnections(c.Limits, func(string) {})
	if h, ok := c.Handler.(interface{ RecordRejection(reason string) }); ok {
		shared.refused = h.RecordRejection
	}
	s.configure(c, shared)
	secure := c.CertFile != "" || c.KeyFile != ""
	if secure {
		if err := s.secure(c); err != nil {
			return nil, err
		}
	}
	var late []netip.AddrPort
	for _, addr := range c.Addrs {
		socket, err := listenOn(c.Name, addr, secure)
		if err != nil && c.OnListenRetry != nil {
			late = append(late, addr)
			c.OnListenRetry(err)
			continue
		}
		if err != nil {
			for _, open := range s.sockets {
				err = errors.Join(err, open.Close())
			}
			return nil, err
		}
		s.sockets = append(s.sockets, socket)
	}
	s.serveLocal(c)
	serve := func(socket net.Listener) {
		s.serving.Go(func() {
			var err error
			if secure {
				err = s.http.ServeTLS(&capped{socket, shared}, "", "")
			} else {
				err = s.http.Serve(&capped{socket, shared})
			}
			if !errors.Is(err, http.ErrServerClosed) {
				c.Logger.Error("a listener ended", "for", c.Name, "addr", socket.Addr().String(), "error", err)
			}
		})
	}
	for _, socket := range s.sockets {
		serve(socket)
	}
	if len(late) > 0 {
		s.serving.Go(func() { s.listenLate(c, late, secure, serve) })
	}
	return s, nil
}

// latePause is how long the server waits before it tries again to listen on an address.
const latePause = time.Second

// listenLate tries again until all addresses are listened on.
func (s *Server) listenLate(c Config, late []netip.AddrPort, secure bool, serve func(net.Listener)) {
	tick := time.NewTicker(latePause)
	defer tick.Stop()
	for len(late) > 0 {
		select {
		case <-tick.C:
		case <-s.closing:
			return
		}
		var why error
		late = slices.DeleteFunc(late, func(addr netip.AddrPort) bool {
			socket, err := listenOn(c.Name, addr, secure)
			if err != nil {
				why = err
				return false
			}
			serve(socket) // if the server was closed meanwhile, this closes the socket
			return true
		})
		c.OnListenRetry(why)
	}
}

// configure sets up HTTP within the limits.
func (s *Server) configure(c Config, shared *connections) {
	l := c.Limits
	handler := shared.bounded(c.Handler)
	if c.LoopbackHostOnly {
		handler = RequireLoopbackHost(handler)
	}
	s.http = http.Server{
		Handler: handler, ReadHeaderTimeout: l.ReadHeaderTimeout, ReadTimeout: l.ReadTimeout, WriteTimeout: l.WriteTimeout, IdleTimeout: l.IdleTimeout,
		MaxHeaderBytes: l.MaxHeaderBytes, HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: l.MaxStreamsPerConn, MaxReadFrameSize: frameSize,
			MaxReceiveBufferPerStream: streamSize, MaxReceiveBufferPerConnection: unreadSize,
			// Write bounds a request's time, not that of a connection whose other end
			// takes nothing more; a ping tells whether one is there at all.
			WriteByteTimeout: l.WriteTimeout, SendPingTimeout: l.IdleTimeout,
		},
		ConnContext: vouchable, ConnState: noteIdle,
		ErrorLog: slog.NewLogLogger(c.Logger.Handler(), slog.LevelDebug),
	}
	if h, ok := c.Handler.(interface{ CloseStreams() }); ok {
		s.http.RegisterOnShutdown(h.CloseStreams)
	}
}

// secure sets up TLS with the certificate of the files, or the one given in its place.
func (s *Server) secure(c Config) error {
	own := func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.GetCertificate(), nil }
	if c.GetCertificate == nil {
		cert, err := loadCertificate(&c)
		if err != nil && c.GetFallbackCertificate != nil {
			c.Logger.Error("another certificate is used, which clients may refuse", "for", c.Name, "error", err)
			cert = &certificate{certFile: c.CertFile, keyFile: c.KeyFile, period: c.Limits.CertReloadInterval, logger: c.Logger, current: c.GetFallbackCertificate(), stamp: [2]fileStamp{{size: -1}}}
		} else if err != nil {
			return err
		}
		if h, ok := c.Handler.(interface {
			WatchCertificate(state func() (end time.Time, fault error))
		}); ok {
			h.WatchCertificate(cert.state)
		}
		own = cert.get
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
		return own(hello)
	}
	return nil
}

func (s *Server) serveLocal(c Config) {
	if c.SocketPath == "" {
		return
	}
	socket, err := listenLocal(c.SocketPath)
	if err != nil {
		c.Logger.Warn("commands on this machine need a token", "error", err)
		return
	}
	s.serving.Go(func() {
		if err := s.http.Serve(socket); !errors.Is(err, http.ErrServerClosed) {
			c.Logger.Error("the API stopped listening", "addr", c.SocketPath, "error", err)
		}
	})
}

func listenOn(name string, addr netip.AddrPort, secure bool) (net.Listener, error) {
	if !secure && !addr.Addr().Unmap().IsLoopback() {
		return nil, fmt.Errorf("listening for %s on %s: plain HTTP is for loopback addresses; configure a certificate", name, addr)
	}
	// By family, so that 0.0.0.0 and [::] can both be listened on.
	network := "tcp6"
	if addr.Addr().Is4() {
		network = "tcp4"
	}
	socket, err := net.Listen(network, addr.String())
	if err != nil {
		return nil, fmt.Errorf("listening for %s on %s: %w", name, addr, err)
	}
	return socket, nil
}

// Addresses are those that the server has listened on from the start.
func (s *Server) Addresses() (all []net.Addr) {
	for _, socket := range s.sockets {
		all = append(all, socket.Addr())
	}
	return all
}

// Close stops accepting, lets running requests end until ctx is done, then cuts
// them.
func (s *Server) Close(ctx context.Context) error {
	s.close.Do(func() { close(s.closing) })
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = errors.Join(fmt.Errorf("ending requests: %w", err), s.http.Close())
	}
	s.serving.Wait()
	return err
}

// certificate is read again when its files change: at a handshake, and not more
// often than every period.
type certificate struct {
	certFile, keyFile string
	period            time.Duration
	logger            *slog.Logger

	mu      sync.Mutex // guards what follows; taken by every handshake
	current *tls.Certificate
	stamp   [2]fileStamp // of the files that current was read from
	checked time.Time
	fault   error // why the files as they are now are not used
}

// fileStamp changes when a file is replaced or written.
type fileStamp struct {
	written time.Time
	size    int64
}

func loadCertificate(of *Config) (*certificate, error) {
	c := &certificate{certFile: of.CertFile, keyFile: of.KeyFile, period: of.Limits.CertReloadInterval, logger: of.Logger}
	stamp := c.stamps()
	if err := c.read(stamp); err != nil {
		return nil, err
	}
	c.checked = time.Now()
	return c, nil
}

func (c *certificate) stamps() (s [2]fileStamp) {
	for i, name := range []string{c.certFile, c.keyFile} {
		if info, err := os.Stat(name); err == nil {
			s[i] = fileStamp{info.ModTime(), info.Size()}
		}
	}
	return s
}

func (c *certificate) read(stamp [2]fileStamp) error {
	pair, err := tls.LoadX509KeyPair(c.certFile, c.keyFile)
	if err != nil {
		return fmt.Errorf("reading the certificate of %s: %w", c.certFile, err)
	}
	c.current, c.stamp = &pair, stamp
	return nil
}

// get gives the certificate for a handshake. Where new files do not fit
// together, the one in use stays.
func (c *certificate) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh()
	return c.current, nil
}

// refresh reads the files again if it is time and they changed. Called with mu held.
func (c *certificate) refresh() {
	now := time.Now()
	if now.Sub(c.checked) < c.period {
		return
	}
	c.checked, c.fault = now, nil
	if stamp := c.stamps(); stamp != c.stamp {
		if c.fault = c.read(stamp); c.fault != nil {
			c.logger.Error("the old certificate stays in use", "file", c.certFile, "error", c.fault)
		}
	}
}

// state is when the certificate in use ends, and why newer files are not used.
func (c *certificate) state() (end time.Time, fault error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh()
	return c.current.Leaf.NotAfter, c.fault
}
