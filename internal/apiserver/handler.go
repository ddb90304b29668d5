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
const maxURI = 8 << 10

// Handler serves the API: it has the way of each request, up to the subject that the request is about. It is safe for
// concurrent use.
type Handler struct {
	replica Replica
	uses    KeyUsageTracker
	logger  *slog.Logger
	now     func() time.Time

	routes  *request.Routes
	domains *domains.API
	setup   *setup.API
	words   *i18n.Catalog
	saves   *fairqueue.Semaphore // of snapshots that are being saved
	allowed *request.RateLimiter
	walks   *request.ScanLimiter
	logins  *logins
	reports *reports.API
	metrics *metrics
	health  *health
	wrongs  *wrongs
	streams *fairqueue.Semaphore // of changes, with clients that follow them
	ended   chan struct{}        // closed when the server stops
	end     func()               // closes it
}

// New makes the handler.
func New(c Config) (*Handler, error) {
	if err := c.complete(); err != nil {
		return nil, fmt.Errorf("making the API: %w", err)
	}
	allowed := request.NewRateLimiter()
	h := &Handler{
		replica: c.Replica, uses: c.KeyUsage, logger: c.Logger, now: c.Now,
		saves: fairqueue.NewSemaphore(nodes.MaxConcurrentSaves), allowed: allowed, logins: newLogins(), words: c.Catalog,
		streams: fairqueue.NewSemaphore(events.MaxStreams), ended: make(chan struct{}),
		health: &health{replica: c.Replica, ready: c.NotReadyReasons, node: c.NodeID, version: c.Version, now: c.Now},
	}
	h.wrongs = &wrongs{replica: c.Replica, health: h.health, nodes: c.Members, signers: c.KeyUsage.Signers, node: c.NodeID, now: c.Now}
	h.health.wrongs = h.wrongs
	h.routes = request.NewRoutes(request.RoutesConfig{MaxConcurrentDecodes: c.MaxProcs, BodyReadTimeout: c.BodyReadTimeout, RateLimiter: h.allowed, OnReject: h.RecordRejection, Now: c.Now, Logger: c.Logger})
	h.metrics = newMetrics(&c, h.wrongs.measured, h.logins.refused, h.logins.admins)
	h.walks = &request.ScanLimiter{Queue: fairqueue.New(c.MaxProcs), OnReject: h.RecordRejection}
	h.end = sync.OnceFunc(func() { close(h.ended) })
	subjects, err := h.subjects(&c)
	if err != nil {
		return nil, fmt.Errorf("making the API: %w", err)
	}
	for _, s := range subjects {
		s.Register(h.routes)
	}
	h.routes.Finish()
	return h, nil
}

// Wrong is what is wrong with the API and the DNS server of this machine, for other nodes to tell.
func (h *Handler) LocalIssues() []cluster.Issue { return h.health.wrong() }

// Words are the languages of customers.
func (h *Handler) Catalog() *i18n.Catalog { return h.words }

// WatchCertificate has /ready tell when a certificate ends, and why newer files are not used.
func (h *Handler) WatchCertificate(state func() (end time.Time, fault error)) {
	h.health.certificate.Store(&state)
}

// Reports takes the reports that came by mail.
func (h *Handler) Reports() *reports.API { return h.reports }

// EndStreams ends the change streams, so that a server that stops need not wait
// for them. It may be called more than once.
func (h *Handler) CloseStreams() { h.end() }

// Domains, Setup and Limits are for tests that need more than requests.
func (h *Handler) Domains() *domains.API             { return h.domains }
func (h *Handler) Setup() *setup.API                 { return h.setup }
func (h *Handler) RateLimiter() *request.RateLimiter { return h.allowed }

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m := h.replica.State()
	out := request.NewStatusWriter(w, r)
	head := out.Header()
	head.Set("X-Authd-Index", strconv.FormatUint(m.Index(), 10))
	head.Set("Cache-Control", "no-store")
	head.Set("X-Content-Type-Options", "nosniff")
	if r.ContentLength != 0 && r.ProtoMajor == 1 {
		// Before it replies the server reads the rest of a body, and would wait for a
		// client that does not send it.
		head.Set("Connection", "close")
	}
	pattern := "none"
	defer func() {
		if fault := recover(); fault != nil {
			h.recovered(out, r, fault)
		}
		h.metrics.request(pattern, out.Status)
	}()
	if p := vet(r); p != nil {
		p.Write(out)
		return
	}
	path, asked := *r.URL, *r // copies, since what follows changes them
	asked.URL = &path
	r = &asked
	if !clean(r.URL) {
		request.PathNotFound().Write(out)
		return
	}
	who, p := h.identify(m, r)
	if asksToken(r) {
		if p != nil {
			if p.Status == http.StatusUnauthorized {
				h.unauthorized(m, r)
			}
			signing.WriteError(out, r.URL.Path, p)
			return
		}
		head.Del("Connection")
		defer listen.MarkAuthenticated(r, who.Flow().Bucket, who.Tenant != "")()
	}
	found, p := h.routes.Match(r)
	if p == nil {
		pattern = found
		p = h.routes.Serve(out, r, pattern, m, who)
	}
	if p != nil {
		if p.Status == http.StatusForbidden { // the call has not begun, so it is for the scope
			h.refuseLogin(loginScope, "its scope "+string(who.Scope)+" does not allow the call", who.ID, who.Source)
		}
		signing.WriteError(out, r.URL.Path, p)
	}
}

// identify says who makes a request, by its token or its link to a set-up page.
func (h *Handler) identify(m state.State, r *http.Request) (request.Identity, *request.Error) {
	if text := request.BearerToken(r); len(text) == setup.LinkSecretLength && m.Bootstrapped() {
		return h.setup.AuthenticateSetupLink(m, r, text)
	}
	who, p := request.Authenticate(m, r, h.now())
	if p == nil && who.Scope == accounts.ScopeSigner {
		h.uses.RecordSignerRequest(who.Signer, 0)
	}
	return who, p
}

// asksToken says whether a request needs a token, of whatever scope. How the platform looks is on pages that
// everybody sees.
func asksToken(r *http.Request) bool {
	if r.URL.Path == "/v1/appearance" && !request.IsWrite(r.Method) {
		return false
	}
	return strings.HasPrefix(r.URL.Path, "/v1/") || r.URL.Path == "/v1" || r.URL.Path == "/metrics"
}

// vet refuses what no route accepts.
func vet(r *http.Request) *request.Error {
	if len(r.RequestURI) > maxURI {
		return request.Errorf(http.StatusRequestURITooLong, api.CodeTooLarge, "", "the URI is longer than %d bytes", maxURI)
	}
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && !strings.EqualFold(encoding, "identity") {
		return request.Errorf(http.StatusUnsupportedMediaType, api.CodeUnsupportedMediaType, "Content-Encoding",
			"a compressed body is not accepted; send it without Content-Encoding")
	}
	return nil
}

// Refused counts what was turned away, for a reason of the metric.
func (h *Handler) RecordRejection(reason string) { h.metrics.refused.WithLabelValues(reason).Inc() }

// recovered answers after a panic of a handler: a defect of ours.
func (h *Handler) recovered(w *request.StatusWriter, r *http.Request, fault any) {
	if err, ok := fault.(error); ok && errors.Is(err, http.ErrAbortHandler) {
		panic(fault)
	}
	h.logger.Error("a request hit a defect", "method", r.Method, "path", r.URL.Path, "fault", fault, "stack", string(debug.Stack()))
	if w.Status != 0 {
		panic(http.ErrAbortHandler) // the reply has begun: cut it rather than end it as if it were whole
	}
	request.InternalServerError().Write(w)
}
