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
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/api/english"
	"authd/cluster"
	"authd/cluster/keyring"
	"authd/state/apply"
)

// An Error is an HTTP error response: an [api.Problem] and its headers.
type Error struct {
	api.Problem
	headers   http.Header
	rejection *apply.Rejection
	isPurged  bool // the object that was not found can never exist again
}

// Rejection returns the state machine's rejection that caused e, or nil if e has another cause.
func (e *Error) Rejection() *apply.Rejection { return e.rejection }

// Error returns the problem's detail.
func (e *Error) Error() string { return e.Detail }

// GetStatus implements huma.StatusError.
func (e *Error) GetStatus() int { return e.Status }

// GetHeaders implements huma.HeadersError.
func (e *Error) GetHeaders() http.Header { return e.headers }

// ContentType implements huma.ContentTypeFilter.
func (e *Error) ContentType(string) string { return "application/problem+json" }

// Errorf returns an [Error] with the given status, code and formatted detail. field names the
// offending part of the request, or is empty for the whole request.
func Errorf(status int, code, field, format string, args ...any) *Error {
	return &Error{Problem: api.Problem{
		Type: "about:blank", Title: http.StatusText(status), Status: status,
		Code: code, Field: field, Detail: fmt.Sprintf(format, args...),
	}}
}

// InvalidField returns a 422 error for a field with an invalid value.
func InvalidField(field, format string, args ...any) *Error {
	return Errorf(http.StatusUnprocessableEntity, api.CodeInvalid, field, format, args...)
}

// NotFound returns a 404 error for an object that does not exist.
func NotFound(field, format string, args ...any) *Error {
	return Errorf(http.StatusNotFound, api.CodeNotFound, field, format, args...)
}

// MayExistElsewhere returns the 503 error that a node sends in place of 404 while it may lack
// recent changes. The object may exist at other nodes, and a client would take 404 on DELETE for
// "already gone". denial says what the node did not find.
func MayExistElsewhere(denial string) *Error {
	// A web page does not wait this long to retry a call, but asks its visitor to try again.
	const wait = 2 * time.Second
	return NoLeader(wait, "this node may lack recent changes, so try again, or on another node. In its copy: %s", denial)
}

// withoutUnsureDenial replaces a 404 error with a 503 error if this node may lack recent changes,
// because the object may then exist after all. It returns any other p unchanged. It also keeps a
// 404 error that is certain: the object is known to be purged, or the request has already gone
// through the log.
func (r *Request) withoutUnsureDenial(p *Error) *Error {
	if p.Status != http.StatusNotFound || !r.Condition.MayLackChanges() || p.isPurged || r.isPartlyCommitted {
		return p
	}
	return MayExistElsewhere(p.Detail)
}

// Forbidden returns a 403 error for an action that the caller may not take.
func Forbidden(field, format string, args ...any) *Error {
	return Errorf(http.StatusForbidden, api.CodeForbidden, field, format, args...)
}

// NotImplemented returns a 501 error for a feature that this node does not support.
func NotImplemented(field, detail string) *Error {
	return Errorf(http.StatusNotImplemented, api.CodeNotImplemented, field, "%s", detail)
}

// Conflict returns a 409 error for a request that the current state does not allow.
func Conflict(field, format string, args ...any) *Error {
	return Errorf(http.StatusConflict, api.CodeConflict, field, format, args...)
}

// TooManyRequests returns a 429 error that asks the caller to retry after wait.
func TooManyRequests(wait time.Duration, format string, args ...any) *Error {
	return Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", format, args...).withRetryAfter(wait)
}

// NoLeader returns a 503 error that asks the caller to retry after wait, or on another node.
func NoLeader(wait time.Duration, format string, args ...any) *Error {
	return Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "", format, args...).withRetryAfter(wait)
}

func (e *Error) withRetryAfter(wait time.Duration) *Error {
	return e.WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
}

// WithHeader sets a header of the error response and returns e.
func (e *Error) WithHeader(name, value string) *Error {
	if e.headers == nil {
		e.headers = http.Header{}
	}
	e.headers.Set(name, value)
	return e
}

// Write sends e as the response, for handlers that do not use huma.
func (e *Error) Write(w http.ResponseWriter) {
	maps.Copy(w.Header(), e.headers)
	w.Header().Set("Content-Type", e.ContentType(""))
	w.WriteHeader(e.Status)
	// An error means that the client has disconnected.
	_ = json.NewEncoder(w).Encode(e)
}

// FromRejection converts a rejection by the state machine to an [Error].
func FromRejection(r *apply.Rejection) *Error {
	kinds := map[apply.RejectionKind]struct {
		status int
		code   string
	}{
		apply.KindInvalid:            {http.StatusUnprocessableEntity, api.CodeInvalid},
		apply.KindNotFound:           {http.StatusNotFound, api.CodeNotFound},
		apply.KindConflict:           {http.StatusConflict, api.CodeConflict},
		apply.KindPreconditionFailed: {http.StatusPreconditionFailed, api.CodePreconditionFailed},
		apply.KindTooEarly:           {http.StatusConflict, api.CodeTooEarly},
		apply.KindSuspended:          {http.StatusConflict, api.CodeTenantSuspended},
		apply.KindForbidden:          {http.StatusForbidden, api.CodeForbidden},
	}
	k, ok := kinds[r.Kind]
	if !ok {
		k.status = http.StatusInternalServerError
		k.code = api.CodeInternal
	}
	p := Errorf(k.status, k.code, r.Field, "%s", r.Message)
	p.rejection = r
	p.ConflictingDomainIDs = r.Conflicts
	p.RetryAt = UnixTimeOrNil(r.RetryAt)
	if p.RetryAt != nil {
		p.WithHeader("Retry-After", p.RetryAt.Format(http.TimeFormat))
	}
	return p
}

// FromProposeError converts an error from proposing a command to an [Error]. It distinguishes "not
// committed" from "outcome unknown", because only the former is always safe to retry. The details
// refer to this attempt only: an earlier one with the same Idempotency-Key may have been applied.
func FromProposeError(err error) *Error {
	switch {
	case errors.Is(err, cluster.ErrOutcomeUnknown): // takes precedence, because part of the write may have been applied
	case errors.Is(err, cluster.ErrNoLeader):
		return NoLeader(time.Second, "the cluster has no leader, so this attempt changed nothing; try again")
	case errors.Is(err, cluster.ErrWritesStopped):
		return Errorf(http.StatusServiceUnavailable, api.CodeWritesStopped, "",
			"this attempt changed nothing: %s", err).WithHeader("Retry-After", "60")
	case errors.Is(err, cluster.ErrBusy):
		return TooManyRequests(time.Second, "this attempt changed nothing: %s", err)
	case errors.Is(err, cluster.ErrTooLarge):
		return Errorf(http.StatusRequestEntityTooLarge, api.CodeTooLarge, "",
			"the change is too large: one request can store at most %d KiB, so divide it", cluster.MaxEntrySize>>10)
	case errors.Is(err, cluster.ErrStorageVersionTooLow):
		return Errorf(http.StatusNotImplemented, api.CodeNotImplemented, "", "this attempt changed nothing: %s", err)
	case errors.Is(err, cluster.ErrNotCommitted):
		return Errorf(http.StatusServiceUnavailable, api.CodeNotCommitted, "",
			"the write was not committed, so this attempt changed nothing; try again").withRetryAfter(time.Second)
	}
	return Errorf(http.StatusServiceUnavailable, api.CodeOutcomeUnknown, "",
		"the change may or may not have been applied. If the request had an Idempotency-Key, "+
			"retry with the same key, and the change is applied only once. Otherwise, check the resource before you retry")
}

// AsClientError converts an error from a handler to an [Error]. It returns nil for an internal
// error, which must be logged and not shown to the caller.
func AsClientError(err error) *Error {
	if p, ok := errors.AsType[*Error](err); ok {
		return p
	}
	if r, ok := errors.AsType[*apply.Rejection](err); ok {
		return FromRejection(r)
	}
	if errors.Is(err, keyring.ErrWrongKEK) {
		return Errorf(http.StatusServiceUnavailable, api.CodeNoKeys, "",
			"this attempt changed nothing, and the operator must act: %s", err)
	}
	for _, clusterErr := range []error{cluster.ErrNoLeader, cluster.ErrNotCommitted, cluster.ErrOutcomeUnknown} {
		if errors.Is(err, clusterErr) {
			return FromProposeError(err)
		}
	}
	return nil
}

// A schemaRegistry looks up the JSON schemas of request bodies, to improve validation errors.
type schemaRegistry struct{ huma.Registry }

// convertHumaError is a huma transformer that converts huma's validation errors to an [Error]. It
// drops the input values that huma echoes, because a body may contain private keys.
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
		p.Field = p.Errors[0].Field
		p.Detail = p.Errors[0].Detail
	}
	if len(p.Errors) == 1 {
		p.Errors = nil
	}
	return p, nil
}

// missingFieldSuffix ends the detail of the error for a missing field.
const missingFieldSuffix = " is missing"

// humaUnknownFieldMessage is huma's message for a field that is not in the schema.
const humaUnknownFieldMessage = "unexpected property"

// allowedValuesHint returns a suffix for an error message that lists the values allowed in a body
// field. It returns "" if the schema does not restrict them.
func (s schemaRegistry) allowedValuesHint(op *huma.Operation, field string) string {
	schema := s.fieldSchema(op, field)
	switch {
	case schema.PatternDescription != "":
		return ": must be " + schema.PatternDescription
	case len(schema.Enum) == 0:
		return ""
	}
	return ": must be one of " + strings.ReplaceAll(strings.Trim(fmt.Sprint(schema.Enum), "[]"), " ", ", ")
}

// knownFieldsHint returns a suffix for an error message that lists the valid fields of the object
// that contains an unknown field.
func (s schemaRegistry) knownFieldsHint(op *huma.Operation, field string) string {
	parent := ""
	if i := strings.LastIndexByte(field, '.'); i >= 0 {
		parent = field[:i]
	}
	names := slices.Sorted(maps.Keys(s.fieldSchema(op, parent).Properties))
	if len(names) == 0 {
		return ""
	}
	return ": valid fields are " + strings.Join(names, ", ")
}

// fieldSchema returns the schema of a field in op's request body, or of the whole body if field is
// empty.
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
		schema = s.resolve(schema.Properties[name])
		if isList {
			schema = s.resolve(schema.Items)
		}
	}
	return schema
}

// resolve follows a schema reference. It returns an empty schema for nil.
func (s schemaRegistry) resolve(schema *huma.Schema) *huma.Schema {
	switch {
	case schema == nil:
		return &huma.Schema{}
	case schema.Ref != "":
		return s.SchemaFromRef(schema.Ref)
	}
	return schema
}

// toFieldError converts a huma error, and names the field as the caller wrote it: "body.mx[0]"
// becomes "mx[0]". For a missing or unknown member, it names the member instead of its parent.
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
		return api.FieldError{Field: member, Detail: fmt.Sprintf("%q", TruncateInput(member)) + missingFieldSuffix}
	}
	if e.Message == humaUnknownFieldMessage {
		return api.FieldError{Field: field, Detail: fmt.Sprintf("unknown field %q", TruncateInput(field))}
	}
	if field == "" {
		return api.FieldError{Detail: TruncateInput(e.Message)}
	}
	if e.Message == "expected string" {
		detail := fmt.Sprintf("%q must be a string, in quotation marks", TruncateInput(field))
		return api.FieldError{Field: field, Detail: detail}
	}
	return api.FieldError{Field: field, Detail: fmt.Sprintf("%q: %s", TruncateInput(field), TruncateInput(e.Message))}
}

// maxQuotedInputLen limits the bytes of input that an error message repeats.
const maxQuotedInputLen = 256

// TruncateInput shortens client input so that it can be quoted in an error message.
func TruncateInput(text string) string { return english.Truncate(text, maxQuotedInputLen) }

// InternalServerError returns the 500 error for a bug. The caller must log the cause.
func InternalServerError() *Error {
	return Errorf(http.StatusInternalServerError, api.CodeInternal, "",
		"internal error in authd; see the node's log for details")
}
