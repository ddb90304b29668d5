package zone

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// ServerConfig is what Listen needs.
type ServerConfig struct {
	// Listen are the addresses to answer on, UDP and TCP. A wildcard address
	// replies from the address asked; [::] is IPv6 alone, list 0.0.0.0 beside it
	// for IPv4. Port 0 takes a free one, the same for UDP and TCP. Required.
	Listen []netip.AddrPort
	// Processors is how many the process may use; 0 means GOMAXPROCS.
	Processors int
	// Workers is the number of UDP readers an address; 0 means one a processor.
	Workers int
	// Tree is what is answered. Required.
	Index *Index
	// NSID identifies this node to those who ask (RFC 5001), at most MaxNSID
	// octets; empty: not sent.
	NSID string
	// KeyQueries counts queries for keys that sign no more; nil: nobody counts.
	KeyQueries *KeyQueryCounter
	// RateLimit bounds what one source gets; the zero value is the defaults.
	RateLimit RateLimit
	// Signed answers messages that are signed with a shared key; nil: nobody shares one.
	TSIGHandler TSIGHandler
	// Inherited are sockets of a predecessor (Sockets), read in place of new ones where
	// their address is in Listen. Listen closes these files, also where it fails.
	Inherited []Socket
	// Logger takes what an operator must know; queries are not logged. Required.
	Logger *slog.Logger
}

func (c *ServerConfig) validate() error {
	switch {
	case len(c.Listen) == 0:
		return errors.New("no address to answer on in Listen")
	case c.Workers < 0 || c.Workers > MaxWorkers:
		return fmt.Errorf("%d Workers are not between 0 and %d", c.Workers, MaxWorkers)
	case c.Index == nil:
		return errors.New("no Tree to answer from")
	case len(c.NSID) > MaxNSIDLength:
		return fmt.Errorf("%d octets of NSID, at most %d fit", len(c.NSID), MaxNSIDLength)
	case c.Logger == nil:
		return errors.New("no Logger to tell the operator with")
	}
	if err := c.RateLimit.Check(); err != nil {
		return fmt.Errorf("RateLimit: %w", err)
	}
	return nil
}

const (
	// MaxWorkers bounds the sockets an address: more readers than cores only
	// share the same work.
	MaxWorkers = 256
	// drainLast is how long a socket that was shut is still read: the kernel may have been
	// putting datagrams into it, and on a busy machine they came 20 ms later.
	udpDrainDuration = 100 * time.Millisecond
	// portTries is how often a free port is looked for that is free for both
	// UDP and TCP.
	maxPortAttempts = 16
)

// limits are the bounds of TCP (RFC 7766 section 6.2), apart so that tests
// need not wait for them.
type serverLimits struct {
	maxConns             int           // open at once, all addresses together
	maxConnsPerPrefix    int           // of them from one /24 or /56
	maxQueriesPerConn    int           // a connection
	messageTimeout       time.Duration // from the first octet of a message to its last
	stallTimeout         time.Duration // how long a new connection and a new message are not taken for abuse
	idleTimeout          time.Duration // between messages
	writeTimeout         time.Duration // for a reader to take what it asked for
	udpDrainDuration     time.Duration // drainLast; tests set it shorter
	transferTimeout      time.Duration // for a reader to take a whole zone: what it reads is kept in memory so long
	transferWriteTimeout time.Duration // for it to take one message of a transfer
	maxActiveConns       int           // connections that are answered at the same time; 0: turnsEach a processor
}

func defaultLimits() serverLimits {
	return serverLimits{maxConns: 4096, maxConnsPerPrefix: 64, maxQueriesPerConn: 4096, messageTimeout: 2 * time.Second, stallTimeout: 250 * time.Millisecond, idleTimeout: 10 * time.Second, writeTimeout: 2 * time.Second, udpDrainDuration: udpDrainDuration,
		transferTimeout: 30 * time.Minute, transferWriteTimeout: 10 * time.Second}
}

const activeConnsPerCPU = 2

// Server answers queries from sockets. Per address it has one UDP socket for
// each worker and one TCP listener, all with SO_REUSEPORT. A successor is given
// these very sockets (Socket).
type Server struct {
	config    ServerConfig
	limits    serverLimits
	addresses []netip.AddrPort
	failed    []FailedAddress
	workers   []*udpWorker
	listeners []*tcpListener
	counters  []*socketCounters
	// turns bounds how many connections are answered at once. Otherwise thousands of busy connections
	// could keep Raft and the API waiting for a processor.
	activeConns   chan struct{}
	shared        *responderShared
	numResponders atomic.Uint32 // responders
	// responders (*Responder) are for the connections whose turn it is; outs (*[]byte)
	// hold replies until they are written, however slowly their reader takes them.
	responders, replyBuffers sync.Pool

	socketsShared atomic.Bool // another process has the sockets too
	pause         atomic.Pointer[pauseState]
	closing       atomic.Bool
	stopReading   atomic.Bool   // of a closing server: nothing more is waited for
	stopped       chan struct{} // closed when closing is set
	wg            sync.WaitGroup

	// mu guards what follows. Accepting and closing take it, answering does not.
	mu            sync.Mutex
	conns         map[*tcpConn]struct{}
	connsByPrefix map[uint64]map[*tcpConn]struct{} // the same by the source's prefix
	accepted      uint64
	evicted       uint64
	rejected      uint64
}

// Missing is an address on which a Server doesn't answer, because it could not be opened.
type FailedAddress struct {
	Address netip.AddrPort
	Err     error
}

// Missing are the addresses on which the server doesn't answer.
func (s *Server) FailedAddresses() []FailedAddress { return s.failed }

// Listen opens the sockets and starts answering. If some of the addresses cannot be opened, the server answers on the
// others. If none can, the error names the first.
func Listen(c ServerConfig) (*Server, error) { return listen(c, defaultLimits()) }

func listen(c ServerConfig, l serverLimits) (*Server, error) {
	defer closeSockets(c.Inherited) // what is used of them was duplicated
	if err := c.validate(); err != nil {
		return nil, fmt.Errorf("checking DNS server configuration: %w", err)
	}
	if c.Processors == 0 {
		c.Processors = runtime.GOMAXPROCS(0)
	}
	if c.Workers == 0 {
		c.Workers = min(c.Processors, MaxWorkers)
	}
	if l.maxActiveConns == 0 {
		l.maxActiveConns = activeConnsPerCPU * c.Processors
	}
	if !supportsReusePort {
		c.Workers = 1
	}
	s := newServer(c, l)
	s.socketsShared.Store(len(c.Inherited) > 0)
	for _, address := range c.Listen {
		if err := s.openAddress(address); err != nil {
			s.failed = append(s.failed, FailedAddress{address, fmt.Errorf("opening DNS on %s: %w", address, err)})
		}
	}
	if len(s.failed) > 0 && len(s.listeners) == 0 {
		s.closeAllSockets()
		return nil, s.failed[0].Err
	}
	for _, w := range s.workers {
		s.wg.Go(w.run)
	}
	for _, l := range s.listeners {
		s.wg.Go(l.run)
	}
	return s, nil
}

// newServer makes a server without sockets.
func newServer(c ServerConfig, l serverLimits) *Server {
	s := &Server{
		config: c, limits: l, stopped: make(chan struct{}), activeConns: make(chan struct{}, l.maxActiveConns),
		conns: map[*tcpConn]struct{}{}, connsByPrefix: map[uint64]map[*tcpConn]struct{}{},
		shared: &responderShared{limiter: newRateLimiter(c.RateLimit), startTime: time.Now(), keepaliveTimeout: uint16(l.idleTimeout / (time.Second / 10))},
	}
	s.responders.New = func() any { return s.makeResponder() }
	s.replyBuffers.New = func() any {
		out := make([]byte, 0, 2*tcpFlushThreshold) // grows for a reply that needs more
		return &out
	}
	return s
}

// responder makes the responder of a worker.
func (s *Server) makeResponder() *Responder {
	r := newResponder(s.config.Index, s.config.NSID, s.shared)
	r.tsigHandler = s.config.TSIGHandler
	if s.config.KeyQueries != nil {
		r.keyQueries = &s.config.KeyQueries.shards[s.numResponders.Add(1)%keyQueryShards]
	}
	return r
}

// SetCookieSecrets sets what server cookies are made and recognised with, from
// the next batch on. Until the first call there are no cookies. It may be called
// at any time, from any goroutine.
func (s *Server) SetCookieSecrets(c CookieSecrets) { s.shared.secrets.Store(&c) }

// Addresses are the addresses answered on, in the order of ServerConfig.Listen, without the missing ones,
// with the ports that were taken for port 0.
func (s *Server) Addresses() []netip.AddrPort { return s.addresses }

// open opens the sockets of one address.
func (s *Server) openAddress(address netip.AddrPort) error {
	if !address.IsValid() {
		return errors.New("not an address")
	}
	address = netip.AddrPortFrom(address.Addr().Unmap(), address.Port())
	for attempt := 1; ; attempt++ {
		workers, listener, err := s.tryOpenAddress(address)
		if err == nil {
			s.workers = append(s.workers, workers...)
			s.listeners = append(s.listeners, listener)
			s.addresses = append(s.addresses, netip.AddrPortFrom(address.Addr(), listener.port()))
			return nil
		}
		// A port that is free for UDP may be taken for TCP.
		if address.Port() != 0 || attempt == maxPortAttempts || !errors.Is(err, syscall.EADDRINUSE) {
			return err
		}
	}
}

func (s *Server) tryOpenAddress(address netip.AddrPort) (workers []*udpWorker, listener *tcpListener, err error) {
	defer func() {
		if err != nil {
			for _, w := range workers {
				w.close()
			}
		}
	}()
	// All that were inherited are read: the kernel spreads datagrams over them.
	files := s.config.inheritedFiles(false, address)
	for i := range max(s.config.Workers, len(files)) {
		socket, err := adoptOrOpen(files, i, adoptUDP, func() (*udpSocket, error) { return listenUDP(address) })
		if err != nil {
			return workers, nil, err
		}
		w, err := s.newUDPWorker(socket, address)
		if err != nil {
			socket.Close()
			return workers, nil, err
		}
		workers = append(workers, w)
		address = netip.AddrPortFrom(address.Addr(), socket.address.Port())
	}
	listener, err = s.openTCP(address)
	return workers, listener, err
}

// adoptOr takes the inherited socket number i where there is one, else a new one.
func adoptOrOpen[S any](files []*os.File, i int, adopt func(*os.File) (S, error), open func() (S, error)) (S, error) {
	if i < len(files) {
		return adopt(files[i])
	}
	return open()
}

// count makes the counters of one socket.
func (s *Server) newCounters(proto string, address netip.AddrPort) *socketCounters {
	c := &socketCounters{proto: proto, family: "ipv6"}
	if address.Addr().Is4() {
		c.family = "ipv4"
	}
	s.counters = append(s.counters, c)
	return c
}

// Close stops the server. It still answers the queries that have arrived, and lets running TCP
// exchanges end until ctx is done. Then it closes the sockets. From the call on, the kernel refuses
// new queries, unless another process has the sockets, too. If exchanges were cut off, the error is
// that of ctx. Close may be called more than once.
func (s *Server) Close(ctx context.Context) error {
	if s.closing.CompareAndSwap(false, true) {
		close(s.stopped)
		if !s.socketsShared.Load() {
			for _, w := range s.workers {
				w.stopReceiving() // all, before the first stops reading
			}
			time.Sleep(s.limits.udpDrainDuration)
		}
		s.stopReading.Store(true)
		for _, w := range s.workers {
			w.interrupt()
		}
		for _, l := range s.listeners {
			l.startDrain()
		}
		s.closeIdleConns()
	}
	done := make(chan struct{})
	go func() {
		s.wg.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
	}
	s.closeAllSockets()
	<-done // all sockets are closed: nothing can wait any more
	return fmt.Errorf("draining DNS connections: %w", ctx.Err())
}

func networkName(proto string, address netip.AddrPort) string {
	if address.Addr().Is4() {
		return proto + "4"
	}
	return proto + "6"
}

// reflector says that what comes from a source port can only be forged: no port, echo
// or chargen, which would answer our answers.
func isReflectionPort(port uint16) bool { return port == 0 || port == 7 || port == 19 }

// release closes every socket at once.
func (s *Server) closeAllSockets() {
	for _, w := range s.workers {
		w.close()
	}
	for _, l := range s.listeners {
		l.listener.Close()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.conn.Close()
	}
}
