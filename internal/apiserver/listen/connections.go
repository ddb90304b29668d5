package listen

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"authd/internal/fairqueue"
)

// A connTracker tracks the open connections of all of a server's sockets. At a limit, it evicts a
// connection that has no authenticated request, so that anonymous clients, however slow, cannot
// lock out a client with a token. If all connections have authenticated requests, it evicts one
// from the group of setup links, or else the token, that holds the most connections.
type connTracker struct {
	limits   Limits
	onReject func(reason string)

	// anonymousRequestSlots limits the requests in flight that have not been authenticated, because
	// a response that is never read stays in memory.
	anonymousRequestSlots *fairqueue.Semaphore

	// mu guards the fields below. It is locked when a connection opens or closes.
	mu          sync.Mutex
	openConns   map[*trackedConn]struct{}
	countByAddr map[netip.Addr]int
}

func newConnTracker(l Limits, onReject func(reason string)) *connTracker {
	return &connTracker{
		limits:                l,
		onReject:              onReject,
		anonymousRequestSlots: fairqueue.NewSemaphore(int64(l.MaxAnonymousRequests)),
		openConns:             map[*trackedConn]struct{}{},
		countByAddr:           map[netip.Addr]int{},
	}
}

// A limitListener enforces the connection limits as it accepts connections.
type limitListener struct {
	net.Listener
	*connTracker
}

// Accept implements [net.Listener].
func (l *limitListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		remote, _ := netip.ParseAddrPort(c.RemoteAddr().String()) // on error, the address stays unknown
		client := remote.Addr().Unmap().WithZone("")
		tc := &trackedConn{Conn: c, tracker: l.connTracker, client: client}
		tc.idleSince.Store(time.Now().UnixNano())
		evicted, err := l.admit(tc)
		if err != nil {
			reason := "connections"
			if errors.Is(err, errAddrLimit) {
				reason = "connections_per_address"
			}
			l.onReject(reason)
			c.Close()
			continue
		}
		if evicted != nil {
			reason := "unauthenticated_connections"
			if evicted.idleSince.Load() == 0 {
				reason = "connections"
			}
			l.onReject(reason)
			evicted.Conn.Close()
		}
		return tc, nil
	}
}

// Errors of [connTracker.admit].
var (
	errAddrLimit = errors.New("too many connections from one address")
	errConnLimit = errors.New("too many connections")
)

// admit starts tracking c. If that evicts another connection, admit stops tracking that one and
// returns it for the caller to close. If c cannot be admitted, admit returns errAddrLimit or
// errConnLimit.
func (t *connTracker) admit(c *trackedConn) (evicted *trackedConn, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !c.client.IsLoopback() && t.countByAddr[c.client] >= t.limits.MaxConnsPerAddr:
		evicted = t.chooseConnToEvict(c.client)
		if evicted == nil {
			return nil, errAddrLimit
		}
	case len(t.openConns) >= t.limits.MaxConns:
		evicted = t.chooseConnToEvict(netip.Addr{})
		if evicted == nil {
			return nil, errConnLimit
		}
	}
	if evicted != nil {
		t.removeLocked(evicted)
	}
	t.openConns[c] = struct{}{}
	t.countByAddr[c.client]++
	return evicted, nil
}

// chooseConnToEvict returns the connection to evict, or nil if there is none. If client is valid,
// it considers only the connections from that address.
//
// It prefers the connection that has gone longest without an authenticated request. The next choice
// is a connection that uses a setup link. Those are grouped by their tenant's quota, and the
// largest group loses one. The last is a connection of a token that holds more than half of the
// limit, because that token may be stolen.
func (t *connTracker) chooseConnToEvict(client netip.Addr) (oldest *trackedConn) {
	isCandidate := func(c *trackedConn) bool { return !client.IsValid() || c.client == client }
	earliest := int64(0)
	for c := range t.openConns {
		idleSince := c.idleSince.Load()
		if idleSince != 0 && (oldest == nil || idleSince < earliest) && isCandidate(c) {
			oldest, earliest = c, idleSince
		}
	}
	if oldest != nil {
		return oldest
	}
	victim := fairqueue.ChooseEvictionVictim(func(yield func(*trackedConn) bool) {
		for c := range t.openConns {
			bucket, _ := c.quotaBucket.Load().(string)
			if strings.HasPrefix(bucket, setupLinkBucketPrefix) && isCandidate(c) && !yield(c) {
				return
			}
		}
	}, func(c *trackedConn) (string, int64) { return c.quotaBucket.Load().(string), 0 })
	if victim != nil {
		return victim
	}
	half := t.limits.MaxConns / 2
	count := map[string]int{}
	if client.IsValid() {
		half = t.limits.MaxConnsPerAddr / 2
	}
	for c := range t.openConns {
		bucket, _ := c.quotaBucket.Load().(string)
		if isCandidate(c) {
			count[bucket]++
			if bucket != "" && count[bucket] > half {
				return c
			}
		}
	}
	return nil
}

// Connections are counted in buckets, by the token or the tenant's setup links that use them. These
// prefixes of a bucket's name say which of the two kinds it is.
const (
	setupLinkBucketPrefix = "setup links: "
	tokenBucketPrefix     = "token "
)

// removeLocked stops tracking c. It does nothing if c was already removed. The caller must hold
// t.mu.
func (t *connTracker) removeLocked(c *trackedConn) {
	if _, ok := t.openConns[c]; !ok {
		return
	}
	delete(t.openConns, c)
	t.countByAddr[c.client]--
	if t.countByAddr[c.client] == 0 {
		delete(t.countByAddr, c.client)
	}
}

// A trackedConn is a connection that a [connTracker] counts.
type trackedConn struct {
	net.Conn
	tracker *connTracker
	client  netip.Addr
	// idleSince is when the connection was accepted or finished its last request, in Unix
	// nanoseconds. It is 0 while an authenticated request is in flight.
	idleSince   atomic.Int64
	quotaBucket atomic.Value // a string; set by the last authenticated request

	mu                       sync.Mutex // guards numAuthenticatedRequests and serializes updates of idleSince
	numAuthenticatedRequests int        // authenticated requests in flight
}

// addAuthenticatedRequests adds n to the number of authenticated requests in flight. If none
// remain, it marks the connection as idle from now on.
func (c *trackedConn) addAuthenticatedRequests(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.numAuthenticatedRequests += n
	if c.numAuthenticatedRequests > 0 {
		c.idleSince.Store(0)
	} else {
		c.idleSince.Store(time.Now().UnixNano())
	}
}

// Close implements [net.Conn].
func (c *trackedConn) Close() error {
	c.tracker.mu.Lock()
	c.tracker.removeLocked(c)
	c.tracker.mu.Unlock()
	return c.Conn.Close()
}

// asTrackedConn returns the [trackedConn] that underlies c, if there is one.
func asTrackedConn(c net.Conn) (*trackedConn, bool) {
	if tlsConn, ok := c.(*tls.Conn); ok {
		c = tlsConn.NetConn()
	}
	tc, ok := c.(*trackedConn)
	return tc, ok
}

type connContextKey struct{}

// contextWithConn stores c in the context, where [MarkAuthenticated] finds it.
func contextWithConn(ctx context.Context, c net.Conn) context.Context {
	if tc, ok := asTrackedConn(c); ok {
		return context.WithValue(ctx, connContextKey{}, tc)
	}
	return ctx
}

// MarkAuthenticated records that r has a valid token, which protects its connection from eviction
// by anonymous clients until done is called. The connection counts against the quota of bucket.
// isSetupLink is true if bucket belongs to a tenant's customers.
func MarkAuthenticated(r *http.Request, bucket string, isSetupLink bool) (done func()) {
	if release, ok := r.Context().Value(releaseSlotContextKey{}).(func()); ok {
		release()
	}
	tc, ok := r.Context().Value(connContextKey{}).(*trackedConn)
	if !ok {
		return func() {}
	}
	prefix := tokenBucketPrefix
	if isSetupLink {
		prefix = setupLinkBucketPrefix
	}
	tc.quotaBucket.Store(prefix + bucket)
	tc.addAuthenticatedRequests(1)
	return func() { tc.addAuthenticatedRequests(-1) }
}

type releaseSlotContextKey struct{}

// limitAnonymous returns a handler that limits the unauthenticated requests in flight. Each client
// network gets a share of the limit.
func (t *connTracker) limitAnonymous(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tc, ok := r.Context().Value(connContextKey{}).(*trackedConn)
		if !ok {
			// The request came through the local socket.
			next.ServeHTTP(w, r)
			return
		}
		bucket := clientNetwork(tc.client)
		if !t.anonymousRequestSlots.TryAcquire(bucket, 1) {
			t.onReject("concurrent_requests")
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable) // no body, since the client might never read it
			return
		}
		release := sync.OnceFunc(func() { t.anonymousRequestSlots.Release(bucket, 1) })
		defer release()
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), releaseSlotContextKey{}, release)))
	})
}

// clientNetwork returns the key that identifies a client: its IPv4 address, or the /64 prefix of
// its IPv6 address.
func clientNetwork(a netip.Addr) string {
	if a.Is6() {
		p, _ := a.Prefix(64) // cannot fail for an IPv6 address
		return p.String()
	}
	return a.String()
}

// trackIdle is the [http.Server.ConnState] hook that records when a connection becomes idle.
func trackIdle(c net.Conn, state http.ConnState) {
	if tc, ok := asTrackedConn(c); ok && state == http.StateIdle {
		tc.addAuthenticatedRequests(0)
	}
}
