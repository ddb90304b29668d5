package peer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// The protocols of the node link, told apart by ALPN (RFC 7301).
const (
	protocolRaft = "authd-raft/1"
	protocolCall = "authd-node/1"
	// protocolJoin is without a certificate of the client.
	protocolJoin = "authd-join/1"
)

const (
	// listenPause is how long the link waits before it tries again to bind its address.
	listenPause = time.Second
	// handshakeTime is how long a connection may take to say who it is.
	handshakeTime = 3 * time.Second
	// maxStrangers bounds connections that have not yet said who they are. The oldest
	// makes room for another: a member says it in some milliseconds, and is kept away
	// only by somebody who opens this many connections in that time.
	maxStrangers = 64
	// maxPerPeer bounds the connections of one peer: Raft keeps three, and opens
	// more for votes and snapshots; calls use one.
	maxPerPeer = 24
)

// Config is what New needs. Every field is required unless it says otherwise.
type Config struct {
	// TLS authenticates both ends: the first name of its certificate is the node's ID, and
	// its pools hold the cluster's own CA.
	TLS *tls.Config
	// Roots are the CAs trusted now; nil: those of TLS.
	RootCAs func() *x509.CertPool
	// Over is what the link runs over; nil: TCP.
	Network Network
	// Logger takes what an operator must know.
	Logger *slog.Logger

	// Hello is what this node tells a peer of itself, before anything else.
	LocalHello func(peer string) Hello
	// Admits says why a peer may not connect that has shown its certificate and said hello;
	// nil: it may.
	Authorize func(peer string, theirs Hello) error
	// Meets is told of every node that takes part in Raft.
	OnRaftPeer func(peer string)
	// MemberAt is the node that is reached at an address; empty: not known.
	MemberAt func(address string) string
	// Refused is told of a connection or a message that was turned away, with attributes for
	// the log. peer is a node, or the host of one that did not say who it is.
	OnReject func(what, peer string, about ...any)

	// Answer answers the calls of peers.
	Handler Handler
	// Code and Error carry an error to the node that called: 0 is for nil alone.
	EncodeError func(err error) uint8
	DecodeError func(code uint8, text string) error

	// Join answers a node that has no certificate yet; nil: none can join here. Authority is
	// the certificate of the CA that issues, which such a node knows by its fingerprint.
	HandleJoin func(ctx context.Context, from string, ask []byte) (reply any)
	CACert     func() ([]byte, error)
}

// Link is one TLS listener for Raft and for calls between nodes, and the dialer to the
// others. Both ends show certificates of the cluster's CA. Safe for concurrent use.
type Transport struct {
	c   Config
	tls *tls.Config
	// broken counts connections that turned out to have ended when they were used.
	broken atomic.Uint64

	patience  time.Duration // handshakeTime; tests set it shorter
	listener  net.Listener  // nil: the address cannot be bound yet; Accept sets it, with mu held
	bind      string
	problem   atomic.Pointer[string] // why there is no listener
	advertise net.Addr
	ctx       context.Context
	cancel    context.CancelFunc
	wg        sync.WaitGroup
	raft      chan *trackedConn
	raftCtx   context.Context // until Raft's part of the link ends
	endRaft   context.CancelFunc
	joins     chan struct{}

	// mu guards what follows.
	mu        sync.Mutex
	open      map[net.Conn]peerConn
	strangers []net.Conn         // oldest first
	callers   map[string]*caller // by ID and address; nil: closed

	places places
}

type peerConn struct {
	peer     string
	protocol string
	incoming bool
}

// New checks the TLS configuration. The link does not listen yet.
func New(c Config) (*Transport, error) {
	if c.TLS.RootCAs == nil {
		return nil, errors.New("TLS: RootCAs is not set; it must hold the cluster's own CA")
	}
	if len(c.TLS.Certificates) == 0 && (c.TLS.GetCertificate == nil || c.TLS.GetClientCertificate == nil) {
		return nil, errors.New("TLS: no certificate of this node")
	}
	if c.Network == nil {
		c.Network = tcp{}
	}
	t := c.TLS.Clone()
	t.MinVersion = tls.VersionTLS13
	t.ClientAuth = tls.RequireAndVerifyClientCert
	if t.ClientCAs == nil {
		t.ClientCAs = t.RootCAs
	}
	t.InsecureSkipVerify = false
	// The name is checked at every connection; a resumed one would skip the chain.
	t.SessionTicketsDisabled = true
	t.ClientSessionCache = nil
	ctx, cancel := context.WithCancel(context.Background())
	raftCtx, endRaft := context.WithCancel(ctx)
	return &Transport{
		c: c, tls: t, ctx: ctx, cancel: cancel, raftCtx: raftCtx, endRaft: endRaft, patience: handshakeTime,
		raft:    make(chan *trackedConn),
		joins:   make(chan struct{}, maxJoins),
		open:    make(map[net.Conn]peerConn),
		callers: make(map[string]*caller),
		places:  places{given: make(map[string]string), reached: make(map[string]string)},
	}, nil
}

// Listen binds the address that the node listens on. advertise is what peers dial; empty: the
// same. Accept starts taking connections. If late is set and the address cannot be bound now, that is no error:
// Accept tries again until it can.
func (l *Transport) Listen(bind, advertise string, late bool) error {
	listener, err := l.c.Network.Listen(l.ctx, bind)
	if err != nil {
		err = fmt.Errorf("listening for nodes: %w", err)
	}
	if err != nil && !late {
		return err
	}
	l.listener, l.bind = listener, bind
	l.deaf(err)
	switch {
	case advertise != "":
		l.advertise = address(advertise)
	case err != nil:
		l.advertise = address(bind)
	default:
		l.advertise = listener.Addr()
	}
	return nil
}

// deaf notes why the link does not listen; nil: it does.
func (l *Transport) deaf(why error) {
	if why == nil {
		l.problem.Store(nil)
		return
	}
	text := why.Error()
	if l.problem.Swap(&text) == nil {
		l.c.Logger.Error("other nodes cannot connect to this node, trying again", "error", why)
	}
}

// Problem says why other nodes cannot connect to this node; empty: it listens.
func (l *Transport) ListenProblem() string {
	if why := l.problem.Load(); why != nil {
		return *why
	}
	return ""
}

// listenLate tries to bind the address until it can, or the link closes: false.
func (l *Transport) listenLate() bool {
	for l.listener == nil {
		select {
		case <-time.After(listenPause):
		case <-l.ctx.Done():
			return false
		}
		listener, err := l.c.Network.Listen(l.ctx, l.bind)
		if err != nil {
			l.deaf(fmt.Errorf("listening for nodes: %w", err))
			continue
		}
		l.mu.Lock()
		l.listener = listener // from here on, Close closes it
		l.mu.Unlock()
		if l.ctx.Err() != nil {
			listener.Close()
			return false
		}
		l.deaf(nil)
	}
	return true
}

// Accept takes connections from now on.
func (l *Transport) Start() {
	l.wg.Add(1)
	go func() {
		defer l.wg.Done()
		if !l.listenLate() {
			return
		}
		for {
			c, err := l.listener.Accept()
			if l.ctx.Err() != nil {
				return
			}
			if err != nil {
				l.c.Logger.Warn("accepting node connection", "error", err)
				select {
				case <-time.After(100 * time.Millisecond): // out of descriptors, most likely
				case <-l.ctx.Done():
				}
				continue
			}
			l.meet(c)
			l.wg.Add(1)
			go l.welcome(c)
		}
	}()
}

// meet counts a stranger in, for whom the oldest may have to go.
func (l *Transport) meet(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.strangers = append(l.strangers, c)
	if len(l.strangers) > maxStrangers {
		l.strangers[0].Close()
		l.strangers = slices.Delete(l.strangers, 0, 1)
	}
}

// met counts out who is none any more.
func (l *Transport) met(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.strangers = slices.DeleteFunc(l.strangers, func(s net.Conn) bool { return s == c })
}

// welcome finds out who connects, and what for.
func (l *Transport) welcome(c net.Conn) {
	defer l.wg.Done()
	server := tls.Server(c, l.serverConfig())
	peer, err := l.handshake(server, false)
	if err == nil && server.ConnectionState().NegotiatedProtocol == protocolJoin {
		l.welcomeJoin(server, func() { l.met(c) })
		return
	}
	l.met(c)
	if err != nil {
		l.c.OnReject("node connection refused", hostOf(c), "from", c.RemoteAddr().String(), "error", err)
		c.Close()
		return
	}
	protocol := server.ConnectionState().NegotiatedProtocol
	if err := l.track(server, peerConn{peer, protocol, true}); err != nil {
		l.c.OnReject("node connection refused", peer, "from", c.RemoteAddr().String(), "peer", peer, "error", err)
		c.Close()
		return
	}
	if protocol == protocolCall {
		defer l.forget(server)
		l.serveCalls(peer, server)
		return
	}
	l.c.OnRaftPeer(peer)
	select {
	case l.raft <- &trackedConn{Conn: server, link: l, peer: peer}:
	case <-l.ctx.Done():
		l.forget(server)
	}
}

// hostOf is the other end without its port, which is another each time.
func hostOf(c net.Conn) string {
	host, _, err := net.SplitHostPort(c.RemoteAddr().String())
	if err != nil {
		return c.RemoteAddr().String()
	}
	return host
}

// config is the TLS configuration with the CAs trusted now.
func (l *Transport) config() *tls.Config {
	t := l.tls.Clone()
	if l.c.RootCAs != nil {
		t.RootCAs = l.c.RootCAs()
		t.ClientCAs = t.RootCAs
	}
	return t
}

func (l *Transport) serverConfig() *tls.Config {
	t := l.config()
	t.NextProtos = []string{protocolRaft, protocolCall}
	t.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if len(hello.SupportedProtos) != 1 || hello.SupportedProtos[0] != protocolJoin || l.c.HandleJoin == nil {
			return nil, nil
		}
		return l.joinConfig(t, hello)
	}
	return t
}

// handshake says whose certificate the other end has shown.
func (l *Transport) handshake(c *tls.Conn, client bool) (peer string, err error) {
	ctx, cancel := context.WithTimeout(l.ctx, l.patience)
	defer cancel()
	if err := c.HandshakeContext(ctx); err != nil {
		return "", err
	}
	state := c.ConnectionState()
	if state.NegotiatedProtocol == protocolJoin && len(state.PeerCertificates) == 0 {
		return "", nil // nobody yet
	}
	if p := state.NegotiatedProtocol; p != protocolRaft && p != protocolCall {
		return "", fmt.Errorf("protocol %q is not one of the node link", p)
	}
	peer = NodeName(state.PeerCertificates[0])
	if peer == "" {
		return "", errors.New("certificate has no name")
	}
	theirs, err := l.hello(ctx, c, peer, client)
	if err != nil {
		return "", err
	}
	if err := l.c.Authorize(peer, theirs); err != nil {
		return "", err
	}
	if theirs.Address != "" {
		l.SetPeerAddress(peer, theirs.Address)
	}
	return peer, nil
}

// NodeName is the node that a certificate is for: its first DNS name.
func NodeName(c *x509.Certificate) string {
	if len(c.DNSNames) == 0 {
		return ""
	}
	return c.DNSNames[0]
}

// dial connects to a node at one address. An empty id is any member.
func (l *Transport) dial(ctx context.Context, id, target, protocol string) (*trackedConn, error) {
	t := l.config()
	t.NextProtos = []string{protocol}
	t.ServerName = id
	if id == "" {
		t.InsecureSkipVerify = true // the name alone: the chain is checked here
		t.VerifyConnection = func(s tls.ConnectionState) error { return verifyChain(s, t.RootCAs) }
	}
	c, err := l.c.Network.Dial(ctx, target)
	if err != nil {
		return nil, err
	}
	client := tls.Client(c, t)
	peer, err := l.handshake(client, true)
	if err == nil && id != "" && peer != id {
		err = fmt.Errorf("the certificate is node %q's", peer)
	}
	if err == nil {
		err = l.track(client, peerConn{peer, protocol, false})
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("connecting to node %q at %s: %w", id, target, err)
	}
	l.reachedAt(peer, target)
	if protocol == protocolRaft {
		l.c.OnRaftPeer(peer)
	}
	return &trackedConn{Conn: client, link: l, peer: peer}, nil
}

func verifyChain(s tls.ConnectionState, roots *x509.CertPool) error {
	between := x509.NewCertPool()
	for _, c := range s.PeerCertificates[1:] {
		between.AddCert(c)
	}
	_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: between})
	return err
}

// closeRaft ends Raft's part of the link, for good.
func (l *Transport) closeRaft() {
	l.endRaft()
	l.end(func(p peerConn) bool { return p.protocol == protocolRaft })
}

// Disconnect ends all connections of a peer that is no member any more.
func (l *Transport) Disconnect(peer string) {
	l.end(func(p peerConn) bool { return p.peer == peer })
}

// end closes those connections that are now open.
func (l *Transport) end(those func(peerConn) bool) {
	var gone []net.Conn
	l.mu.Lock()
	for c, p := range l.open {
		if those(p) {
			gone = append(gone, c)
		}
	}
	l.mu.Unlock()
	for _, c := range gone {
		l.forget(c)
	}
}

// Close ends everything and waits for it.
func (l *Transport) Close() error {
	l.closeCallers()
	l.cancel()
	var err error
	l.mu.Lock()
	listener := l.listener
	l.mu.Unlock()
	if listener != nil {
		err = listener.Close()
	}
	l.end(func(peerConn) bool { return true })
	l.wg.Wait()
	return err
}
