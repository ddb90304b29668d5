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

// Limits for event streams.
const (
	// MaxStreams is the maximum number of open event streams on one node.
	MaxStreams = 1024
	// reservedAdminStreams of those streams are available only to admins.
	reservedAdminStreams = 8
	// streamWriteTimeout is how long a client may take to accept a write.
	streamWriteTimeout = 30 * time.Second
	// minStreamPollInterval is the minimum time between a stream's checks for new events. An event
	// that follows an idle period is sent immediately. Without this limit, every stream would wake
	// up for each event of a burst.
	minStreamPollInterval = 100 * time.Millisecond
	// maxEventsPerFlush limits the events that are written between flushes.
	maxEventsPerFlush = 256
)

// A streamHandler sends changes to clients as server-sent events. Streams stay open indefinitely,
// so a client that holds many must leave capacity for others.
type streamHandler struct {
	replica           Replica
	authenticate      func(state.State, *http.Request) (request.Identity, *request.Error)
	heartbeatInterval time.Duration
	onReject          func(reason string) // counts rejected requests

	shutdown    <-chan struct{} // closed when the server shuts down
	streamSlots *fairqueue.Semaphore
}

// tryAcquire reserves a stream slot for caller, and reports whether one was available.
func (h *streamHandler) tryAcquire(caller request.Identity) bool {
	bucket, reserved := caller.CapacityQuota()
	reserved *= h.streamSlots.Limit() / 4
	if !caller.IsAdmin() {
		reserved = max(reserved, reservedAdminStreams)
	}
	return h.streamSlots.TryAcquireLeavingReserve(reserved, bucket, 1)
}

func (h *streamHandler) release(caller request.Identity) {
	bucket, _ := caller.CapacityQuota()
	h.streamSlots.Release(bucket, 1)
}

func (h *streamHandler) Register(routes *request.Routes) {
	op := huma.Operation{
		OperationID: "stream-events", Method: http.MethodGet, Path: "/v1/events", Tags: []string{"Operations"},
		Summary: "Stream events (server-sent events)",
		Description: "Returns a `text/event-stream`. Each message's `data` is an event in the format of `GET /v1/audit`, and its `id` is the event " +
			"number. To resume without gaps, send the last ID that you received in `Last-Event-ID` or `after`. Without either, the stream " +
			"starts with the next event. Returns 410 if the missed events are no longer retained.",
		Parameters: []*huma.Param{
			{Name: "after", In: "query", Description: "Send only events after this event number.", Schema: &huma.Schema{Type: huma.TypeInteger}},
			{Name: "Last-Event-ID", In: "header", Description: "Equivalent to `after`, and takes precedence over it. Browsers send it when they reconnect.", Schema: &huma.Schema{Type: huma.TypeString}},
		},
		Responses: map[string]*huma.Response{"200": {
			Description: "The event stream", Content: map[string]*huma.MediaType{"text/event-stream": {Schema: &huma.Schema{Type: huma.TypeString}}},
		}},
	}
	routes.RegisterRaw(op, request.AccessOwnTenant, h.serveStream)
}

func (h *streamHandler) serveStream(w http.ResponseWriter, r *http.Request) {
	req := request.FromContext(r.Context())
	after, err := h.startSeq(r, req)
	if err != nil {
		request.AsClientError(err).Write(w)
		return
	}
	if !h.tryAcquire(req.Caller) {
		h.onReject("event_streams")
		request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "too many change streams are open at this node, or by this tenant: close one, or use another node").WithHeader("Retry-After", "10").Write(w)
		return
	}
	defer h.release(req.Caller)
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // stops proxies from buffering the response
	s := &eventStream{w: w, rc: http.NewResponseController(w), caller: req.Caller, lastExaminedSeq: after}
	// Clear the server's read deadline, which would end the stream. The error is ignored, because
	// writers in tests do not support deadlines.
	_ = s.rc.SetReadDeadline(time.Time{})
	// Send the position immediately, so that a client that is disconnected before the first event
	// can resume without missing any.
	if s.writeAndFlush(fmt.Sprintf("retry: 2000\nid: %d\n\n", s.lastExaminedSeq)) != nil {
		return
	}
	for h.sendNewEvents(r, s) {
	}
}

// startSeq returns the sequence number of the event after which the stream starts. If this node has
// not applied that event yet, startSeq waits for it to catch up.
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
		return 0, request.InvalidField(field, "%q is not the number of a change", request.TruncateInput(text))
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
	if trimmed, _ := st.AuditLog().LastEvicted(); after < trimmed {
		return 0, eventsTrimmedError(field, after, trimmed)
	}
	return after, nil
}

// An eventStream is the state of one client's stream.
type eventStream struct {
	w               http.ResponseWriter
	rc              *http.ResponseController
	caller          request.Identity
	lastExaminedSeq uint64 // the last event examined, even if hidden from the caller
	lastPollAt      time.Time
}

func (s *eventStream) writeAndFlush(text string) error {
	_ = s.rc.SetWriteDeadline(time.Now().Add(streamWriteTimeout))
	if _, err := s.w.Write([]byte(text)); err != nil {
		return err
	}
	return s.rc.Flush()
}

// sendNewEvents writes the new events to s and waits for more. It reports whether the stream should
// continue. If the client has fallen too far behind, or a restore has replaced the history, the
// stream ends, and the client gets an error when it reconnects.
func (h *streamHandler) sendNewEvents(r *http.Request, s *eventStream) bool {
	st := h.replica.State()
	s.lastPollAt = time.Now()
	if _, problem := h.authenticate(st, r); problem != nil {
		return false // the token was revoked or has expired
	}
	trimmed, _ := st.AuditLog().LastEvicted()
	head, _ := st.AuditLog().Head()
	if s.lastExaminedSeq < trimmed || s.lastExaminedSeq > head {
		return false
	}
	text, n := "", 0
	for e := range st.AuditLog().EventsMatching(s.caller.Tenant, new(accounts.Webhook).SubscribesToType, s.lastExaminedSeq, head) {
		var data strings.Builder
		enc := json.NewEncoder(&data) // Encode appends a newline
		enc.SetEscapeHTML(false)      // keeps the hashed data unchanged
		if enc.Encode(request.ViewEvent(st, s.caller, e)) != nil {
			return false
		}
		text += fmt.Sprintf("id: %d\ndata: %s\n", e.Seq, data.String())
		n++
		if n == maxEventsPerFlush {
			head = e.Seq
			break
		}
	}
	s.lastExaminedSeq = head
	if text != "" && s.writeAndFlush(text) != nil {
		return false
	}
	if n == maxEventsPerFlush {
		return r.Context().Err() == nil
	}
	return h.waitForIndex(r, s, st.Index()+1)
}

// waitForIndex waits until the replica has applied index or a heartbeat is due, and reports whether
// the stream should continue. A heartbeat advances the client's position past the events of other
// tenants.
func (h *streamHandler) waitForIndex(r *http.Request, s *eventStream, index uint64) bool {
	select {
	case <-time.After(minStreamPollInterval - time.Since(s.lastPollAt)):
	case <-h.shutdown:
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
		return err == nil || s.writeAndFlush(fmt.Sprintf(": still here\nid: %d\n\n", s.lastExaminedSeq)) == nil
	case <-h.shutdown:
		return false
	}
}
