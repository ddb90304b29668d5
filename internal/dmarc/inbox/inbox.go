// Package inbox takes mail for one host, and hands each message on.
//
// It is no mail server. It stores nothing, sends nothing, and takes mail for no other host. So it can neither relay a message nor
// return one. Anybody can connect to it: each connection has a bound of time, and networks share the
// connections and the memory.
//
// The package does not know what is in a message.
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

	"authd/cluster/fairqueue"
)

// ErrLater says that a message could not be taken now. The sender tries again.
var ErrTryLater = errors.New("try again later")

// Config is what Listen needs.
type Config struct {
	// Listen are the addresses. Senders connect to port 25.
	Listen []netip.AddrPort
	// Host is whose mail is taken. Empty: none is taken now.
	Host func() string
	// Take gets each message, with the network that it came from: a /24, or a /48 with IPv6. ErrLater: the sender shall try again. After any other error, the
	// message is dropped: if it were refused, servers on its way would return it to a sender who may be forged.
	HandleMessage func(ctx context.Context, network string, message []byte) error
	// Certificate is for senders that encrypt. They don't check whose it is. nil: nobody can encrypt.
	Certificate func() *tls.Certificate

	limits limits // of tests; the zero value means usualBounds
}

// bounds are what hostile senders must not get past.
type limits struct {
	maxConns       int64 // at once
	maxMessageSize int64
	maxMemory      int64         // of all messages together
	readTimeout    time.Duration // until a command, or a whole message, is there
	connTimeout    time.Duration // from the beginning to the end

	ioInterval time.Duration // from one read, reply or new connection to the next, of all clients together
}

// usualBounds let a node take five million reports a day. The largest that are known have less than 1 MiB when packed.
var defaultLimits = limits{maxConns: 200, maxMessageSize: 3 << 20, maxMemory: 48 << 20, readTimeout: time.Minute, connTimeout: 5 * time.Minute, ioInterval: time.Millisecond}

// pieceSize is what is read at once, in bytes.
const maxReadSize = 4 << 10

// Server takes mail.
type Server struct {
	Config
	smtp      *smtp.Server
	listeners []net.Listener
	serving   sync.WaitGroup

	memory *fairqueue.Semaphore
	// pieces has one place, and networks take turns. So clients take little of the processors, however many they are and whatever they send.
	ioQueue *fairqueue.Queue

	mu    sync.Mutex // guards open
	conns map[*limitedConn]struct{}
}

// Listen opens the sockets, and takes mail until Close.
func Listen(c Config) (*Server, error) {
	if c.limits == (limits{}) {
		c.limits = defaultLimits
	}
	s := &Server{Config: c, memory: fairqueue.NewSemaphore(c.limits.maxMemory), ioQueue: fairqueue.New(1), conns: map[*limitedConn]struct{}{}}
	s.smtp = smtp.NewServer(smtp.BackendFunc(func(c *smtp.Conn) (smtp.Session, error) {
		return &session{server: s, network: networkOf(c.Conn().RemoteAddr()).String()}, nil
	}))
	s.smtp.Domain = "authd"
	s.smtp.MaxMessageBytes, s.smtp.MaxRecipients = c.limits.maxMessageSize, 10
	s.smtp.MaxLineLength = 64 << 10 // some receivers write a report into one line
	s.smtp.ReadTimeout, s.smtp.WriteTimeout = c.limits.readTimeout, c.limits.readTimeout
	s.smtp.ErrorLog = log.New(io.Discard, "", 0) // strangers would fill the log
	if c.Certificate != nil {
		s.smtp.TLSConfig = &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.Certificate(), nil }}
	}
	for _, addr := range c.Listen {
		network := "tcp6"
		if addr.Addr().Is4() {
			network = "tcp4"
		}
		ln, err := net.Listen(network, addr.String())
		if err != nil {
			return nil, errors.Join(fmt.Errorf("listening for mail on %s: %w", addr, err), s.Close())
		}
		s.listeners = append(s.listeners, ln)
	}
	for _, ln := range s.listeners {
		s.serving.Go(func() { _ = s.smtp.Serve(&limitListener{ln, s}) }) // it ends with Close
	}
	return s, nil
}

// Addresses are those on which the server listens.
func (s *Server) Addresses() (list []net.Addr) {
	for _, ln := range s.listeners {
		list = append(list, ln.Addr())
	}
	return list
}

// Close ends all connections. Their senders try again.
func (s *Server) Close() error {
	err := s.smtp.Close()
	for _, ln := range s.listeners {
		_ = ln.Close() // it may be closed already
	}
	s.serving.Wait()
	return err
}

// session is one connection.
type session struct {
	server    *Server
	network   string
	inMessage atomic.Bool // a message, of which the end has not come
}

// Mail begins a message. Whoever left the last one unfinished needs a new connection: go-smtp v0.26.0 would keep a goroutine forever after
// each "BDAT 1" that is followed by RSET.
func (s *session) Mail(string, *smtp.MailOptions) error {
	if s.inMessage.Load() {
		return &smtp.SMTPError{Code: 421, EnhancedCode: smtp.EnhancedCode{4, 5, 0}, Message: "Send the next message through a new connection"}
	}
	return nil
}

func (*session) Reset()        {}
func (*session) Logout() error { return nil }

func (s *session) Rcpt(to string, _ *smtp.RcptOptions) error {
	host := s.server.Host()
	if host == "" {
		return &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 7, 1}, Message: "This server takes no mail"}
	}
	if !strings.EqualFold(strings.TrimSuffix(to[strings.LastIndexByte(to, '@')+1:], "."), host) {
		return &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 7, 1}, Message: "This server takes only mail for " + host}
	}
	s.inMessage.Store(true)
	return nil
}

// errBusy is for senders that come back later.
var errTempFail = &smtp.SMTPError{Code: 451, EnhancedCode: smtp.EnhancedCode{4, 3, 2}, Message: "Try again later"}

func (s *session) Data(r io.Reader) error {
	in := &meteredReader{r: r, memory: s.server.memory, network: s.network}
	defer func() { in.memory.Release(s.network, in.size) }()
	message, err := io.ReadAll(in)
	if smtpErr := (*smtp.SMTPError)(nil); errors.As(err, &smtpErr) {
		return smtpErr
	} else if err != nil {
		return errTempFail // such as a connection that was too slow
	}
	s.inMessage.Store(false)
	ctx, cancel := context.WithTimeout(context.Background(), s.server.limits.readTimeout)
	defer cancel()
	if err := s.server.HandleMessage(ctx, s.network, message); errors.Is(err, ErrTryLater) {
		return errTempFail
	}
	return nil
}

// counted counts the memory that a message takes.
type meteredReader struct {
	r       io.Reader
	memory  *fairqueue.Semaphore
	network string
	size    int64
}

func (c *meteredReader) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	if !c.memory.TryAcquire(c.network, int64(n)) {
		return n, errTempFail
	}
	c.size += int64(n)
	return n, err
}

// door lets connections in. If there are too many, one of the network that has most makes room for the next, so nobody can close the mailbox by
// doing nothing.
type limitListener struct {
	net.Listener
	server *Server
}

func (l *limitListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	time.Sleep(l.server.limits.ioInterval)
	c := &limitedConn{Conn: conn, server: l.server, network: networkOf(conn.RemoteAddr()).String(), deadline: time.Now().Add(l.server.limits.connTimeout)}
	c.lastReceived.Store(time.Now().UnixNano())
	if evicted := l.server.addConn(c); evicted != nil {
		_ = evicted.Conn.Close() // its session ends with an error
	}
	return c, nil
}

// enter takes a connection in. It gives the one that must be closed for it; nil: none.
func (s *Server) addConn(c *limitedConn) (evicted *limitedConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if int64(len(s.conns)) >= s.limits.maxConns {
		evicted = fairqueue.ChooseVictim(maps.Keys(s.conns), func(c *limitedConn) (string, int64) { return c.network, c.lastReceived.Load() })
		delete(s.conns, evicted)
	}
	s.conns[c] = struct{}{}
	return evicted
}

// networkOf is the /24 of an address, or the /48 with IPv6. Somebody with a server has so many addresses.
func networkOf(client net.Addr) netip.Prefix {
	addrPort, _ := netip.ParseAddrPort(client.String())
	addr, bits := addrPort.Addr().Unmap().WithZone(""), 24
	if addr.Is6() {
		bits = 48
	}
	network, _ := addr.Prefix(bits)
	return network
}

// visit is a connection that ends after some time, whatever the other side does.
type limitedConn struct {
	net.Conn
	server       *Server
	network      string
	deadline     time.Time
	lastReceived atomic.Int64 // when it sent something, in Unix nanoseconds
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
	c.lastReceived.Store(time.Now().UnixNano())
	c.throttle()
	return n, err
}

// Write waits too: one piece may have hundreds of commands.
func (c *limitedConn) Write(reply []byte) (int, error) {
	c.throttle()
	return c.Conn.Write(reply)
}

// wait waits for the turn of a piece.
func (c *limitedConn) throttle() {
	if c.server.ioQueue.Acquire(context.Background(), fairqueue.Flow{Bucket: c.network}, false) == nil {
		time.AfterFunc(c.server.limits.ioInterval, c.server.ioQueue.Release)
	}
}

func (c *limitedConn) Close() error {
	c.server.mu.Lock()
	delete(c.server.conns, c)
	c.server.mu.Unlock()
	return c.Conn.Close()
}
