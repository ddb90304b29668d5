package request

import (
	"bytes"
	"context"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/i18n"
	"authd/internal/mail/vault"
	"authd/state"
)

// A Request holds the data that handlers need about an API request. It is stored in the request's
// context.
type Request struct {
	// Consequences, if a handler sets it, returns the harm that the state cannot show, in the form
	// of [Effects.Consequences]. It is called only if the request has [api.ConfirmHeader].
	Consequences func() []string
	// PreviewWarnings appear in a dry run and in a request for confirmation, but do not cause one.
	PreviewWarnings []string

	// Condition is that of the node just before it read State. Handlers ask only it whether State may
	// lack changes.
	Condition cluster.Condition

	Caller         Identity
	State          state.State // the state when the request arrived, or when Edit retried it
	writer         http.ResponseWriter
	AcceptLanguage string
	catalog        *i18n.Catalog
	Idempotency    state.Idempotency // zero unless the request is a write with an Idempotency-Key
	PreviousResult *state.Result     // result of an earlier identical request, or nil
	// Precondition holds the If-Match and If-None-Match conditions of a write.
	Precondition          state.Precondition
	confirmMode           api.ConfirmMode
	supportsPreconditions bool // the route accepts If-Match
	isEdit                bool // the handler runs within Edit
	isPartlyCommitted     bool // part of the request is already in the log
}

type requestContextKey struct{}

// FromContext returns the [Request] in ctx. It panics if there is none.
func FromContext(ctx context.Context) *Request { return ctx.Value(requestContextKey{}).(*Request) }

func (r *Request) attachTo(ctx context.Context) context.Context {
	return context.WithValue(ctx, requestContextKey{}, r)
}

// ContextWithNodeAsCaller returns a context with a [Request] whose caller is the node itself, so
// that background work can use a [Writer].
func ContextWithNodeAsCaller(ctx context.Context, st state.State) context.Context {
	return (&Request{Caller: localRoot(), State: st, writer: NewRecorder()}).attachTo(ctx)
}

// Language returns the language that the caller prefers for texts that customers read.
func (r *Request) Language() *i18n.Language { return r.catalog.Negotiate("", r.AcceptLanguage) }

// SetLogIndexHeader sets the Authd-Raft-Index response header to the log index of a write.
func (r *Request) SetLogIndexHeader(index uint64) {
	r.writer.Header().Set("Authd-Raft-Index", strconv.FormatUint(index, 10))
}

// A StatusWriter is an [http.ResponseWriter] that records the status code.
type StatusWriter struct {
	http.ResponseWriter
	Status int
	// isHTTP2 causes "Connection: close" to be dropped. On HTTP/2, net/http would stop accepting
	// requests on the connection, which other requests share.
	isHTTP2 bool
}

// NewStatusWriter returns a [StatusWriter] that writes the response to r to w.
func NewStatusWriter(w http.ResponseWriter, r *http.Request) *StatusWriter {
	return &StatusWriter{ResponseWriter: w, isHTTP2: r.ProtoMajor == 2}
}

// Unwrap returns the underlying writer, for [http.ResponseController].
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

// A Recorder is an [http.ResponseWriter] that keeps the response in memory.
type Recorder struct {
	header      http.Header
	Status      int
	wroteHeader bool
	Body        bytes.Buffer
}

// NewRecorder returns an empty [Recorder].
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

// WriteJSON sends v as a JSON response, for handlers that do not use huma.
func WriteJSON(w http.ResponseWriter, status int, v any) { vault.WriteJSON(w, status, EncodeJSON(v)) }

// Marshal is like the function in encoding/json, but writes a nil slice or map as an empty one, as
// the OpenAPI documents promise. It does not escape HTML.
func Marshal(v any) ([]byte, error) {
	return json.Marshal(v, jsonv1.DefaultOptionsV1(), jsontext.EscapeForHTML(false),
		json.FormatNilSliceAsNull(false), json.FormatNilMapAsNull(false))
}

// EncodeJSON returns v as JSON, followed by a newline. It panics if v cannot be encoded.
func EncodeJSON(v any) []byte {
	body, err := Marshal(v)
	if err != nil {
		panic("request: encode JSON: " + err.Error())
	}
	return append(body, '\n')
}

// UnixTime converts Unix seconds from the state to a time in UTC.
func UnixTime(seconds int64) time.Time { return time.Unix(seconds, 0).UTC() }

// UnixTimeOrNil is like [UnixTime], but returns nil for zero, which means not set.
func UnixTimeOrNil(seconds int64) *time.Time {
	if seconds == 0 {
		return nil
	}
	return new(UnixTime(seconds))
}

// ClusterTime returns the later of now and the state's time, in Unix seconds. The state's time
// never goes backward, so it decides what is due.
func ClusterTime(st state.State, now time.Time) int64 { return max(now.Unix(), st.Time()) }

// Reply returns the output of an operation that responds with only a body.
func Reply[T any](body T) *struct{ Body T } { return &struct{ Body T }{body} }

// Strings returns the string form of each item. The result is never nil.
func Strings[T fmt.Stringer](items []T) []string {
	list := []string{}
	for _, item := range items {
		list = append(list, item.String())
	}
	return list
}
