package events_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/internal/apiserver"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
)

// newEventsAPI returns a standalone [events.API] with the given number of stream slots.
func (env *testEnv) newEventsAPI(streamSlots int64) *events.API {
	return &events.API{
		Writer: &request.Writer{Replica: env.Replica, OnReject: func(string) {}}, Replica: env.Replica, StreamSlots: fairqueue.NewSemaphore(streamSlots), HeartbeatInterval: 20 * time.Millisecond,
		Authenticate: func(st state.State, r *http.Request) (request.Identity, *request.Error) {
			return request.Authenticate(st, r, env.Now)
		},
	}
}

// handlerFor returns a handler that serves only the operations of eventsAPI.
func (env *testEnv) handlerFor(eventsAPI *events.API) http.Handler {
	routes := request.NewRoutes(request.RoutesConfig{
		MaxConcurrentDecodes: 1, BodyReadTimeout: time.Second, RateLimiter: request.NewRateLimiter(), OnReject: eventsAPI.Writer.OnReject, Now: time.Now, Logger: slog.New(slog.DiscardHandler),
	})
	eventsAPI.Register(routes)
	routes.RegisterOpenAPIRoutes()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller, p := eventsAPI.Authenticate(env.State(), r)
		pattern, matchErr := routes.Match(r)
		if p == nil && matchErr == nil {
			p = routes.Serve(request.NewStatusWriter(w, r), r, pattern, env.State(), caller)
		}
		if p != nil {
			p.Write(w)
		}
	})
}

// A streamClient reads an event stream.
type streamClient struct {
	*testing.T
	lines  *bufio.Scanner
	resp   *http.Response
	cancel func()
}

// startServer serves handler on a loopback address until the test ends.
func (env *testEnv) startServer(handler http.Handler) *listen.Server {
	env.Helper()
	s, err := listen.Open(listen.Config{Addrs: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Handler: handler, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		env.Fatal(err)
	}
	env.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), servertest.EventuallyTimeout)
		defer cancel()
		s.Close(ctx)
	})
	return s
}

func (env *testEnv) openStream(s *listen.Server, scope, query, lastEventID string) *streamClient {
	env.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), servertest.EventuallyTimeout)
	env.Cleanup(cancel)
	r, err := http.NewRequestWithContext(ctx, "GET", "http://"+s.Addresses()[0].String()+"/v1/events"+query, nil)
	if err != nil {
		env.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+env.TokensByScope[scope])
	if lastEventID != "" {
		r.Header.Set("Last-Event-ID", lastEventID)
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		env.Fatal(err)
	}
	env.Cleanup(func() { resp.Body.Close() })
	return &streamClient{T: env.T, lines: bufio.NewScanner(resp.Body), resp: resp, cancel: cancel}
}

// nextEvent returns the next event, or nil at the end of the stream.
func (client *streamClient) nextEvent() *audit.Event {
	client.Helper()
	id := ""
	for client.lines.Scan() {
		line := client.lines.Text()
		if number, ok := strings.CutPrefix(line, "id: "); ok {
			id = number
		}
		if data, ok := strings.CutPrefix(line, "data: "); ok {
			var e audit.Event
			if err := json.Unmarshal([]byte(data), &e); err != nil || fmt.Sprint(e.Seq) != id {
				client.Fatalf("decode event: error %v, id %s, data %s; want valid JSON whose seq equals the id", err, id, data)
			}
			return &e
		}
	}
	return nil
}

// newStreamEnv returns an environment with a short heartbeat interval, and a running server for it.
func newStreamEnv(t *testing.T) (*testEnv, *listen.Server) {
	env := newTestEnv(t)
	env.Configure(func(c *apiserver.Config) { c.StreamHeartbeatInterval = 20 * time.Millisecond })
	return env, env.startServer(env.Handler)
}

func TestStreamResumesWithoutLoss(t *testing.T) {
	env, s := newStreamEnv(t)
	head, _ := env.State().AuditLog().Head()
	client := env.openStream(s, "admin", "", "")
	if contentType := client.resp.Header.Get("Content-Type"); client.resp.StatusCode != 200 || contentType != "text/event-stream" {
		t.Fatalf("GET /v1/events = %d %s, want 200 text/event-stream", client.resp.StatusCode, contentType)
	}
	env.MustDo(201, "POST", "/v1/tenants", `{"id":"one"}`)
	if e := client.nextEvent(); e == nil || e.Seq != head+1 || e.Tenant != "one" {
		t.Fatalf("first event = %+v, want event %d for tenant one", e, head+1)
	}
	client.cancel()
	env.MustDo(201, "POST", "/v1/tenants", `{"id":"two"}`)
	env.MustDo(201, "POST", "/v1/tenants", `{"id":"three"}`)
	client = env.openStream(s, "admin", "?after=1", fmt.Sprint(head+1)) // Last-Event-ID overrides after
	for i, want := range []string{"two", "three"} {
		if e := client.nextEvent(); e == nil || e.Seq != head+2+uint64(i) || e.Tenant != want {
			t.Fatalf("event after resuming = %+v, want the one for tenant %s", e, want)
		}
	}
	client = env.openStream(s, "admin", "?after=0", "")
	for seq := uint64(1); seq <= head+3; seq++ {
		if e := client.nextEvent(); e == nil || e.Seq != seq {
			t.Fatalf("event = %+v, want seq %d", e, seq)
		}
	}
}

// A client that is disconnected before the first event must be able to resume where it started.
func TestStreamStartsWithEventID(t *testing.T) {
	env := newTestEnv(t) // default interval, so no heartbeat supplies the ID
	s := env.startServer(env.Handler)
	head, _ := env.State().AuditLog().Head()
	client := env.openStream(s, "admin", "", "")
	want := fmt.Sprintf("id: %d", head)
	for client.lines.Scan() && client.lines.Text() != "" {
		if client.lines.Text() == want {
			return
		}
	}
	t.Errorf("first message of the stream does not contain %q", want)
}

// An idle stream sends heartbeats, which advance a tenant's position past the events of other
// tenants.
func TestHeartbeatAdvancesEventID(t *testing.T) {
	env, s := newStreamEnv(t)
	client := env.openStream(s, "tenant:acme", "", "")
	env.MustDo(200, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	head, _ := env.State().AuditLog().Head()
	for client.lines.Scan() {
		if strings.HasPrefix(client.lines.Text(), "data:") {
			t.Fatalf("got line %s, want no event of another tenant", client.lines.Text())
		}
		if client.lines.Text() == fmt.Sprintf("id: %d", head) {
			client.lines.Scan()
			if client.lines.Text() != "" {
				// An event's data would follow its ID.
				t.Errorf("got line %s after the ID, want a blank line", client.lines.Text())
			}
			return
		}
	}
	t.Error("stream ended before a heartbeat carried the latest ID")
}

func TestStreamEndsWhenTokenIsRevoked(t *testing.T) {
	env, s := newStreamEnv(t)
	env.AddToken(accounts.AccessToken{Scope: "tenant:acme"})
	client := env.openStream(s, "tenant:acme", "", "")
	for e := range env.State().Accounts().Tokens() {
		if e.Scope == "tenant:acme" {
			env.MustDo(204, "DELETE", "/v1/tokens/"+e.ID, "")
		}
	}
	for client.nextEvent() != nil {
		// Read until the stream ends or the request times out.
	}
	if err := client.lines.Err(); err != nil {
		t.Errorf("read stream after revoking its token: %v, want a clean end", err)
	}
}

// Restoring a backup starts a different history. A client that followed the old one is
// disconnected, and gets an error when it reconnects.
func TestStreamEndsAfterRestore(t *testing.T) {
	env, s := newStreamEnv(t)
	before := env.State()
	env.MustDo(201, "POST", "/v1/tenants", `{"id":"one"}`)
	head, _ := env.State().AuditLog().Head()
	client := env.openStream(s, "admin", fmt.Sprintf("?after=%d", head-1), "")
	if e := client.nextEvent(); e == nil || e.Seq != head {
		t.Fatalf("first event = %+v, want seq %d", e, head)
	}
	env.Mutex.Lock()
	env.CurrentState = before
	env.Mutex.Unlock()
	if e := client.nextEvent(); e != nil {
		t.Errorf("event after the restore = %+v, want the end of the stream", e)
	}
	if err := client.lines.Err(); err != nil {
		t.Errorf("read stream after the restore: %v, want a clean end", err)
	}
}

func TestStreamEndsOnShutdown(t *testing.T) {
	env := newTestEnv(t)
	env.Configure(func(c *apiserver.Config) { c.StreamHeartbeatInterval = time.Hour })
	s := env.startServer(env.Handler)
	client := env.openStream(s, "admin", "?after=0", "")
	client.nextEvent()
	ctx, cancel := context.WithTimeout(context.Background(), servertest.EventuallyTimeout)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Errorf("Close with an open stream = %v, want nil", err)
	}
	for client.nextEvent() != nil {
	}
	if err := client.lines.Err(); err != nil {
		t.Errorf("read stream after shutdown: %v, want a clean end", err)
	}
}

func TestStreamOverLimitIsRejected(t *testing.T) {
	env := newTestEnv(t)
	eventsAPI := env.newEventsAPI(events.ReservedAdminStreams + 2)
	s := env.startServer(env.handlerFor(eventsAPI))
	client := env.openStream(s, "tenant:acme", "?after=0", "")
	if client.nextEvent() == nil {
		t.Fatal("first stream ended, want an event")
	}
	if client := env.openStream(s, "tenant:acme", "", ""); client.resp.StatusCode != http.StatusTooManyRequests || client.resp.Header.Get("Retry-After") == "" {
		t.Errorf("second stream of the tenant = %d, want 429 with Retry-After", client.resp.StatusCode)
	}
	if client := env.openStream(s, "tenant:globex", "", ""); client.resp.StatusCode != http.StatusOK {
		t.Errorf("stream of another tenant = %d, want 200", client.resp.StatusCode)
	}
	client.cancel()
	servertest.Eventually(t, "the stream's slot to be released", func() bool { return eventsAPI.StreamSlots.Available() == events.ReservedAdminStreams+1 })
	if client := env.openStream(s, "tenant:acme", "", ""); client.resp.StatusCode != http.StatusOK {
		t.Errorf("stream after closing the first = %d, want 200", client.resp.StatusCode)
	}
}

// A lagging node waits for an event that the client saw on another node. If the event never
// arrives, it belongs to a different history.
func TestStreamWaitsForUnappliedEvents(t *testing.T) {
	env, s := newStreamEnv(t)
	head, _ := env.State().AuditLog().Head()
	env.OnWaitApplied = func() {
		env.OnWaitApplied = nil
		env.MustDo(201, "POST", "/v1/tenants", `{"id":"one"}`)
		env.MustDo(201, "POST", "/v1/tenants", `{"id":"two"}`)
	}
	client := env.openStream(s, "admin", fmt.Sprintf("?after=%d", head+1), "")
	if e := client.nextEvent(); e == nil || e.Tenant != "two" {
		t.Errorf("first event = %+v, want the one for tenant two", e)
	}
	r := httptest.NewRequest("GET", "/v1/events?after=999999", nil)
	r.Header.Set("Authorization", "Bearer "+env.TokensByScope["admin"])
	ctx, cancel := context.WithTimeout(r.Context(), 50*time.Millisecond)
	defer cancel()
	if resp := env.Send(r.WithContext(ctx)); resp.Code != http.StatusGone || !strings.Contains(resp.Problem.Detail, "backup") {
		t.Errorf("GET after an unknown event = %d %s, want 410 that mentions a backup", resp.Code, resp.Body)
	}
}

func TestStreamEndsWhenClientStopsReading(t *testing.T) {
	env := newTestEnv(t)
	w := &stalledWriter{header: http.Header{}, deadlines: make(chan time.Time, 8)}
	before := time.Now()
	err, continues := env.newEventsAPI(1).RunStreamOnce(w, httptest.NewRequest("GET", "/v1/events", nil), 0)
	if err == nil {
		t.Error("write to a stalled client succeeded, want an error")
	}
	if deadline := <-w.deadlines; deadline.Before(before.Add(events.StreamWriteTimeout)) || deadline.After(time.Now().Add(events.StreamWriteTimeout)) {
		t.Errorf("write deadline is %s from the start, want %s", deadline.Sub(before), events.StreamWriteTimeout)
	}
	if continues {
		t.Error("stream continued after a failed write, want it to end")
	}
}

// A stalledWriter is an [http.ResponseWriter] whose client has stopped reading.
type stalledWriter struct {
	header    http.Header
	deadlines chan time.Time
}

func (w *stalledWriter) Header() http.Header                { return w.header }
func (w *stalledWriter) WriteHeader(int)                    {}
func (w *stalledWriter) Write([]byte) (int, error)          { return 0, os.ErrDeadlineExceeded }
func (w *stalledWriter) SetWriteDeadline(t time.Time) error { w.deadlines <- t; return nil }
