// Package inbox is a minimal SMTP server that accepts mail for one host and passes each message to
// a handler.
//
// It stores nothing, sends nothing and accepts mail for no other host, so it can neither relay nor
// bounce a message. It does not interpret messages. Anyone can connect, so each connection has a
// time limit, and connections and memory are divided fairly among client networks.
//
// Start with [Listen] and [Config].
package inbox

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-smtp"

	"authd/internal/fairqueue"
)

// ErrTryLater is returned by [Config.HandleMessage] to make the sender retry the message later.
var ErrTryLater = errors.New("try again later")

// A Config configures a [Server].
type Config struct {
	// Listen lists the addresses to listen on. Senders connect to port 25.
	Listen []netip.AddrPort
	// Host returns the domain for which mail is accepted, or "" if all mail is currently rejected.
	Host func() string
	// HandleMessage is called with each message and the client's network, a /24 for IPv4 or a /48
	// for IPv6. If it returns [ErrTryLater], the sender is told to retry. After any other error the
	// message is accepted and dropped, because rejecting it would cause a bounce to a possibly
	// forged address.
	HandleMessage func(ctx context.Context, network string, message []byte) error
	// Certificate returns the certificate for STARTTLS, which senders do not verify. If the field
	// is nil, STARTTLS is not offered.
	Certificate func() *tls.Certificate

	limits limits // set by tests; the zero value means defaultLimits
}

// limits bounds the resources that hostile senders can use.
type limits struct {
	maxConns        int64 // concurrent connections
	maxMessageSize  int64
	maxMemory       int64         // bytes for all messages together
	readTimeout     time.Duration // for one command or one whole message
	maxConnLifetime time.Duration // for a whole connection

	minIOInterval time.Duration // between reads, replies or accepts, across all clients
}

// defaultLimits lets a node accept five million reports a day. The largest known reports are under
// 1 MiB compressed.
var defaultLimits = limits{
	maxConns:        200,
	maxMessageSize:  3 << 20,
	maxMemory:       48 << 20,
	readTimeout:     time.Minute,
	maxConnLifetime: 5 * time.Minute,
	minIOInterval:   time.Millisecond,
}

// maxReadSize limits the bytes returned by one read from a connection.
const maxReadSize = 4 << 10

// A Server accepts mail over SMTP.
type Server struct {
	Config
	smtp      *smtp.Server
	listeners []net.Listener
	serving   sync.WaitGroup

	messageMemory *fairqueue.Semaphore
	// ioQueue admits one read or write at a time, round-robin among networks. That keeps the CPU
	// use low regardless of the number of clients and what they send.
	ioQueue *fairqueue.Queue

	mu    sync.Mutex // guards conns
	conns map[*limitedConn]struct{}
}

// Listen opens the configured addresses and serves SMTP in the background until [Server.Close] is
// called.
func Listen(c Config) (*Server, error) {
	if c.limits == (limits{}) {
		c.limits = defaultLimits
	}
	s := &Server{
		Config:        c,
		messageMemory: fairqueue.NewSemaphore(c.limits.maxMemory),
		ioQueue:       fairqueue.New(1),
		conns:         map[*limitedConn]struct{}{},
	}
	s.smtp = smtp.NewServer(smtp.BackendFunc(func(c *smtp.Conn) (smtp.Session, error) {
		return &session{server: s, clientNetwork: networkOf(c.Conn().RemoteAddr())}, nil
	}))
	s.smtp.Domain = "authd"
	s.smtp.MaxMessageBytes = c.limits.maxMessageSize
	s.smtp.MaxRecipients = 10
	s.smtp.MaxLineLength = 64 << 10 // some receivers put a whole report on one line
	s.smtp.ReadTimeout = c.limits.readTimeout
	s.smtp.WriteTimeout = c.limits.readTimeout
	s.smtp.ErrorLog = log.New(io.Discard, "", 0) // attackers could flood the log
	if c.Certificate != nil {
		s.smtp.TLSConfig = &tls.Config{
			MinVersion:     tls.VersionTLS12,
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.Certificate(), nil },
		}
	}
	for _, addr := range c.Listen {
		network := "tcp6"
		if addr.Addr().Is4() {
			network = "tcp4"
		}
		ln, err := net.Listen(network, addr.String())
		if err != nil {
			return nil, errors.Join(fmt.Errorf("listen for mail on %s: %w", addr, err), s.Close())
		}
		s.listeners = append(s.listeners, ln)
	}
	for _, ln := range s.listeners {
		s.serving.Go(func() { _ = s.smtp.Serve(&limitListener{ln, s}) }) // returns after Close
	}
	return s, nil
}

// Addresses returns the addresses on which the server listens.
func (s *Server) Addresses() (list []net.Addr) {
	for _, ln := range s.listeners {
		list = append(list, ln.Addr())
	}
	return list
}

// Close stops listening and closes all connections. Interrupted senders retry later.
func (s *Server) Close() error {
	err := s.smtp.Close()
	for _, ln := range s.listeners {
		_ = ln.Close() // may already be closed
	}
	s.serving.Wait()
	return err
}

// A session is the SMTP state of one connection.
type session struct {
	server        *Server
	clientNetwork string
	inMessage     atomic.Bool // a message was started but not finished
}

// Mail starts a message. A client that abandoned its previous message must reconnect, because
// go-smtp v0.26.0 leaks a goroutine for each "BDAT 1" that is followed by RSET.
func (s *session) Mail(string, *smtp.MailOptions) error {
	if s.inMessage.Load() {
		return &smtp.SMTPError{
			Code:         421,
			EnhancedCode: smtp.EnhancedCode{4, 5, 0},
			Message:      "Use a new connection for the next message",
		}
	}
	return nil
}

func (*session) Reset()        {}
func (*session) Logout() error { return nil }

func (s *session) Rcpt(to string, _ *smtp.RcptOptions) error {
	host := s.server.Host()
	if host == "" {
		return &smtp.SMTPError{
			Code:         550,
			EnhancedCode: smtp.EnhancedCode{5, 7, 1},
			Message:      "This server does not accept mail",
		}
	}
	if !strings.EqualFold(strings.TrimSuffix(to[strings.LastIndexByte(to, '@')+1:], "."), host) {
		return &smtp.SMTPError{
			Code:         550,
			EnhancedCode: smtp.EnhancedCode{5, 7, 1},
			Message:      "This server accepts mail only for " + host,
		}
	}
	s.inMessage.Store(true)
	return nil
}

// errTempFail is the SMTP reply that asks the sender to retry later.
var errTempFail = &smtp.SMTPError{Code: 451, EnhancedCode: smtp.EnhancedCode{4, 3, 2}, Message: "Try again later"}

func (s *session) Data(r io.Reader) error {
	in := &meteredReader{r: r, memory: s.server.messageMemory, clientNetwork: s.clientNetwork}
	defer func() { in.memory.Release(s.clientNetwork, in.bytesCharged) }()
	message, err := io.ReadAll(in)
	if smtpErr, ok := errors.AsType[*smtp.SMTPError](err); ok {
		return smtpErr
	} else if err != nil {
		return errTempFail // for example, a read timeout
	}
	s.inMessage.Store(false)
	ctx, cancel := context.WithTimeout(context.Background(), s.server.limits.readTimeout)
	defer cancel()
	if err := s.server.HandleMessage(ctx, s.clientNetwork, message); errors.Is(err, ErrTryLater) {
		return errTempFail
	}
	return nil
}

// A meteredReader charges the bytes that it reads to the client network's share of memory.
type meteredReader struct {
	r             io.Reader
	memory        *fairqueue.Semaphore
	clientNetwork string
	bytesCharged  int64
}

func (m *meteredReader) Read(p []byte) (int, error) {
	n, err := m.r.Read(p)
	if !m.memory.TryAcquire(m.clientNetwork, int64(n)) {
		return n, errTempFail
	}
	m.bytesCharged += int64(n)
	return n, err
}

// A limitListener limits the number of open connections. At the limit, it closes a connection of
// the network that has the most, so that idle connections cannot lock out other senders.
type limitListener struct {
	net.Listener
	server *Server
}

func (l *limitListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	time.Sleep(l.server.limits.minIOInterval)
	c := &limitedConn{
		Conn:          conn,
		server:        l.server,
		clientNetwork: networkOf(conn.RemoteAddr()),
		deadline:      time.Now().Add(l.server.limits.maxConnLifetime),
	}
	c.lastReadUnixNano.Store(time.Now().UnixNano())
	if evicted := l.server.addConn(c); evicted != nil {
		_ = evicted.Conn.Close() // its session fails and cleans up
	}
	return c, nil
}

// addConn registers c. It returns the connection that the caller must close to stay within the
// limit, or nil if there is none.
func (s *Server) addConn(c *limitedConn) (evicted *limitedConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if int64(len(s.conns)) >= s.limits.maxConns {
		evicted = fairqueue.ChooseEvictionVictim(maps.Keys(s.conns), func(c *limitedConn) (string, int64) {
			return c.clientNetwork, c.lastReadUnixNano.Load()
		})
		delete(s.conns, evicted)
	}
	s.conns[c] = struct{}{}
	return evicted
}

// networkOf returns the client's /24, or its /48 for IPv6. One attacker can easily control that
// many addresses.
func networkOf(client net.Addr) string {
	addrPort, _ := netip.ParseAddrPort(client.String())
	addr := addrPort.Addr().Unmap().WithZone("")
	bits := 24
	if addr.Is6() {
		bits = 48
	}
	network, _ := addr.Prefix(bits)
	return network.String()
}

// A limitedConn is a connection with throttled I/O and a fixed deadline that the client cannot
// extend.
type limitedConn struct {
	net.Conn
	server           *Server
	clientNetwork    string
	deadline         time.Time
	lastReadUnixNano atomic.Int64 // time of the last read, in Unix nanoseconds
}

func (c *limitedConn) capDeadline(t time.Time) time.Time {
	if t.IsZero() || t.After(c.deadline) {
		return c.deadline
	}
	return t
}

func (c *limitedConn) SetReadDeadline(t time.Time) error {
	return c.Conn.SetReadDeadline(c.capDeadline(t))
}
func (c *limitedConn) SetWriteDeadline(t time.Time) error {
	return c.Conn.SetWriteDeadline(c.capDeadline(t))
}
func (c *limitedConn) SetDeadline(t time.Time) error { return c.Conn.SetDeadline(c.capDeadline(t)) }

func (c *limitedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), maxReadSize)])
	c.lastReadUnixNano.Store(time.Now().UnixNano())
	c.throttle()
	return n, err
}

// Write is throttled too, because one read can contain hundreds of commands.
func (c *limitedConn) Write(reply []byte) (int, error) {
	c.throttle()
	return c.Conn.Write(reply)
}

// throttle blocks until it is this network's turn to do I/O.
func (c *limitedConn) throttle() {
	if c.server.ioQueue.Acquire(context.Background(), c.clientNetwork, false) == nil {
		time.AfterFunc(c.server.limits.minIOInterval, c.server.ioQueue.Release)
	}
}

func (c *limitedConn) Close() error {
	c.server.mu.Lock()
	delete(c.server.conns, c)
	c.server.mu.Unlock()
	return c.Conn.Close()
}
