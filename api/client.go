package api

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// A ClientConfig configures a [Client].
type ClientConfig struct {
	// NodeAddresses lists the API addresses of one or more nodes, such as https://192.0.2.11:8301.
	// An address without a scheme uses HTTPS, except on loopback. An address such as
	// unix:/var/lib/authd-dns/api.sock names the socket of the local node, which needs no token.
	NodeAddresses []string
	// Token is an access token.
	Token string
	// RootCAsPEM holds the PEM certificates of the authorities that the client trusts. If it is
	// empty, the client uses the system's roots.
	RootCAsPEM []byte
	// Transport, if not nil, replaces the network transport. It is for callers in the same process
	// as the API server; see [apiserver.Handler.InProcessTransport].
	Transport http.RoundTripper
	// RetryTimeout is how long the client retries a request that no node can carry out. Zero means
	// 15 seconds, and a negative value disables retries.
	RetryTimeout time.Duration
	// WaitForPropagation makes each write return only after all serving nodes answer DNS queries
	// with the change.
	WaitForPropagation bool
	// UserAgent is the User-Agent header. It defaults to "authd-client".
	UserAgent string
	// Language is the language tag, such as "de", of advice for customers. It defaults to English.
	Language string
	// ConfirmOptions, if not nil, makes harmful changes require confirmation.
	ConfirmOptions *ConfirmOptions
}

// Timeouts and limits of requests.
const (
	defaultRetryTimeout  = 15 * time.Second
	connectTimeout       = 5 * time.Second
	senderRequestTimeout = 2 * time.Second  // mail waits meanwhile
	readRequestTimeout   = 25 * time.Second // exceeds the server's time limit for reads
	writeRequestTimeout  = 45 * time.Second // exceeds the server's time limit for writes, including all waits
	bulkRequestTimeout   = 11 * time.Minute // for imports
	maxResponseSize      = 256 << 20
	minRetryBackoff      = 50 * time.Millisecond // doubles after each round of attempts
	maxRetryBackoff      = time.Second
)

// A Client calls the API. It is safe for concurrent use.
//
// If a node is unreachable or cannot carry out a request, the Client tries the next one. It retries
// only when that cannot apply a change twice: each write carries an Idempotency-Key, by which the
// cluster recognizes a repetition.
//
// If the server rejects a request, the error is a [*Problem]. After any other error except
// [ErrUnreachable], the outcome of a write is unknown.
type Client struct {
	nodes              []*nodeEndpoint
	preferredNodeIndex atomic.Uint32 // index in nodes of the node to try first
	config             ClientConfig
}

// ErrUnreachable indicates that the client could not connect to any node, so nothing was changed.
var ErrUnreachable = errors.New("no node is reachable")

// A nodeEndpoint is the base URL and HTTP client for one node.
type nodeEndpoint struct {
	base *url.URL
	http *http.Client
}

// NewClient returns a client with the given configuration. It does not connect to any node yet.
func NewClient(c ClientConfig) (*Client, error) {
	c.RetryTimeout = cmp.Or(c.RetryTimeout, defaultRetryTimeout)
	c.UserAgent = cmp.Or(c.UserAgent, "authd-client")
	if len(c.NodeAddresses) == 0 {
		return nil, errors.New("create client: no node address")
	}
	var tlsConfig *tls.Config
	if len(c.RootCAsPEM) > 0 {
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(c.RootCAsPEM) {
			return nil, errors.New("create client: CA contains no PEM certificate")
		}
		tlsConfig = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
	}
	client := &Client{config: c}
	for _, address := range c.NodeAddresses {
		e, err := newNodeEndpoint(address, tlsConfig)
		if err != nil {
			return nil, err
		}
		if c.Transport != nil {
			e.http.Transport = c.Transport
		}
		client.nodes = append(client.nodes, e)
	}
	return client, nil
}

func newNodeEndpoint(address string, tlsConfig *tls.Config) (*nodeEndpoint, error) {
	dialer := &net.Dialer{Timeout: connectTimeout}
	transport := &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         dialer.DialContext,
		TLSClientConfig:     tlsConfig,
		TLSHandshakeTimeout: connectTimeout,
		MaxIdleConnsPerHost: 8,
		IdleConnTimeout:     30 * time.Second,
		ForceAttemptHTTP2:   true,
	}
	rawURL := address
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		path = strings.TrimPrefix(path, "//")
		transport.Proxy = nil
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, "unix", path)
		}
		rawURL = "http://localhost"
	} else if !strings.Contains(address, "://") {
		rawURL = defaultScheme(address) + "://" + address
	}
	base, err := url.Parse(rawURL)
	if err != nil || base.Host == "" || (base.Scheme != "http" && base.Scheme != "https") {
		return nil, fmt.Errorf("invalid node address %q: use a URL such as https://192.0.2.11:8301", address)
	}
	return &nodeEndpoint{base, &http.Client{Transport: transport}}, nil
}

// defaultScheme returns the URL scheme for an address that has none. It returns "http" only for
// loopback addresses, because plain HTTP exposes the token to the network.
func defaultScheme(address string) string {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host = address
	}
	ip, err := netip.ParseAddr(strings.Trim(host, "[]"))
	isLoopbackAddr := err == nil && ip.IsLoopback()
	if host == "localhost" || isLoopbackAddr {
		return "http"
	}
	return "https"
}

// Close closes the client's idle connections.
func (c *Client) Close() {
	for _, n := range c.nodes {
		n.http.CloseIdleConnections()
	}
}

// A RequestOption modifies a single request.
type RequestOption func(*request)

// WithReason sets the reason for a change, which is stored in the audit log.
func WithReason(reason string) RequestOption { return withQuery("reason", reason) }

// WithLanguage overrides [ClientConfig.Language].
func WithLanguage(tag string) RequestOption { return withHeader("Accept-Language", tag) }

func withHeader(name, value string) RequestOption {
	return func(r *request) { r.header.Set(name, value) }
}

// withQuery sets a query parameter, unless value is empty.
func withQuery(name, value string) RequestOption {
	return func(r *request) {
		if value != "" {
			r.query.Set(name, value)
		}
	}
}

// withFlag sets a query parameter to "true" if isSet is true.
func withFlag(name string, isSet bool) RequestOption {
	if !isSet {
		return withQuery(name, "")
	}
	return withQuery(name, "true")
}

// withNonZero sets a query parameter, unless n is zero.
func withNonZero(name string, n uint64) RequestOption {
	if n == 0 {
		return withQuery(name, "")
	}
	return withQuery(name, strconv.FormatUint(n, 10))
}

// withTime sets a query parameter, unless t is zero.
func withTime(name string, t time.Time) RequestOption {
	if t.IsZero() {
		return withQuery(name, "")
	}
	return withQuery(name, t.Format(time.RFC3339))
}

// withTimeout sets the time limit of each attempt.
func withTimeout(d time.Duration) RequestOption { return func(r *request) { r.timeout = d } }

// repeatable marks a request that can be retried without an idempotency key.
func repeatable(r *request) { r.idempotent = true }

// IfUnchanged makes a write conditional on the object still having the given ETag. If the object
// has changed, the error is a [*Problem] with [CodePreconditionFailed].
func IfUnchanged(etag string) RequestOption { return withHeader("If-Match", etag) }

// IfAbsent makes a write conditional on the object not existing yet.
func IfAbsent() RequestOption { return withHeader("If-None-Match", "*") }

// IfExists makes a write conditional on the object existing already.
func IfExists() RequestOption { return withHeader("If-Match", "*") }

const idempotencyKeyHeader = "Idempotency-Key"

// A request describes an API request independently of the node that it is sent to.
type request struct {
	method, path string
	query        url.Values
	header       http.Header
	body         []byte
	timeout      time.Duration
	idempotent   bool // repeating the request has no further effect
}

// newRequest returns a request with the given options. It encodes body as JSON, unless it is nil.
func newRequest(method, path string, body any, options ...RequestOption) (*request, error) {
	r := &request{method: method, path: path, query: url.Values{}, header: http.Header{}, timeout: writeRequestTimeout}
	if method == http.MethodGet {
		r.idempotent, r.timeout = true, readRequestTimeout
	}
	if body != nil {
		data, err := json.Marshal(body)
		if err != nil {
			return nil, fmt.Errorf("encode request: %w", err)
		}
		r.body = data
		r.header.Set("Content-Type", "application/json")
	}
	for _, o := range options {
		o(r)
	}
	return r, nil
}

// replicated marks a write that goes through the replicated log. It has an idempotency key, so it
// can be retried, and it can wait for propagation.
func (c *Client) replicated(req *request) {
	req.idempotent = true
	req.header.Set(idempotencyKeyHeader, rand.Text())
	c.config.ConfirmOptions.setHeader(req)
	if c.config.WaitForPropagation {
		req.query.Set("wait", "propagated")
	}
}

// v1Path escapes the segments and joins them into a path below /v1.
func v1Path(segments ...string) string {
	path := "/v1"
	for _, s := range segments {
		path += "/" + url.PathEscape(s)
	}
	return path
}

// get sends a GET request for path and decodes the response.
func (c *Client) get[T any](ctx context.Context, path string, options ...RequestOption) (T, error) {
	return c.control[T](ctx, http.MethodGet, path, nil, options...)
}

// delete is like write for a DELETE request whose response has no body.
func (c *Client) delete(ctx context.Context, path string, options []RequestOption) error {
	_, err := c.write[struct{}](ctx, http.MethodDelete, path, nil, options)
	return err
}

// control sends a request that is not a single replicated command, such as a membership change.
// Unless an option allows that, it is not retried if a node may have carried it out.
func (c *Client) control[T any](
	ctx context.Context, method, path string, body any, options ...RequestOption,
) (out T, err error) {
	req, err := newRequest(method, path, body, options...)
	if err != nil {
		return out, err
	}
	return c.doJSON[T](ctx, req)
}

// doJSON sends req, with retries, and decodes the JSON response.
func (c *Client) doJSON[T any](ctx context.Context, req *request) (out T, err error) {
	if o := c.config.ConfirmOptions; o != nil && o.Mode == ConfirmDryRun && req.method != http.MethodGet {
		o.setHeader(req) // also if req is no replicated write, so that the node refuses it
	}
	r, err := c.withRetries(ctx, req, func(n *nodeEndpoint) (response, error) {
		return c.attemptOnNode(ctx, n, req)
	})
	if err != nil {
		return out, err
	}
	if len(r.body) > 0 {
		if err := json.Unmarshal(r.body, &out); err != nil {
			return out, fmt.Errorf("decode response to %s %s: %w", req.method, req.path, err)
		}
	}
	if t, ok := any(&out).(interface{ setETag(string) }); ok {
		t.setETag(r.etag)
	}
	return out, nil
}

// ETagged is embedded in objects that support conditional writes.
type ETagged struct {
	// ETag identifies the version of the object that was read. See [IfUnchanged].
	ETag string `json:"-"`
}

func (e *ETagged) setETag(etag string) { e.ETag = etag }

// A response is the body and ETag of a successful HTTP response.
type response struct {
	body []byte
	etag string
}

// attemptOnNode sends req to one node and reads the whole response.
func (c *Client) attemptOnNode(ctx context.Context, n *nodeEndpoint, req *request) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, req.timeout)
	defer cancel()
	r, err := c.send(ctx, n, req)
	if err != nil {
		return response{}, err
	}
	defer r.Body.Close()
	data, err := io.ReadAll(io.LimitReader(r.Body, maxResponseSize))
	if err != nil {
		return response{}, fmt.Errorf("read response to %s %s: %w", req.method, req.path, err)
	}
	c.config.ConfirmOptions.reportWarnings(r.Header)
	return response{data, r.Header.Get("ETag")}, nil
}

// send sends req to one node. It returns an error unless the status is 2xx. The caller must close
// the response body.
func (c *Client) send(ctx context.Context, n *nodeEndpoint, req *request) (*http.Response, error) {
	u := *n.base
	target := strings.TrimSuffix(u.EscapedPath(), "/") + req.path
	path, err := url.PathUnescape(target)
	if err != nil {
		return nil, fmt.Errorf("build request for %s: %w", req.path, err)
	}
	u.Path = path
	u.RawPath = target
	u.RawQuery = req.query.Encode()
	httpReq, err := http.NewRequestWithContext(ctx, req.method, u.String(), bytes.NewReader(req.body))
	if err != nil {
		return nil, fmt.Errorf("build request for %s: %w", req.path, err)
	}
	httpReq.Header.Set("User-Agent", c.config.UserAgent)
	if c.config.Language != "" {
		httpReq.Header.Set("Accept-Language", c.config.Language)
	}
	if c.config.Token != "" {
		httpReq.Header.Set("Authorization", "Bearer "+c.config.Token)
	}
	maps.Copy(httpReq.Header, req.header)
	// Clearing GetBody keeps net/http from resending the body on its own. It would report only the
	// second attempt's error, which hides that the first may have been carried out.
	httpReq.GetBody = nil
	resp, err := n.http.Do(httpReq)
	if err != nil {
		if u, ok := errors.AsType[*url.Error](err); ok {
			err = u.Err // the caller already knows the URL
		}
		err = fmt.Errorf("send request to %s: %w", n.base.Host, err)
		if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" {
			return nil, unsentError{err}
		}
		return nil, err
	}
	if resp.StatusCode/100 == 2 {
		return resp, nil
	}
	defer resp.Body.Close()
	return nil, readProblem(resp)
}

// readProblem converts an error response to a [*Problem], even if its body is not a problem
// document.
func readProblem(r *http.Response) error {
	const (
		maxBodySize   = 1 << 20
		maxQuotedSize = 300 // of a body that is not a problem document
	)
	data, err := io.ReadAll(io.LimitReader(r.Body, maxBodySize))
	if err != nil {
		return fmt.Errorf("read error response (%s): %w", r.Status, err)
	}
	p := &Problem{}
	var health Health
	var vault struct {
		// The endpoints for signing keys report errors in HashiCorp Vault's format.
		Errors []string `json:"errors"`
	}
	if json.Unmarshal(data, &vault) == nil && vault.Errors != nil {
		p.Detail = strings.Join(vault.Errors, "; ")
		switch code, _, _ := strings.Cut(p.Detail, ": "); code {
		case CodeNoSigningDomain, CodeSendingTenantRequired, CodeTokenRevoked:
			p.Code = code
		}
	} else if json.Unmarshal(data, &health) == nil && len(health.NotReadyCodes) > 0 {
		p.Detail = strings.Join(health.NotReadyCodes, "; ")
	} else if err := json.Unmarshal(data, p); err != nil || p.Title+p.Detail == "" {
		p = &Problem{Detail: strings.TrimSpace(string(data[:min(len(data), maxQuotedSize)]))}
	}
	p.Status = r.StatusCode
	p.etag = r.Header.Get("ETag")
	if p.Title == "" {
		p.Title = http.StatusText(p.Status)
	}
	if seconds, err := strconv.Atoi(r.Header.Get("Retry-After")); err == nil {
		p.RetryAfter = time.Duration(seconds) * time.Second
	}
	return p
}

// MaxBodySize is the maximum size of a request body in bytes, except for bulk operations.
const MaxBodySize = 1 << 20

// listAll iterates over the items of a paginated list, fetching pages as needed. It stops after the
// first error.
func (c *Client) listAll[T any](ctx context.Context, path string, filters ...RequestOption) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		cursor := ""
		for {
			page, err := c.getPage[struct {
				Items []T    `json:"items"`
				Next  string `json:"next"`
			}](ctx, path, cursor, 500, filters...)
			if err != nil {
				var zero T
				yield(zero, err)
				return
			}
			for _, item := range page.Items {
				if !yield(item, nil) {
					return
				}
			}
			cursor = page.Next
			if cursor == "" {
				return
			}
		}
	}
}

// A List holds the items of a collection that is not paged.
type List[T any] struct {
	Items []T `json:"items"`
}

func (c *Client) getItems[T any](ctx context.Context, path string) ([]T, error) {
	list, err := c.get[List[T]](ctx, path)
	return list.Items, err
}

// withRetries calls try for one node after another, with backoff between rounds, until it succeeds,
// the error cannot be retried, or [ClientConfig.RetryTimeout] expires.
func (c *Client) withRetries[T any](ctx context.Context, req *request, try func(*nodeEndpoint) (T, error)) (T, error) {
	start, backoff := time.Now(), minRetryBackoff
	var unknownErr error // from the first attempt whose outcome is unknown
	for attempts := 1; ; attempts++ {
		index := c.preferredNodeIndex.Load()
		out, err := try(c.nodes[index])
		if err == nil {
			return out, nil
		}
		if unknownErr == nil && req.mayHaveApplied(err) {
			unknownErr = err
		}
		retry, wait := req.shouldRetry(err)
		if !retry || ctx.Err() != nil || c.config.RetryTimeout < 0 {
			return out, errorAfterRetries(unknownErr, err)
		}
		c.preferredNodeIndex.CompareAndSwap(index, (index+1)%uint32(len(c.nodes)))
		if attempts%len(c.nodes) != 0 && wait == 0 {
			continue // try the next node without waiting
		}
		wait = max(wait, backoff)
		if time.Since(start)+wait > c.config.RetryTimeout {
			return out, errorAfterRetries(unknownErr, err)
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return out, errorAfterRetries(unknownErr, err)
		}
		backoff = min(2*backoff, maxRetryBackoff)
	}
}

// mayHaveApplied reports whether the write r may have been carried out even though the attempt
// returned err.
func (r *request) mayHaveApplied(err error) bool {
	if r.method == http.MethodGet || errors.Is(err, ErrUnreachable) {
		return false
	}
	p, isProblem := errors.AsType[*Problem](err)
	// A 5xx response without a code comes from a proxy, which may have forwarded the request.
	return !isProblem || p.Code == CodeOutcomeUnknown || (p.Code == "" && p.Status >= http.StatusInternalServerError)
}

// errorAfterRetries returns the error to report after the last attempt of a write. unknownErr is
// the error of an earlier attempt that may have been applied, or nil. A later response that says
// nothing was changed covers only its own attempt. So the result says that the outcome is unknown,
// unless lastErr is the cluster's decision on the change itself.
func errorAfterRetries(unknownErr, lastErr error) error {
	if unknownErr == nil || isDefinitiveRejection(lastErr) {
		return lastErr
	}
	if !HasCode(unknownErr, CodeOutcomeUnknown) {
		unknownErr = fmt.Errorf("it is unknown whether the change was applied: %w", unknownErr)
	}
	if HasCode(lastErr, CodeOutcomeUnknown) || errors.Is(unknownErr, lastErr) {
		return unknownErr
	}
	return fmt.Errorf("%w; last attempt: %v", unknownErr, lastErr)
}

// isDefinitiveRejection reports whether err is the cluster's decision on the change itself. Such a
// decision covers all attempts, because they share an idempotency key.
func isDefinitiveRejection(err error) bool {
	p, isProblem := errors.AsType[*Problem](err)
	if !isProblem || p.Code == "" {
		return false
	}
	switch p.Code {
	case CodePropagationTimeout:
		return true
	case CodeUnauthorized, CodeSetupLinkExpired, CodeForbidden, CodeTooManyRequests:
		return false // rejected before the change was examined
	}
	return p.Status < http.StatusInternalServerError
}

// An unsentError is an error that occurred before the request was sent. It matches
// [ErrUnreachable].
type unsentError struct{ error }

func (e unsentError) Unwrap() error        { return e.error }
func (e unsentError) Is(target error) bool { return target == ErrUnreachable }

// shouldRetry reports whether r may be sent again after err, and how long the client should wait
// first.
func (r *request) shouldRetry(err error) (retry bool, wait time.Duration) {
	if errors.Is(err, ErrUnreachable) {
		return true, 0
	}
	p, isProblem := errors.AsType[*Problem](err)
	if !isProblem {
		return r.idempotent, 0 // the connection failed, so the outcome is unknown
	}
	switch p.Code {
	case CodeNoLeader, CodeNotCommitted, CodeNoKeys:
		return true, p.RetryAfter // nothing was changed
	case CodeTooManyRequests:
		return true, max(p.RetryAfter, minRetryBackoff)
	case CodeOutcomeUnknown:
		return r.idempotent, 0
	}
	return false, 0
}

// maxEditAttempts limits how often a write starts again because its object has changed. An attempt
// fails only if another write has succeeded, so there is no need to wait between them.
const maxEditAttempts = 10

// hasETag reports whether r applies only to a specific version of its object.
func (r *request) hasETag() bool {
	condition := r.header.Get("If-Match")
	return condition != "" && condition != "*"
}

// ConfirmOptions lets the caller review a change that harms mail before the cluster makes it.
type ConfirmOptions struct {
	// Mode defaults to [ConfirmAsk].
	Mode ConfirmMode
	// Confirm is called with a description of the change. If it returns an error, the change is not
	// made. If Confirm is nil, and in a dry run, such a change fails with [CodeConfirmationRequired].
	Confirm func(effect string) error
	// Warn, if not nil, is called with each warning about something that the change broke.
	Warn func(text string)
}

// HTTP headers for confirming changes.
const (
	// ConfirmHeader is a request header that holds a [ConfirmMode].
	ConfirmHeader = "Authd-Confirm"
	// WarningHeader is a response header that describes something that a change broke. It may be
	// repeated.
	WarningHeader = "Authd-Warning"
)

// A ConfirmMode says what the server does with a change that harms mail.
type ConfirmMode string

// The values of [ConfirmMode]. Operations that take no [IfUnchanged] refuse a dry run.
const (
	ConfirmAsk    ConfirmMode = "ask"     // reject it with [CodeConfirmationRequired]
	ConfirmWarn   ConfirmMode = "warn"    // make it, and send [WarningHeader]
	ConfirmDryRun ConfirmMode = "dry-run" // reject it like ConfirmAsk, even if it is harmless
)

// NeedsConfirmation reports whether the change was rejected because of [ConfirmHeader], so that
// repeating it without the header confirms it.
func (p *Problem) NeedsConfirmation() bool {
	return p.Code == CodeConfirmationRequired && p.Field == ConfirmHeader
}

func (o *ConfirmOptions) setHeader(req *request) {
	if o != nil {
		req.header.Set(ConfirmHeader, string(cmp.Or(o.Mode, ConfirmAsk)))
	}
}

func (o *ConfirmOptions) reportWarnings(header http.Header) {
	if o != nil && o.Warn != nil {
		for _, text := range header.Values(WarningHeader) {
			o.Warn(text)
		}
	}
}

// write sends a replicated write and decodes the response. If the server requires confirmation, it
// calls [ConfirmOptions.Confirm] and repeats the request without the header. A confirmation covers
// only the version of the object that it described. If that changes, the user is asked again.
func (c *Client) write[T any](
	ctx context.Context, method, path string, body any, options []RequestOption,
) (out T, err error) {
	req, err := newRequest(method, path, body, append([]RequestOption{c.replicated}, options...)...)
	if err != nil {
		return out, err
	}
	for range maxEditAttempts {
		out, err = c.doJSON[T](ctx, req)
		p, ok := errors.AsType[*Problem](err)
		o := c.config.ConfirmOptions
		canAsk := o != nil && o.Confirm != nil && o.Mode != ConfirmDryRun
		if !ok || !p.NeedsConfirmation() || !canAsk {
			return out, err
		}
		if err := o.Confirm(p.Detail); err != nil {
			return out, err
		}
		confirmed := *req
		confirmed.header = req.header.Clone()
		confirmed.header.Del(ConfirmHeader)
		if p.etag == "" || req.hasETag() {
			return c.doJSON[T](ctx, &confirmed)
		}
		confirmed.header.Set("If-Match", p.etag)
		out, err = c.doJSON[T](ctx, &confirmed)
		if p, ok := errors.AsType[*Problem](err); !ok || p.Code != CodePreconditionFailed || p.Field != "If-Match" {
			return out, err
		}
	}
	return out, &Problem{
		Status: http.StatusConflict,
		Code:   CodeConflict,
		Detail: "nothing was changed, because other clients keep changing the same object: try again",
	}
}
