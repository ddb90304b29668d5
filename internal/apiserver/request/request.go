package request

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"strconv"

	"authd/api"
	"authd/cluster/state"
)

// Request is what travels with a request's context.
type Request struct {
	Caller         Identity
	State          state.State // as it was when the request came
	writer         http.ResponseWriter
	AcceptLanguage string            // Accept-Language
	Idempotency    state.Idempotency // of a write with an Idempotency-Key
	Previous       *state.Result     // what the same request did before; nil: it is the first
	// Condition of a write, for the object that it changes.
	Precondition     state.Condition
	confirmThreshold *int // the value of api.AskHeader, or nil
	// undoable is set on routes that only an admin may use. An admin replays an undo with full
	// rights, so it must contain nothing that another scope could have written.
	undoable bool
	// findUndo finds the request that undoes a change of the machine; nil: there is none.
	findUndo func(before, after state.State) *api.UndoRequest
	// Undo is that request, where GET doesn't say it. It is ignored unless the route is undoable.
	Undo *api.UndoRequest
	// ForHistory is set if only the replicated data count, and nothing else is asked: see undo.go.
	StateOnly    bool
	hasCommitted bool // a part of what it asks for is in the log
}

type requestKey struct{}

// From is the request that a context is of.
func FromContext(ctx context.Context) *Request { return ctx.Value(requestKey{}).(*Request) }

func (r *Request) attachTo(ctx context.Context) context.Context {
	return context.WithValue(ctx, requestKey{}, r)
}

// AsNode lets this node do something by itself, as if somebody had asked for it.
func NewNodeContext(ctx context.Context, st state.State) context.Context {
	return (&Request{Caller: Identity{ID: LocalActorID, ActsFor: state.AnySender(), Source: LocalActorID}, State: st, writer: NewRecorder()}).attachTo(ctx)
}

// SetIndex puts the index of a write on the reply.
func (r *Request) SetIndex(index uint64) {
	r.writer.Header().Set("X-Authd-Index", strconv.FormatUint(index, 10))
}

// Warn adds a warning to the reply, beside what the request did.
func (r *Request) Warn(text string) { r.writer.Header().Add(api.WarningHeader, text) }

// Reply remembers the status that was sent.
type StatusWriter struct {
	http.ResponseWriter
	Status int
	// shared is set for HTTP/2, whose connection has other requests too: to net/http
	// "Connection: close" there means that it takes no new ones.
	isHTTP2 bool
}

// NewReply sends a reply to a request.
func NewStatusWriter(w http.ResponseWriter, r *http.Request) *StatusWriter {
	return &StatusWriter{ResponseWriter: w, isHTTP2: r.ProtoMajor == 2}
}

// Unwrap lets http.ResponseController reach the connection.
func (w *StatusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// WriteHeader implements http.ResponseWriter.
func (w *StatusWriter) WriteHeader(status int) {
	if w.Status == 0 {
		w.Status = status
	}
	if w.isHTTP2 {
		w.Header().Del("Connection")
	}
	w.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w *StatusWriter) Write(b []byte) (int, error) {
	if w.Status == 0 {
		w.Status = http.StatusOK
	}
	return w.ResponseWriter.Write(b)
}

// Recorder keeps a reply.
type Recorder struct {
	header      http.Header
	Status      int
	wroteHeader bool
	Body        bytes.Buffer
}

// NewRecorder has no reply yet.
func NewRecorder() *Recorder { return &Recorder{header: http.Header{}, Status: http.StatusOK} }

// Header implements http.ResponseWriter.
func (w *Recorder) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *Recorder) WriteHeader(status int) {
	if !w.wroteHeader {
		w.Status, w.wroteHeader = status, true
	}
}

// Write implements http.ResponseWriter.
func (w *Recorder) Write(b []byte) (int, error) {
	w.wroteHeader = true
	return w.Body.Write(b)
}

// WriteJSON sends a document outside huma, in one piece: net/http would send a longer one
// in chunks, each with a record of TLS and a system call of its own.
func WriteJSON(w http.ResponseWriter, status int, v any) { writeBody(w, status, EncodeJSON(v)) }

func writeBody(w http.ResponseWriter, status int, parts ...[]byte) {
	length := 0
	for _, p := range parts {
		length += len(p)
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(length))
	w.WriteHeader(status)
	for _, p := range parts {
		_, _ = w.Write(p) // the client may be gone; there is nobody else to tell
	}
}

// Encode gives a document as JSON with a line end.
func EncodeJSON(v any) []byte {
	var body bytes.Buffer
	e := json.NewEncoder(&body)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		panic("api: a document does not encode: " + err.Error())
	}
	return body.Bytes()
}
