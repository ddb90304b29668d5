package listen

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync"
	"testing"
)

// One address takes so many connections and not all of them; loopback, where
// the node's own programs are, may.
func TestOneAddressCannotTakeEveryConnection(t *testing.T) {
	l := newConnections(Limits{MaxConns: 10, MaxConnsPerAddr: 2}, nil)
	near, far, other := netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	enter := func(client netip.Addr, since int64) (c, gone *cappedConn, full string) {
		c = &cappedConn{all: l, client: client}
		c.since.Store(since)
		gone, full = l.enter(c)
		return c, gone, full
	}
	const held = 0 // by a request
	first, _, _ := enter(far, held)
	waits, _, _ := enter(far, 20)
	elder, _, _ := enter(other, 10)
	if _, gone, full := enter(far, held); gone != waits || full != "" {
		t.Errorf("%v makes room, %q", gone, full)
	}
	if _, gone, full := enter(far, held); gone != nil || full != "address" {
		t.Errorf("%v makes room, %q", gone, full)
	}
	l.forget(first)
	l.forget(first)
	if _, gone, full := enter(far, held); gone != nil || full != "" {
		t.Errorf("its place was not given back: %v, %q", gone, full)
	}
	for range 7 {
		enter(near, held)
	}
	if _, gone, full := enter(near, held); gone != elder || full != "" {
		t.Errorf("%v makes room, %q", gone, full)
	}
	if _, gone, full := enter(near, held); gone != nil || full != "connections" {
		t.Errorf("%v makes room, %q", gone, full)
	}
	if len(l.open) != 10 || l.from[far] != 2 || l.from[near] != 8 || l.from[other] != 0 {
		t.Errorf("%d open, %v", len(l.open), l.from)
	}
}

// Somebody has hundreds of accounts, and holds all connections with their tokens. Others come in all the same, and keep theirs.
func TestManyAccountsLeaveConnectionsToOthers(t *testing.T) {
	l := newConnections(Limits{MaxConns: 100, MaxConnsPerAddr: 100}, nil)
	enter := func(tenant string) *cappedConn {
		c := &cappedConn{all: l, client: netip.MustParseAddr("192.0.2.1")}
		if c.share.Store(platformShare); tenant != "" {
			c.share.Store(tenantShare + tenant)
		}
		if _, full := l.enter(c); full != "" {
			t.Fatalf("a connection of %q is refused: %s", tenant, full)
		}
		return c
	}
	kept := map[*cappedConn]string{enter("customer"): "a customer's", enter(""): "the platform's"}
	for i := range 500 {
		enter(fmt.Sprint("free", i%20))
	}
	kept[enter("newcomer")] = "another customer's"
	for i := range 50 {
		enter(fmt.Sprint("free", i%20))
	}
	for c, whose := range kept {
		if _, open := l.open[c]; !open {
			t.Errorf("%s connection was closed", whose)
		}
	}
	if len(l.open) != 100 {
		t.Errorf("%d are open", len(l.open))
	}
}

// Somebody stole a token of the platform's, and holds all connections with it. Whoever has another token comes in.
func TestAStolenTokenLeavesConnectionsToOthers(t *testing.T) {
	l := newConnections(Limits{MaxConns: 100, MaxConnsPerAddr: 100}, nil)
	enter := func(token string) *cappedConn {
		c := &cappedConn{all: l, client: netip.MustParseAddr("192.0.2.1")}
		c.share.Store(platformShare + token)
		if _, full := l.enter(c); full != "" {
			t.Fatalf("a connection with the token %s is refused: %s", token, full)
		}
		return c
	}
	first := enter("mail")
	for range 200 {
		enter("stolen")
	}
	for _, c := range []*cappedConn{first, enter("mail"), enter("operator")} {
		if _, open := l.open[c]; !open {
			t.Errorf("a connection with %s was closed", c.share.Load())
		}
	}
}

// Once the request with the token has ended, other requests without one keep no connection.
func TestOnlyRequestsWithATokenKeepAConnection(t *testing.T) {
	c := &cappedConn{}
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r = r.WithContext(context.WithValue(r.Context(), connKey{}, c))
	first, second := MarkAuthenticated(r, "a", false), MarkAuthenticated(r, "a", false)
	if first(); c.since.Load() != 0 {
		t.Error("the connection has another request with a token")
	}
	if second(); c.since.Load() == 0 {
		t.Error("all requests with a token have ended")
	}
}

// Replies that nobody reads stay in memory. So requests without a token have bounded places, and each network has some of them.
func TestStrangersLeavePlacesToOthers(t *testing.T) {
	const places = 64
	refused, held, release := 0, make(chan struct{}), make(chan struct{})
	l := newConnections(Limits{MaxAnonymousRequests: places}, func(string) { refused++ })
	h := l.bounded(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/token" {
			MarkAuthenticated(r, "a", false)
		}
		held <- struct{}{}
		<-release
	}))
	var all sync.WaitGroup
	ask := func(address, path string) int {
		r, w, done := httptest.NewRequest(http.MethodGet, path, nil), httptest.NewRecorder(), make(chan struct{})
		r = r.WithContext(context.WithValue(r.Context(), connKey{}, &cappedConn{client: netip.MustParseAddr(address)}))
		all.Go(func() { defer close(done); h.ServeHTTP(w, r) })
		select {
		case <-held:
			return http.StatusOK
		case <-done:
			return w.Code
		}
	}
	for i := range 2 * places {
		ask(fmt.Sprintf("2001:db8::%x", i+1), "/") // one network
	}
	if refused < places {
		t.Errorf("one network has %d of %d places", 2*places-refused, places)
	}
	for _, other := range []string{"192.0.2.1", "2001:db8:1::1"} {
		if code := ask(other, "/"); code != http.StatusOK {
			t.Errorf("%s: %d", other, code)
		}
	}
	for i := range 2 * places {
		if code := ask(fmt.Sprintf("198.51.100.%d", i+1), "/token"); code != http.StatusOK {
			t.Errorf("with a token: %d", code)
		}
	}
	close(release)
	all.Wait()
	if l.strangers.Available() != places {
		t.Errorf("%d places are free at the end", l.strangers.Available())
	}
}
