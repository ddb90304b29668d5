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

// The protocols between nodes, negotiated with ALPN (RFC 7301).
//
// A cluster that is restored from a backup has the same CA as the old one, and may have the same
// addresses, so nodes of the two may connect. An old node that learns of a storage version that it
// cannot read stops serving DNS. If the two releases have different version numbers in these names,
// the TLS handshake fails before the old node can learn that.
const (
	protocolRaft = "authd-raft/2"
	protocolCall = "authd-node/2"
	// protocolJoin requires no client certificate.
	protocolJoin = "authd-join/2"
)

const (
	// listenRetryInterval is the delay between attempts to bind the listener.
	listenRetryInterval = time.Second
	// defaultHandshakeTimeout limits the TLS handshake and Hello exchange together.
	defaultHandshakeTimeout = 3 * time.Second
	// maxUnauthenticatedConns limits inbound connections that are not yet authenticated. At the
	// limit, the oldest is evicted. A member authenticates within milliseconds, so an attacker
	// would have to open this many connections in that time to lock it out.
	maxUnauthenticatedConns = 64
	// maxConnsPerPeer limits the connections to and from one peer. Raft pools three and opens more
	// for votes and snapshots; calls use one.
	maxConnsPerPeer = 24
)

// Config configures a [Transport]. All fields are required unless noted otherwise.
type Config struct {
	// TLS authenticates both ends. The first DNS name in its certificate is the node's ID, and its
	// pools must hold the cluster CA.
	TLS *tls.Config
	// RootCAs returns the currently trusted CAs. If it is nil, the pools in TLS are used.
	RootCAs func() *x509.CertPool
	// ClusterTime is a second clock, besides the one in TLS. A peer's certificate must be valid by
	// one of them, so that a wrong clock does not split the cluster. It may be nil.
	ClusterTime func() time.Time
	// Network is the underlying network. If it is nil, TCP is used.
	Network Network
	// Logger receives messages for the operator.
	Logger *slog.Logger

	// LocalHello returns the Hello to send to peer. If the peer has dialed, remote is its Hello.
	// Otherwise remote is zero.
	LocalHello func(peer string, remote Hello) Hello
	// Authorize is called after peer has presented its certificate and its Hello. A non-nil error
	// rejects the connection.
	Authorize func(peer string, remote Hello) error
	// OnRaftConnection is called for every Raft connection, inbound or outbound.
	OnRaftConnection func(peer string)
	// OnReject is called with a log message and attributes when a connection or Raft message is
	// rejected. The peer argument is a node ID, or the remote host if the ID is unknown.
	OnReject func(msg, peer string, attrs ...any)

	// Handler serves calls from peers.
	Handler Handler
	// EncodeError maps a handler's error to a nonzero code, and DecodeError reconstructs the error
	// on the calling node. Code 0 is reserved for success.
	EncodeError func(err error) uint8
	DecodeError func(code uint8, text string) error

	// HandleJoin serves a request from a node that has no certificate yet. If it is nil, this node
	// accepts no joins. CACert returns the DER certificate of the issuing CA, which a joining node
	// recognizes by its fingerprint.
	HandleJoin func(ctx context.Context, from string, req []byte) (reply any)
	CACert     func() ([]byte, error)
}

// A Transport accepts Raft connections and calls on a single TLS listener, and dials other nodes.
// Both ends present certificates issued by the cluster CA. A Transport is safe for concurrent use.
type Transport struct {
	cfg     Config
	baseTLS *tls.Config
	// connErrors counts failed reads and writes; see [Transport.ConnErrors].
	connErrors atomic.Uint64

	handshakeTimeout time.Duration // defaultHandshakeTimeout, except in tests
	listener         net.Listener  // nil until bound; retryListen sets it with mu held
	bindAddr         string
	listenErr        atomic.Pointer[error]  // why listener is nil
	advertise        atomic.Pointer[string] // nil until Listen, which outbound calls may precede
	ctx              context.Context
	cancel           context.CancelFunc
	wg               sync.WaitGroup
	raftConns        chan *trackedConn
	raftCtx          context.Context // canceled by closeRaft and Close
	cancelRaft       context.CancelFunc
	joinSem          chan struct{}

	// mu guards conns, unauthenticatedConns and callClients.
	mu                   sync.Mutex
	conns                map[net.Conn]connInfo
	unauthenticatedConns []net.Conn             // not yet authenticated, oldest first
	callClients          map[string]*callClient // by ID and address; nil after Close

	addrs addressBook
}

// connInfo describes an authenticated connection.
type connInfo struct {
	peer      string
	protocol  string
	inbound   bool
	processID uint64 // from the peer's Hello
}

// New validates the TLS configuration and returns a Transport that is not yet listening.
func New(cfg Config) (*Transport, error) {
	if cfg.TLS.RootCAs == nil {
		return nil, errors.New("TLS: RootCAs is not set; it must hold the cluster's own CA")
	}
	if len(cfg.TLS.Certificates) == 0 && (cfg.TLS.GetCertificate == nil || cfg.TLS.GetClientCertificate == nil) {
		return nil, errors.New("TLS: node certificate is not set")
	}
	if cfg.Network == nil {
		cfg.Network = tcpNetwork{}
	}
	tc := cfg.TLS.Clone()
	tc.MinVersion = tls.VersionTLS13
	tc.ClientAuth = tls.RequireAnyClientCert // see verifyPeer
	if tc.ClientCAs == nil {
		tc.ClientCAs = tc.RootCAs
	}
	tc.InsecureSkipVerify = false
	// Disable session resumption, which would skip verifying the certificate chain. The peer's
	// identity must be checked on every connection.
	tc.SessionTicketsDisabled = true
	tc.ClientSessionCache = nil
	ctx, cancel := context.WithCancel(context.Background())
	raftCtx, cancelRaft := context.WithCancel(ctx)
	return &Transport{
		cfg:              cfg,
		baseTLS:          tc,
		ctx:              ctx,
		cancel:           cancel,
		raftCtx:          raftCtx,
		cancelRaft:       cancelRaft,
		handshakeTimeout: defaultHandshakeTimeout,
		raftConns:        make(chan *trackedConn),
		joinSem:          make(chan struct{}, maxConcurrentJoins),
		conns:            make(map[net.Conn]connInfo),
		callClients:      make(map[string]*callClient),
		addrs: addressBook{
			advertisedByPeer: make(map[string]string),
			lastDialedByPeer: make(map[string]string),
		},
	}, nil
}

// Listen binds the listener to bind; call [Transport.Start] to accept connections. Peers dial
// advertise, or the bound address if advertise is empty. If retry is true, a failure to bind is not
// an error, and Start keeps trying until it succeeds.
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
	if advertise == "" {
		advertise = bind
		if err == nil {
			advertise = listener.Addr().String()
		}
	}
	t.advertise.Store(&advertise)
	return nil
}

// setListenError records why the transport is not listening, and logs the first of consecutive
// failures. A nil err clears the problem.
func (t *Transport) setListenError(err error) {
	if err == nil {
		t.listenErr.Store(nil)
		return
	}
	if t.listenErr.Swap(&err) == nil {
		t.cfg.Logger.Error("other nodes cannot connect to this node, trying again", "error", err)
	}
}

// ListenErr returns the reason why other nodes cannot connect to this node, or nil if it is
// listening.
func (t *Transport) ListenErr() error {
	if err := t.listenErr.Load(); err != nil {
		return *err
	}
	return nil
}

// retryListen tries to bind the listener until it succeeds. It returns false if the transport is
// closed first.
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
		t.listener = listener // Close is now responsible for closing it
		t.mu.Unlock()
		if t.ctx.Err() != nil {
			listener.Close()
			return false
		}
		t.setListenError(nil)
	}
	return true
}

// Start starts accepting connections in the background.
func (t *Transport) Start() {
	t.wg.Go(func() {
		if !t.retryListen() {
			return
		}
		for {
			c, err := t.listener.Accept()
			if t.ctx.Err() != nil {
				if err == nil {
					c.Close()
				}
				return
			}
			if err != nil {
				t.cfg.Logger.Warn("accepting node connection", "error", err)
				select {
				case <-time.After(100 * time.Millisecond): // most likely out of file descriptors
				case <-t.ctx.Done():
				}
				continue
			}
			t.addUnauthenticated(c)
			t.wg.Add(1)
			go t.serveConn(c)
		}
	})
}

// addUnauthenticated tracks a connection that is not yet authenticated, and evicts the oldest one
// if there are too many.
func (t *Transport) addUnauthenticated(c net.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unauthenticatedConns = append(t.unauthenticatedConns, c)
	if len(t.unauthenticatedConns) > maxUnauthenticatedConns {
		t.unauthenticatedConns[0].Close()
		t.unauthenticatedConns = slices.Delete(t.unauthenticatedConns, 0, 1)
	}
}

func (t *Transport) removeUnauthenticated(c net.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unauthenticatedConns = slices.DeleteFunc(t.unauthenticatedConns, func(p net.Conn) bool { return p == c })
}

// serveConn authenticates an inbound connection and dispatches it by protocol.
func (t *Transport) serveConn(c net.Conn) {
	defer t.wg.Done()
	server := tls.Server(c, t.serverTLSConfig())
	peer, processID, err := t.handshake(server, false)
	if err == nil && server.ConnectionState().NegotiatedProtocol == protocolJoin {
		t.serveJoin(server, func() { t.removeUnauthenticated(c) })
		return
	}
	t.removeUnauthenticated(c)
	if err != nil {
		t.cfg.OnReject("node connection refused", remoteHost(c), "from", c.RemoteAddr().String(), "error", err)
		c.Close()
		return
	}
	protocol := server.ConnectionState().NegotiatedProtocol
	if err := t.track(server, connInfo{peer, protocol, true, processID}); err != nil {
		t.cfg.OnReject("node connection refused", peer, "from", c.RemoteAddr().String(), "peer", peer, "error", err)
		c.Close()
		return
	}
	if protocol == protocolCall {
		defer t.closeConn(server)
		t.serveCalls(peer, server)
		return
	}
	t.cfg.OnRaftConnection(peer)
	select {
	case t.raftConns <- &trackedConn{Conn: server, transport: t, peer: peer}:
	case <-t.ctx.Done():
		t.closeConn(server)
	}
}

// remoteHost returns the remote address of c without the port, which differs per connection.
func remoteHost(c net.Conn) string {
	host, _, err := net.SplitHostPort(c.RemoteAddr().String())
	if err != nil {
		return c.RemoteAddr().String()
	}
	return host
}

// tlsConfig returns a copy of the TLS configuration with the currently trusted CAs.
func (t *Transport) tlsConfig() *tls.Config {
	tc := t.baseTLS.Clone()
	if t.cfg.RootCAs != nil {
		tc.RootCAs = t.cfg.RootCAs()
		tc.ClientCAs = tc.RootCAs
	}
	return tc
}

func (t *Transport) clientTLSConfig(id, protocol string) *tls.Config {
	tc := t.tlsConfig()
	tc.NextProtos = []string{protocol}
	tc.ServerName = id
	tc.InsecureSkipVerify = true // see verifyPeer
	tc.VerifyConnection = t.verifyPeer(tc.RootCAs, x509.ExtKeyUsageServerAuth, id)
	return tc
}

func (t *Transport) serverTLSConfig() *tls.Config {
	tc := t.tlsConfig()
	tc.NextProtos = []string{protocolRaft, protocolCall}
	tc.VerifyConnection = t.verifyPeer(tc.ClientCAs, x509.ExtKeyUsageClientAuth, "")
	tc.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if len(hello.SupportedProtos) != 1 || hello.SupportedProtos[0] != protocolJoin || t.cfg.HandleJoin == nil {
			return nil, nil
		}
		return t.joinTLSConfig(tc, hello)
	}
	return tc
}

// handshake performs the TLS handshake and the Hello exchange, authorizes the peer and returns its
// node and process IDs. For a join connection it performs only the TLS handshake and returns "".
func (t *Transport) handshake(c *tls.Conn, isClient bool) (peer string, processID uint64, err error) {
	ctx, cancel := context.WithTimeout(t.ctx, t.handshakeTimeout)
	defer cancel()
	if err := c.HandshakeContext(ctx); err != nil {
		return "", 0, err
	}
	state := c.ConnectionState()
	if state.NegotiatedProtocol == protocolJoin && len(state.PeerCertificates) == 0 {
		return "", 0, nil // a joining node has no identity yet
	}
	if p := state.NegotiatedProtocol; p != protocolRaft && p != protocolCall {
		return "", 0, fmt.Errorf("unsupported protocol %q", p)
	}
	peer = NodeIDFromCert(state.PeerCertificates[0])
	if peer == "" {
		return "", 0, errors.New("certificate has no DNS name")
	}
	remote, err := t.exchangeHello(ctx, c, peer, isClient)
	if err != nil {
		return "", 0, err
	}
	if err := t.cfg.Authorize(peer, remote); err != nil {
		return "", 0, err
	}
	if remote.Address != "" {
		t.SetPeerAddress(peer, remote.Address)
	}
	return peer, remote.ProcessID, nil
}

// NodeIDFromCert returns the ID of the node that c was issued to, which is its first DNS name, or
// "" if it has none.
func NodeIDFromCert(c *x509.Certificate) string {
	if len(c.DNSNames) == 0 {
		return ""
	}
	return c.DNSNames[0]
}

// dial connects to node id at target.
func (t *Transport) dial(ctx context.Context, id, target, protocol string) (*trackedConn, error) {
	c, err := t.cfg.Network.Dial(ctx, target)
	if err != nil {
		return nil, err
	}
	client := tls.Client(c, t.clientTLSConfig(id, protocol))
	peer, processID, err := t.handshake(client, true)
	if err == nil && peer != id {
		err = fmt.Errorf("certificate belongs to node %q", peer)
	}
	if err == nil {
		err = t.track(client, connInfo{peer, protocol, false, processID})
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("connecting to node %q at %s: %w", id, target, err)
	}
	t.setLastDialed(peer, target)
	if protocol == protocolRaft {
		t.cfg.OnRaftConnection(peer)
	}
	return &trackedConn{Conn: client, transport: t, peer: peer}, nil
}

// verifyPeer returns a function that verifies a peer's certificate chain and, unless id is empty,
// its name. It replaces the verification in crypto/tls, which knows only one clock.
func (t *Transport) verifyPeer(
	roots *x509.CertPool, usage x509.ExtKeyUsage, id string,
) func(tls.ConnectionState) error {
	return func(s tls.ConnectionState) error {
		if len(s.PeerCertificates) == 0 {
			return errors.New("peer presented no certificate")
		}
		options := x509.VerifyOptions{
			Roots:         roots,
			Intermediates: x509.NewCertPool(),
			KeyUsages:     []x509.ExtKeyUsage{usage},
			DNSName:       id,
		}
		for _, c := range s.PeerCertificates[1:] {
			options.Intermediates.AddCert(c)
		}
		if t.baseTLS.Time != nil {
			options.CurrentTime = t.baseTLS.Time()
		}
		_, err := s.PeerCertificates[0].Verify(options)
		if err != nil && t.cfg.ClusterTime != nil {
			options.CurrentTime = t.cfg.ClusterTime()
			_, err = s.PeerCertificates[0].Verify(options)
		}
		return err
	}
}

// closeRaft closes all Raft connections and permanently refuses new ones.
func (t *Transport) closeRaft() {
	t.cancelRaft()
	t.closeConns(func(p connInfo) bool { return p.protocol == protocolRaft })
}

// Disconnect closes all connections to and from peer. Call it when peer leaves the cluster.
func (t *Transport) Disconnect(peer string) {
	t.closeConns(func(p connInfo) bool { return p.peer == peer })
}

// DisconnectInbound closes the connections on which peer can send requests.
func (t *Transport) DisconnectInbound(peer string) {
	t.closeConns(func(p connInfo) bool { return p.peer == peer && p.inbound })
}

// DisconnectProcess closes the connections to and from one process of peer.
func (t *Transport) DisconnectProcess(peer string, processID uint64) {
	t.closeConns(func(p connInfo) bool { return p.peer == peer && p.processID == processID })
}

// closeConns closes the open connections for which match returns true.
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

// Close closes the listener and all connections, and waits for their handlers to return.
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
