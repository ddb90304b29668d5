package request

import (
	"io"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
)

const openAPIHint = "see /openapi.json"

// PathNotFound returns the 404 error for an unknown URL path.
func PathNotFound() *Error { return NotFound("", "unknown path; %s", openAPIHint) }

// Match returns the pattern of the route for r. If there is none, it returns a 405 error if only
// the method is wrong, and otherwise a 404 error.
func (rs *Routes) Match(r *http.Request) (pattern string, _ *Error) {
	if _, pattern = rs.mux.Handler(r); pattern != "" {
		return pattern, nil
	}
	recorder := NewRecorder()
	rs.mux.ServeHTTP(recorder, r)
	if recorder.Status == http.StatusMethodNotAllowed {
		return "", Errorf(http.StatusMethodNotAllowed, api.CodeMethodNotAllowed, "",
			"method %s is not allowed for this path; "+openAPIHint, TruncateInput(r.Method)).
			WithHeader("Allow", recorder.header.Get("Allow"))
	}
	return "", PathNotFound()
}

// Serve checks r against the route's access and limits, and calls the route's handler. req must
// have its fields State, Condition and Caller set. If Serve returns an error, it has not called the
// handler, and the caller must write the error.
func (rs *Routes) Serve(w http.ResponseWriter, r *http.Request, pattern string, req *Request) *Error {
	req.writer = w
	req.catalog = rs.config.Catalog
	req.AcceptLanguage = r.Header.Get("Accept-Language")
	rt := rs.byPattern[pattern]
	if p := rt.checkRequest(w, r, req); p != nil {
		return p
	}
	release, p := rs.admit(r, rt, req.Caller)
	if p != nil {
		return p
	}
	defer release()
	if p := rejectUnexpectedBody(r, rt); p != nil {
		return p
	}
	if p := req.readIdempotencyKey(w, r, pattern, rt); p != nil {
		return p
	}
	rs.mux.ServeHTTP(w, r.WithContext(req.attachTo(r.Context())))
	return nil
}

// checkRequest checks the caller's role and the size and type of the body, and parses the
// precondition and confirmation headers into req. It also extends the deadlines of bulk requests.
func (rt route) checkRequest(w http.ResponseWriter, r *http.Request, req *Request) (p *Error) {
	if !rt.access.allows(req.Caller) {
		p := Forbidden("",
			"the token's role %q does not allow %s", req.Caller.Role, r.Method+" "+TruncateInput(r.URL.Path))
		switch rt.access {
		case link:
			p.Detail += ": use the secret of a setup link instead"
		case root:
			p.Detail += ": the operator must do this as root on a node, without AUTHD_ADDR or a token"
		}
		return p
	}
	req.confirmMode, p = parseConfirmMode(r.Header, rt.supportsPreconditions)
	if p != nil {
		return p
	}
	if p := rt.checkQuery(r.URL.RawQuery); p != nil {
		return p
	}
	req.supportsPreconditions = rt.supportsPreconditions
	req.Precondition, p = parsePrecondition(r, rt)
	if p != nil {
		return p
	}
	if r.ContentLength > rt.maxBodySize {
		return Errorf(http.StatusRequestEntityTooLarge, api.CodeTooLarge, "",
			"the request body has %d bytes, but the limit is %d", r.ContentLength, rt.maxBodySize).
			WithHeader("Connection", "close")
	}
	// A route whose body is not JSON, such as a backup, accepts any type.
	needsJSON := rt.mediaType == "" && r.ContentLength != 0
	if contentType := r.Header.Get("Content-Type"); needsJSON && contentType != "" && !isJSON(contentType) {
		return Errorf(http.StatusUnsupportedMediaType, api.CodeUnsupportedMediaType, "Content-Type",
			"unsupported content type %q; send Content-Type: application/json", TruncateInput(contentType))
	}
	if rt.usesBulkTimeout {
		deadline := time.Now().Add(bulkRouteTimeout)
		c := http.NewResponseController(w)
		// Some writers, such as those in tests, do not support deadlines.
		_, _ = c.SetReadDeadline(deadline), c.SetWriteDeadline(deadline)
	}
	return nil
}

// checkQuery rejects a query of which a handler would ignore a part, such as a misspelled tenant.
func (rt route) checkQuery(text string) *Error {
	seen := map[string]bool{}
	for pair := range strings.FieldsFuncSeq(text, func(c rune) bool { return c == '&' }) {
		rawName, rawValue, _ := strings.Cut(pair, "=")
		name, nameErr := url.QueryUnescape(rawName)
		value, valueErr := url.QueryUnescape(rawValue)
		isEscaped := nameErr == nil && valueErr == nil && !strings.Contains(pair, ";")
		isText := utf8.ValidString(value) && !strings.Contains(value, "\x00")
		field := TruncateInput(rawName)
		switch schema := rt.rawQuery[name]; {
		case !isEscaped || !isText:
			const format = "query parameter %q must be percent-encoded UTF-8, without NUL"
			return Errorf(http.StatusBadRequest, api.CodeMalformed, field, format, field)
		case seen[name]:
			return Errorf(http.StatusBadRequest, api.CodeMalformed, field, "query parameter %q is repeated", field)
		case value == "" && rt.isOwnerFilter(name):
			return InvalidField(field, "%q is empty: give it a value, or omit it to list the items of all", field)
		case rt.rawQuery == nil:
		case schema == nil:
			return InvalidField(field, "unknown query parameter %q", field)
		case schema.Type == huma.TypeBoolean && value != "true" && value != "false":
			return InvalidField(field, "%q must be true or false", field)
		}
		seen[name] = true
	}
	return nil
}

// isOwnerFilter reports whether the query parameter name narrows a list to the items of one owner,
// such as a tenant. Such a parameter must not be empty. An empty value usually comes from an unset
// variable, and ignoring it would show one customer the items of all others.
func (rt route) isOwnerFilter(name string) bool {
	return strings.HasPrefix(rt.id, "list-") &&
		slices.Contains([]string{"tenant", "domain", "from", "pool", "rotation"}, name)
}

// isJSON reports whether contentType is a JSON media type (RFC 6839, section 3.1).
func isJSON(contentType string) bool {
	mediaType, _, err := mime.ParseMediaType(contentType)
	return err == nil && (mediaType == "application/json" || strings.HasSuffix(mediaType, "+json"))
}

// rejectUnexpectedBody returns an error if r has a body although the route takes none, because its
// contents would be ignored. It allows {} and null, which many clients always send.
func rejectUnexpectedBody(r *http.Request, rt route) *Error {
	if !rt.noBody || r.ContentLength == 0 {
		return nil
	}
	const maxEmptyBodySize = 16 // enough for {} or null with some white space
	text, err := io.ReadAll(io.LimitReader(r.Body, maxEmptyBodySize))
	if err != nil {
		return Errorf(http.StatusBadRequest, api.CodeMalformed, "", "the request body could not be read")
	}
	if body := strings.TrimSpace(string(text)); body != "" && body != "{}" && body != "null" {
		return InvalidField("",
			"this operation does not accept a request body; pass parameters in the query string; "+openAPIHint)
	}
	return nil
}

// admit reserves capacity for r, and returns a function that releases it. Public routes and
// /metrics are exempt, so that health checks and monitoring work during overload.
func (rs *Routes) admit(r *http.Request, rt route, caller Identity) (release func(), p *Error) {
	if rt.access&(public|metrics) != 0 {
		return func() {}, nil
	}
	size := r.ContentLength
	if size < 0 {
		size = rt.maxBodySize
	}
	if rt.maxBodySize > maxBodyBytesInFlight {
		size = 0 // the body is streamed, not held in memory
	}
	release, err := rs.AdmissionControl.tryAcquire(caller, size)
	if err == nil {
		return release, nil
	}
	rs.config.OnReject(err.Error())
	return nil, TooManyRequests(time.Second,
		"too many requests are in progress, so this attempt changed nothing; "+
			"try again when some have finished")
}
