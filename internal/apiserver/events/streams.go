package events

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
)

// Bounds of change streams.
const (
	// MaxStreams is how many streams one node has at once.
	MaxStreams   = 1024
	adminStreams = 8 // of them are kept for admins
	// streamWrite is how long a client may take to read what is written.
	streamWrite = 30 * time.Second
	// streamPause is how often a stream looks for changes at most. One after a pause is told
	// at once; of many a second each stream would wake for every one.
	streamPause = 100 * time.Millisecond
	// streamBatch is how many changes are written between flushes.
	streamBatch = 256
)

// streams tells clients what changes, while it changes. Streams never end, so those who have many leave room for others.
type streams struct {
	replica   Replica
	identify  func(state.State, *http.Request) (request.Identity, *request.Error)
	heartbeat time.Duration
	refused   func(reason string) // counts what is turned away

	ended  <-chan struct{} // closed when the server stops
	places *fairqueue.Semaphore
}

func (s *streams) enter(who request.Identity) bool {
	share, kept := who.Quota()
	if kept *= s.places.Limit() / 4; !who.IsAdmin() {
		kept = max(kept, adminStreams)
	}
	return s.places.TryAcquireReserving(kept, share, 1)
}

func (s *streams) leave(who request.Identity) {
	share, _ := who.Quota()
	s.places.Release(share, 1)
}

func (h *streams) Register(to *request.Routes) {
	op := huma.Operation{
		OperationID: "stream-events", Method: http.MethodGet, Path: "/v1/events", Tags: []string{"Operating"},
		Summary: "Follow the changes as they happen (server-sent events)",
		Description: "A text/event-stream: each event's data is a change in the format of GET /v1/audit, and its id is the change's number. " +
			"A client that sends the last id it saw, as Last-Event-ID or after, misses nothing; 410 says that it was away for too long. " +
			"Without either the stream begins with the next change.",
		Parameters: []*huma.Param{
			{Name: "after", In: "query", Description: "Only changes after this one.", Schema: &huma.Schema{Type: huma.TypeInteger}},
			{Name: "Last-Event-ID", In: "header", Description: "Same as after, and overrides it. Browsers send it when they reconnect.", Schema: &huma.Schema{Type: huma.TypeString}},
		},
		Responses: map[string]*huma.Response{"200": {
			Description: "The changes", Content: map[string]*huma.MediaType{"text/event-stream": {Schema: &huma.Schema{Type: huma.TypeString}}},
		}},
	}
	to.RegisterRaw(op, request.AccessOwnTenant, h.stream)
}

func (h *streams) stream(w http.ResponseWriter, r *http.Request) {
	req := request.FromContext(r.Context())
	after, err := h.streamStart(r, req)
	if err != nil {
		request.AsError(err).Write(w)
		return
	}
	if !h.enter(req.Caller) {
		h.refused("streams")
		request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "too many change streams are open at this node, or by this tenant: close one, or use another node").WithHeader("Retry-After", "10").Write(w)
		return
	}
	defer h.leave(req.Caller)
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // a proxy in between must not wait for the end
	s := &stream{w: w, control: http.NewResponseController(w), who: req.Caller, seq: after}
	// Not every writer (a test's) has deadlines. The server's own would end it.
	_ = s.control.SetReadDeadline(time.Time{})
	// With its place a client whose connection breaks before the first change misses none.
	if s.say(fmt.Sprintf("retry: 2000\nid: %d\n\n", s.seq)) != nil {
		return
	}
	for h.follow(r, s) {
	}
}

// streamStart is after which change a stream begins.
func (h *streams) streamStart(r *http.Request, req *request.Request) (uint64, error) {
	field, text := "after", r.URL.Query().Get("after")
	if last := r.Header.Get("Last-Event-ID"); last != "" {
		field, text = "Last-Event-ID", last
	}
	m := req.State
	head, _ := m.AuditLog().Head()
	if text == "" {
		return head, nil
	}
	after, err := strconv.ParseUint(text, 10, 63)
	if err != nil {
		return 0, request.Invalid(field, "%q is not the number of a change", request.Truncate(text))
	}
	ctx, cancel := context.WithTimeout(r.Context(), request.CatchUpTimeout)
	defer cancel()
	for after > head {
		if h.replica.WaitApplied(ctx, m.Index()+1) != nil {
			return 0, request.Errorf(http.StatusGone, api.CodeGone, field,
				"change %d is not known here, the last one is %d; where the state was restored from a backup, read it again and continue after that", after, head)
		}
		m = h.replica.State()
		head, _ = m.AuditLog().Head()
	}
	if dropped, _ := m.AuditLog().Base(); after < dropped {
		return 0, forgotten(field, after, dropped)
	}
	return after, nil
}

// stream is one client that follows the changes.
type stream struct {
	w        http.ResponseWriter
	control  *http.ResponseController
	who      request.Identity
	seq      uint64 // the last change seen, the client's or not
	lastRead time.Time
}

func (s *stream) say(text string) error {
	_ = s.control.SetWriteDeadline(time.Now().Add(streamWrite))
	if _, err := s.w.Write([]byte(text)); err != nil {
		return err
	}
	return s.control.Flush()
}

// follow writes what is new and waits for more; false ends the stream. A client
// that is too slow, or whose history is another now, is told when it comes back.
func (h *streams) follow(r *http.Request, s *stream) bool {
	m := h.replica.State()
	s.lastRead = time.Now()
	if _, problem := h.identify(m, r); problem != nil {
		return false // the token was revoked, or has expired
	}
	dropped, _ := m.AuditLog().Base()
	head, _ := m.AuditLog().Head()
	if s.seq < dropped || s.seq > head {
		return false
	}
	text, some := "", 0
	for e := range m.AuditLog().EventsMatching(s.who.Tenant, new(accounts.Webhook).SubscribesToType, s.seq, head) {
		var data strings.Builder
		write := json.NewEncoder(&data) // which ends with a line end
		write.SetEscapeHTML(false)      // what is hashed stays as it is
		if write.Encode(request.ViewEvent(m, s.who, e)) != nil {
			return false
		}
		text += fmt.Sprintf("id: %d\ndata: %s\n", e.Seq, data.String())
		if some++; some == streamBatch {
			head = e.Seq
			break
		}
	}
	s.seq = head
	if text != "" && s.say(text) != nil {
		return false
	}
	if some == streamBatch {
		return r.Context().Err() == nil
	}
	return h.rest(r, s, m.Index()+1)
}

// rest waits for an index, or until it is time to say that the stream lives. What
// it says moves the client's place on, past changes that are others'.
func (h *streams) rest(r *http.Request, s *stream, index uint64) bool {
	select {
	case <-time.After(streamPause - time.Since(s.lastRead)):
	case <-h.ended:
		return false
	case <-r.Context().Done():
		return false
	}
	ctx, cancel := context.WithTimeout(r.Context(), h.heartbeat)
	defer cancel()
	applied := make(chan error, 1)
	go func() { applied <- h.replica.WaitApplied(ctx, index) }()
	select {
	case err := <-applied:
		if r.Context().Err() != nil {
			return false
		}
		return err == nil || s.say(fmt.Sprintf(": still here\nid: %d\n\n", s.seq)) == nil
	case <-h.ended:
		return false
	}
}
