package apiserver

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/events"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/setup"
	"authd/internal/apiserver/signing"
	"authd/internal/apiserver/tokens"
	"authd/internal/fairqueue"
	"authd/internal/i18n"
	"authd/internal/leader/webhook"
	"authd/state"
	"authd/state/accounts"
)

// maxURILen is the maximum length of a request URI. The HTTP server limits the size of the header.
const maxURILen = 8 << 10

// A Handler serves the API. It authenticates each request and dispatches it to the resource that
// handles it. It is safe for concurrent use.
type Handler struct {
	localNode LocalNode
	logger    *slog.Logger
	now       func() time.Time

	routes                *request.Routes
	setup                 *setup.API
	catalog               *i18n.Catalog
	snapshotDownloadSlots *fairqueue.Semaphore // limits concurrent snapshot downloads
	catchUpSlots          *fairqueue.Semaphore // limits the requests that wait in catchUp
	rateLimiter           *request.RateLimiter
	scanLimiter           *request.ScanLimiter
	tokenMetrics          *tokenMetrics
	dmarcReports          *reports.API
	metrics               *metrics
	status                *statusHandler
	shutdown              chan struct{} // closed when the server shuts down
	endLongPolls          func()        // closes shutdown
}

// New returns a Handler with the given configuration.
func New(c Config) *Handler {
	c.setDefaults()
	h := &Handler{
		localNode:             c.LocalNode,
		logger:                c.Logger,
		now:                   c.Now,
		snapshotDownloadSlots: fairqueue.NewSemaphore(nodes.MaxConcurrentSnapshotSaves),
		catchUpSlots:          fairqueue.NewSemaphore(numCatchUpSlots),
		rateLimiter:           request.NewRateLimiter(),
		tokenMetrics:          newTokenMetrics(),
		catalog:               c.Catalog,
		shutdown:              make(chan struct{}),
		status:                &statusHandler{Config: &c},
	}
	h.routes = request.NewRoutes(request.RoutesConfig{
		Catalog:              c.Catalog,
		MaxConcurrentDecodes: c.MaxProcs,
		BodyReadTimeout:      c.BodyReadTimeout,
		OnReject:             h.RecordRejection,
		Logger:               c.Logger,
	})
	h.metrics = newMetrics(h.status, h.tokenMetrics.authFailures, h.tokenMetrics.adminTokensCreated,
		newDroppedLinesCounter(c.LogQueue.Dropped))
	h.scanLimiter = &request.ScanLimiter{Queue: fairqueue.New(c.MaxProcs), OnReject: h.RecordRejection}
	h.endLongPolls = sync.OnceFunc(func() { close(h.shutdown) })
	h.registerResources(&c)
	return h
}

// LocalIssues returns the issues of this node's API and DNS servers, so that other nodes can report
// them.
func (h *Handler) LocalIssues() []cluster.Issue { return h.status.localIssues() }

// Catalog returns the translated texts for customers.
func (h *Handler) Catalog() *i18n.Catalog { return h.catalog }

// WatchCertificate adds the API's TLS certificate to the health checks. The status function returns
// when the certificate in use expires, and the error, if any, that prevents loading newer
// certificate files.
func (h *Handler) WatchCertificate(status func() (notAfter time.Time, err error)) {
	h.status.certStatus.Store(&status)
}

// DMARCReports returns the API that processes DMARC reports received by mail.
func (h *Handler) DMARCReports() *reports.API { return h.dmarcReports }

// EndLongPolls ends all long polls, so that a server that shuts down need not wait for them. It
// may be called more than once.
func (h *Handler) EndLongPolls() { h.endLongPolls() }

// Setup returns the API for setup links. It is intended for tests.
func (h *Handler) Setup() *setup.API { return h.setup }

// RateLimiter returns the limiter that all operations share. It is intended for tests.
func (h *Handler) RateLimiter() *request.RateLimiter { return h.rateLimiter }

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h.serve(w, r, new(catchUpAttempt))
}

// serve serves r. Before it does so, the node may wait to catch up with the leader. Of all requests
// that share attempt, only one waits.
func (h *Handler) serve(w http.ResponseWriter, r *http.Request, attempt *catchUpAttempt) {
	condition := h.localNode.DataCondition()
	st := h.localNode.State()
	out := request.NewStatusWriter(w, r)
	header := out.Header()
	header.Set("Authd-Raft-Index", strconv.FormatUint(st.Index(), 10))
	header.Set("Cache-Control", "no-store")
	header.Set("X-Content-Type-Options", "nosniff")
	if r.ContentLength != 0 && r.ProtoMajor == 1 {
		// Unless the connection is to be closed, net/http drains the request body before it
		// replies, and would block on a client that never sends the body.
		header.Set("Connection", "close")
	}
	pattern := "none"
	start := time.Now()
	defer func() {
		if v := recover(); v != nil {
			h.handlePanic(out, r, v)
		}
		h.metrics.recordRequest(pattern, out.Status, time.Since(start))
	}()
	if p := validateRequest(r); p != nil {
		signing.WriteError(out, r.URL.Path, p)
		return
	}
	// Copy the request, because the code below modifies it.
	urlCopy, reqCopy := *r.URL, *r
	reqCopy.URL = &urlCopy
	r = &reqCopy
	if !cleanPath(r.URL) {
		signing.WriteError(out, r.URL.Path, request.PathNotFound())
		return
	}
	if r.URL.Path == "/" && (r.Method == http.MethodGet || r.Method == http.MethodHead) {
		pattern = "GET /"
		serveRoot(out)
		return
	}
	caller, p := h.identify(st, r)
	matched, routeErr := h.routes.Match(r)
	if h.routes.CatchesUp(matched) {
		attempt.once.Do(func() { attempt.failed = h.catchUp(r, caller, p == nil) })
		condition = h.localNode.DataCondition()
		condition.Lagging = attempt.failed
		st = h.localNode.State()
		header.Set("Authd-Raft-Index", strconv.FormatUint(st.Index(), 10))
		caller, p = h.identify(st, r)
	}
	if requiresToken(r) {
		if p != nil {
			if condition.MayLackChanges() && p.Code == api.CodeUnauthorized && setup.MayBeNewLink(st, request.BearerToken(r)) {
				p = request.MayExistElsewhere("this setup link is unknown")
			}
			if p.Status == http.StatusUnauthorized {
				h.recordUnauthorized(st, r)
			}
			if contact, ok := signing.RefusedContact(st, r, h.now()); ok {
				h.localNode.RecordSigner(contact)
			}
			signing.WriteError(out, r.URL.Path, p)
			return
		}
		if caller.Token != nil && caller.Token.Tenant == "" { // tenants must not crowd out the platform
			h.localNode.RecordTokenUse(caller.ID, h.now().Unix())
		}
		header.Del("Connection")
		defer listen.MarkAuthenticated(r, caller.FairQueueBucket(), caller.SetupLink != nil)()
	}
	if p = routeErr; p == nil {
		pattern = matched
		p = h.routes.Serve(out, r, pattern, &request.Request{State: st, Caller: caller, Condition: condition})
	}
	if p != nil {
		if p.Status == http.StatusForbidden {
			// The operation has not started, so the token's role is the cause.
			h.recordAuthFailure(authReasonWrongRole, "role "+string(caller.Role)+" does not allow the operation",
				caller.ID, caller.ClientAddr)
		}
		signing.WriteError(out, r.URL.Path, p)
	}
}

// serveRoot replies with the path of the OpenAPI document. The reply is a constant, because it
// needs no token.
func serveRoot(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/json")
	// An error means that the client has disconnected.
	_, _ = io.WriteString(w, `{"openapi":"/openapi.json"}`+"\n")
}

// identify authenticates the caller by its access token or setup link.
func (h *Handler) identify(st state.State, r *http.Request) (request.Identity, *request.Error) {
	if token := request.BearerToken(r); setup.IsLinkSecret(token) && st.Bootstrapped() {
		return h.setup.AuthenticateSetupLink(st, r, token)
	}
	return request.Authenticate(st, r, h.now())
}

// requiresToken reports whether r needs a token of any role.
func requiresToken(r *http.Request) bool {
	return strings.HasPrefix(r.URL.Path, "/v1/") || r.URL.Path == "/v1" || r.URL.Path == "/metrics"
}

// validateRequest returns an error if r is unacceptable for every route.
func validateRequest(r *http.Request) *request.Error {
	if len(r.RequestURI) > maxURILen {
		return request.Errorf(http.StatusRequestURITooLong, api.CodeTooLarge, "",
			"the URI is longer than %d bytes", maxURILen)
	}
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && !strings.EqualFold(encoding, "identity") {
		return request.Errorf(http.StatusUnsupportedMediaType, api.CodeUnsupportedMediaType, "Content-Encoding",
			"compressed request bodies are not supported; send the body without Content-Encoding")
	}
	return nil
}

// RecordRejection counts a rejected request or connection. The reason is a label value of the
// metric authd_api_limit_rejections_total.
func (h *Handler) RecordRejection(reason string) {
	h.metrics.rejectionsByReason.WithLabelValues(reason).Inc()
}

// handlePanic logs a panic in a request handler, which indicates a bug, and replies with status
// 500.
func (h *Handler) handlePanic(w *request.StatusWriter, r *http.Request, v any) {
	if err, ok := v.(error); ok && errors.Is(err, http.ErrAbortHandler) {
		panic(v)
	}
	h.logger.Error("panic while serving request", "method", r.Method, "path", r.URL.Path, "panic", v,
		"stack", string(debug.Stack()))
	if w.Status != 0 {
		// The response has started. Abort it, so that it does not look complete.
		panic(http.ErrAbortHandler)
	}
	signing.WriteError(w, r.URL.Path, request.InternalServerError())
}

// Appearance returns the platform's branding, for pages whose visitors have no token.
func (h *Handler) Appearance() api.Appearance { return platform.Appearance(h.localNode.State()) }

// cleanPath collapses repeated slashes in the path of u, and reports whether the path is
// acceptable. The example configuration of one mail server program produces such paths, and that
// program does not follow redirects. cleanPath rejects dot segments, to which [http.ServeMux] would
// reply with a redirect.
func cleanPath(u *url.URL) bool {
	isClean := !strings.Contains(u.Path, "//") && !strings.Contains(u.Path, "/.")
	if isClean && u.RawPath == "" && strings.HasPrefix(u.Path, "/") {
		return true
	}
	escaped := u.EscapedPath()
	if !strings.HasPrefix(escaped, "/") {
		return false
	}
	segments := strings.Split(escaped, "/")
	kept := make([]string, 0, len(segments))
	for i, s := range segments {
		unescaped, err := url.PathUnescape(s)
		if err != nil || unescaped == "." || unescaped == ".." {
			return false
		}
		mayBeTrailingSlash := i == len(segments)-1 && len(kept) > 1
		if s != "" || i == 0 || mayBeTrailingSlash {
			kept = append(kept, s)
		}
	}
	escaped = strings.Join(kept, "/")
	if escaped == "" {
		escaped = "/"
	}
	unescaped, err := url.PathUnescape(escaped)
	if err != nil {
		return false
	}
	u.Path, u.RawPath = unescaped, escaped
	return true
}

// registerResources creates all resources of the API, and adds their operations.
func (h *Handler) registerResources(c *Config) {
	w := &request.Writer{
		LocalNode:      c.LocalNode,
		WaitPropagated: c.Propagation.WaitPropagated,
		Logger:         c.Logger,
		OnReject:       h.RecordRejection,
		ChangeLimiter:  h.rateLimiter,
		Clock:          c.Now,
		PredictEffects: platform.PredictEffects,
	}
	signing := &signing.API{
		Writer: w, ScanLimiter: h.scanLimiter, LocalNode: c.LocalNode, Now: c.Now, Shutdown: h.shutdown,
		OpenKey: c.Keyring.OpenKey, OpenCompactKey: c.Keyring.OpenCompactKey, Sign: c.DigestSigner.Sign,
	}
	domainAPI := domains.New(domains.Config{
		Writer:        w,
		ScanLimiter:   h.scanLimiter,
		RateLimiter:   h.rateLimiter,
		LocalNode:     c.LocalNode,
		Keyring:       c.Keyring,
		Leader:        c.Leader,
		Prober:        c.CustomerDNS,
		Now:           c.Now,
		SwitchTimeout: c.SwitchTimeout,
		MemberStatus:  c.Members.Status,
		NewSetupLink: func(st state.State, d *state.Domain, expiresAt int64, language string) (api.SetupLink, error) {
			return h.setup.SignedSetupLink(st, d, expiresAt, language)
		},
	})
	h.metrics.registry.MustRegister(domainAPI.DeletionCounter())
	h.setup = setup.New(setup.Config{
		Domains:         domainAPI,
		RateLimiter:     h.rateLimiter,
		Keyring:         c.Keyring,
		AllowedNetworks: c.AllowedNetworks,
		Catalog:         c.Catalog,
		Now:             c.Now,
	})
	h.dmarcReports = reports.New(w, domainAPI.DNSChecker().LookupTXTChargedTo, h.rateLimiter, c.SaveDMARCReport, c.Now)
	h.metrics.registry.MustRegister(h.dmarcReports.ResultCounter)
	resources := []interface{ Register(*request.Routes) }{
		domainAPI, h.setup, signing,
		h.dmarcReports,
		&platform.API{
			Writer:                 w,
			ScanLimiter:            h.scanLimiter,
			Leader:                 c.Leader,
			Secrets:                c.Keyring,
			CustomerDNS:            c.CustomerDNS,
			Catalog:                c.Catalog,
			CanDisableVerification: c.LabMode,
		},
		&events.API{
			Writer:                 w,
			ScanLimiter:            h.scanLimiter,
			LocalNode:              c.LocalNode,
			Webhooks:               c.Webhooks,
			RecentDeliveryAttempts: c.Leader.RecentWebhookAttempts,
		},
		&tokens.API{
			Writer: w, Now: c.Now,
			MemberStatus:        c.Members.Status,
			OnAdminTokenCreated: h.tokenMetrics.adminTokensCreated.Inc,
		},
		h.status, h.metrics,
		&nodes.API{
			Writer:                w,
			Node:                  c.LocalNode,
			Members:               c.Members,
			Snapshots:             c.Snapshots,
			BackupHistory:         c.BackupHistory,
			SnapshotDownloadSlots: h.snapshotDownloadSlots,
			NodeID:                c.NodeID, Now: c.Now,
		},
	}
	for _, r := range resources {
		r.Register(h.routes)
	}
	h.routes.Finish()
}

// NewWebhooks returns an [events.Webhooks] that builds messages and posts them with sender.
// deriveKey derives the webhook secrets; see [keyring.Keyring.DerivedKey].
func NewWebhooks(
	sender *webhook.Sender, deriveKey func(purpose string) ([32]byte, error), now func() time.Time,
) *events.Webhooks {
	return &events.Webhooks{
		Sender: sender, DeriveKey: deriveKey, Now: now, ViewDomain: domains.ViewDomain, ViewTenant: platform.ViewTenant,
		SetupLink: func(st state.State, d *state.Domain, createdAt time.Time) string {
			return setup.SetupURLForWebhook(deriveKey, st, d, createdAt)
		},
	}
}

// InProcessTransport returns a transport that calls h directly, without a network connection.
// clientAddr is the IP address and port of the client on whose behalf the calls are made; token
// restrictions and limits apply to that address. The transport buffers each response completely, so
// it does not support streams.
//
// A web page makes up to a hundred calls, so the transport catches up with the leader only for the
// first call that needs it. Use a new transport for each page.
func (h *Handler) InProcessTransport(clientAddr string) http.RoundTripper {
	return &inProcessTransport{handler: h, clientAddr: clientAddr}
}

// RootTransport is like [Handler.InProcessTransport], but acts as the node itself. As on the local
// socket, requests need no token, and do not catch up.
func (h *Handler) RootTransport(clientAddr string) http.RoundTripper {
	return &inProcessTransport{handler: h, clientAddr: clientAddr, isRoot: true}
}

type inProcessTransport struct {
	handler    *Handler
	clientAddr string
	isRoot     bool
	catchUp    catchUpAttempt
}

func (t *inProcessTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	if t.isRoot {
		ctx = context.WithValue(ctx, http.LocalAddrContextKey, &net.UnixAddr{Net: "unix"})
	}
	req := r.Clone(ctx)
	req.RemoteAddr = t.clientAddr
	req.RequestURI = r.URL.RequestURI()
	req.Proto = "HTTP/1.1"
	req.ProtoMajor = 1
	req.ProtoMinor = 1
	req.URL = &url.URL{Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	if req.Body == nil {
		req.Body = http.NoBody
	}
	defer req.Body.Close()
	rec := request.NewRecorder()
	t.handler.serve(rec, req, &t.catchUp)
	return &http.Response{
		Status: strconv.Itoa(rec.Status) + " " + http.StatusText(rec.Status), StatusCode: rec.Status,
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: rec.Header(), Body: io.NopCloser(&rec.Body), ContentLength: int64(rec.Body.Len()), Request: r,
	}, nil
}

// SessionEnded reports whether the user has logged out of a console session on any node. session is
// the SHA-256 hash of the session cookie.
func (h *Handler) SessionEnded(session [32]byte) bool {
	return h.localNode.State().Accounts().SessionEnded(session)
}

// EndSession ends a console session on all nodes. expiresAt is when the session would have expired
// anyway.
func (h *Handler) EndSession(ctx context.Context, session [32]byte, expiresAt time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, request.ProposeTimeout)
	defer cancel()
	ended := accounts.EndedSession{CookieHash: session, ExpiresAt: expiresAt.Unix()}
	_, _, err := h.localNode.Propose(ctx, cluster.Actor{ID: request.LocalActorID}, accounts.EndSession{Session: ended})
	if err != nil {
		return request.FromProposeError(err)
	}
	return nil
}
