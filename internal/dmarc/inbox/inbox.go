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

	bounds bounds // of tests; the zero value means usualBounds
}

// bounds are what hostile senders must not get past.
type bounds struct {
	connections int64 // at once
	message     int64
	memory      int64         // of all messages together
	quiet       time.Duration // until a command, or a whole message, is there
	connection  time.Duration // from the beginning to the end

	every time.Duration // from one read, reply or new connection to the next, of all clients together
}

// usualBounds let a node take five million reports a day. The largest that are known have less than 1 MiB when packed.
var usualBounds = bounds{connections: 200, message: 3 << 20, memory: 48 << 20, quiet: time.Minute, connection: 5 * time.Minute, every: time.Millisecond}

// pieceSize is what is read at once, in bytes.
const pieceSize = 4 << 10

// Server takes mail.
type Server struct {
	Config
	smtp    *smtp.Server
	sockets []net.Listener
	serving sync.WaitGroup

	memory *fairqueue.Semaphore
	// pieces has one place, and networks take turns. So clients take little of the processors, however many they are and whatever they send.
	pieces *fairqueue.Queue

	mu   sync.Mutex // guards open
	open map[*visit]struct{}
}

// Listen opens the sockets, and takes mail until Close.
func Listen(c Config) (*Server, error) {
	if c.bounds == (bounds{}) {
		c.bounds = usualBounds
	}
	s := &Server{Config: c, memory: fairqueue.NewSemaphore(c.bounds.memory), pieces: fairqueue.New(1), open: map[*visit]struct{}{}}
	s.smtp = smtp.NewServer(smtp.BackendFunc(func(c *smtp.Conn) (smtp.Session, error) {
		return &session{server: s, network: networkOf(c.Conn().RemoteAddr()).String()}, nil
	}))
	s.smtp.Domain = "authd"
	s.smtp.MaxMessageBytes, s.smtp.MaxRecipients = c.bounds.message, 10
	s.smtp.MaxLineLength = 64 << 10 // some receivers write a report into one line
	s.smtp.ReadTimeout, s.smtp.WriteTimeout = c.bounds.quiet, c.bounds.quiet
	s.smtp.ErrorLog = log.New(io.Discard, "", 0) // strangers would fill the log
	if c.Certificate != nil {
		s.smtp.TLSConfig = &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.Certificate(), nil }}
	}
	for _, addr := range c.Listen {
		network := "tcp6"
		if addr.Addr().Is4() {
			network = "tcp4"
		}
		socket, err := net.Listen(network, addr.String())
		if err != nil {
			return nil, errors.Join(fmt.Errorf("listening for mail on %s: %w", addr, err), s.Close())
		}
		s.sockets = append(s.sockets, socket)
	}
	for _, socket := range s.sockets {
		s.serving.Go(func() { _ = s.smtp.Serve(&door{socket, s}) }) // it ends with Close
	}
	return s, nil
}

// Addresses are those on which the server listens.
func (s *Server) Addresses() (list []net.Addr) {
	for _, socket := range s.sockets {
		list = append(list, socket.Addr())
	}
	return list
}

// Close ends all connections. Their senders try again.
func (s *Server) Close() error {
	err := s.smtp.Close()
	for _, socket := range s.sockets {
		_ = socket.Close() // it may be closed already
	}
	s.serving.Wait()
	return err
}

// session is one connection.
type session struct {
	server  *Server
	network string
	begun   atomic.Bool // a message, of which the end has not come
}

// Mail begins a message. Whoever left the last one unfinished needs a new connection: go-smtp v0.26.0 would keep a goroutine forever after
// each "BDAT 1" that is followed by RSET.
func (s *session) Mail(string, *smtp.MailOptions) error {
	if s.begun.Load() {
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
	s.begun.Store(true)
	return nil
}

// errBusy is for senders that come back later.
var errBusy = &smtp.SMTPError{Code: 451, EnhancedCode: smtp.EnhancedCode{4, 3, 2}, Message: "Try again later"}

func (s *session) Data(from io.Reader) error {
	in := &counted{from: from, memory: s.server.memory, network: s.network}
	defer func() { in.memory.Release(s.network, in.size) }()
	message, err := io.ReadAll(in)
	if refusal := (*smtp.SMTPError)(nil); errors.As(err, &refusal) {
		return refusal
	} else if err != nil {
		return errBusy // such as a connection that was too slow
	}
	s.begun.Store(false)
	ctx, cancel := context.WithTimeout(context.Background(), s.server.bounds.quiet)
	defer cancel()
	if err := s.server.HandleMessage(ctx, s.network, message); errors.Is(err, ErrTryLater) {
		return errBusy
	}
	return nil
}

// counted counts the memory that a message takes.
type counted struct {
	from    io.Reader
	memory  *fairqueue.Semaphore
	network string
	size    int64
}

func (c *counted) Read(to []byte) (int, error) {
	n, err := c.from.Read(to)
	if !c.memory.TryAcquire(c.network, int64(n)) {
		return n, errBusy
	}
	c.size += int64(n)
	return n, err
}

// door lets connections in. If there are too many, one of the network that has most makes room for the next, so nobody can close the mailbox by
// doing nothing.
type door struct {
	net.Listener
	server *Server
}

func (d *door) Accept() (net.Conn, error) {
	conn, err := d.Listener.Accept()
	if err != nil {
		return nil, err
	}
	time.Sleep(d.server.bounds.every)
	v := &visit{Conn: conn, server: d.server, network: networkOf(conn.RemoteAddr()).String(), ends: time.Now().Add(d.server.bounds.connection)}
	v.lastReceived.Store(time.Now().UnixNano())
	if gone := d.server.enter(v); gone != nil {
		_ = gone.Conn.Close() // its session ends with an error
	}
	return v, nil
}

// enter takes a connection in. It gives the one that must be closed for it; nil: none.
func (s *Server) enter(v *visit) (gone *visit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if int64(len(s.open)) >= s.bounds.connections {
		gone = fairqueue.ChooseVictim(maps.Keys(s.open), func(v *visit) (string, int64) { return v.network, v.lastReceived.Load() })
		delete(s.open, gone)
	}
	s.open[v] = struct{}{}
	return gone
}

// networkOf is the /24 of an address, or the /48 with IPv6. Somebody with a server has so many addresses.
func networkOf(client net.Addr) netip.Prefix {
	from, _ := netip.ParseAddrPort(client.String())
	addr, bits := from.Addr().Unmap().WithZone(""), 24
	if addr.Is6() {
		bits = 48
	}
	network, _ := addr.Prefix(bits)
	return network
}

// visit is a connection that ends after some time, whatever the other side does.
type visit struct {
	net.Conn
	server       *Server
	network      string
	ends         time.Time
	lastReceived atomic.Int64 // when it sent something, in Unix nanoseconds
}

func (v *visit) soonest(t time.Time) time.Time {
	if t.IsZero() || t.After(v.ends) {
		return v.ends
	}
	return t
}

func (v *visit) SetReadDeadline(t time.Time) error  { return v.Conn.SetReadDeadline(v.soonest(t)) }
func (v *visit) SetWriteDeadline(t time.Time) error { return v.Conn.SetWriteDeadline(v.soonest(t)) }
func (v *visit) SetDeadline(t time.Time) error      { return v.Conn.SetDeadline(v.soonest(t)) }

func (v *visit) Read(to []byte) (int, error) {
	n, err := v.Conn.Read(to[:min(len(to), pieceSize)])
	v.lastReceived.Store(time.Now().UnixNano())
	v.wait()
	return n, err
}

// Write waits too: one piece may have hundreds of commands.
func (v *visit) Write(reply []byte) (int, error) {
	v.wait()
	return v.Conn.Write(reply)
}

// wait waits for the turn of a piece.
func (v *visit) wait() {
	if v.server.pieces.Acquire(context.Background(), fairqueue.Flow{Bucket: v.network}, false) == nil {
		time.AfterFunc(v.server.bounds.every, v.server.pieces.Release)
	}
}

func (v *visit) Close() error {
	v.server.mu.Lock()
	delete(v.server.open, v)
	v.server.mu.Unlock()
	return v.Conn.Close()
}
