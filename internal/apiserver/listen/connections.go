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
type connections struct {
	limits  Limits
	refused func(reason string)

	// strangers has the places of requests that have shown no token yet. A reply that nobody reads stays in memory.
	strangers *fairqueue.Semaphore

	mu   sync.Mutex // guards what follows; taken when a connection opens or closes
	open map[*cappedConn]struct{}
	from map[netip.Addr]int
}

func newConnections(l Limits, refused func(reason string)) *connections {
	return &connections{limits: l, refused: refused, strangers: fairqueue.NewSemaphore(int64(l.MaxAnonymousRequests)), open: map[*cappedConn]struct{}{}, from: map[netip.Addr]int{}}
}

// capped closes connections beyond the limits as soon as they are accepted.
type capped struct {
	net.Listener
	*connections
}

// Accept implements net.Listener.
func (l *capped) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		var client netip.Addr
		if ap, err := netip.ParseAddrPort(c.RemoteAddr().String()); err == nil {
			client = ap.Addr().Unmap().WithZone("")
		}
		in := &cappedConn{Conn: c, all: l.connections, client: client}
		in.since.Store(time.Now().UnixNano())
		gone, full := l.enter(in)
		if full != "" {
			l.refused(full)
			c.Close()
			continue
		}
		if gone != nil {
			why := "waiting"
			if gone.since.Load() == 0 {
				why = "connections"
			}
			l.refused(why)
			gone.Conn.Close()
		}
		return in, nil
	}
}

// enter takes a connection in. It gives the one that must be closed for it, which is
// forgotten already, or says what there is too much of.
func (l *connections) enter(c *cappedConn) (gone *cappedConn, full string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case !c.client.IsLoopback() && l.from[c.client] >= l.limits.MaxConnsPerAddr:
		if gone = l.longestWaiting(c.client); gone == nil {
			return nil, "address"
		}
	case len(l.open) >= l.limits.MaxConns:
		if gone = l.longestWaiting(netip.Addr{}); gone == nil {
			return nil, "connections"
		}
	}
	if gone != nil {
		l.forget(gone)
	}
	l.open[c] = struct{}{}
	l.from[c.client]++
	return gone, ""
}

// longestWaiting is the connection, of one client or of all, that has been without a
// request that somebody vouched for since the earliest time. If there is none, it is one of the tenants' share that has
// most, and then one of a platform's token that has more than half of all: that token may be stolen. nil: there is none.
func (l *connections) longestWaiting(client netip.Addr) (longest *cappedConn) {
	earliest := int64(0)
	for c := range l.open {
		since := c.since.Load()
		if since != 0 && (longest == nil || since < earliest) && (!client.IsValid() || c.client == client) {
			longest, earliest = c, since
		}
	}
	if longest != nil {
		return longest
	}
	tenants := fairqueue.ChooseVictim(func(yield func(*cappedConn) bool) {
		for c := range l.open {
			if share, _ := c.share.Load().(string); strings.HasPrefix(share, tenantShare) && (!client.IsValid() || c.client == client) && !yield(c) {
				return
			}
		}
	}, func(c *cappedConn) (string, int64) { return c.share.Load().(string), 0 })
	if tenants != nil {
		return tenants
	}
	half, count := l.limits.MaxConns/2, map[string]int{}
	if client.IsValid() {
		half = l.limits.MaxConnsPerAddr / 2
	}
	for c := range l.open {
		if share, _ := c.share.Load().(string); !client.IsValid() || c.client == client {
			if count[share]++; share != "" && count[share] > half {
				return c
			}
		}
	}
	return nil
}

// Shares of connections begin so.
const (
	tenantShare   = "tenants: "
	platformShare = "token "
)

// forget counts a connection out, once. The caller holds mu.
func (l *connections) forget(c *cappedConn) {
	if _, open := l.open[c]; !open {
		return
	}
	delete(l.open, c)
	if l.from[c.client]--; l.from[c.client] == 0 {
		delete(l.from, c.client)
	}
}

type cappedConn struct {
	net.Conn
	all    *connections
	client netip.Addr
	// since is when it came, or ended its last request (Unix nanoseconds); 0 while
	// it has a request that a token was shown for.
	since atomic.Int64
	share atomic.Value // of the token that its last request showed, as a string

	mu      sync.Mutex // guards vouched, and since together with it
	vouched int        // requests that a token was shown for
}

// has notes that the connection has n more requests that a token was shown for, or that it has nothing to do.
func (c *cappedConn) has(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.vouched += n; c.vouched > 0 {
		c.since.Store(0)
	} else {
		c.since.Store(time.Now().UnixNano())
	}
}

// Close implements net.Conn.
func (c *cappedConn) Close() error {
	c.all.mu.Lock()
	c.all.forget(c)
	c.all.mu.Unlock()
	return c.Conn.Close()
}

// below is the connection as it was accepted.
func below(c net.Conn) (*cappedConn, bool) {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	in, ok := c.(*cappedConn)
	return in, ok
}

type connKey struct{}

// vouchable lets a request vouch for its connection.
func vouchable(ctx context.Context, c net.Conn) context.Context {
	if in, ok := below(c); ok {
		return context.WithValue(ctx, connKey{}, in)
	}
	return ctx
}

// Vouch keeps the connection of a request that showed a token, whatever others want, until the request ends. share is whose part of all
// connections it uses, and tenant is false if that is a program of the platform.
func MarkAuthenticated(r *http.Request, share string, tenant bool) (end func()) {
	if leave, ok := r.Context().Value(placeKey{}).(func()); ok {
		leave()
	}
	in, ok := r.Context().Value(connKey{}).(*cappedConn)
	if !ok {
		return func() {}
	}
	whose := platformShare
	if tenant {
		whose = tenantShare
	}
	in.share.Store(whose + share)
	in.has(1)
	return func() { in.has(-1) }
}

type placeKey struct{}

// bounded lets requests in as long as there is room for those without a token. Each network has its share of the room.
func (l *connections) bounded(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		in, ok := r.Context().Value(connKey{}).(*cappedConn)
		if !ok { // the local socket
			next.ServeHTTP(w, r)
			return
		}
		share := networkOf(in.client)
		if !l.strangers.TryAcquire(share, 1) {
			l.refused("requests")
			w.Header().Set("Retry-After", "1")
			w.WriteHeader(http.StatusServiceUnavailable) // without a body, which nobody might read
			return
		}
		leave := sync.OnceFunc(func() { l.strangers.Release(share, 1) })
		defer leave()
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), placeKey{}, leave)))
	})
}

// networkOf is the part of an address that one client has: a /64 of IPv6.
func networkOf(a netip.Addr) string {
	if a.Is6() {
		p, _ := a.Prefix(64) // always sound
		return p.String()
	}
	return a.String()
}

// noteIdle notes that a connection has no request any more.
func noteIdle(c net.Conn, state http.ConnState) {
	if in, ok := below(c); ok && state == http.StateIdle {
		in.has(0)
	}
}
