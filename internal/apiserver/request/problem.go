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
	headers   http.Header
	rejection *apply.Rejection
}

// Refusal returns the state machine's refusal that caused p, or nil if p has another cause.
func (e *Error) Rejection() *apply.Rejection { return e.rejection }

// Error is the detail.
func (e *Error) Error() string { return e.Detail }

// GetStatus implements huma.StatusError.
func (e *Error) GetStatus() int { return e.Status }

// GetHeaders implements huma.HeadersError.
func (e *Error) GetHeaders() http.Header { return e.headers }

// ContentType implements huma.ContentTypeFilter.
func (e *Error) ContentType(string) string { return "application/problem+json" }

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
func NotImplemented(field, detail string) *Error {
	return Errorf(http.StatusNotImplemented, api.CodeNotImplemented, field, "%s", detail)
}

// With adds a header to the reply that carries the problem.
func (e *Error) WithHeader(name, value string) *Error {
	if e.headers == nil {
		e.headers = http.Header{}
	}
	e.headers.Set(name, value)
	return e
}

// Write sends the problem outside huma.
func (e *Error) Write(w http.ResponseWriter) {
	for name, values := range e.headers {
		w.Header()[name] = values
	}
	w.Header().Set("Content-Type", e.ContentType(""))
	w.WriteHeader(e.Status)
	// The client may be gone; there is nobody else to tell.
	_ = json.NewEncoder(w).Encode(e)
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
	p.rejection = r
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
	var notReady *keys.NotReadyError
	if errors.As(err, &notReady) {
		return FromRejection(&apply.Rejection{Kind: apply.KindTooEarly, Field: "keys", RetryAt: notReady.ReadyAt, Message: notReady.Error()})
	}
	if errors.Is(err, keyring.ErrWrongKEK) {
		return Errorf(http.StatusServiceUnavailable, api.CodeNoKeys, "", "this attempt changed nothing: %s", err)
	}
	for _, clusterErr := range []error{cluster.ErrNoLeader, cluster.ErrNotCommitted, cluster.ErrOutcomeUnknown} {
		if errors.Is(err, clusterErr) {
			return FromProposeError(err)
		}
	}
	return nil
}

// schemas are those of all requests, by their names.
type schemaRegistry struct{ huma.Registry }

// fromHuma is a huma transformer: what huma itself found wrong with a request
// becomes a Problem. The values that huma echoes are left out, because a body
// may hold private keys.
func (s schemaRegistry) convertHumaError(ctx huma.Context, _ string, v any) (any, error) {
	m, ok := v.(*huma.ErrorModel)
	if !ok {
		return v, nil
	}
	codes := map[int]string{
		http.StatusBadRequest: api.CodeMalformed, http.StatusRequestEntityTooLarge: api.CodeTooLarge,
		http.StatusRequestTimeout: api.CodeMalformed, http.StatusUnsupportedMediaType: api.CodeUnsupportedMediaType,
		http.StatusUnprocessableEntity: api.CodeInvalid,
	}
	code, hasCode := codes[m.Status]
	if !hasCode {
		code = api.CodeInternal
	}
	p := Errorf(m.Status, code, "", "%s", m.Detail)
	for _, e := range m.Errors {
		if e == nil {
			continue
		}
		fieldErr := toFieldError(e)
		switch {
		case strings.HasSuffix(fieldErr.Detail, missingFieldSuffix):
			fieldErr.Detail += s.allowedValuesHint(ctx.Operation(), fieldErr.Field)
		case e.Message == humaUnknownFieldMessage:
			fieldErr.Detail += s.knownFieldsHint(ctx.Operation(), fieldErr.Field)
		}
		p.Errors = append(p.Errors, fieldErr)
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
const missingFieldSuffix = " is missing"

// unexpected is what huma says of a field that a request does not have.
const humaUnknownFieldMessage = "unexpected property"

// choices are the values that a field of a request's body can have; empty: any.
func (s schemaRegistry) allowedValuesHint(op *huma.Operation, field string) string {
	schema := s.fieldSchema(op, field)
	switch {
	case schema.PatternDescription != "":
		return ": give " + schema.PatternDescription
	case len(schema.Enum) == 0:
		return ""
	}
	return ": give one of " + strings.ReplaceAll(strings.Trim(fmt.Sprint(schema.Enum), "[]"), " ", ", ")
}

// siblings are the fields that a request can have in place of an unknown one.
func (s schemaRegistry) knownFieldsHint(op *huma.Operation, field string) string {
	parent := ""
	if i := strings.LastIndexByte(field, '.'); i >= 0 {
		parent = field[:i]
	}
	names := slices.Sorted(maps.Keys(s.fieldSchema(op, parent).Properties))
	if len(names) == 0 {
		return ""
	}
	return ": there are " + strings.Join(names, ", ")
}

// at is the schema of a field of a request's body; with an empty field, that of the body.
func (s schemaRegistry) fieldSchema(op *huma.Operation, field string) *huma.Schema {
	if op.RequestBody == nil || op.RequestBody.Content["application/json"] == nil {
		return &huma.Schema{}
	}
	schema := s.resolve(op.RequestBody.Content["application/json"].Schema)
	if field == "" {
		return schema
	}
	for part := range strings.SplitSeq(field, ".") {
		name, _, isList := strings.Cut(part, "[")
		if schema = s.resolve(schema.Properties[name]); isList {
			schema = s.resolve(schema.Items)
		}
	}
	return schema
}

// resolve is the schema itself where there is a reference to it.
func (s schemaRegistry) resolve(schema *huma.Schema) *huma.Schema {
	switch {
	case schema == nil:
		return &huma.Schema{}
	case schema.Ref != "":
		return s.SchemaFromRef(schema.Ref)
	}
	return schema
}

// fieldError names a field as the caller wrote it: "body.mx[0].host" is
// "mx[0].host". A missing or unknown member is named itself, not its parent.
func toFieldError(e *huma.ErrorDetail) api.FieldError {
	field := e.Location
	for _, location := range []string{"body", "query", "path", "header"} {
		if field == location {
			field = ""
		}
		field = strings.TrimPrefix(field, location+".")
	}
	if name, rest, ok := cutFieldError(e.Message); ok {
		return api.FieldError{Field: name, Detail: strconv.Quote(name) + " " + rest}
	}
	const missingPrefix = "expected required property "
	if rest, ok := strings.CutPrefix(e.Message, missingPrefix); ok {
		member := strings.TrimSuffix(rest, " to be present")
		if field != "" {
			member = field + "." + member
		}
		return api.FieldError{Field: member, Detail: fmt.Sprintf("%q", Truncate(member)) + missingFieldSuffix}
	}
	if e.Message == humaUnknownFieldMessage {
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
const maxQuotedLen = 256

// Bounded is as much of a text as a message quotes.
func Truncate(text string) string {
	if len(text) <= maxQuotedLen {
		return text
	}
	return strings.ToValidUTF8(text[:maxQuotedLen], "") + "…"
}

// Internal is the reply after a fault of ours, which is in the log.
func InternalServerError() *Error {
	return Errorf(http.StatusInternalServerError, api.CodeInternal, "", "a bug in authd; the node's log says more")
}
