package listen

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"authd/cluster/fairqueue"
)

// connections are the open ones of all sockets. Where there are too many, one without a
// request that showed a token makes room, so that clients without a token, however slow,
// keep nobody with one away. If all have such requests, the tenants that have most with one share make room.
type connTracker struct {
	limits   Limits
	onReject func(reason string)

	// strangers has the places of requests that have shown no token yet. A reply that nobody reads stays in memory.
	anonymousSlots *fairqueue.Semaphore

	mu          sync.Mutex // guards what follows; taken when a connection opens or closes
	open        map[*trackedConn]struct{}
	countByAddr map[netip.Addr]int
}

func newConnTracker(l Limits, onReject func(reason string)) *connTracker {
	return &connTracker{limits: l, onReject: onReject, anonymousSlots: fairqueue.NewSemaphore(int64(l.MaxAnonymousRequests)), open: map[*trackedConn]struct{}{}, countByAddr: map[netip.Addr]int{}}
}

// capped closes connections beyond the limits as soon as they are accepted.
type limitListener struct {
	net.Listener
	*connTracker
}

// Accept implements net.Listener.
func (l *limitListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		var client netip.Addr
		if ap, err := netip.ParseAddrPort(c.RemoteAddr().String()); err == nil {
			client = ap.Addr().Unmap().WithZone("")
		}
		tc := &trackedConn{Conn: c, tracker: l.connTracker, client: client}
		tc.idleSince.Store(time.Now().UnixNano())
		evicted, rejectReason := l.admit(tc)
		if rejectReason != "" {
			l.onReject(rejectReason)
			c.Close()
			continue
		}
		if evicted != nil {
			reason := "waiting"
			if evicted.idleSince.Load() == 0 {
				reason = "connections"
			}
			l.onReject(reason)
			evicted.Conn.Close()
		}
		return tc, nil
	}
}

// enter takes a connection in. It gives the one that must be closed for it, which is
// forgotten already, or says what there is too much of.
func (t *connTracker) admit(c *trackedConn) (evicted *trackedConn, rejectReason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !c.client.IsLoopback() && t.countByAddr[c.client] >= t.limits.MaxConnsPerAddr:
		if evicted = t.chooseVictim(c.client); evicted == nil {
			return nil, "address"
		}
	case len(t.open) >= t.limits.MaxConns:
		if evicted = t.chooseVictim(netip.Addr{}); evicted == nil {
			return nil, "connections"
		}
	}
	if evicted != nil {
		t.removeLocked(evicted)
	}
	t.open[c] = struct{}{}
	t.countByAddr[c.client]++
	return evicted, ""
}

// longestWaiting is the connection, of one client or of all, that has been without a
// request that somebody vouched for since the earliest time. If there is none, it is one of the tenants' share that has
// most, and then one of a platform's token that has more than half of all: that token may be stolen. nil: there is none.
func (t *connTracker) chooseVictim(client netip.Addr) (oldest *trackedConn) {
	earliest := int64(0)
	for c := range t.open {
		idleSince := c.idleSince.Load()
		if idleSince != 0 && (oldest == nil || idleSince < earliest) && (!client.IsValid() || c.client == client) {
			oldest, earliest = c, idleSince
		}
	}
	if oldest != nil {
		return oldest
	}
	victim := fairqueue.ChooseVictim(func(yield func(*trackedConn) bool) {
		for c := range t.open {
			if bucket, _ := c.bucket.Load().(string); strings.HasPrefix(bucket, tenantBucketPrefix) && (!client.IsValid() || c.client == client) && !yield(c) {
				return
			}
		}
	}, func(c *trackedConn) (string, int64) { return c.bucket.Load().(string), 0 })
	if victim != nil {
		return victim
	}
	half, count := t.limits.MaxConns/2, map[string]int{}
	if client.IsValid() {
		half = t.limits.MaxConnsPerAddr / 2
	}
	for c := range t.open {
		if bucket, _ := c.bucket.Load().(string); !client.IsValid() || c.client == client {
			if count[bucket]++; bucket != "" && count[bucket] > half {
				return c
			}
		}
	}
	return nil
}

// Shares of connections begin so.
const (
	tenantBucketPrefix   = "tenants: "
	platformBucketPrefix = "token "
)

// forget counts a connection out, once. The caller holds mu.
func (t *connTracker) removeLocked(c *trackedConn) {
	if _, ok := t.open[c]; !ok {
		return
	}
	delete(t.open, c)
	if t.countByAddr[c.client]--; t.countByAddr[c.client] == 0 {
		delete(t.countByAddr, c.client)
	}
}

type trackedConn struct {
	net.Conn
	tracker *connTracker
	client  netip.Addr
	// since is when it came, or ended its last request (Unix nanoseconds); 0 while
	// it has a request that a token was shown for.
	idleSince atomic.Int64
	bucket    atomic.Value // of the token that its last request showed, as a string

	mu               sync.Mutex // guards vouched, and since together with it
	numAuthenticated int        // requests that a token was shown for
}

// has notes that the connection has n more requests that a token was shown for, or that it has nothing to do.
func (c *trackedConn) addAuthenticated(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.numAuthenticated += n; c.numAuthenticated > 0 {
		c.idleSince.Store(0)
	} else {
		c.idleSince.Store(time.Now().UnixNano())
	}
}

// Close implements net.Conn.
func (c *trackedConn) Close() error {
	c.tracker.mu.Lock()
	c.tracker.removeLocked(c)
	c.tracker.mu.Unlock()
	return c.Conn.Close()
}

// below is the connection as it was accepted.
func asTrackedConn(c net.Conn) (*trackedConn, bool) {
	if tlsConn, ok := c.(*tls.Conn); ok {
		c = tlsConn.NetConn()
	}
	tc, ok := c.(*trackedConn)
	return tc, ok
}

type connKey struct{}

// vouchable lets a request vouch for its connection.
func contextWithConn(ctx context.Context, c net.Conn) context.Context {
	if tc, ok := asTrackedConn(c); ok {
		return context.WithValue(ctx, connKey{}, tc)
	}
	return ctx
}

// Vouch keeps the connection of a request that showed a token, whatever others want, until the request ends. share is whose part of all
// connections it uses, and tenant is false if that is a program of the platform.
func MarkAuthenticated(r *http.Request, bucket string, isTenant bool) (done func()) {
	if release, ok := r.Context().Value(releaseSlotKey{}).(func()); ok {
		release()
	}
	tc, ok := r.Context().Value(connKey{}).(*trackedConn)
	if !ok {
		return func() {}
	}
	prefix := platformBucketPrefix
	if isTenant {
		prefix = tenantBucketPrefix
	}
	tc.bucket.Store(prefix + bucket)
	tc.addAuthenticated(1)
	return func() { tc.addAuthenticated(-1) }
}

type releaseSlotKey struct{}

// bounded lets requests in as long as there is room for those without a token. Each network has its share of the room.
func (t *connTracker) limitAnonymous(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tc, ok := r.Context().Value(connKey{}).(*trackedConn)
		if !ok { // the local socket
			next.ServeHTTP(w, r)
			return
		}
		bucket := clientNetwork(tc.client)
		if !t.anonymousSlots.TryAcquire(bucket, 1) {
			t.onReject("requests")
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable) // without a body, which nobody might read
			return
		}
		release := sync.OnceFunc(func() { t.anonymousSlots.Release(bucket, 1) })
		defer release()
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), releaseSlotKey{}, release)))
	})
}

// networkOf is the part of an address that one client has: a /64 of IPv6.
func clientNetwork(a netip.Addr) string {
	if a.Is6() {
		p, _ := a.Prefix(64) // always sound
		return p.String()
	}
	return a.String()
}

// noteIdle notes that a connection has no request any more.
func trackIdle(c net.Conn, state http.ConnState) {
	if tc, ok := asTrackedConn(c); ok && state == http.StateIdle {
		tc.addAuthenticated(0)
	}
}
