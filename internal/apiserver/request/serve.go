package request

import (
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

const openAPIHint = "see /openapi.json for application operations and /openapi-operators.json for all others"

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
		return "", Errorf(http.StatusMethodNotAllowed, api.CodeMethodNotAllowed, "", "method %s is not allowed for this path; "+openAPIHint, TruncateInput(r.Method)).
			WithHeader("Allow", recorder.header.Get("Allow"))
	}
	return "", PathNotFound()
}

// Serve checks r against the route's access and limits, and calls the route's handler. st is the
// current state. If Serve returns an error, it has not called the handler, and the caller must
// write the error.
func (rs *Routes) Serve(w http.ResponseWriter, r *http.Request, pattern string, st state.State, caller Identity) *Error {
	req := &Request{State: st, Caller: caller, writer: w, AcceptLanguage: r.Header.Get("Accept-Language")}
	rt := rs.byPattern[pattern]
	if p := rt.checkRequest(w, r, req); p != nil {
		return p
	}
	if p := rs.checkRateLimit(r, pattern, st, caller); p != nil {
		return p
	}
	release, p := rs.admit(r, rt, caller)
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
	if IsWrite(r.Method) && rt.access&^SupportsPreconditions == AccessAdmin {
		req.undoable = true
		req.findUndo = rs.newUndoFinder(r, pattern, caller)
	}
	rs.mux.ServeHTTP(w, r.WithContext(req.attachTo(r.Context())))
	return nil
}

// checkRequest checks the caller's scope and the size and type of the body, and parses the
// precondition and confirmation headers into req. It also extends the deadlines of bulk requests.
func (rt route) checkRequest(w http.ResponseWriter, r *http.Request, req *Request) (p *Error) {
	if !rt.access.Allows(req.Caller) {
		p := Forbidden("", "the token's scope %q does not allow %s", req.Caller.Scope, r.Method+" "+TruncateInput(r.URL.Path))
		if r.URL.Path == "/v1/setup" {
			p.Detail += ": use the secret of a setup link instead"
		}
		if req.Caller.Scope == accounts.ScopeApp && rt.access&AccessOwnTenant != 0 {
			p.Detail += ": use an admin token or the tenant's own token"
		}
		return p
	}
	req.Precondition, p = parsePrecondition(r, rt)
	if p != nil {
		return p
	}
	req.confirmThreshold, p = parseConfirmThreshold(r.Header)
	if p != nil {
		return p
	}
	if r.ContentLength > rt.maxBodySize {
		return Errorf(http.StatusRequestEntityTooLarge, api.CodeTooLarge, "",
			"the request body has %d bytes, but the limit is %d", r.ContentLength, rt.maxBodySize).WithHeader("Connection", "close")
	}
	if contentType := r.Header.Get("Content-Type"); contentType != "" && r.ContentLength != 0 && !rt.acceptsMediaType(contentType) {
		want := "Content-Type: application/json"
		if rt.mediaType != "" {
			want = "Content-Type: " + rt.mediaType
		}
		return Errorf(http.StatusUnsupportedMediaType, api.CodeUnsupportedMediaType, "Content-Type",
			"unsupported content type %q; send %s", TruncateInput(contentType), want)
	}
	if rt.usesBulkTimeout {
		deadline := time.Now().Add(bulkRouteTimeout)
		c := http.NewResponseController(w)
		// Some writers, such as those in tests, do not support deadlines.
		_, _ = c.SetReadDeadline(deadline), c.SetWriteDeadline(deadline)
	}
	return nil
}

// acceptsMediaType reports whether the route accepts a body with the given Content-Type. Routes
// whose body is not JSON, such as the one for snapshots, accept any type.
func (rt route) acceptsMediaType(contentType string) bool {
	return rt.mediaType != "" || isJSON(contentType)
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
		return InvalidField("", "this operation does not accept a request body; pass parameters in the query string; "+openAPIHint)
	}
	return nil
}

// admit reserves capacity for r, and returns a function that releases it. Public routes and
// /metrics are exempt, so that health checks and monitoring work during overload.
func (rs *Routes) admit(r *http.Request, rt route, caller Identity) (release func(), p *Error) {
	if rt.access&AccessPublic != 0 || r.URL.Path == "/metrics" {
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
	switch {
	case err == nil:
		return release, nil
	case errors.Is(err, errBodyLimit):
		rs.config.OnReject("request_body_bytes")
	default:
		rs.config.OnReject("concurrent_requests")
	}
	return nil, Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "",
		"this token or its tenant has too many requests in progress, so this attempt changed nothing; try again when some have finished").WithHeader("Retry-After", "1")
}

// rateLimitedResponseDelay delays the response to a rate-limited request, so that a client that
// ignores Retry-After cannot keep the processors busy.
const rateLimitedResponseDelay = 100 * time.Millisecond

// checkRateLimit charges a write to the tenant whose own token sent it. The platform's tokens are
// not limited.
func (rs *Routes) checkRateLimit(r *http.Request, pattern string, st state.State, caller Identity) *Error {
	if caller.Tenant == "" || caller.SetupLink != nil || !IsWrite(r.Method) { // the setup handlers limit customers' writes
		return nil
	}
	tenant, ok := st.Accounts().Tenant(caller.Tenant)
	if !ok {
		return nil // an unknown tenant has nothing to change
	}
	size := max(0, r.ContentLength)
	if r.ContentLength < 0 {
		r.Body = &meteredBody{ReadCloser: r.Body, charge: func(changes float64) { rs.config.RateLimiter.ChargeTenantExtra("", 1, tenant, changes) }}
	}
	wait := rs.config.RateLimiter.SpendTenant("", 1, tenant, float64(1+size/bodyBytesPerChange+int64(len(r.URL.RawQuery)/queryBytesPerChange)), isEmergencyRoute(pattern), rs.config.Now())
	if wait == 0 {
		return nil
	}
	rs.config.OnReject("tenant_changes")
	select {
	case <-time.After(rateLimitedResponseDelay):
	case <-r.Context().Done():
	}
	return Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "",
		"this attempt changed nothing: tenant %q has reached its rate limit for changes (%d per hour on average%s); try again in %s, or ask the operator to raise the limit",
		tenant.ID, tenant.HourlyChangeLimit(), sharedLimitHint(tenant), wait).WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
}

// sharedLimitHint returns a suffix for the error message that explains why a new tenant can be
// limited after only a few changes.
func sharedLimitHint(tenant *accounts.Tenant) string {
	if tenant.HasReducedLimits() {
		return ", or fewer while many other new tenants are making changes"
	}
	return ""
}

// isEmergencyRoute reports whether the route can rotate or revoke a compromised key.
func isEmergencyRoute(pattern string) bool {
	return strings.HasSuffix(pattern, "/rotate") || strings.HasSuffix(pattern, "/revoke") || pattern == "POST /v1/rotations"
}

// A meteredBody charges a request body of unknown length to the rate limit as it is read.
type meteredBody struct {
	io.ReadCloser
	bytesRead int64
	charge    func(changes float64)
}

func (b *meteredBody) Read(p []byte) (n int, err error) {
	n, err = b.ReadCloser.Read(p)
	before := b.bytesRead / bodyBytesPerChange
	b.bytesRead += int64(n)
	if b.bytesRead/bodyBytesPerChange > before {
		b.charge(float64(b.bytesRead/bodyBytesPerChange - before))
	}
	return n, err
}
