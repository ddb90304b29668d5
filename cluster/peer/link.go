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
	listenRetryInterval = time.Second
	// handshakeTime is how long a connection may take to say who it is.
	defaultHandshakeTimeout = 3 * time.Second
	// maxStrangers bounds connections that have not yet said who they are. The oldest
	// makes room for another: a member says it in some milliseconds, and is kept away
	// only by somebody who opens this many connections in that time.
	maxPendingConns = 64
	// maxPerPeer bounds the connections of one peer: Raft keeps three, and opens
	// more for votes and snapshots; calls use one.
	maxConnsPerPeer = 24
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
	Authorize func(peer string, remote Hello) error
	// Meets is told of every node that takes part in Raft.
	OnRaftPeer func(peer string)
	// MemberAt is the node that is reached at an address; empty: not known.
	MemberAt func(address string) string
	// Refused is told of a connection or a message that was turned away, with attributes for
	// the log. peer is a node, or the host of one that did not say who it is.
	OnReject func(msg, peer string, attrs ...any)

	// Answer answers the calls of peers.
	Handler Handler
	// Code and Error carry an error to the node that called: 0 is for nil alone.
	EncodeError func(err error) uint8
	DecodeError func(code uint8, text string) error

	// Join answers a node that has no certificate yet; nil: none can join here. Authority is
	// the certificate of the CA that issues, which such a node knows by its fingerprint.
	HandleJoin func(ctx context.Context, from string, req []byte) (reply any)
	CACert     func() ([]byte, error)
}

// Link is one TLS listener for Raft and for calls between nodes, and the dialer to the
// others. Both ends show certificates of the cluster's CA. Safe for concurrent use.
type Transport struct {
	cfg     Config
	baseTLS *tls.Config
	// broken counts connections that turned out to have ended when they were used.
	connErrors atomic.Uint64

	handshakeTimeout time.Duration // handshakeTime; tests set it shorter
	listener         net.Listener  // nil: the address cannot be bound yet; Accept sets it, with mu held
	bindAddr         string
	listenErr        atomic.Pointer[string] // why there is no listener
	advertise        net.Addr
	ctx              context.Context
	cancel           context.CancelFunc
	wg               sync.WaitGroup
	raftConns        chan *trackedConn
	raftCtx          context.Context // until Raft's part of the link ends
	cancelRaft       context.CancelFunc
	joinSem          chan struct{}

	// mu guards what follows.
	mu      sync.Mutex
	conns   map[net.Conn]connInfo
	pending []net.Conn             // oldest first
	clients map[string]*callClient // by ID and address; nil: closed

	addrs addressBook
}

type connInfo struct {
	peer     string
	protocol string
	inbound  bool
}

// New checks the TLS configuration. The link does not listen yet.
func New(cfg Config) (*Transport, error) {
	if cfg.TLS.RootCAs == nil {
		return nil, errors.New("TLS: RootCAs is not set; it must hold the cluster's own CA")
	}
	if len(cfg.TLS.Certificates) == 0 && (cfg.TLS.GetCertificate == nil || cfg.TLS.GetClientCertificate == nil) {
		return nil, errors.New("TLS: no certificate of this node")
	}
	if cfg.Network == nil {
		cfg.Network = tcpNetwork{}
	}
	tc := cfg.TLS.Clone()
	tc.MinVersion = tls.VersionTLS13
	tc.ClientAuth = tls.RequireAndVerifyClientCert
	if tc.ClientCAs == nil {
		tc.ClientCAs = tc.RootCAs
	}
	tc.InsecureSkipVerify = false
	// The name is checked at every connection; a resumed one would skip the chain.
	tc.SessionTicketsDisabled = true
	tc.ClientSessionCache = nil
	ctx, cancel := context.WithCancel(context.Background())
	raftCtx, cancelRaft := context.WithCancel(ctx)
	return &Transport{
		cfg: cfg, baseTLS: tc, ctx: ctx, cancel: cancel, raftCtx: raftCtx, cancelRaft: cancelRaft, handshakeTimeout: defaultHandshakeTimeout,
		raftConns: make(chan *trackedConn),
		joinSem:   make(chan struct{}, maxConcurrentJoins),
		conns:     make(map[net.Conn]connInfo),
		clients:   make(map[string]*callClient),
		addrs:     addressBook{advertised: make(map[string]string), lastDialed: make(map[string]string)},
	}, nil
}

// Listen binds the address that the node listens on. advertise is what peers dial; empty: the
// same. Accept starts taking connections. If late is set and the address cannot be bound now, that is no error:
// Accept tries again until it can.
func (t *Transport) Listen(bind, advertise string, retry bool) error {
	listener, err := t.cfg.Network.Listen(t.ctx, bind)
	if err != nil {
		err = fmt.Errorf("listening for nodes: %w", err)
	}
	if err != nil && !retry {
		return err
	}
	t.listener, t.bindAddr = listener, bind
	t.setListenError(err)
	switch {
	case advertise != "":
		t.advertise = tcpAddr(advertise)
	case err != nil:
		t.advertise = tcpAddr(bind)
	default:
		t.advertise = listener.Addr()
	}
	return nil
}

// deaf notes why the link does not listen; nil: it does.
func (t *Transport) setListenError(err error) {
	if err == nil {
		t.listenErr.Store(nil)
		return
	}
	text := err.Error()
	if t.listenErr.Swap(&text) == nil {
		t.cfg.Logger.Error("other nodes cannot connect to this node, trying again", "error", err)
	}
}

// Problem says why other nodes cannot connect to this node; empty: it listens.
func (t *Transport) ListenProblem() string {
	if text := t.listenErr.Load(); text != nil {
		return *text
	}
	return ""
}

// listenLate tries to bind the address until it can, or the link closes: false.
func (t *Transport) retryListen() bool {
	for t.listener == nil {
		select {
		case <-time.After(listenRetryInterval):
		case <-t.ctx.Done():
			return false
		}
		listener, err := t.cfg.Network.Listen(t.ctx, t.bindAddr)
		if err != nil {
			t.setListenError(fmt.Errorf("listening for nodes: %w", err))
			continue
		}
		t.mu.Lock()
		t.listener = listener // from here on, Close closes it
		t.mu.Unlock()
		if t.ctx.Err() != nil {
			listener.Close()
			return false
		}
		t.setListenError(nil)
	}
	return true
}

// Accept takes connections from now on.
func (t *Transport) Start() {
	t.wg.Add(1)
	go func() {
		defer t.wg.Done()
		if !t.retryListen() {
			return
		}
		for {
			c, err := t.listener.Accept()
			if t.ctx.Err() != nil {
				return
			}
			if err != nil {
				t.cfg.Logger.Warn("accepting node connection", "error", err)
				select {
				case <-time.After(100 * time.Millisecond): // out of descriptors, most likely
				case <-t.ctx.Done():
				}
				continue
			}
			t.addPending(c)
			t.wg.Add(1)
			go t.serveConn(c)
		}
	}()
}

// meet counts a stranger in, for whom the oldest may have to go.
func (t *Transport) addPending(c net.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pending = append(t.pending, c)
	if len(t.pending) > maxPendingConns {
		t.pending[0].Close()
		t.pending = slices.Delete(t.pending, 0, 1)
	}
}

// met counts out who is none any more.
func (t *Transport) removePending(c net.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pending = slices.DeleteFunc(t.pending, func(p net.Conn) bool { return p == c })
}

// welcome finds out who connects, and what for.
func (t *Transport) serveConn(c net.Conn) {
	defer t.wg.Done()
	server := tls.Server(c, t.serverTLSConfig())
	peer, err := t.handshake(server, false)
	if err == nil && server.ConnectionState().NegotiatedProtocol == protocolJoin {
		t.serveJoin(server, func() { t.removePending(c) })
		return
	}
	t.removePending(c)
	if err != nil {
		t.cfg.OnReject("node connection refused", remoteHost(c), "from", c.RemoteAddr().String(), "error", err)
		c.Close()
		return
	}
	protocol := server.ConnectionState().NegotiatedProtocol
	if err := t.track(server, connInfo{peer, protocol, true}); err != nil {
		t.cfg.OnReject("node connection refused", peer, "from", c.RemoteAddr().String(), "peer", peer, "error", err)
		c.Close()
		return
	}
	if protocol == protocolCall {
		defer t.closeConn(server)
		t.serveCalls(peer, server)
		return
	}
	t.cfg.OnRaftPeer(peer)
	select {
	case t.raftConns <- &trackedConn{Conn: server, transport: t, peer: peer}:
	case <-t.ctx.Done():
		t.closeConn(server)
	}
}

// hostOf is the other end without its port, which is another each time.
func remoteHost(c net.Conn) string {
	host, _, err := net.SplitHostPort(c.RemoteAddr().String())
	if err != nil {
		return c.RemoteAddr().String()
	}
	return host
}

// config is the TLS configuration with the CAs trusted now.
func (t *Transport) tlsConfig() *tls.Config {
	tc := t.baseTLS.Clone()
	if t.cfg.RootCAs != nil {
		tc.RootCAs = t.cfg.RootCAs()
		tc.ClientCAs = tc.RootCAs
	}
	return tc
}

func (t *Transport) serverTLSConfig() *tls.Config {
	tc := t.tlsConfig()
	tc.NextProtos = []string{protocolRaft, protocolCall}
	tc.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if len(hello.SupportedProtos) != 1 || hello.SupportedProtos[0] != protocolJoin || t.cfg.HandleJoin == nil {
			return nil, nil
		}
		return t.joinTLSConfig(tc, hello)
	}
	return tc
}

// handshake says whose certificate the other end has shown.
func (t *Transport) handshake(c *tls.Conn, isClient bool) (peer string, err error) {
	ctx, cancel := context.WithTimeout(t.ctx, t.handshakeTimeout)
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
	remote, err := t.exchangeHello(ctx, c, peer, isClient)
	if err != nil {
		return "", err
	}
	if err := t.cfg.Authorize(peer, remote); err != nil {
		return "", err
	}
	if remote.Address != "" {
		t.SetPeerAddress(peer, remote.Address)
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
func (t *Transport) dial(ctx context.Context, id, target, protocol string) (*trackedConn, error) {
	tc := t.tlsConfig()
	tc.NextProtos = []string{protocol}
	tc.ServerName = id
	if id == "" {
		tc.InsecureSkipVerify = true // the name alone: the chain is checked here
		tc.VerifyConnection = func(s tls.ConnectionState) error { return verifyChain(s, tc.RootCAs) }
	}
	c, err := t.cfg.Network.Dial(ctx, target)
	if err != nil {
		return nil, err
	}
	client := tls.Client(c, tc)
	peer, err := t.handshake(client, true)
	if err == nil && id != "" && peer != id {
		err = fmt.Errorf("the certificate is node %q's", peer)
	}
	if err == nil {
		err = t.track(client, connInfo{peer, protocol, false})
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("connecting to node %q at %s: %w", id, target, err)
	}
	t.setLastDialed(peer, target)
	if protocol == protocolRaft {
		t.cfg.OnRaftPeer(peer)
	}
	return &trackedConn{Conn: client, transport: t, peer: peer}, nil
}

func verifyChain(s tls.ConnectionState, roots *x509.CertPool) error {
	intermediates := x509.NewCertPool()
	for _, c := range s.PeerCertificates[1:] {
		intermediates.AddCert(c)
	}
	_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates})
	return err
}

// closeRaft ends Raft's part of the link, for good.
func (t *Transport) closeRaft() {
	t.cancelRaft()
	t.closeConns(func(p connInfo) bool { return p.protocol == protocolRaft })
}

// Disconnect ends all connections of a peer that is no member any more.
func (t *Transport) Disconnect(peer string) {
	t.closeConns(func(p connInfo) bool { return p.peer == peer })
}

// end closes those connections that are now open.
func (t *Transport) closeConns(match func(connInfo) bool) {
	var matched []net.Conn
	t.mu.Lock()
	for c, p := range t.conns {
		if match(p) {
			matched = append(matched, c)
		}
	}
	t.mu.Unlock()
	for _, c := range matched {
		t.closeConn(c)
	}
}

// Close ends everything and waits for it.
func (t *Transport) Close() error {
	t.closeClients()
	t.cancel()
	var err error
	t.mu.Lock()
	listener := t.listener
	t.mu.Unlock()
	if listener != nil {
		err = listener.Close()
	}
	t.closeConns(func(connInfo) bool { return true })
	t.wg.Wait()
	return err
}
