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

// alone is this subject without the others, with so many places for streams.
func (h *house) alone(places int64) *events.API {
	return &events.API{
		Writer: &request.Writer{Replica: h.Replica, OnReject: func(string) {}}, Replica: h.Replica, StreamSlots: fairqueue.NewSemaphore(places), HeartbeatInterval: 20 * time.Millisecond,
		Authenticate: func(m state.State, r *http.Request) (request.Identity, *request.Error) {
			return request.Authenticate(m, r, h.Now)
		},
	}
}

// serving answers the requests of this subject.
func (h *house) serving(a *events.API) http.Handler {
	routes := request.NewRoutes(request.RoutesConfig{
		MaxConcurrentDecodes: 1, BodyReadTimeout: time.Second, RateLimiter: request.NewRateLimiter(), OnReject: a.Writer.OnReject, Now: time.Now, Logger: slog.New(slog.DiscardHandler),
	})
	a.Register(routes)
	routes.Finish()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, p := a.Authenticate(h.State(), r)
		pattern, unknown := routes.Match(r)
		if p == nil && unknown == nil {
			p = routes.Serve(request.NewStatusWriter(w, r), r, pattern, h.State(), who)
		}
		if p != nil {
			p.Write(w)
		}
	})
}

// follower is a client of the change stream.
type follower struct {
	*testing.T
	lines  *bufio.Scanner
	reply  *http.Response
	cancel func()
}

// listening serves on loopback.
func (h *house) listening(handler http.Handler) *listen.Server {
	h.Helper()
	s, err := listen.Open(listen.Config{Addrs: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Handler: handler, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		h.Fatal(err)
	}
	h.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), servertest.WaitTimeout)
		defer cancel()
		s.Close(ctx)
	})
	return s
}

func (h *house) following(s *listen.Server, scope, query, last string) *follower {
	h.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), servertest.WaitTimeout)
	h.Cleanup(cancel)
	r, err := http.NewRequestWithContext(ctx, "GET", "http://"+s.Addresses()[0].String()+"/v1/events"+query, nil)
	if err != nil {
		h.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+h.Tokens[scope])
	if last != "" {
		r.Header.Set("Last-Event-ID", last)
	}
	reply, err := http.DefaultClient.Do(r)
	if err != nil {
		h.Fatal(err)
	}
	h.Cleanup(func() { reply.Body.Close() })
	return &follower{T: h.T, lines: bufio.NewScanner(reply.Body), reply: reply, cancel: cancel}
}

// next is the next change; nil at the end of the stream.
func (f *follower) next() *audit.Event {
	f.Helper()
	id := ""
	for f.lines.Scan() {
		line := f.lines.Text()
		if number, ok := strings.CutPrefix(line, "id: "); ok {
			id = number
		}
		if data, ok := strings.CutPrefix(line, "data: "); ok {
			var e audit.Event
			if err := json.Unmarshal([]byte(data), &e); err != nil || fmt.Sprint(e.Seq) != id {
				f.Fatalf("%v: id %s, %s", err, id, data)
			}
			return &e
		}
	}
	return nil
}

// newStreamHouse has a replica whose waiting sees what happens, and a quick heartbeat.
func newStreamHouse(t *testing.T) (*house, *listen.Server) {
	h := newHouse(t)
	h.Configure(func(c *apiserver.Config) { c.HeartbeatInterval = 20 * time.Millisecond })
	return h, h.listening(h.Handler)
}

func TestEventsAreResumedWithoutLoss(t *testing.T) {
	h, s := newStreamHouse(t)
	head, _ := h.State().AuditLog().Head()
	f := h.following(s, "admin", "", "")
	if kind := f.reply.Header.Get("Content-Type"); f.reply.StatusCode != 200 || kind != "text/event-stream" {
		t.Fatalf("%d %s", f.reply.StatusCode, kind)
	}
	h.MustDo(201, "POST", "/v1/tenants", `{"id":"one"}`)
	if e := f.next(); e == nil || e.Seq != head+1 || e.Tenant != "one" {
		t.Fatalf("%+v", e)
	}
	f.cancel()
	h.MustDo(201, "POST", "/v1/tenants", `{"id":"two"}`)
	h.MustDo(201, "POST", "/v1/tenants", `{"id":"three"}`)
	f = h.following(s, "admin", "?after=1", fmt.Sprint(head+1)) // the header wins
	for i, want := range []string{"two", "three"} {
		if e := f.next(); e == nil || e.Seq != head+2+uint64(i) || e.Tenant != want {
			t.Fatalf("%+v, want %s", e, want)
		}
	}
	f = h.following(s, "admin", "?after=0", "")
	for seq := uint64(1); seq <= head+3; seq++ {
		if e := f.next(); e == nil || e.Seq != seq {
			t.Fatalf("%+v, want %d", e, seq)
		}
	}
}

// A client whose connection breaks before the first change comes back to where it began.
func TestStreamBeginsWithItsPlace(t *testing.T) {
	h := newHouse(t) // whose heartbeat would be late
	s := h.listening(h.Handler)
	head, _ := h.State().AuditLog().Head()
	f := h.following(s, "admin", "", "")
	want := fmt.Sprintf("id: %d", head)
	for f.lines.Scan() && f.lines.Text() != "" {
		if f.lines.Text() == want {
			return
		}
	}
	t.Errorf("a stream does not begin with %q", want)
}

// A quiet stream says that it lives, and moves a tenant's place past what is others'.
func TestHeartbeatMovesThePlaceOn(t *testing.T) {
	h, s := newStreamHouse(t)
	f := h.following(s, "tenant:acme", "", "")
	h.MustDo(200, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	head, _ := h.State().AuditLog().Head()
	for f.lines.Scan() {
		if strings.HasPrefix(f.lines.Text(), "data:") {
			t.Fatalf("sees %s", f.lines.Text())
		}
		if f.lines.Text() == fmt.Sprintf("id: %d", head) {
			if f.lines.Scan(); f.lines.Text() != "" { // what an event says comes behind its id
				t.Errorf("sees %s", f.lines.Text())
			}
			return
		}
	}
	t.Error("the stream ended")
}

func TestStreamEndsWithItsToken(t *testing.T) {
	h, s := newStreamHouse(t)
	h.AddToken(accounts.AccessToken{Scope: "tenant:acme"})
	f := h.following(s, "tenant:acme", "", "")
	for e := range h.State().Accounts().Tokens() {
		if e.Scope == "tenant:acme" {
			h.MustDo(204, "DELETE", "/v1/tokens/"+e.ID, "")
		}
	}
	for f.next() != nil { // the end comes, or the deadline of the request fails it
	}
	if err := f.lines.Err(); err != nil {
		t.Error(err)
	}
}

// A backup that is restored begins another history: whoever followed the first is
// sent away, and told when it comes back.
func TestStreamEndsWhereTheStateGoesBack(t *testing.T) {
	h, s := newStreamHouse(t)
	before := h.State()
	h.MustDo(201, "POST", "/v1/tenants", `{"id":"one"}`)
	head, _ := h.State().AuditLog().Head()
	f := h.following(s, "admin", fmt.Sprintf("?after=%d", head-1), "")
	if e := f.next(); e == nil || e.Seq != head {
		t.Fatalf("%+v", e)
	}
	h.Mutex.Lock()
	h.CurrentState = before
	h.Mutex.Unlock()
	if e := f.next(); e != nil {
		t.Errorf("%+v", e)
	}
	if err := f.lines.Err(); err != nil {
		t.Error(err)
	}
}

func TestStreamsEndWhenTheServerStops(t *testing.T) {
	h := newHouse(t)
	h.Configure(func(c *apiserver.Config) { c.HeartbeatInterval = time.Hour })
	s := h.listening(h.Handler)
	f := h.following(s, "admin", "?after=0", "")
	f.next()
	ctx, cancel := context.WithTimeout(context.Background(), servertest.WaitTimeout)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Errorf("it had to be cut: %v", err)
	}
	for f.next() != nil {
	}
	if err := f.lines.Err(); err != nil {
		t.Error(err)
	}
}

func TestAStreamTooManyIsRefused(t *testing.T) {
	h := newHouse(t)
	a := h.alone(events.AdminStreams + 2)
	s := h.listening(h.serving(a))
	f := h.following(s, "tenant:acme", "?after=0", "")
	if f.next() == nil {
		t.Fatal("no stream")
	}
	if f := h.following(s, "tenant:acme", "", ""); f.reply.StatusCode != http.StatusTooManyRequests || f.reply.Header.Get("Retry-After") == "" {
		t.Errorf("%d", f.reply.StatusCode)
	}
	if f := h.following(s, "tenant:globex", "", ""); f.reply.StatusCode != http.StatusOK {
		t.Errorf("another tenant: %d", f.reply.StatusCode)
	}
	f.cancel()
	servertest.Eventually(t, "its place", func() bool { return a.StreamSlots.Available() == events.AdminStreams+1 })
	if f := h.following(s, "tenant:acme", "", ""); f.reply.StatusCode != http.StatusOK {
		t.Errorf("a stream that ended still counts: %d", f.reply.StatusCode)
	}
}

// A node that is behind waits for what the client saw on another; what never
// comes is of another history.
func TestEventsAfterWhatIsNotKnownHere(t *testing.T) {
	h, s := newStreamHouse(t)
	head, _ := h.State().AuditLog().Head()
	h.OnWaitApplied = func() {
		h.OnWaitApplied = nil
		h.MustDo(201, "POST", "/v1/tenants", `{"id":"one"}`)
		h.MustDo(201, "POST", "/v1/tenants", `{"id":"two"}`)
	}
	f := h.following(s, "admin", fmt.Sprintf("?after=%d", head+1), "")
	if e := f.next(); e == nil || e.Tenant != "two" {
		t.Errorf("%+v", e)
	}
	r := httptest.NewRequest("GET", "/v1/events?after=999999", nil)
	r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
	ctx, cancel := context.WithTimeout(r.Context(), 50*time.Millisecond)
	defer cancel()
	if a := h.Send(r.WithContext(ctx)); a.Code != http.StatusGone || !strings.Contains(a.Problem.Detail, "backup") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

// A follower of changes that stops reading ends by itself.
func TestAStreamNobodyReadsEnds(t *testing.T) {
	h := newHouse(t)
	w := &stuckWriter{header: http.Header{}, until: make(chan time.Time, 8)}
	before := time.Now()
	err, on := h.alone(1).Follow(w, httptest.NewRequest("GET", "/v1/events", nil), 0)
	if err == nil {
		t.Error("nobody read it")
	}
	if until := <-w.until; until.Before(before.Add(events.StreamWrite)) || until.After(time.Now().Add(events.StreamWrite)) {
		t.Errorf("the deadline is %s off", until.Sub(before))
	}
	if on {
		t.Error("the stream goes on")
	}
}

// stuckWriter is a connection whose other end does not read.
type stuckWriter struct {
	header http.Header
	until  chan time.Time
}

func (w *stuckWriter) Header() http.Header                { return w.header }
func (w *stuckWriter) WriteHeader(int)                    {}
func (w *stuckWriter) Write([]byte) (int, error)          { return 0, os.ErrDeadlineExceeded }
func (w *stuckWriter) SetWriteDeadline(t time.Time) error { w.until <- t; return nil }
