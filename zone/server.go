package zone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// A ServerConfig holds the configuration for [Listen].
type ServerConfig struct {
	// Listen lists the addresses to serve over UDP and TCP, and must not be empty. A wildcard
	// address replies from the address that was queried. [::] covers only IPv6, so list 0.0.0.0 as
	// well for IPv4. Port 0 selects a port that is free for both UDP and TCP.
	Listen []netip.AddrPort
	// Processors is the number of CPUs that the process may use. Zero means GOMAXPROCS.
	Processors int
	// Workers is the number of UDP workers per address. Zero means one per processor.
	Workers int
	// Index holds the records to serve. It is required.
	Index *Index
	// NSID identifies this node to clients that request it (RFC 5001). It may have up to
	// [MaxNSIDLength] bytes. If it is empty, the option is not sent.
	NSID string
	// RateLimit limits the UDP replies to each client prefix. The zero value selects the defaults.
	RateLimit RateLimit
	// TSIGHandler, if not nil, answers messages that are signed with a shared key.
	TSIGHandler TSIGHandler
	// LogQueries makes the server keep queries for [Server.TakeQueries].
	LogQueries bool
	// Logger receives operational errors. It is required.
	Logger *slog.Logger
}

func (c *ServerConfig) validate() error {
	switch {
	case len(c.Listen) == 0:
		return errors.New("no addresses in Listen")
	case c.Workers < 0 || c.Workers > MaxWorkers:
		return fmt.Errorf("invalid Workers %d: must be between 0 and %d", c.Workers, MaxWorkers)
	case c.Index == nil:
		return errors.New("missing Index")
	case len(c.NSID) > MaxNSIDLength:
		return fmt.Errorf("NSID is %d bytes long, limit is %d", len(c.NSID), MaxNSIDLength)
	case c.Logger == nil:
		return errors.New("missing Logger")
	}
	if err := c.RateLimit.Check(); err != nil {
		return fmt.Errorf("RateLimit: %w", err)
	}
	return nil
}

const (
	// MaxWorkers limits the UDP workers, and thus the sockets, per address. More workers than CPUs
	// do not increase throughput.
	MaxWorkers = 256
	// udpDrainDuration is how long workers keep reading a socket after it has stopped accepting
	// datagrams. The kernel may still be delivering some; on a busy machine they have arrived 20 ms
	// later.
	udpDrainDuration = 100 * time.Millisecond
	// maxFreePortAttempts limits the attempts to find a port that is free for both UDP and TCP.
	maxFreePortAttempts = 16
)

// serverLimits holds a server's timeouts and TCP limits (RFC 7766, section 6.2). They are variables
// so that tests can lower them.
type serverLimits struct {
	maxConns             int // open connections on all addresses together
	maxConnsPerPrefix    int // open connections from one /24 or /56
	maxQueriesPerConn    int
	messageTimeout       time.Duration // from the first byte of a message to its last
	evictionGracePeriod  time.Duration // grace period before a waiting connection is preferred for eviction
	idleTimeout          time.Duration // between messages
	writeTimeout         time.Duration // for the client to accept its replies
	udpDrainDuration     time.Duration // the constant of the same name, except in tests
	transferTimeout      time.Duration // for a whole zone transfer, which keeps its data in memory
	transferWriteTimeout time.Duration // for one message of a zone transfer
	maxActiveConns       int           // connections answered concurrently; 0 means activeConnsPerCPU per CPU
}

func defaultLimits() serverLimits {
	return serverLimits{
		maxConns:             4096,
		maxConnsPerPrefix:    64,
		maxQueriesPerConn:    4096,
		messageTimeout:       2 * time.Second,
		evictionGracePeriod:  250 * time.Millisecond,
		idleTimeout:          10 * time.Second,
		writeTimeout:         2 * time.Second,
		udpDrainDuration:     udpDrainDuration,
		transferTimeout:      30 * time.Minute,
		transferWriteTimeout: 10 * time.Second,
	}
}

const activeConnsPerCPU = 2

// A Server answers DNS queries over UDP and TCP. For each address it has one UDP socket per worker
// and one TCP listener, all with SO_REUSEPORT.
type Server struct {
	config    ServerConfig
	limits    serverLimits
	addresses []netip.AddrPort
	workers   []*udpWorker
	listeners []*tcpListener
	counters  []*socketCounters
	// activeConnSem is a semaphore that limits how many connections are answered concurrently.
	// Without it, thousands of busy connections could starve Raft and the API of CPU time.
	activeConnSem chan struct{}
	shared        *responderShared
	queryQueue    *queryQueue // nil unless config.LogQueries is set
	// responders holds *Responder values for the active connections. replyBuffers holds *[]byte
	// values, which stay in use until a possibly slow client has accepted the replies.
	responders, replyBuffers sync.Pool

	closing      atomic.Bool
	stopReading  atomic.Bool   // set during Close once udpDrainDuration has passed
	closeStarted chan struct{} // closed when closing is set
	wg           sync.WaitGroup

	// mu guards the fields below. It is taken to accept and close connections, but not to answer
	// queries.
	mu               sync.Mutex
	conns            map[*tcpConn]struct{}
	connsByPrefix    map[uint64]map[*tcpConn]struct{} // the same connections as conns, by client prefix
	numAcceptedConns uint64
	numEvictedConns  uint64
	numRejectedConns uint64
}

// Listen opens the configured sockets and starts answering queries. It opens all addresses or
// none, but skips those of a family that the kernel does not support. On Linux, an address need not
// be assigned to the machine yet.
func Listen(c ServerConfig) (*Server, error) { return listen(c, defaultLimits()) }

func listen(c ServerConfig, l serverLimits) (*Server, error) {
	if err := c.validate(); err != nil {
		return nil, fmt.Errorf("invalid DNS server configuration: %w", err)
	}
	c.Processors = cmp.Or(c.Processors, runtime.GOMAXPROCS(0))
	c.Workers = cmp.Or(c.Workers, min(c.Processors, MaxWorkers))
	l.maxActiveConns = cmp.Or(l.maxActiveConns, activeConnsPerCPU*c.Processors)
	if !supportsReusePort {
		c.Workers = 1
	}
	s := newServer(c, l)
	for _, address := range c.Listen {
		err := s.openAddress(address)
		if errors.Is(err, syscall.EAFNOSUPPORT) {
			c.Logger.Warn("skipping a DNS address whose family the kernel does not support", "address", address)
		} else if err != nil {
			s.closeAllSockets()
			return nil, fmt.Errorf("listen for DNS on %s: %w", address, err)
		}
	}
	if len(s.addresses) == 0 {
		return nil, fmt.Errorf("listen for DNS on %s: %w", c.Listen[0], syscall.EAFNOSUPPORT)
	}
	for _, w := range s.workers {
		s.wg.Go(w.run)
	}
	for _, l := range s.listeners {
		s.wg.Go(l.run)
	}
	return s, nil
}

// newServer returns a server that has no sockets yet.
func newServer(c ServerConfig, l serverLimits) *Server {
	s := &Server{
		config: c, limits: l, closeStarted: make(chan struct{}), activeConnSem: make(chan struct{}, l.maxActiveConns),
		conns: map[*tcpConn]struct{}{}, connsByPrefix: map[uint64]map[*tcpConn]struct{}{},
		shared: &responderShared{
			limiter:          newRateLimiter(c.RateLimit),
			startTime:        time.Now(),
			keepaliveTimeout: uint16(l.idleTimeout / (time.Second / 10)),
		},
	}
	if c.LogQueries {
		s.queryQueue = new(queryQueue)
	}
	s.responders.New = func() any { return s.makeResponder() }
	s.replyBuffers.New = func() any {
		out := make([]byte, 0, 2*tcpFlushThreshold) // grows for larger replies
		return &out
	}
	return s
}

// makeResponder returns a new responder with the server's configuration.
func (s *Server) makeResponder() *Responder {
	r := newResponder(s.config.Index, s.config.NSID, s.shared)
	r.tsigHandler = s.config.TSIGHandler
	r.queryQueue = s.queryQueue
	return r
}

// SetCookieSecrets sets the secrets that create and verify server cookies, starting with the next
// batch of queries. Cookies are disabled until the first call. It is safe for concurrent use.
func (s *Server) SetCookieSecrets(c CookieSecrets) { s.shared.cookieSecrets.Store(&c) }

// Addresses returns the addresses that the server listens on, in the order of
// [ServerConfig.Listen]. Skipped addresses are omitted, and port 0 is replaced by the actual port.
func (s *Server) Addresses() []netip.AddrPort { return s.addresses }

// openAddress opens the UDP sockets and the TCP listener for one address.
func (s *Server) openAddress(address netip.AddrPort) error {
	if !address.IsValid() {
		return errors.New("invalid address")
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
		// A port that is free for UDP may be in use for TCP.
		if address.Port() != 0 || attempt == maxFreePortAttempts || !errors.Is(err, syscall.EADDRINUSE) {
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
	for range s.config.Workers {
		socket, err := listenUDP(address)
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

// newCounters registers and returns the counters for one socket.
func (s *Server) newCounters(proto string, address netip.AddrPort) *socketCounters {
	c := &socketCounters{proto: proto, family: "ipv6"}
	if address.Addr().Is4() {
		c.family = "ipv4"
	}
	s.counters = append(s.counters, c)
	return c
}

// Close shuts the server down gracefully. It answers the queries that have already arrived, waits
// for active TCP exchanges until ctx is done, and closes the sockets. The kernel refuses new
// queries from the start of the call. If exchanges had to be aborted, the error wraps that of ctx.
// Close may be called more than once.
func (s *Server) Close(ctx context.Context) error {
	if s.closing.CompareAndSwap(false, true) {
		close(s.closeStarted)
		for _, w := range s.workers {
			w.stopReceiving() // on all sockets, before any worker stops reading
		}
		time.Sleep(s.limits.udpDrainDuration)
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
	<-done // cannot block, because all sockets are closed
	return fmt.Errorf("drain DNS connections: %w", ctx.Err())
}

func networkName(proto string, address netip.AddrPort) string {
	if address.Addr().Is4() {
		return proto + "4"
	}
	return proto + "6"
}

// isReflectionPort reports whether a datagram from this source port must be forged. Port 0 is
// invalid, and echo and chargen would respond to every reply.
func isReflectionPort(port uint16) bool { return port == 0 || port == 7 || port == 19 }

// closeAllSockets immediately closes all sockets, listeners and connections.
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

// A TSIGHandler answers messages that are signed with a shared key (TSIG, RFC 8945), which
// secondaries use for zone transfers. The [Server] only detects such messages and does not verify
// them. The methods are called on the threads that answer queries, so they must not block.
type TSIGHandler interface {
	// HasKey reports whether a key with the given name exists. The name is in wire format and may
	// be in mixed case.
	HasKey(key []byte) bool
	// Reply appends the reply to message to dst, or appends nothing to drop it. Over TCP it may
	// return a [TransferFunc] instead. Neither may retain message.
	Reply(dst, message []byte, from netip.Addr, tcp bool) ([]byte, TransferFunc)
	// ReportRejection is called when the server refuses a zone transfer request, or a message
	// signed with an unknown key.
	ReportRejection(from netip.Addr, reason string)
}

// A TransferFunc sends a reply that consists of several messages by calling write for each. write
// blocks until the message is written, and fails if the client is too slow or the server closes. It
// does not retain the message.
type TransferFunc func(write func(message []byte) error) error

// dispatchTSIG passes a message that is signed with a known key to the [TSIGHandler], and reports
// whether it did. If not, the caller must reply. The handler is then still told if the message had
// an unknown key, or was a refused request for a zone transfer.
func (r *Responder) dispatchTSIG(v queryVerdict, dst, message []byte, from *querySource) ([]byte, bool) {
	q := &r.query
	isTransfer := q.questionEnd > headerSize && (q.qtype == typeAXFR || q.qtype == typeIXFR)
	switch {
	case v == verdictUnknownTSIGKey && q.tsig.keyName != nil && r.tsigHandler.HasKey(q.tsig.keyName):
	case v == verdictUnknownTSIGKey:
		r.tsigHandler.ReportRejection(from.addr(), "a request signed with an unknown TSIG key")
		return dst, false
	case isTransfer && v == verdictMalformed:
		r.tsigHandler.ReportRejection(from.addr(), "a malformed or truncated zone transfer request")
		return dst, false
	case isTransfer:
		r.tsigHandler.ReportRejection(from.addr(), "a zone transfer request without a TSIG signature")
		return dst, false
	default:
		return dst, false
	}
	start := len(dst)
	dst, r.pendingZoneTransfer = r.tsigHandler.Reply(dst, message, from.addr(), from.tcp)
	r.batchStats[firstTypeCounter+queryTypeGroup(q.qtype)]++
	switch {
	case r.pendingZoneTransfer != nil:
		r.batchStats[firstRcodeCounter+rcodeSuccess]++
	case len(dst) >= start+headerSize:
		r.batchStats[firstRcodeCounter+int(dst[start+3]&0x0f)]++
	default:
		r.batchStats[droppedCounterIndex]++
	}
	q.clearPrefetched()
	return dst, true
}

var errServerClosing = errors.New("server is closing")

// sendTransfer writes the pending zone transfer of c and reports whether the connection may
// continue. Meanwhile the connection does not count toward the limit on active connections, and is
// not closed to make room for a new one.
func (s *Server) sendTransfer(c *tcpConn) bool {
	transfer := c.pendingZoneTransfer
	c.pendingZoneTransfer = nil
	transferDeadline := time.Now().Add(s.limits.transferTimeout)
	c.state.Store(connInZoneTransfer)
	err := transfer(func(message []byte) error {
		if s.closing.Load() {
			return errServerClosing
		}
		deadline := time.Now().Add(s.limits.transferWriteTimeout)
		if deadline.After(transferDeadline) {
			deadline = transferDeadline
		}
		c.conn.SetWriteDeadline(deadline)
		framed := net.Buffers{{byte(len(message) >> 8), byte(len(message))}, message}
		_, err := framed.WriteTo(c.conn)
		return err
	})
	c.state.Store(connBusy)
	return err == nil
}
