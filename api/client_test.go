package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// newTestClient returns a client for the given node addresses.
func newTestClient(t *testing.T, nodes ...string) *Client {
	t.Helper()
	c, err := NewClient(ClientConfig{NodeAddresses: nodes, Token: "authd_x", RetryTimeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// startFakeNode starts a fake node that serves handler, and returns its URL.
func startFakeNode(t *testing.T, handler http.HandlerFunc) string {
	t.Helper()
	s := httptest.NewServer(handler)
	t.Cleanup(s.Close)
	return s.URL
}

// writeProblem writes an error response in the format that a node uses.
func writeProblem(w http.ResponseWriter, status int, code string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"title":"%s","status":%d,"code":"%s","detail":"said so"}`, http.StatusText(status), status, code)
}

// Plain HTTP exposes the token to the network, so it is the default only on loopback.
func TestPlainHTTPIsDefaultOnlyOnLoopback(t *testing.T) {
	for address, scheme := range map[string]string{
		"127.0.0.1:8301":         "http",
		"[::1]:8301":             "http",
		"localhost:8301":         "http",
		"127.0.0.1":              "http",
		"192.0.2.11:8301":        "https",
		"[2001:db8::1]:8301":     "https",
		"node-1.example:8301":    "https",
		"node-1.example":         "https",
		"http://192.0.2.11:8301": "http", // an explicit scheme is respected
	} {
		if got := newTestClient(t, address).nodes[0].base.Scheme; got != scheme {
			t.Errorf("scheme for %s = %s, want %s", address, got, scheme)
		}
	}
	for _, address := range []string{"", "ftp://192.0.2.11", "https://", "http://a b", "://x"} {
		if _, err := NewClient(ClientConfig{NodeAddresses: []string{address}}); err == nil {
			t.Errorf("NewClient with address %q succeeded, want error", address)
		}
	}
	if _, err := NewClient(ClientConfig{}); err == nil {
		t.Error("NewClient without nodes succeeded, want error")
	}
	_, err := NewClient(ClientConfig{NodeAddresses: []string{"192.0.2.1"}, RootCAsPEM: []byte("no PEM")})
	if err == nil {
		t.Error("NewClient with an invalid CA succeeded, want error")
	}
}

func TestClientFailsOverToNextNode(t *testing.T) {
	down := httptest.NewServer(nil)
	down.Close()
	requests := 0
	up := startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		requests++
		fmt.Fprint(w, `{"id":"acme"}`)
	})
	c := newTestClient(t, down.URL, up)
	for range 2 {
		if tenant, err := c.AddTenant(t.Context(), AddTenantRequest{ID: "acme"}); err != nil || tenant.ID != "acme" {
			t.Fatalf("AddTenant() = %+v, %v, want tenant acme", tenant, err)
		}
	}
	if requests != 2 || c.preferredNodeIndex.Load() != 1 {
		t.Errorf("got %d requests and node index %d, want 2 and 1", requests, c.preferredNodeIndex.Load())
	}
}

// A write whose response is lost is retried with the same idempotency key, so it is applied once. A
// request without a key is not retried.
func TestRetryReusesIdempotencyKey(t *testing.T) {
	var (
		mu       sync.Mutex // An aborted reply does not synchronize the handler with the test.
		received []string
	)
	takeKeys := func() []string {
		mu.Lock()
		defer mu.Unlock()
		keys := received
		received = nil
		return keys
	}
	node := startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			t.Error(err)
		}
		mu.Lock()
		defer mu.Unlock()
		received = append(received, r.Header.Get("Idempotency-Key"))
		if len(received) == 1 {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprint(w, `{}`)
	})
	c := newTestClient(t, node)
	if _, err := c.SetZone(t.Context(), "p-dns.test", ZoneSettings{}); err != nil {
		t.Error(err)
	}
	first := takeKeys()
	if len(first) != 2 || first[0] == "" || first[0] != first[1] {
		t.Fatalf("idempotency keys = %q, want the same nonempty key twice", first)
	}
	_, err := c.SetZone(t.Context(), "p-dns.test", ZoneSettings{})
	if keys := takeKeys(); err != nil || slices.Contains(keys, first[0]) {
		t.Errorf("second SetZone: keys = %q, error = %v, want a new key and no error", keys, err)
	}
	err = c.ConfirmTime(t.Context(), TimeConfirmation{})
	if keys := takeKeys(); err == nil || len(keys) != 1 {
		t.Errorf("ConfirmTime() = %v after %d attempts, want an error after 1", err, len(keys))
	}
	if errors.Is(err, ErrUnreachable) {
		t.Errorf("ConfirmTime() = %v, want an error other than ErrUnreachable, because the request was sent", err)
	}
}

func TestRetryableErrorCodes(t *testing.T) {
	for code, wantRetry := range map[string]bool{
		CodeNoLeader:           true,
		CodeNotCommitted:       true,
		CodeNoKeys:             true,
		CodeTooManyRequests:    true,
		CodeOutcomeUnknown:     true,
		CodeWritesStopped:      false,
		CodeInvalid:            false,
		CodeConflict:           false,
		CodeUnauthorized:       false,
		CodePropagationTimeout: false,
		CodePreconditionFailed: false,
	} {
		var requests atomic.Int32
		node := startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
			if requests.Add(1) == 1 {
				writeProblem(w, http.StatusServiceUnavailable, code)
				return
			}
			fmt.Fprint(w, `{}`)
		})
		_, err := newTestClient(t, node).AddTenant(t.Context(), AddTenantRequest{ID: "acme"})
		if (err == nil) != wantRetry || wantRetry != (requests.Load() == 2) {
			t.Errorf("%s: AddTenant() = %v after %d attempts, want retry = %t", code, err, requests.Load(), wantRetry)
		}
		if !wantRetry && !HasCode(err, code) {
			t.Errorf("AddTenant() = %v, want code %s", err, code)
		}
	}
}

// A transportFunc is an [http.RoundTripper] without a network, for tests in simulated time.
type transportFunc func(*http.Request) (*http.Response, error)

func (f transportFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// Once an attempt has an unknown outcome, later failures must not hide it, because each covers only
// its own attempt. Only the cluster's decision on the change itself overrides it.
func TestRetryPreservesUnknownOutcome(t *testing.T) {
	dropResponse := func(*http.Request) (*http.Response, error) { return nil, io.ErrUnexpectedEOF }
	respondWith := func(status int, code string) transportFunc {
		return func(*http.Request) (*http.Response, error) {
			w := httptest.NewRecorder()
			writeProblem(w, status, code)
			return w.Result(), nil
		}
	}
	unknown := respondWith(http.StatusServiceUnavailable, CodeOutcomeUnknown)
	for name, c := range map[string]struct {
		first, then transportFunc
		wantUnknown bool
	}{
		"unknown, then no leader": {unknown, respondWith(http.StatusServiceUnavailable, CodeNoLeader), true},
		"unknown, then not committed": {unknown,
			respondWith(http.StatusServiceUnavailable, CodeNotCommitted), true},
		"unknown, then writes stopped": {unknown,
			respondWith(http.StatusServiceUnavailable, CodeWritesStopped), true},
		"unknown, then rate limited": {unknown,
			respondWith(http.StatusTooManyRequests, CodeTooManyRequests), true},
		"unknown, then token revoked": {unknown, respondWith(http.StatusUnauthorized, CodeUnauthorized), true},
		"response lost, then no leader": {dropResponse,
			respondWith(http.StatusServiceUnavailable, CodeNoLeader), true},
		"unknown, then rejected": {unknown, respondWith(http.StatusConflict, CodeConflict), false},
		"unknown, then propagation timeout": {unknown,
			respondWith(http.StatusGatewayTimeout, CodePropagationTimeout), false},
		"no leader both times": {respondWith(http.StatusServiceUnavailable, CodeNoLeader),
			respondWith(http.StatusServiceUnavailable, CodeNoLeader), false},
	} {
		synctest.Test(t, func(t *testing.T) {
			requests := 0
			node := transportFunc(func(r *http.Request) (*http.Response, error) {
				requests++
				if requests == 1 {
					return c.first(r)
				}
				return c.then(r)
			})
			client, err := NewClient(ClientConfig{NodeAddresses: []string{"node-1.example"}, Transport: node})
			if err != nil {
				t.Fatal(err)
			}
			_, err = client.AddTenant(t.Context(), AddTenantRequest{ID: "acme"})
			p, isProblem := errors.AsType[*Problem](err)
			gotUnknown := HasCode(err, CodeOutcomeUnknown) || err != nil && !isProblem &&
				strings.Contains(err.Error(), "it is unknown whether the change was applied")
			if gotUnknown != c.wantUnknown || requests < 2 {
				t.Errorf("%s: AddTenant() = %v (%+v) after %d attempts, want unknown outcome = %t after at least 2",
					name, err, p, requests, c.wantUnknown)
			}
		})
	}
}

// If a node dies after it has received a write, the failure to reconnect does not prove that
// nothing was changed.
func TestNodeCrashDuringWriteIsUnknownOutcome(t *testing.T) {
	node := httptest.NewUnstartedServer(nil)
	node.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		node.Listener.Close()
		panic(http.ErrAbortHandler)
	})
	node.Start()
	defer node.Close()
	c := newTestClient(t, node.URL)
	c.config.RetryTimeout = 2 * time.Second // the node stays down, so the retries must end
	_, err := c.AddTenant(t.Context(), AddTenantRequest{ID: "acme"})
	if err == nil || errors.Is(err, ErrUnreachable) ||
		!strings.Contains(err.Error(), "it is unknown whether the change was applied") {
		t.Errorf("AddTenant() = %v, want an unknown outcome that is not ErrUnreachable", err)
	}
}

func TestRetryTimeoutStopsRetries(t *testing.T) {
	down := httptest.NewServer(nil)
	down.Close()
	c, err := NewClient(ClientConfig{NodeAddresses: []string{down.URL}, RetryTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.GetTenant(t.Context(), "acme"); !errors.Is(err, ErrUnreachable) {
		t.Errorf("GetTenant() = %v, want ErrUnreachable", err)
	}
	requests := 0
	busy := startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		requests++
		w.Header().Set("Retry-After", "3600")
		writeProblem(w, http.StatusTooManyRequests, CodeTooManyRequests)
	})
	var p *Problem
	if _, err := newTestClient(t, busy).GetTenant(t.Context(), "acme"); !errors.As(err, &p) ||
		p.RetryAfter != time.Hour {
		t.Errorf("GetTenant() = %v, want a Problem with RetryAfter 1h", err)
	}
	if requests != 1 {
		t.Errorf("GetTenant() made %d attempts, want 1", requests)
	}
}

func TestErrorResponsesBecomeProblems(t *testing.T) {
	for body, want := range map[string]string{
		`{"title":"Conflict","status":409,"code":"conflict","detail":"acme is there","field":"id"}`:                                 "acme is there (418 conflict)",
		`{"title":"x","detail":"two faults","errors":[{"field":"a","detail":"one"},{"field":"b","detail":"two"}],"code":"invalid"}`: "two faults; b: two (418 invalid)",
		`{"errors":["permission denied"]}`: "permission denied (418 I'm a teapot)",
		`<html>a proxy</html>`:             "<html>a proxy</html> (418 I'm a teapot)",
		`{"status":"not_ready","not_ready_codes":["dns: it has not caught up"]}`: "dns: it has not caught up (418 I'm a teapot)",
		``: "I'm a teapot (418 I'm a teapot)",
	} {
		node := startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusTeapot)
			fmt.Fprint(w, body)
		})
		if _, err := newTestClient(t, node).GetStatus(t.Context()); err == nil || err.Error() != want {
			t.Errorf("error for body %q = %v, want %q", body, err, want)
		}
	}
}

func TestListFollowsCursors(t *testing.T) {
	pages := map[string]string{
		"":  `{"items":[{"id":"a"},{"id":"b"}],"next":"2"}`,
		"2": `{"items":[],"next":"3"}`,
		"3": `{"items":[{"id":"c"}]}`,
	}
	var cursors []string
	node := startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		cursor := r.URL.Query().Get("cursor")
		cursors = append(cursors, cursor)
		fmt.Fprint(w, pages[cursor])
	})
	c, ids := newTestClient(t, node), ""
	for tenant, err := range c.ListTenants(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		ids += tenant.ID
	}
	if ids != "abc" || !slices.Equal(cursors, []string{"", "2", "3"}) {
		t.Errorf("ListTenants() = %q with cursors %q, want abc with the cursors of all 3 pages", ids, cursors)
	}
	cursors = nil
	for range c.ListTenants(t.Context()) {
		break
	}
	if len(cursors) != 1 {
		t.Errorf("reading one item fetched %d pages, want 1", len(cursors))
	}
	delete(pages, "3")
	lastErr := error(nil)
	for _, err := range c.ListTenants(t.Context()) {
		lastErr = err
	}
	if lastErr != nil {
		t.Errorf("ListTenants() with an empty response = %v, want no error", lastErr)
	}
}

func TestEventsPollFromLastPosition(t *testing.T) {
	var after []string
	node := startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		after = append(after, r.URL.Query().Get("after")+r.URL.Query().Get("after_hash"))
		pages := []AuditPage{
			{NewestSeq: 6, HeadHash: "f"},
			{Items: []Event{{Seq: 7, Hash: "g"}, {Seq: 8, Hash: "h"}}, NextCursor: new(uint64(8))},
			{Items: []Event{{Seq: 9, Hash: "i"}}, NewestSeq: 10, HeadHash: "j"}, // event 10 is hidden from the caller
		}
		if len(after) > len(pages) {
			writeProblem(w, http.StatusGone, CodeGone)
			return
		}
		json.NewEncoder(w).Encode(pages[len(after)-1])
	})
	var seqs []uint64
	var lastErr error
	for e, err := range newTestClient(t, node).Events(t.Context(), -1) {
		lastErr = err
		if err == nil {
			seqs = append(seqs, e.Seq)
		}
	}
	if !slices.Equal(seqs, []uint64{7, 8, 9}) {
		t.Errorf("events = %v, want [7 8 9]", seqs)
	}
	if !slices.Equal(after, []string{"", "6f", "8h", "10j"}) {
		t.Errorf("cursors = %q, want none, 6f, 8h and 10j", after)
	}
	if !HasCode(lastErr, CodeGone) {
		t.Errorf("last error = %v, want the code gone", lastErr)
	}
}

// Retrying after a malformed event would deliver the same event forever.
func TestMalformedEventEndsPolling(t *testing.T) {
	requests := 0
	node := startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		requests++
		fmt.Fprint(w, `{"items":[{"seq":"seven"}]}`)
	})
	var lastErr error
	for _, err := range newTestClient(t, node).Events(t.Context(), 6) {
		lastErr = err
	}
	if lastErr == nil || requests != 1 {
		t.Errorf("Events() ended with %v after %d requests, want an error after 1", lastErr, requests)
	}
}

// A deadlineRecorder is a transport that records the timeout of each request.
type deadlineRecorder struct{ timeouts []time.Duration }

func (d *deadlineRecorder) RoundTrip(r *http.Request) (*http.Response, error) {
	remaining := time.Duration(0)
	if deadline, ok := r.Context().Deadline(); ok {
		remaining = time.Until(deadline)
	}
	d.timeouts = append(d.timeouts, remaining)
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader("{}")), Request: r}, nil
}

// A snapshot can be gigabytes long, so the usual request timeout must not apply to it.
func TestSnapshotsBypassRequestTimeout(t *testing.T) {
	synctest.Test(t, testSnapshotsBypassRequestTimeout)
}

func testSnapshotsBypassRequestTimeout(t *testing.T) {
	c := newTestClient(t, "127.0.0.1")
	recorder := &deadlineRecorder{}
	c.nodes[0].http.Transport = recorder
	if _, err := c.GetStatus(t.Context()); err != nil {
		t.Error(err)
	}
	if _, err := c.GetBackup(t.Context()); err != nil {
		t.Error(err)
	}
	if want := []time.Duration{readRequestTimeout, 0}; !slices.Equal(recorder.timeouts, want) {
		t.Errorf("timeouts = %v, want %v", recorder.timeouts, want)
	}
}

func TestQueryIsNotEscapedIntoPath(t *testing.T) {
	var requestURI string
	c := newTestClient(t, startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		requestURI = r.RequestURI
		fmt.Fprint(w, "{}")
	}))
	const want = "/v1/domains/a.example/purge?reason=abuse"
	if err := c.PurgeDomain(t.Context(), "a.example", "abuse"); err != nil || requestURI != want {
		t.Errorf("PurgeDomain() = %v and requested %s, want %s", err, requestURI, want)
	}
}

// A tenant that is empty by mistake must not select the domains of all tenants.
func TestListOfDomainsNeedsTenantOrAllTenants(t *testing.T) {
	c := newTestClient(t, startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"items":[{"tenant":%q}]}`, r.URL.Query().Get("tenant"))
	}))
	for f, wantErr := range map[DomainFilter]bool{
		{}:                 true,
		{Pool: "default"}:  true,
		{Tenant: "acme"}:   false,
		{AllTenants: true}: false,
	} {
		if page, err := c.ListDomainsPage(t.Context(), f, "", 1); (err != nil) != wantErr {
			t.Errorf("ListDomainsPage(%+v) = %+v, %v, want an error: %t", f, page, err, wantErr)
		}
		n := 0
		for d, err := range c.ListDomains(t.Context(), f) {
			n++
			if (err != nil) != wantErr || d.Tenant != f.Tenant {
				t.Errorf("ListDomains(%+v) yields tenant %q, %v, want an error: %t", f, d.Tenant, err, wantErr)
			}
		}
		if n != 1 {
			t.Errorf("ListDomains(%+v) yields %d times, want once", f, n)
		}
	}
}

func TestConfirmCallbacksAreOptional(t *testing.T) {
	node := startFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/harmful.test") {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusConflict)
			json.NewEncoder(w).Encode(Problem{
				Title:  "Conflict",
				Status: http.StatusConflict,
				Code:   CodeConfirmationRequired,
				Field:  ConfirmHeader,
			})
			return
		}
		w.Header().Set(WarningHeader, "something broke")
		fmt.Fprint(w, `{}`)
	})
	c := newTestClient(t, node)
	c.config.ConfirmOptions = &ConfirmOptions{}
	defer func() {
		if p := recover(); p != nil {
			t.Errorf("SetZone() panicked: %v", p)
		}
	}()
	if _, err := c.SetZone(t.Context(), "harmless.test", ZoneSettings{}); err != nil {
		t.Errorf("SetZone(harmless.test) = %v, want nil", err)
	}
	if _, err := c.SetZone(t.Context(), "harmful.test", ZoneSettings{}); !HasCode(err, CodeConfirmationRequired) {
		t.Errorf("SetZone(harmful.test) = %v, want code %s", err, CodeConfirmationRequired)
	}
}
