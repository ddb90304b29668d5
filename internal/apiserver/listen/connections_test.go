package listen

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync"
	"testing"
)

// One address can hold only a limited number of connections. Loopback, which the node's own
// programs use, is exempt.
func TestPerAddressConnectionLimit(t *testing.T) {
	tracker := newConnTracker(Limits{MaxConns: 10, MaxConnsPerAddr: 2}, nil)
	loopback := netip.MustParseAddr("127.0.0.1")
	remote := netip.MustParseAddr("192.0.2.1")
	other := netip.MustParseAddr("192.0.2.2")
	admit := func(client netip.Addr, idleSince int64) (c, evicted *trackedConn, err error) {
		c = &trackedConn{tracker: tracker, client: client}
		c.idleSince.Store(idleSince)
		evicted, err = tracker.admit(c)
		return c, evicted, err
	}
	const busy = 0 // an authenticated request is in flight
	first, _, _ := admit(remote, busy)
	idle, _, _ := admit(remote, 20)
	oldestIdle, _, _ := admit(other, 10)
	if _, evicted, err := admit(remote, busy); evicted != idle || err != nil {
		t.Errorf("admit at the address limit = %v, %v; want that address's idle connection evicted", evicted, err)
	}
	if _, evicted, err := admit(remote, busy); evicted != nil || !errors.Is(err, errAddrLimit) {
		t.Errorf("admit at the address limit without idle connections = %v, %v; want nil, errAddrLimit", evicted, err)
	}
	tracker.removeLocked(first)
	tracker.removeLocked(first)
	if _, evicted, err := admit(remote, busy); evicted != nil || err != nil {
		t.Errorf("admit after a removal = %v, %v; want no eviction and no rejection", evicted, err)
	}
	for range 7 {
		admit(loopback, busy)
	}
	if _, evicted, err := admit(loopback, busy); evicted != oldestIdle || err != nil {
		t.Errorf("admit at the total limit = %v, %v; want the oldest idle connection evicted", evicted, err)
	}
	if _, evicted, err := admit(loopback, busy); evicted != nil || !errors.Is(err, errConnLimit) {
		t.Errorf("admit at the total limit without idle connections = %v, %v; want nil, errConnLimit", evicted, err)
	}
	if len(tracker.openConns) != 10 {
		t.Errorf("%d connections are open, want 10", len(tracker.openConns))
	}
	if tracker.countByAddr[remote] != 2 || tracker.countByAddr[loopback] != 8 || tracker.countByAddr[other] != 0 {
		t.Errorf("connections by address = %v, want only 2 remote and 8 on loopback", tracker.countByAddr)
	}
}

// An attacker with many accounts tries to hold all connections. Other clients must still be
// admitted and keep their connections.
func TestManyTenantsCannotHoldAllConnections(t *testing.T) {
	tracker := newConnTracker(Limits{MaxConns: 100, MaxConnsPerAddr: 100}, nil)
	admit := func(tenant string) *trackedConn {
		c := &trackedConn{tracker: tracker, client: netip.MustParseAddr("192.0.2.1")}
		c.quotaBucket.Store(tokenBucketPrefix)
		if tenant != "" {
			c.quotaBucket.Store(setupLinkBucketPrefix + tenant)
		}
		if _, err := tracker.admit(c); err != nil {
			t.Fatalf("connection of tenant %q was rejected (%v), want it admitted", tenant, err)
		}
		return c
	}
	kept := map[*trackedConn]string{admit("customer"): "a customer's", admit(""): "the platform's"}
	for i := range 500 {
		admit(fmt.Sprint("free", i%20))
	}
	kept[admit("newcomer")] = "another customer's"
	for i := range 50 {
		admit(fmt.Sprint("free", i%20))
	}
	for c, owner := range kept {
		if _, open := tracker.openConns[c]; !open {
			t.Errorf("%s connection was evicted, want it kept", owner)
		}
	}
	if len(tracker.openConns) != 100 {
		t.Errorf("%d connections are open, want 100", len(tracker.openConns))
	}
}

// An attacker tries to hold all connections with a stolen platform token. Clients with other tokens
// must still be admitted.
func TestOneTokenCannotHoldAllConnections(t *testing.T) {
	tracker := newConnTracker(Limits{MaxConns: 100, MaxConnsPerAddr: 100}, nil)
	admit := func(token string) *trackedConn {
		c := &trackedConn{tracker: tracker, client: netip.MustParseAddr("192.0.2.1")}
		c.quotaBucket.Store(tokenBucketPrefix + token)
		if _, err := tracker.admit(c); err != nil {
			t.Fatalf("connection with token %s was rejected (%v), want it admitted", token, err)
		}
		return c
	}
	first := admit("mail")
	for range 200 {
		admit("stolen")
	}
	for _, c := range []*trackedConn{first, admit("mail"), admit("operator")} {
		if _, open := tracker.openConns[c]; !open {
			t.Errorf("connection of %s was evicted, want it kept", c.quotaBucket.Load())
		}
	}
}

// A connection is protected from eviction only while an authenticated request is in flight.
func TestConnectionIsIdleAfterAuthenticatedRequestsEnd(t *testing.T) {
	c := &trackedConn{}
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r = r.WithContext(context.WithValue(r.Context(), connContextKey{}, c))
	first := MarkAuthenticated(r, "a", false)
	second := MarkAuthenticated(r, "a", false)
	first()
	if c.idleSince.Load() != 0 {
		t.Error("connection is idle with one authenticated request left, want it busy")
	}
	second()
	if c.idleSince.Load() == 0 {
		t.Error("connection is busy after all authenticated requests ended, want it idle")
	}
}

// A response that is never read stays in memory, so unauthenticated requests are limited, and each
// network gets only a share of the limit.
func TestAnonymousRequestsAreLimitedPerNetwork(t *testing.T) {
	const slots = 64
	rejected := 0
	started := make(chan struct{})
	release := make(chan struct{})
	tracker := newConnTracker(Limits{MaxAnonymousRequests: slots}, func(string) { rejected++ })
	h := tracker.limitAnonymous(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/token" {
			MarkAuthenticated(r, "a", false)
		}
		started <- struct{}{}
		<-release
	}))
	var wg sync.WaitGroup
	send := func(address, path string) int {
		r := httptest.NewRequest(http.MethodGet, path, nil)
		w := httptest.NewRecorder()
		done := make(chan struct{})
		r = r.WithContext(context.WithValue(r.Context(), connContextKey{},
			&trackedConn{client: netip.MustParseAddr(address)}))
		wg.Go(func() { defer close(done); h.ServeHTTP(w, r) })
		select {
		case <-started:
			return http.StatusOK
		case <-done:
			return w.Code
		}
	}
	for i := range 2 * slots {
		send(fmt.Sprintf("2001:db8::%x", i+1), "/") // all in the same /64
	}
	if rejected < slots {
		t.Errorf("one network holds %d of %d slots, want no more than that", 2*slots-rejected, slots)
	}
	for _, other := range []string{"192.0.2.1", "2001:db8:1::1"} {
		if code := send(other, "/"); code != http.StatusOK {
			t.Errorf("request from %s = %d, want 200", other, code)
		}
	}
	for i := range 2 * slots {
		if code := send(fmt.Sprintf("198.51.100.%d", i+1), "/token"); code != http.StatusOK {
			t.Errorf("authenticated request = %d, want 200", code)
		}
	}
	close(release)
	wg.Wait()
	if tracker.anonymousRequestSlots.Available() != slots {
		t.Errorf("%d slots are free after all requests ended, want %d",
			tracker.anonymousRequestSlots.Available(), slots)
	}
}
