package request

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/keyring"
	"authd/cluster/state/apply"
	"authd/keys"
)

// Failure is an error that answers a request: a Problem and the headers that go with it.
type Error struct {
	api.Problem
	headers http.Header
	refusal *apply.Rejection
}

// Refusal returns the state machine's refusal that caused p, or nil if p has another cause.
func (p *Error) Rejection() *apply.Rejection { return p.refusal }

// Error is the detail.
func (p *Error) Error() string { return p.Detail }

// GetStatus implements huma.StatusError.
func (p *Error) GetStatus() int { return p.Status }

// GetHeaders implements huma.HeadersError.
func (p *Error) GetHeaders() http.Header { return p.headers }

// ContentType implements huma.ContentTypeFilter.
func (p *Error) ContentType(string) string { return "application/problem+json" }

// Problem makes a failure. field is what of the request it is about; empty: all of it.
func Errorf(status int, code, field, format string, args ...any) *Error {
	return &Error{Problem: api.Problem{
		Type: "about:blank", Title: http.StatusText(status), Status: status,
		Code: code, Field: field, Detail: fmt.Sprintf(format, args...),
	}}
}

// Invalid refuses what a field says.
func Invalid(field, format string, args ...any) *Error {
	return Errorf(http.StatusUnprocessableEntity, api.CodeInvalid, field, format, args...)
}

// NotFound says that there is nothing of that name.
func NotFound(field, format string, args ...any) *Error {
	return Errorf(http.StatusNotFound, api.CodeNotFound, field, format, args...)
}

// NoTenant says that there is no such tenant.
func TenantNotFound(id string) *Error {
	return NotFound("tenant", "there is no tenant %q", Truncate(id))
}

// Forbidden refuses what the sender may not do.
func Forbidden(field, format string, args ...any) *Error {
	return Errorf(http.StatusForbidden, api.CodeForbidden, field, format, args...)
}

// NotYet refuses what this node cannot do.
func NotImplemented(field, what string) *Error {
	return Errorf(http.StatusNotImplemented, api.CodeNotImplemented, field, "%s", what)
}

// With adds a header to the reply that carries the problem.
func (p *Error) WithHeader(name, value string) *Error {
	if p.headers == nil {
		p.headers = http.Header{}
	}
	p.headers.Set(name, value)
	return p
}

// Write sends the problem outside huma.
func (p *Error) Write(w http.ResponseWriter) {
	for name, values := range p.headers {
		w.Header()[name] = values
	}
	w.Header().Set("Content-Type", p.ContentType(""))
	w.WriteHeader(p.Status)
	// The client may be gone; there is nobody else to tell.
	_ = json.NewEncoder(w).Encode(p)
}

// Refused turns a refusal of the machine into a problem.
func FromRejection(r *apply.Rejection) *Error {
	kinds := map[apply.RejectionKind]struct {
		status int
		code   string
	}{
		apply.KindInvalid:   {http.StatusUnprocessableEntity, api.CodeInvalid},
		apply.KindNotFound:  {http.StatusNotFound, api.CodeNotFound},
		apply.KindConflict:  {http.StatusConflict, api.CodeConflict},
		apply.KindStale:     {http.StatusPreconditionFailed, api.CodePreconditionFailed},
		apply.KindTooEarly:  {http.StatusConflict, api.CodeTooEarly},
		apply.KindForbidden: {http.StatusForbidden, api.CodeForbidden},
	}
	k, ok := kinds[r.Kind]
	if !ok {
		k.status, k.code = http.StatusInternalServerError, api.CodeInternal
	}
	p := Errorf(k.status, k.code, r.Field, "%s", r.Message)
	p.refusal = r
	p.Conflicts = r.Conflicts
	if p.ReadyAt = UnixTimeOrNil(r.RetryAt); p.ReadyAt != nil {
		p.WithHeader("Retry-After", p.ReadyAt.Format(http.TimeFormat))
	}
	return p
}

// Unwritten turns what Propose returned into a problem. "Not committed" and
// "unknown" stay apart: only the first may be tried again blindly. The texts speak of this
// attempt: an earlier one with the same Idempotency-Key may have been carried out.
func FromProposeError(err error) *Error {
	switch {
	case errors.Is(err, cluster.ErrOutcomeUnknown): // whatever else it is: a part may have happened
	case errors.Is(err, cluster.ErrNoLeader):
		return Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "",
			"there is no leader to take the write; this attempt changed nothing; try again").WithHeader("Retry-After", "1")
	case errors.Is(err, cluster.ErrWritesStopped):
		return Errorf(http.StatusServiceUnavailable, api.CodeWritesStopped, "", "this attempt changed nothing: %s", err).WithHeader("Retry-After", "60")
	case errors.Is(err, cluster.ErrBusy):
		return Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "this attempt changed nothing: %s", err).WithHeader("Retry-After", "1")
	case errors.Is(err, cluster.ErrStorageVersion):
		return Errorf(http.StatusNotImplemented, api.CodeNotImplemented, "", "this attempt changed nothing: %s", err)
	case errors.Is(err, cluster.ErrNotCommitted):
		return Errorf(http.StatusServiceUnavailable, api.CodeNotCommitted, "",
			"the write was not committed; this attempt changed nothing; try again").WithHeader("Retry-After", "1")
	}
	return Errorf(http.StatusServiceUnavailable, api.CodeOutcomeUnknown, "",
		"it is not known whether the change happened: if this request had an Idempotency-Key, send it again with the same key, and the change happens only once; if not, read the object before you send the request again")
}

// AsFailure is the problem for any error a handler returned; nil where the error
// is a fault of ours, which belongs into the log and not into a reply.
func AsError(err error) *Error {
	var p *Error
	if errors.As(err, &p) {
		return p
	}
	var r *apply.Rejection
	if errors.As(err, &r) {
		return FromRejection(r)
	}
	var early *keys.NotReadyError
	if errors.As(err, &early) {
		return FromRejection(&apply.Rejection{Kind: apply.KindTooEarly, Field: "keys", RetryAt: early.ReadyAt, Message: early.Error()})
	}
	if errors.Is(err, keyring.ErrWrongKEK) {
		return Errorf(http.StatusServiceUnavailable, api.CodeNoKeys, "", "this attempt changed nothing: %s", err)
	}
	for _, known := range []error{cluster.ErrNoLeader, cluster.ErrNotCommitted, cluster.ErrOutcomeUnknown} {
		if errors.Is(err, known) {
			return FromProposeError(err)
		}
	}
	return nil
}

// schemas are those of all requests, by their names.
type schemas struct{ huma.Registry }

// fromHuma is a huma transformer: what huma itself found wrong with a request
// becomes a Problem. The values that huma echoes are left out, because a body
// may hold private keys.
func (s schemas) fromHuma(ctx huma.Context, _ string, v any) (any, error) {
	m, ok := v.(*huma.ErrorModel)
	if !ok {
		return v, nil
	}
	codes := map[int]string{
		http.StatusBadRequest: api.CodeMalformed, http.StatusRequestEntityTooLarge: api.CodeTooLarge,
		http.StatusRequestTimeout: api.CodeMalformed, http.StatusUnsupportedMediaType: api.CodeUnsupportedMediaType,
		http.StatusUnprocessableEntity: api.CodeInvalid,
	}
	code, known := codes[m.Status]
	if !known {
		code = api.CodeInternal
	}
	p := Errorf(m.Status, code, "", "%s", m.Detail)
	for _, e := range m.Errors {
		if e == nil {
			continue
		}
		one := fieldError(e)
		switch {
		case strings.HasSuffix(one.Detail, isMissing):
			one.Detail += s.choices(ctx.Operation(), one.Field)
		case e.Message == unexpected:
			one.Detail += s.siblings(ctx.Operation(), one.Field)
		}
		p.Errors = append(p.Errors, one)
	}
	if len(p.Errors) > 0 {
		p.Field, p.Detail = p.Errors[0].Field, p.Errors[0].Detail
	}
	if len(p.Errors) == 1 {
		p.Errors = nil
	}
	return p, nil
}

// isMissing ends what is said of a field that a request lacks.
const isMissing = " is missing"

// unexpected is what huma says of a field that a request does not have.
const unexpected = "unexpected property"

// choices are the values that a field of a request's body can have; empty: any.
func (s schemas) choices(op *huma.Operation, field string) string {
	at := s.at(op, field)
	switch {
	case at.PatternDescription != "":
		return ": give " + at.PatternDescription
	case len(at.Enum) == 0:
		return ""
	}
	return ": give one of " + strings.ReplaceAll(strings.Trim(fmt.Sprint(at.Enum), "[]"), " ", ", ")
}

// siblings are the fields that a request can have in place of an unknown one.
func (s schemas) siblings(op *huma.Operation, field string) string {
	parent := ""
	if i := strings.LastIndexByte(field, '.'); i >= 0 {
		parent = field[:i]
	}
	known := slices.Sorted(maps.Keys(s.at(op, parent).Properties))
	if len(known) == 0 {
		return ""
	}
	return ": there are " + strings.Join(known, ", ")
}

// at is the schema of a field of a request's body; with an empty field, that of the body.
func (s schemas) at(op *huma.Operation, field string) *huma.Schema {
	if op.RequestBody == nil || op.RequestBody.Content["application/json"] == nil {
		return &huma.Schema{}
	}
	at := s.resolve(op.RequestBody.Content["application/json"].Schema)
	if field == "" {
		return at
	}
	for part := range strings.SplitSeq(field, ".") {
		name, _, list := strings.Cut(part, "[")
		if at = s.resolve(at.Properties[name]); list {
			at = s.resolve(at.Items)
		}
	}
	return at
}

// resolve is the schema itself where there is a reference to it.
func (s schemas) resolve(at *huma.Schema) *huma.Schema {
	switch {
	case at == nil:
		return &huma.Schema{}
	case at.Ref != "":
		return s.SchemaFromRef(at.Ref)
	}
	return at
}

// fieldError names a field as the caller wrote it: "body.mx[0].host" is
// "mx[0].host". A missing or unknown member is named itself, not its parent.
func fieldError(e *huma.ErrorDetail) api.FieldError {
	field := e.Location
	for _, place := range []string{"body", "query", "path", "header"} {
		if field == place {
			field = ""
		}
		field = strings.TrimPrefix(field, place+".")
	}
	if name, rest, ok := cutField(e.Message); ok {
		return api.FieldError{Field: name, Detail: strconv.Quote(name) + " " + rest}
	}
	const missing = "expected required property "
	if rest, ok := strings.CutPrefix(e.Message, missing); ok {
		member := strings.TrimSuffix(rest, " to be present")
		if field != "" {
			member = field + "." + member
		}
		return api.FieldError{Field: member, Detail: fmt.Sprintf("%q", Truncate(member)) + isMissing}
	}
	if e.Message == unexpected {
		return api.FieldError{Field: field, Detail: fmt.Sprintf("unknown field %q", Truncate(field))}
	}
	if field == "" {
		return api.FieldError{Detail: Truncate(e.Message)}
	}
	if e.Message == "expected string" {
		return api.FieldError{Field: field, Detail: fmt.Sprintf("%q must be a string, in quotation marks", Truncate(field))}
	}
	return api.FieldError{Field: field, Detail: fmt.Sprintf("%q: %s", Truncate(field), Truncate(e.Message))}
}

// maxQuoted bounds what is quoted of an input.
const maxQuoted = 256

// Bounded is as much of a text as a message quotes.
func Truncate(text string) string {
	if len(text) <= maxQuoted {
		return text
	}
	return strings.ToValidUTF8(text[:maxQuoted], "") + "…"
}

// Internal is the reply after a fault of ours, which is in the log.
func InternalServerError() *Error {
	return Errorf(http.StatusInternalServerError, api.CodeInternal, "", "a bug in authd; the node's log says more")
}
