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

const seeDocuments = "/openapi.json has what applications use, and /openapi-operators.json all else"

// NoPath refuses a request for what is not there.
func PathNotFound() *Error { return NotFound("", "there is nothing at this path: %s", seeDocuments) }

// Find is the pattern of the route that takes a request. If there is none, the reply tells an unknown path from a method that a
// known path does not have.
func (to *Routes) Match(r *http.Request) (pattern string, _ *Error) {
	if _, pattern = to.mux.Handler(r); pattern != "" {
		return pattern, nil
	}
	asked := NewRecorder()
	to.mux.ServeHTTP(asked, r)
	if asked.Status == http.StatusMethodNotAllowed {
		return "", Errorf(http.StatusMethodNotAllowed, api.CodeMethodNotAllowed, "", "this path has no method %s: "+seeDocuments, Truncate(r.Method)).
			WithHeader("Allow", asked.header.Get("Allow"))
	}
	return "", PathNotFound()
}

// Serve carries out a request, or says why it does not begin. m is the data as they are now.
func (to *Routes) Serve(w http.ResponseWriter, r *http.Request, pattern string, m state.State, who Identity) *Error {
	req := &Request{State: m, Caller: who, writer: w, AcceptLanguage: r.Header.Get("Accept-Language")}
	at := to.by[pattern]
	if p := at.enter(w, r, req); p != nil {
		return p
	}
	if p := to.afford(r, pattern, m, who); p != nil {
		return p
	}
	leave, p := to.admit(r, at, who)
	if p != nil {
		return p
	}
	defer leave()
	if p := withoutBody(r, at); p != nil {
		return p
	}
	if p := req.readKey(w, r, pattern, at); p != nil {
		return p
	}
	if IsWrite(r.Method) && at.need&^SupportsPreconditions == AccessAdmin {
		req.undoable = true
		req.findUndo = to.undoes(r, pattern, who)
	}
	to.mux.ServeHTTP(w, r.WithContext(req.in(r.Context())))
	return nil
}

// enter checks what depends on the route: scope, conditions, size and type of the body.
func (to route) enter(w http.ResponseWriter, r *http.Request, req *Request) (p *Error) {
	if !to.need.Allows(req.Caller) {
		p := Forbidden("", "the token's scope %q does not allow %s", req.Caller.Scope, r.Method+" "+Truncate(r.URL.Path))
		if r.URL.Path == "/v1/setup" {
			p.Detail += ": send the secret of a set-up link instead"
		}
		if req.Caller.Scope == accounts.ScopeApp && to.need&AccessOwnTenant != 0 {
			p.Detail += ": this needs an admin token, or the tenant's own token"
		}
		return p
	}
	if req.Precondition, p = condition(r, to); p != nil {
		return p
	}
	if req.askFrom, p = parseAskFrom(r.Header); p != nil {
		return p
	}
	if r.ContentLength > to.limit {
		return Errorf(http.StatusRequestEntityTooLarge, api.CodeTooLarge, "",
			"the body has %d bytes; at most %d are taken", r.ContentLength, to.limit).WithHeader("Connection", "close")
	}
	if given := r.Header.Get("Content-Type"); given != "" && r.ContentLength != 0 && !to.takes(given) {
		want := "JSON and say so: Content-Type: application/json"
		if to.media != "" {
			want = "Content-Type: " + to.media
		}
		return Errorf(http.StatusUnsupportedMediaType, api.CodeUnsupportedMediaType, "Content-Type",
			"a body of type %q is not accepted; send %s", Truncate(given), want)
	}
	if to.bulk {
		until := time.Now().Add(bulkTime)
		c := http.NewResponseController(w)
		// Not every writer (a test's) has deadlines to extend.
		_, _ = c.SetReadDeadline(until), c.SetWriteDeadline(until)
	}
	return nil
}

// takes says whether a route takes a body of a media type. Images of the machine
// come as anything.
func (to route) takes(contentType string) bool { return to.media != "" || isJSON(contentType) }

// isJSON says whether a media type is JSON (RFC 6839 section 3.1).
func isJSON(contentType string) bool {
	kind, _, err := mime.ParseMediaType(contentType)
	return err == nil && (kind == "application/json" || strings.HasSuffix(kind, "+json"))
}

// withoutBody refuses a body with something in it where none is taken: nobody would do what it says. Many clients always send {}.
func withoutBody(r *http.Request, to route) *Error {
	if !to.noBody || r.ContentLength == 0 {
		return nil
	}
	const empty = 16 // bytes that are enough for {} or null, with spaces
	text, err := io.ReadAll(io.LimitReader(r.Body, empty))
	if err != nil {
		return Errorf(http.StatusBadRequest, api.CodeMalformed, "", "the body could not be read")
	}
	if body := strings.TrimSpace(string(text)); body != "" && body != "{}" && body != "null" {
		return Invalid("", "this call takes no body. What it takes is in its address, such as ?name=value: "+seeDocuments)
	}
	return nil
}

// admit finds a request its place among those under way. What says how the node is needs no place: it must say so also
// in a flood.
func (to *Routes) admit(r *http.Request, of route, who Identity) (leave func(), p *Error) {
	if of.need&AccessPublic != 0 || r.URL.Path == "/metrics" {
		return func() {}, nil
	}
	size := r.ContentLength
	if size < 0 {
		size = of.limit
	}
	if of.limit > maxBodies {
		size = 0 // streamed, never in memory
	}
	leave, full := to.AdmissionControl.enter(who, size)
	if full == "" {
		return leave, nil
	}
	to.config.OnReject(full)
	return nil, Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "",
		"this token or its tenant has too many requests in progress: this attempt changed nothing; try again when some have finished").WithHeader("Retry-After", "1")
}

// refusedRest is how long a refused request waits for its answer, so that a client that
// does not wait when it is told to cannot keep the processors busy with refusals.
const refusedRest = 100 * time.Millisecond

// afford charges a change to the tenant whose own token asks for it. Other tokens are
// the platform's, and not bound.
func (to *Routes) afford(r *http.Request, pattern string, m state.State, who Identity) *Error {
	if who.Tenant == "" || who.SetupLink != nil || !IsWrite(r.Method) { // for customers, see affordChange
		return nil
	}
	of, ok := m.Accounts().Tenant(who.Tenant)
	if !ok {
		return nil // nothing of it can be changed
	}
	size := max(0, r.ContentLength)
	if r.ContentLength < 0 {
		r.Body = &measured{ReadCloser: r.Body, charge: func(changes float64) { to.config.RateLimiter.ChargeTenant("", 1, of, changes) }}
	}
	wait := to.config.RateLimiter.SpendTenant("", 1, of, float64(1+size/changeSize+int64(len(r.URL.RawQuery)/querySize)), emergencyRoute(pattern), to.config.Now())
	if wait == 0 {
		return nil
	}
	to.config.OnReject("changes")
	select {
	case <-time.After(refusedRest):
	case <-r.Context().Done():
	}
	return Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "",
		"this attempt changed nothing: the tokens of tenant %q have reached their limit of changes, %d an hour on average%s; try again in %s, or ask the operator for more",
		of.ID, of.ChangeLimit(), sharing(of), wait).WithHeader("Retry-After", fmt.Sprint(int(wait.Seconds())))
}

// sharing says why a new tenant may wait although it made few changes.
func sharing(of *accounts.Tenant) string {
	if of.IsNew() {
		return ", and fewer while many other new tenants make some"
	}
	return ""
}

// emergencyRoute says whether a request may be about a key that must go.
func emergencyRoute(pattern string) bool {
	return strings.HasSuffix(pattern, "/rotate") || strings.HasSuffix(pattern, "/revoke") || pattern == "POST /v1/rotations"
}

// measured is a body whose length the client did not say: it is charged as it is read.
type measured struct {
	io.ReadCloser
	size   int64
	charge func(changes float64)
}

func (b *measured) Read(into []byte) (n int, err error) {
	n, err = b.ReadCloser.Read(into)
	before := b.size / changeSize
	if b.size += int64(n); b.size/changeSize > before {
		b.charge(float64(b.size/changeSize - before))
	}
	return n, err
}
