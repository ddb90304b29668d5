package apiserver

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/setup"
	"authd/internal/apiserver/signing"
	"authd/internal/i18n"
)

// maxURI bounds the address of a request. The header's size is bounded by the server.
const maxURILen = 8 << 10

// Handler serves the API: it has the way of each request, up to the subject that the request is about. It is safe for
// concurrent use.
type Handler struct {
	replica  Replica
	keyUsage KeyUsageTracker
	logger   *slog.Logger
	now      func() time.Time

	routes        *request.Routes
	domains       *domains.API
	setup         *setup.API
	catalog       *i18n.Catalog
	snapshotSlots *fairqueue.Semaphore // of snapshots that are being saved
	rateLimiter   *request.RateLimiter
	scanLimiter   *request.ScanLimiter
	tokenMetrics  *tokenMetrics
	reports       *reports.API
	metrics       *metrics
	health        *healthChecker
	issues        *issueTracker
	streamSlots   *fairqueue.Semaphore // of changes, with clients that follow them
	streamsDone   chan struct{}        // closed when the server stops
	closeStreams  func()               // closes it
}

// New makes the handler.
func New(c Config) (*Handler, error) {
	if err := c.validateAndSetDefaults(); err != nil {
		return nil, fmt.Errorf("making the API: %w", err)
	}
	rateLimiter := request.NewRateLimiter()
	h := &Handler{
		replica: c.Replica, keyUsage: c.KeyUsage, logger: c.Logger, now: c.Now,
		snapshotSlots: fairqueue.NewSemaphore(nodes.MaxConcurrentSaves), rateLimiter: rateLimiter, tokenMetrics: newTokenMetrics(), catalog: c.Catalog,
		streamSlots: fairqueue.NewSemaphore(events.MaxStreams), streamsDone: make(chan struct{}),
		health: &healthChecker{replica: c.Replica, notReadyReasons: c.NotReadyReasons, nodeID: c.NodeID, version: c.Version, now: c.Now},
	}
	h.issues = &issueTracker{replica: c.Replica, health: h.health, members: c.Members, listSigners: c.KeyUsage.Signers, nodeID: c.NodeID, now: c.Now}
	h.health.issues = h.issues
	h.routes = request.NewRoutes(request.RoutesConfig{MaxConcurrentDecodes: c.MaxProcs, BodyReadTimeout: c.BodyReadTimeout, RateLimiter: h.rateLimiter, OnReject: h.RecordRejection, Now: c.Now, Logger: c.Logger})
	h.metrics = newMetrics(&c, h.issues.listForMetrics, h.tokenMetrics.rejected, h.tokenMetrics.adminsCreated)
	h.scanLimiter = &request.ScanLimiter{Queue: fairqueue.New(c.MaxProcs), OnReject: h.RecordRejection}
	h.closeStreams = sync.OnceFunc(func() { close(h.streamsDone) })
	resources, err := h.newResources(&c)
	if err != nil {
		return nil, fmt.Errorf("making the API: %w", err)
	}
	for _, res := range resources {
		res.Register(h.routes)
	}
	h.routes.Finish()
	return h, nil
}

// Wrong is what is wrong with the API and the DNS server of this machine, for other nodes to tell.
func (h *Handler) LocalIssues() []cluster.Issue { return h.health.localIssues() }

// Words are the languages of customers.
func (h *Handler) Catalog() *i18n.Catalog { return h.catalog }

// WatchCertificate has /ready tell when a certificate ends, and why newer files are not used.
func (h *Handler) WatchCertificate(status func() (notAfter time.Time, err error)) {
	h.health.certStatus.Store(&status)
}

// Reports takes the reports that came by mail.
func (h *Handler) Reports() *reports.API { return h.reports }

// EndStreams ends the change streams, so that a server that stops need not wait
// for them. It may be called more than once.
func (h *Handler) CloseStreams() { h.closeStreams() }

// Domains, Setup and Limits are for tests that need more than requests.
func (h *Handler) Domains() *domains.API             { return h.domains }
func (h *Handler) Setup() *setup.API                 { return h.setup }
func (h *Handler) RateLimiter() *request.RateLimiter { return h.rateLimiter }

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	st := h.replica.State()
	out := request.NewStatusWriter(w, r)
	header := out.Header()
	header.Set("X-Authd-Index", strconv.FormatUint(st.Index(), 10))
	header.Set("Cache-Control", "no-store")
	header.Set("X-Content-Type-Options", "nosniff")
	if r.ContentLength != 0 && r.ProtoMajor == 1 {
		// Before it replies the server reads the rest of a body, and would wait for a
		// client that does not send it.
		header.Set("Connection", "close")
	}
	pattern := "none"
	defer func() {
		if v := recover(); v != nil {
			h.handlePanic(out, r, v)
		}
		h.metrics.recordRequest(pattern, out.Status)
	}()
	if p := validateRequest(r); p != nil {
		p.Write(out)
		return
	}
	urlCopy, reqCopy := *r.URL, *r // copies, since what follows changes them
	reqCopy.URL = &urlCopy
	r = &reqCopy
	if !cleanPath(r.URL) {
		request.PathNotFound().Write(out)
		return
	}
	caller, p := h.identify(st, r)
	if requiresToken(r) {
		if p != nil {
			if p.Status == http.StatusUnauthorized {
				h.recordUnauthorized(st, r)
			}
			signing.WriteError(out, r.URL.Path, p)
			return
		}
		header.Del("Connection")
		defer listen.MarkAuthenticated(r, caller.Flow().Bucket, caller.Tenant != "")()
	}
	matched, p := h.routes.Match(r)
	if p == nil {
		pattern = matched
		p = h.routes.Serve(out, r, pattern, st, caller)
	}
	if p != nil {
		if p.Status == http.StatusForbidden { // the call has not begun, so it is for the scope
			h.recordAuthFailure(authReasonScope, "its scope "+string(caller.Scope)+" does not allow the call", caller.ID, caller.Source)
		}
		signing.WriteError(out, r.URL.Path, p)
	}
}

// identify says who makes a request, by its token or its link to a set-up page.
func (h *Handler) identify(st state.State, r *http.Request) (request.Identity, *request.Error) {
	if token := request.BearerToken(r); len(token) == setup.LinkSecretLength && st.Bootstrapped() {
		return h.setup.AuthenticateSetupLink(st, r, token)
	}
	caller, p := request.Authenticate(st, r, h.now())
	if p == nil && caller.Scope == accounts.ScopeSigner {
		h.keyUsage.RecordSignerRequest(caller.Signer, 0)
	}
	return caller, p
}

// asksToken says whether a request needs a token, of whatever scope. How the platform looks is on pages that
// everybody sees.
func requiresToken(r *http.Request) bool {
	if r.URL.Path == "/v1/appearance" && !request.IsWrite(r.Method) {
		return false
	}
	return strings.HasPrefix(r.URL.Path, "/v1/") || r.URL.Path == "/v1" || r.URL.Path == "/metrics"
}

// vet refuses what no route accepts.
func validateRequest(r *http.Request) *request.Error {
	if len(r.RequestURI) > maxURILen {
		return request.Errorf(http.StatusRequestURITooLong, api.CodeTooLarge, "", "the URI is longer than %d bytes", maxURILen)
	}
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && !strings.EqualFold(encoding, "identity") {
		return request.Errorf(http.StatusUnsupportedMediaType, api.CodeUnsupportedMediaType, "Content-Encoding",
			"a compressed body is not accepted; send it without Content-Encoding")
	}
	return nil
}

// Refused counts what was turned away, for a reason of the metric.
func (h *Handler) RecordRejection(reason string) { h.metrics.rejected.WithLabelValues(reason).Inc() }

// recovered answers after a panic of a handler: a defect of ours.
func (h *Handler) handlePanic(w *request.StatusWriter, r *http.Request, v any) {
	if err, ok := v.(error); ok && errors.Is(err, http.ErrAbortHandler) {
		panic(v)
	}
	h.logger.Error("a request hit a defect", "method", r.Method, "path", r.URL.Path, "fault", v, "stack", string(debug.Stack()))
	if w.Status != 0 {
		panic(http.ErrAbortHandler) // the reply has begun: cut it rather than end it as if it were whole
	}
	request.InternalServerError().Write(w)
}
