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
	MaxStreams           = 1024
	reservedAdminStreams = 8 // of them are kept for admins
	// streamWrite is how long a client may take to read what is written.
	streamWriteTimeout = 30 * time.Second
	// streamPause is how often a stream looks for changes at most. One after a pause is told
	// at once; of many a second each stream would wake for every one.
	minStreamPollInterval = 100 * time.Millisecond
	// streamBatch is how many changes are written between flushes.
	maxEventsPerFlush = 256
)

// streams tells clients what changes, while it changes. Streams never end, so those who have many leave room for others.
type streamHandler struct {
	replica           Replica
	authenticate      func(state.State, *http.Request) (request.Identity, *request.Error)
	heartbeatInterval time.Duration
	onReject          func(reason string) // counts what is turned away

	done  <-chan struct{} // closed when the server stops
	slots *fairqueue.Semaphore
}

func (h *streamHandler) tryAcquire(caller request.Identity) bool {
	bucket, reserved := caller.Quota()
	if reserved *= h.slots.Limit() / 4; !caller.IsAdmin() {
		reserved = max(reserved, reservedAdminStreams)
	}
	return h.slots.TryAcquireReserving(reserved, bucket, 1)
}

func (h *streamHandler) release(caller request.Identity) {
	bucket, _ := caller.Quota()
	h.slots.Release(bucket, 1)
}

func (h *streamHandler) Register(routes *request.Routes) {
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
	routes.RegisterRaw(op, request.AccessOwnTenant, h.serveStream)
}

func (h *streamHandler) serveStream(w http.ResponseWriter, r *http.Request) {
	req := request.FromContext(r.Context())
	after, err := h.startSeq(r, req)
	if err != nil {
		request.AsError(err).Write(w)
		return
	}
	if !h.tryAcquire(req.Caller) {
		h.onReject("streams")
		request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "too many change streams are open at this node, or by this tenant: close one, or use another node").WithHeader("Retry-After", "10").Write(w)
		return
	}
	defer h.release(req.Caller)
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // a proxy in between must not wait for the end
	s := &eventStream{w: w, rc: http.NewResponseController(w), caller: req.Caller, seq: after}
	// Not every writer (a test's) has deadlines. The server's own would end it.
	_ = s.rc.SetReadDeadline(time.Time{})
	// With its place a client whose connection breaks before the first change misses none.
	if s.writeAndFlush(fmt.Sprintf("retry: 2000\nid: %d\n\n", s.seq)) != nil {
		return
	}
	for h.sendNewEvents(r, s) {
	}
}

// streamStart is after which change a stream begins.
func (h *streamHandler) startSeq(r *http.Request, req *request.Request) (uint64, error) {
	field, text := "after", r.URL.Query().Get("after")
	if last := r.Header.Get("Last-Event-ID"); last != "" {
		field, text = "Last-Event-ID", last
	}
	st := req.State
	head, _ := st.AuditLog().Head()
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
		if h.replica.WaitApplied(ctx, st.Index()+1) != nil {
			return 0, request.Errorf(http.StatusGone, api.CodeGone, field,
				"change %d is not known here, the last one is %d; where the state was restored from a backup, read it again and continue after that", after, head)
		}
		st = h.replica.State()
		head, _ = st.AuditLog().Head()
	}
	if trimmed, _ := st.AuditLog().Base(); after < trimmed {
		return 0, eventsTrimmedError(field, after, trimmed)
	}
	return after, nil
}

// stream is one client that follows the changes.
type eventStream struct {
	w          http.ResponseWriter
	rc         *http.ResponseController
	caller     request.Identity
	seq        uint64 // the last change seen, the client's or not
	lastPollAt time.Time
}

func (s *eventStream) writeAndFlush(text string) error {
	_ = s.rc.SetWriteDeadline(time.Now().Add(streamWriteTimeout))
	if _, err := s.w.Write([]byte(text)); err != nil {
		return err
	}
	return s.rc.Flush()
}

// follow writes what is new and waits for more; false ends the stream. A client
// that is too slow, or whose history is another now, is told when it comes back.
func (h *streamHandler) sendNewEvents(r *http.Request, s *eventStream) bool {
	st := h.replica.State()
	s.lastPollAt = time.Now()
	if _, problem := h.authenticate(st, r); problem != nil {
		return false // the token was revoked, or has expired
	}
	trimmed, _ := st.AuditLog().Base()
	head, _ := st.AuditLog().Head()
	if s.seq < trimmed || s.seq > head {
		return false
	}
	text, n := "", 0
	for e := range st.AuditLog().EventsMatching(s.caller.Tenant, new(accounts.Webhook).SubscribesToType, s.seq, head) {
		var data strings.Builder
		enc := json.NewEncoder(&data) // which ends with a line end
		enc.SetEscapeHTML(false)      // what is hashed stays as it is
		if enc.Encode(request.ViewEvent(st, s.caller, e)) != nil {
			return false
		}
		text += fmt.Sprintf("id: %d\ndata: %s\n", e.Seq, data.String())
		if n++; n == maxEventsPerFlush {
			head = e.Seq
			break
		}
	}
	s.seq = head
	if text != "" && s.writeAndFlush(text) != nil {
		return false
	}
	if n == maxEventsPerFlush {
		return r.Context().Err() == nil
	}
	return h.waitForIndex(r, s, st.Index()+1)
}

// rest waits for an index, or until it is time to say that the stream lives. What
// it says moves the client's place on, past changes that are others'.
func (h *streamHandler) waitForIndex(r *http.Request, s *eventStream, index uint64) bool {
	select {
	case <-time.After(minStreamPollInterval - time.Since(s.lastPollAt)):
	case <-h.done:
		return false
	case <-r.Context().Done():
		return false
	}
	ctx, cancel := context.WithTimeout(r.Context(), h.heartbeatInterval)
	defer cancel()
	applied := make(chan error, 1)
	go func() { applied <- h.replica.WaitApplied(ctx, index) }()
	select {
	case err := <-applied:
		if r.Context().Err() != nil {
			return false
		}
		return err == nil || s.writeAndFlush(fmt.Sprintf(": still here\nid: %d\n\n", s.seq)) == nil
	case <-h.done:
		return false
	}
}
