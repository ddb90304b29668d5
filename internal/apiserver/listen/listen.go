// Package listen accepts HTTP connections for the API and the web pages, and prevents slow or
// hostile clients from using them all up.
//
// Start with [Open], [Config] and [Limits]. A [Server] listens on TCP, with or without TLS, and
// optionally on a Unix socket for commands on the same machine. At a limit, it evicts connections
// without an authenticated request first.
//
// The package does not authenticate clients. The handler must call [MarkAuthenticated] for each
// request with a valid token.
package listen

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/internal/textfile"
)

// Limits restricts the server resources that clients can use, individually and in total.
type Limits struct {
	ReadHeaderTimeout    time.Duration // time to read a request's header
	ReadTimeout          time.Duration // time to read a request, including its body
	WriteTimeout         time.Duration // time to write a response
	IdleTimeout          time.Duration // time between the requests on a connection
	MaxHeaderBytes       int
	MaxConns             int // open connections in total
	MaxConnsPerAddr      int // open connections per client address; loopback is exempt
	MaxStreamsPerConn    int // concurrent streams per HTTP/2 connection
	MaxAnonymousRequests int // unauthenticated requests in flight

	CertReloadInterval time.Duration // minimum time between checks of the certificate files
}

// These limit the memory that an HTTP/2 connection can use before any token is checked. By default,
// net/http accepts frames of 1 MiB and buffers as much again.
const (
	maxHTTP2FrameSize    = 16 << 10  // the minimum that RFC 9113, section 4.2 allows
	maxHTTP2StreamBuffer = 64 << 10  // unread body bytes per request
	maxHTTP2ConnBuffer   = 256 << 10 // unread body bytes per connection
)

// DefaultLimits returns the limits that are used in production. The write timeout is long enough
// for a slow proposal followed by ?wait=propagated.
func DefaultLimits() Limits {
	return Limits{
		ReadHeaderTimeout:    5 * time.Second,
		ReadTimeout:          15 * time.Second,
		WriteTimeout:         30 * time.Second,
		IdleTimeout:          60 * time.Second,
		MaxHeaderBytes:       16 << 10,
		MaxConns:             1024,
		MaxConnsPerAddr:      128,
		MaxStreamsPerConn:    100,
		MaxAnonymousRequests: 1024,
		CertReloadInterval:   10 * time.Second,
	}
}

// Config configures a [Server].
type Config struct {
	// Addrs are the addresses to listen on. At least one is required. Without TLS, all must be
	// loopback addresses.
	Addrs []netip.AddrPort
	// CertFile and KeyFile name the PEM files with the certificate chain and its key, which are
	// reloaded when they change. Without them and GetCertificate, the server uses plain HTTP.
	CertFile, KeyFile string
	// SocketPath, if not empty, is the path of a Unix socket on which the server also listens. Only
	// the node's own user can connect to it, and needs neither TLS nor a token. A failure to open
	// the socket is logged and retried, because the disk may be full. The socket also serves Go's
	// profiles, below /debug/pprof/.
	SocketPath string
	// GetCertificate, if not nil, supplies the certificate if there are no files, until they can be
	// loaded, and for the hosts that theirs is not for. If it is nil, Open fails if they cannot be
	// loaded.
	GetCertificate func() *tls.Certificate
	// GetPublicCertificate, if not nil, returns the certificate that all nodes share if it is valid
	// for host, and nil otherwise.
	GetPublicCertificate func(host string) *tls.Certificate
	// OnListenRetry is called with the error when the server cannot listen on an address. The
	// server retries until it listens on all addresses, and then calls OnListenRetry with nil. If
	// OnListenRetry is nil, Open fails instead.
	OnListenRetry func(err error)
	// LoopbackHostOnly applies [RequireLoopbackHost] to all requests. It is for nodes that are
	// never behind a proxy, which would forward its own host name.
	LoopbackHostOnly bool
	// EnableHTTP2 offers HTTP/2 to TLS clients, besides HTTP/1.1. Leave it off where strangers can
	// connect: they reach far more of net/http through HTTP/2, and a crash there also ends DNS, as
	// CVE-2026-97032 did.
	EnableHTTP2 bool
	// Name identifies the server in errors and logs. The default is "the API".
	Name string
	// Handler serves the requests. It is required. If it has the methods RecordRejection,
	// EndLongPolls or WatchCertificate, as the API's handler does, the server calls them.
	Handler http.Handler
	// Logger receives connection and TLS errors. It is required.
	Logger *slog.Logger

	// Limits restricts the resources that clients can use. The zero value means [DefaultLimits].
	Limits Limits
}

// A Server is a running HTTP server for the API or the web pages.
type Server struct {
	http      http.Server
	listeners []net.Listener
	wg        sync.WaitGroup
	closing   chan struct{} // closed by the first call to Close
	closeOnce sync.Once
}

// Open opens the sockets and starts serving. It rejects plain HTTP on a non-loopback address,
// because tokens and private keys would be sent in the clear. If it cannot listen on an address,
// the error names that address.
func Open(c Config) (*Server, error) {
	c.Name = cmp.Or(c.Name, "the API")
	c.Limits = cmp.Or(c.Limits, DefaultLimits())
	s := &Server{closing: make(chan struct{})}
	conns := newConnTracker(c.Limits, func(string) {})
	if h, ok := c.Handler.(interface{ RecordRejection(reason string) }); ok {
		conns.onReject = h.RecordRejection
	}
	s.configureHTTP(c, conns)
	useTLS := c.CertFile != "" || c.KeyFile != "" || c.GetCertificate != nil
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
	s.serveUnixSocket(c)
	serve := func(ln net.Listener) {
		s.wg.Go(func() {
			var err error
			if useTLS {
				err = s.http.ServeTLS(&limitListener{ln, conns}, "", "")
			} else {
				err = s.http.Serve(&limitListener{ln, conns})
			}
			if !errors.Is(err, http.ErrServerClosed) {
				c.Logger.Error("listener failed", "listener", c.Name, "address", ln.Addr().String(), "error", err)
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

// listenRetryInterval is the time between attempts to listen on an unavailable address.
const listenRetryInterval = time.Second

// awaitRetry waits for listenRetryInterval. It returns false if the server is closed first.
func (s *Server) awaitRetry() bool {
	select {
	case <-time.After(listenRetryInterval):
		return true
	case <-s.closing:
		return false
	}
}

// retryListen retries the pending addresses until it listens on all of them or the server is
// closed.
func (s *Server) retryListen(c Config, pending []netip.AddrPort, useTLS bool, serve func(net.Listener)) {
	for len(pending) > 0 && s.awaitRetry() {
		var lastErr error
		pending = slices.DeleteFunc(pending, func(addr netip.AddrPort) bool {
			ln, err := listenOn(c.Name, addr, useTLS)
			if err != nil {
				lastErr = err
				return false
			}
			// If the server has been closed in the meantime, serve closes the listener.
			serve(ln)
			return true
		})
		c.OnListenRetry(lastErr)
	}
}

// configureHTTP sets up the HTTP server with the limits in c.
func (s *Server) configureHTTP(c Config, conns *connTracker) {
	l := c.Limits
	handler := withProfiles(conns.limitAnonymous(c.Handler))
	if c.LoopbackHostOnly {
		handler = RequireLoopbackHost(handler)
	}
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(c.EnableHTTP2)
	s.http = http.Server{
		Handler:           handler,
		Protocols:         &protocols,
		ReadHeaderTimeout: l.ReadHeaderTimeout,
		ReadTimeout:       l.ReadTimeout,
		WriteTimeout:      l.WriteTimeout,
		IdleTimeout:       l.IdleTimeout,
		MaxHeaderBytes:    l.MaxHeaderBytes,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: l.MaxStreamsPerConn, MaxReadFrameSize: maxHTTP2FrameSize,
			MaxReceiveBufferPerStream: maxHTTP2StreamBuffer, MaxReceiveBufferPerConnection: maxHTTP2ConnBuffer,
			// WriteTimeout applies to a request, not to a connection whose peer has stopped
			// reading. Pings detect a peer that has disappeared.
			WriteByteTimeout: l.WriteTimeout, SendPingTimeout: l.IdleTimeout,
		},
		ConnContext: contextWithConn, ConnState: trackIdle,
		ErrorLog: slog.NewLogLogger(c.Logger.Handler(), slog.LevelDebug),
	}
	if h, ok := c.Handler.(interface{ EndLongPolls() }); ok {
		s.http.RegisterOnShutdown(h.EndLongPolls)
	}
}

// configureTLS sets up TLS with the certificate from the files or from c.GetCertificate.
func (s *Server) configureTLS(c Config) error {
	getOwnCert := func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.GetCertificate(), nil }
	if c.CertFile != "" || c.KeyFile != "" {
		cert := &certReloader{
			certFile:    c.CertFile,
			keyFile:     c.KeyFile,
			interval:    c.Limits.CertReloadInterval,
			logger:      c.Logger,
			getFallback: c.GetCertificate,
			checkedAt:   time.Now(),
		}
		err := cert.load(cert.statFiles())
		if err != nil && c.GetCertificate != nil {
			c.Logger.Error("cannot load certificate; using a fallback that clients may reject",
				"listener", c.Name, "error", err)
			cert.checkedAt = time.Time{}
			cert.loadedFileStamps[0].size = -1 // differs even from a missing file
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
	s.http.TLSConfig = &tls.Config{MinVersion: tls.VersionTLS12}
	if c.EnableHTTP2 {
		// Without "h2" here, net/http configures HTTP/2 only if it starts to serve TLS before it serves
		// the local socket. It would still advertise HTTP/2, and every client that chose it would fail.
		s.http.TLSConfig.NextProtos = []string{"h2", "http/1.1"}
	}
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

func (s *Server) serveUnixSocket(c Config) {
	if c.SocketPath == "" {
		return
	}
	ln, err := listenUnixSocket(c.SocketPath)
	if err != nil {
		c.Logger.Warn("local socket unavailable; commands on this machine need a token", "error", err)
	}
	if errors.Is(err, errSocketPathTooLong) {
		return
	}
	s.wg.Go(func() {
		for err != nil {
			if !s.awaitRetry() {
				return
			}
			ln, err = listenUnixSocket(c.SocketPath)
		}
		if err := s.http.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
			c.Logger.Error("local socket listener failed", "address", c.SocketPath, "error", err)
		}
	})
}

func listenOn(name string, addr netip.AddrPort, useTLS bool) (net.Listener, error) {
	if !useTLS && !addr.Addr().Unmap().IsLoopback() {
		return nil, fmt.Errorf("listen for %s on %s: plain HTTP is allowed only on loopback addresses; "+
			"configure a certificate", name, addr)
	}
	// Specify the address family, so that the server can listen on both 0.0.0.0 and [::].
	network := "tcp6"
	if addr.Addr().Is4() {
		network = "tcp4"
	}
	ln, err := net.Listen(network, addr.String())
	if err != nil {
		return nil, fmt.Errorf("listen for %s on %s: %w", name, addr, err)
	}
	return ln, nil
}

// Addresses returns the addresses on which [Open] started to listen. It omits those that were
// opened by a later retry.
func (s *Server) Addresses() (addrs []net.Addr) {
	for _, ln := range s.listeners {
		addrs = append(addrs, ln.Addr())
	}
	return addrs
}

// Close stops accepting connections and waits for running requests to finish. If ctx is done first,
// Close aborts them.
func (s *Server) Close(ctx context.Context) error {
	s.closeOnce.Do(func() { close(s.closing) })
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = errors.Join(fmt.Errorf("shut down HTTP server: %w", err), s.http.Close())
	}
	s.wg.Wait()
	return err
}

// A certReloader holds a TLS certificate and reloads it when its files change. It checks the files
// during handshakes, at most once per interval.
type certReloader struct {
	certFile, keyFile string
	interval          time.Duration
	logger            *slog.Logger
	getFallback       func() *tls.Certificate // may be nil once current is loaded

	// mu guards the fields below. Every handshake locks it.
	mu               sync.Mutex
	current          *tls.Certificate
	loadedFileStamps [2]fileStamp // of the files from which current was loaded
	checkedAt        time.Time
	loadErr          error // why the files on disk could not be loaded
}

// A fileStamp identifies a version of a file. It changes when the file is written or replaced.
type fileStamp struct {
	modTime time.Time
	size    int64
}

func (c *certReloader) statFiles() (s [2]fileStamp) {
	for i, name := range []string{c.certFile, c.keyFile} {
		if info, err := os.Stat(name); err == nil {
			s[i] = fileStamp{info.ModTime(), info.Size()}
		}
	}
	return s
}

// LoadKeyPair is like [tls.LoadX509KeyPair], but reads the files with [textfile.ReadTrimmed].
func LoadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, certErr := textfile.ReadTrimmed(certFile)
	key, keyErr := textfile.ReadTrimmed(keyFile)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}

func (c *certReloader) load(stamps [2]fileStamp) error {
	pair, err := LoadKeyPair(c.certFile, c.keyFile)
	if err != nil {
		return fmt.Errorf("load certificate %s: %w", c.certFile, err)
	}
	c.current, c.loadedFileStamps = &pair, stamps
	return nil
}

// getCertificate returns the certificate for a handshake. If new files are not a valid key pair, it
// keeps returning the previous certificate. A client that would have to reject the certificate gets
// the fallback, so that a certificate for a public name does not cut off the agents.
func (c *certReloader) getCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reloadLocked()
	if c.current == nil || (c.getFallback != nil && !mayMatch(c.current.Leaf, hello.ServerName)) {
		return c.getFallback(), nil
	}
	return c.current, nil
}

// mayMatch reports whether cert may be valid for a client that has sent serverName. A client that
// connects to an IP address sends none (RFC 6066, section 3), and NAT may hide which address it used.
func mayMatch(cert *x509.Certificate, serverName string) bool {
	if serverName == "" {
		return len(cert.IPAddresses) > 0
	}
	return cert.VerifyHostname(serverName) == nil
}

// reloadLocked reloads the files if the interval has elapsed and they have changed. The caller must
// hold c.mu.
func (c *certReloader) reloadLocked() {
	now := time.Now()
	if now.Sub(c.checkedAt) < c.interval {
		return
	}
	c.checkedAt, c.loadErr = now, nil
	if stamps := c.statFiles(); stamps != c.loadedFileStamps {
		c.loadErr = c.load(stamps)
		if c.loadErr != nil {
			c.logger.Error("cannot reload certificate; keeping the previous one",
				"file", c.certFile, "error", c.loadErr)
		}
	}
}

// status returns when the certificate in use expires, and the error, if any, that prevents loading
// newer files.
func (c *certReloader) status() (notAfter time.Time, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reloadLocked()
	if c.current == nil {
		return c.getFallback().Leaf.NotAfter, c.loadErr
	}
	return c.current.Leaf.NotAfter, c.loadErr
}

// maxSocketPathLen is the longest socket path that unix(7) allows.
const maxSocketPathLen = 107

var errSocketPathTooLong = errors.New("path is too long")

// listenUnixSocket opens the API's Unix socket, to which only the node's own user and root can
// connect. Requests on it need no token, because those users can read the state and the
// key-encryption key anyway. A socket that a previous process left at path is replaced atomically.
func listenUnixSocket(path string) (_ net.Listener, err error) {
	// Create the socket in a private directory, so that it is unreachable until its mode is set.
	tmpDir, err := os.MkdirTemp(filepath.Dir(path), ".api-")
	if err != nil {
		return nil, fmt.Errorf("open local API socket: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmpDir)) }()
	tmpPath := filepath.Join(tmpDir, "s")
	if len(tmpPath) > maxSocketPathLen {
		return nil, fmt.Errorf("open local API socket: %w: %s has %d bytes, but the limit is %d; choose a "+
			"shorter data_dir", errSocketPathTooLong, tmpPath, len(tmpPath), maxSocketPathLen)
	}
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: tmpPath, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("open local API socket: %w", err)
	}
	ln.SetUnlinkOnClose(false)
	if err = os.Chmod(tmpPath, 0o600); err == nil {
		err = os.Rename(tmpPath, path)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open local API socket: %w", err), ln.Close())
	}
	return ln, nil
}

// RequireLoopbackHost returns a handler that rejects plain HTTP requests unless their Host header
// is "localhost" or a loopback address. Without it, a web page could point its own host name at
// 127.0.0.1 and use the server as a same-origin site (DNS rebinding).
//
// Requests over TLS or a Unix socket pass: a browser checks the certificate, and cannot reach the
// socket.
func RequireLoopbackHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, isUnix := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
		if r.TLS == nil && !isUnix && !isLoopbackHost(r.Host) {
			http.Error(w, "unknown host: use 127.0.0.1 or localhost", http.StatusMisdirectedRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func isLoopbackHost(hostport string) bool {
	host := (&url.URL{Host: hostport}).Hostname()
	addr, err := netip.ParseAddr(host)
	isLoopbackAddr := err == nil && addr.IsLoopback()
	return strings.EqualFold(host, "localhost") || isLoopbackAddr
}

// withProfiles returns a handler that serves Go's profiles on a Unix socket, and passes all other
// requests to next. Profiles cost CPU time and reveal internals, so no token grants them. Root on a
// node takes one like this:
//
//	curl --unix-socket /var/lib/authd-dns/api.sock -o heap.pprof http://localhost/debug/pprof/heap
//
// Package pprof also registers them in [http.DefaultServeMux], which no server may therefore use.
func withProfiles(next http.Handler) http.Handler {
	const prefix = "/debug/pprof/"
	profiles := http.NewServeMux()
	profiles.HandleFunc(prefix, pprof.Index)
	profiles.HandleFunc(prefix+"cmdline", pprof.Cmdline)
	profiles.HandleFunc(prefix+"profile", pprof.Profile)
	profiles.HandleFunc(prefix+"symbol", pprof.Symbol)
	profiles.HandleFunc(prefix+"trace", pprof.Trace)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, isUnix := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
		if isUnix && strings.HasPrefix(r.URL.Path, prefix) {
			profiles.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}
