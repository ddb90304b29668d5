package request

import (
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

const openAPIHint = "/openapi.json has what applications use, and /openapi-operators.json all else"

// NoPath refuses a request for what is not there.
func PathNotFound() *Error { return NotFound("", "there is nothing at this path: %s", openAPIHint) }

// Find is the pattern of the route that takes a request. If there is none, the reply tells an unknown path from a method that a
// known path does not have.
func (rs *Routes) Match(r *http.Request) (pattern string, _ *Error) {
	if _, pattern = rs.mux.Handler(r); pattern != "" {
		return pattern, nil
	}
	recorder := NewRecorder()
	rs.mux.ServeHTTP(recorder, r)
	if recorder.Status == http.StatusMethodNotAllowed {
		return "", Errorf(http.StatusMethodNotAllowed, api.CodeMethodNotAllowed, "", "this path has no method %s: "+openAPIHint, Truncate(r.Method)).
			WithHeader("Allow", recorder.header.Get("Allow"))
	}
	return "", PathNotFound()
}

// Serve carries out a request, or says why it does not begin. m is the data as they are now.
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

// enter checks what depends on the route: scope, conditions, size and type of the body.
func (rt route) checkRequest(w http.ResponseWriter, r *http.Request, req *Request) (p *Error) {
	if !rt.access.Allows(req.Caller) {
		p := Forbidden("", "the token's scope %q does not allow %s", req.Caller.Scope, r.Method+" "+Truncate(r.URL.Path))
		if r.URL.Path == "/v1/setup" {
			p.Detail += ": send the secret of a set-up link instead"
		}
		if req.Caller.Scope == accounts.ScopeApp && rt.access&AccessOwnTenant != 0 {
			p.Detail += ": this needs an admin token, or the tenant's own token"
		}
		return p
	}
	if req.Precondition, p = parsePrecondition(r, rt); p != nil {
		return p
	}
	if req.confirmThreshold, p = parseConfirmThreshold(r.Header); p != nil {
		return p
	}
	if r.ContentLength > rt.maxBodySize {
		return Errorf(http.StatusRequestEntityTooLarge, api.CodeTooLarge, "",
			"the body has %d bytes; at most %d are taken", r.ContentLength, rt.maxBodySize).WithHeader("Connection", "close")
	}
	if contentType := r.Header.Get("Content-Type"); contentType != "" && r.ContentLength != 0 && !rt.acceptsMediaType(contentType) {
		want := "JSON and say so: Content-Type: application/json"
		if rt.mediaType != "" {
			want = "Content-Type: " + rt.mediaType
		}
		return Errorf(http.StatusUnsupportedMediaType, api.CodeUnsupportedMediaType, "Content-Type",
			"a body of type %q is not accepted; send %s", Truncate(contentType), want)
	}
	if rt.bulk {
		deadline := time.Now().Add(bulkTimeout)
		c := http.NewResponseController(w)
		// Not every writer (a test's) has deadlines to extend.
		_, _ = c.SetReadDeadline(deadline), c.SetWriteDeadline(deadline)
	}
	return nil
}

// takes says whether a route takes a body of a media type. Images of the machine
// come as anything.
func (rt route) acceptsMediaType(contentType string) bool {
	return rt.mediaType != "" || isJSON(contentType)
}

// isJSON says whether a media type is JSON (RFC 6839 section 3.1).
func isJSON(contentType string) bool {
	mediaType, _, err := mime.ParseMediaType(contentType)
	return err == nil && (mediaType == "application/json" || strings.HasSuffix(mediaType, "+json"))
}

// withoutBody refuses a body with something in it where none is taken: nobody would do what it says. Many clients always send {}.
func rejectUnexpectedBody(r *http.Request, rt route) *Error {
	if !rt.noBody || r.ContentLength == 0 {
		return nil
	}
	const maxEmptyBodySize = 16 // bytes that are enough for {} or null, with spaces
	text, err := io.ReadAll(io.LimitReader(r.Body, maxEmptyBodySize))
	if err != nil {
		return Errorf(http.StatusBadRequest, api.CodeMalformed, "", "the body could not be read")
	}
	if body := strings.TrimSpace(string(text)); body != "" && body != "{}" && body != "null" {
		return Invalid("", "this call takes no body. What it takes is in its address, such as ?name=value: "+openAPIHint)
	}
	return nil
}

// admit finds a request its place among those under way. What says how the node is needs no place: it must say so also
// in a flood.
func (rs *Routes) admit(r *http.Request, rt route, caller Identity) (release func(), p *Error) {
	if rt.access&AccessPublic != 0 || r.URL.Path == "/metrics" {
		return func() {}, nil
	}
	size := r.ContentLength
	if size < 0 {
		size = rt.maxBodySize
	}
	if rt.maxBodySize > maxBodyBytesInFlight {
		size = 0 // streamed, never in memory
	}
	release, exhausted := rs.AdmissionControl.tryAcquire(caller, size)
	if exhausted == "" {
		return release, nil
	}
	rs.config.OnReject(exhausted)
	return nil, Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "",
		"this token or its tenant has too many requests in progress: this attempt changed nothing; try again when some have finished").WithHeader("Retry-After", "1")
}

// refusedRest is how long a refused request waits for its answer, so that a client that
// does not wait when it is told to cannot keep the processors busy with refusals.
const rateLimitedDelay = 100 * time.Millisecond

// afford charges a change to the tenant whose own token asks for it. Other tokens are
// the platform's, and not bound.
func (rs *Routes) checkRateLimit(r *http.Request, pattern string, st state.State, caller Identity) *Error {
	if caller.Tenant == "" || caller.SetupLink != nil || !IsWrite(r.Method) { // for customers, see affordChange
		return nil
	}
	tenant, ok := st.Accounts().Tenant(caller.Tenant)
	if !ok {
		return nil // nothing of it can be changed
	}
	size := max(0, r.ContentLength)
	if r.ContentLength < 0 {
		r.Body = &meteredBody{ReadCloser: r.Body, charge: func(changes float64) { rs.config.RateLimiter.ChargeTenant("", 1, tenant, changes) }}
	}
	wait := rs.config.RateLimiter.SpendTenant("", 1, tenant, float64(1+size/bodyBytesPerChange+int64(len(r.URL.RawQuery)/queryBytesPerChange)), isEmergencyRoute(pattern), rs.config.Now())
	if wait == 0 {
		return nil
	}
	rs.config.OnReject("changes")
	select {
	case <-time.After(rateLimitedDelay):
	case <-r.Context().Done():
	}
	return Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "",
		"this attempt changed nothing: the tokens of tenant %q have reached their limit of changes, %d an hour on average%s; try again in %s, or ask the operator for more",
		tenant.ID, tenant.ChangeLimit(), sharedLimitHint(tenant), wait).WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
}

// sharing says why a new tenant may wait although it made few changes.
func sharedLimitHint(tenant *accounts.Tenant) string {
	if tenant.IsNew() {
		return ", and fewer while many other new tenants make some"
	}
	return ""
}

// emergencyRoute says whether a request may be about a key that must go.
func isEmergencyRoute(pattern string) bool {
	return strings.HasSuffix(pattern, "/rotate") || strings.HasSuffix(pattern, "/revoke") || pattern == "POST /v1/rotations"
}

// measured is a body whose length the client did not say: it is charged as it is read.
type meteredBody struct {
	io.ReadCloser
	size   int64
	charge func(changes float64)
}

func (b *meteredBody) Read(p []byte) (n int, err error) {
	n, err = b.ReadCloser.Read(p)
	before := b.size / bodyBytesPerChange
	if b.size += int64(n); b.size/bodyBytesPerChange > before {
		b.charge(float64(b.size/bodyBytesPerChange - before))
	}
	return n, err
}
