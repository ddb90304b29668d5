package api

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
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

// Config says how a Client reaches the cluster.
type Config struct {
	// Nodes are the addresses of one or more nodes, such as https://192.0.2.11:8301. An
	// address without a scheme is asked over TLS, except on loopback. unix:/var/lib/authd-dns/api.sock
	// is the socket of the node on this machine, which needs no token.
	Nodes []string
	// Token is an access token.
	Token string
	// CA are the certificates, in PEM, that vouch for the nodes. Empty: those of the system.
	CA []byte
	// Transport carries the calls, where the API is in the caller's own process (apiserver.Handler.InProcess).
	// nil: the network.
	Transport http.RoundTripper
	// Patience is how long a call goes on while no node can carry it out; 0 means 15 s, and
	// a negative time that each call is made once.
	RetryTimeout time.Duration
	// WaitServed makes each change return only when all nodes answer DNS with it.
	WaitForPropagation bool
	// Signer is the name of a mail server that says which keys it uses (ReportInUse). Empty: it does not say.
	SignerName string
	// UserAgent names the program in the logs of proxies. Empty: authd-client.
	UserAgent string
	// Language is that of the advice for customers, such as de. Empty: English.
	Language string
	// Careful has somebody hear what a change does to many customers; nil: nobody.
	ConfirmOptions *ConfirmOptions
}

// Bounds of a call.
const (
	defaultRetryTimeout = 15 * time.Second
	connectTimeout      = 5 * time.Second
	readTimeout         = 25 * time.Second // longer than a node takes to show anything
	writeTimeout        = 45 * time.Second // longer than a node takes for a change, with all waits
	bulkTimeout         = 11 * time.Minute // imports and snapshots
	maxResponseSize     = 256 << 20
	minRetryBackoff     = 50 * time.Millisecond // between attempts; doubles up to lastPause
	maxRetryBackoff     = time.Second
)

// Client calls the API. It is safe for concurrent use.
//
// If a node cannot be reached, or cannot carry out a call, the Client asks the next one. It
// repeats a call only where that cannot change anything twice: a change carries an
// Idempotency-Key, by which the cluster recognises it.
//
// A refusal is a *Problem. For any other error it is not known whether the change happened,
// unless errors.Is(err, ErrUnreachable).
type Client struct {
	nodes     []*endpoint
	nodeIndex atomic.Uint32 // the node that answered last
	config    Config
}

// ErrUnreachable says that no node could be reached, so nothing was changed.
var ErrUnreachable = errors.New("no node can be reached")

// endpoint is the API of one node.
type endpoint struct {
	base *url.URL
	http *http.Client
}

// NewClient makes a client. It does not call anybody yet.
func NewClient(c Config) (*Client, error) {
	if c.RetryTimeout == 0 {
		c.RetryTimeout = defaultRetryTimeout
	}
	if c.UserAgent == "" {
		c.UserAgent = "authd-client"
	}
	if len(c.Nodes) == 0 {
		return nil, errors.New("no address of a node")
	}
	var tlsConfig *tls.Config
	if len(c.CA) > 0 {
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(c.CA) {
			return nil, errors.New("there is no certificate in the CA's text: want PEM")
		}
		tlsConfig = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
	}
	client := &Client{config: c}
	for _, address := range c.Nodes {
		e, err := newEndpoint(address, tlsConfig)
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

func newEndpoint(address string, tlsConfig *tls.Config) (*endpoint, error) {
	dialer := &net.Dialer{Timeout: connectTimeout}
	transport := &http.Transport{
		Proxy: http.ProxyFromEnvironment, DialContext: dialer.DialContext, TLSClientConfig: tlsConfig,
		TLSHandshakeTimeout: connectTimeout, MaxIdleConnsPerHost: 8, IdleConnTimeout: 30 * time.Second, ForceAttemptHTTP2: true,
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
	if err != nil || base.Host == "" || base.Scheme != "http" && base.Scheme != "https" {
		return nil, fmt.Errorf("%q is not the address of a node: want one such as https://192.0.2.11:8301", address)
	}
	return &endpoint{base, &http.Client{Transport: transport}}, nil
}

// schemeFor is the scheme of an address that has none. Over plain HTTP anybody on the way
// could read the token, so that is for loopback alone.
func defaultScheme(address string) string {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host = address
	}
	if ip, err := netip.ParseAddr(strings.Trim(host, "[]")); host == "localhost" || err == nil && ip.IsLoopback() {
		return "http"
	}
	return "https"
}

// Close ends idle connections.
func (c *Client) Close() {
	for _, n := range c.nodes {
		n.http.CloseIdleConnections()
	}
}

// Option adds something to one call.
type Option func(*request)

// Because gives the reason for a change. The audit keeps it.
func WithReason(reason string) Option {
	return func(r *request) {
		if reason != "" {
			r.query.Set("reason", reason)
		}
	}
}

// InLanguage has a text for customers in a language, such as de.
func WithLanguage(tag string) Option {
	return func(r *request) {
		if tag != "" {
			r.query.Set("language", tag)
		}
	}
}

// WhenServed returns only when all nodes answer DNS with the change.
func WaitForPropagation() Option { return func(r *request) { r.query.Set("wait", "served") } }

// IfUnchanged carries the change out only if nobody changed the object since it was read:
// etag is its ETag. Otherwise the error is a *Problem with the code CodeStale.
func IfUnchanged(etag string) Option { return func(r *request) { r.header.Set("If-Match", etag) } }

// IfAbsent carries the change out only if the object is not there yet.
func IfAbsent() Option { return func(r *request) { r.header.Set("If-None-Match", "*") } }

const idempotencyKeyHeader = "Idempotency-Key"

// call is one call before it is made.
type request struct {
	method, path string
	query        url.Values
	header       http.Header
	body         []byte
	stream       io.Reader // instead of body; such a call is made once
	timeout      time.Duration
	idempotent   bool // a repetition changes nothing more
}

func newRequest(method, path string) *request {
	r := &request{method: method, path: path, query: url.Values{}, header: http.Header{}, timeout: writeTimeout}
	if method == http.MethodGet {
		r.idempotent, r.timeout = true, readTimeout
	}
	return r
}

// change is a call that changes something and goes through the log: it can be repeated,
// and its reply can wait until it is served.
func (c *Client) newWriteRequest(method, path string, body any, options []Option) (*request, error) {
	req := newRequest(method, path)
	req.idempotent = true
	req.header.Set(idempotencyKeyHeader, rand.Text())
	c.config.ConfirmOptions.setThresholdHeader(req)
	if c.config.WaitForPropagation {
		req.query.Set("wait", "served")
	}
	return req, req.setBodyAndOptions(body, options)
}

// fill adds a JSON body, unless it is nil, and the options.
func (r *request) setBodyAndOptions(body any, options []Option) error {
	if body != nil {
		data, err := json.Marshal(body)
		if err != nil {
			return fmt.Errorf("encoding the request: %w", err)
		}
		r.body = data
		r.header.Set("Content-Type", "application/json")
	}
	for _, o := range options {
		o(r)
	}
	return nil
}

// v1 joins segments to a path under /v1, each escaped.
func v1Path(segments ...string) string {
	var b strings.Builder
	b.WriteString("/v1")
	for _, s := range segments {
		b.WriteByte('/')
		b.WriteString(url.PathEscape(s))
	}
	return b.String()
}

// get reads an object.
func doGet[T any](ctx context.Context, c *Client, path string) (T, error) {
	return doJSON[T](ctx, c, newRequest(http.MethodGet, path), nil)
}

// write makes a change and returns what the reply shows.
func doWrite[T any](ctx context.Context, c *Client, method, path string, body any, options []Option) (T, error) {
	req, err := c.newWriteRequest(method, path, body, options)
	return doJSONWithConfirm[T](ctx, c, req, err)
}

// control is a call to the cluster itself. It does not go through the log one by one, has
// no Idempotency-Key, and is not repeated once a node took it.
func doControl[T any](ctx context.Context, c *Client, method, path string, body any, options ...Option) (T, error) {
	req := newRequest(method, path)
	return doJSON[T](ctx, c, req, req.setBodyAndOptions(body, options))
}

// finish makes a call and decodes the reply.
func doJSON[T any](ctx context.Context, c *Client, req *request, err error) (out T, _ error) {
	if err != nil {
		return out, err
	}
	r, err := withRetries(ctx, c, req, func(n *endpoint) (response, error) { return c.attempt(ctx, n, req) })
	if err != nil {
		return out, err
	}
	if len(r.body) > 0 {
		if err := json.Unmarshal(r.body, &out); err != nil {
			return out, fmt.Errorf("reading the reply to %s %s: %w", req.method, req.path, err)
		}
	}
	if t, ok := any(&out).(interface{ setETag(string) }); ok {
		t.setETag(r.etag)
	}
	return out, nil
}

// Tagged is part of the objects that can be replaced as a whole.
type ETagged struct {
	// ETag stands for what the object was like when it was read; see IfUnchanged.
	ETag string `json:"-"`
}

func (e *ETagged) setETag(etag string) { e.ETag = etag }

// reply is a reply of status 2xx.
type response struct {
	body []byte
	etag string
}

// once makes a call at one node and reads the reply.
func (c *Client) attempt(ctx context.Context, n *endpoint, req *request) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, req.timeout)
	defer cancel()
	r, err := c.send(ctx, n, req)
	if err != nil {
		return response{}, err
	}
	defer r.Body.Close()
	data, err := io.ReadAll(io.LimitReader(r.Body, maxResponseSize))
	if err != nil {
		return response{}, fmt.Errorf("reading the reply to %s %s: %w", req.method, req.path, err)
	}
	c.config.ConfirmOptions.reportWarnings(r.Header)
	return response{data, r.Header.Get("ETag")}, nil
}

// send makes a call at one node. The reply has a status of 2xx; the caller closes its body.
func (c *Client) send(ctx context.Context, n *endpoint, req *request) (*http.Response, error) {
	u := *n.base
	target := strings.TrimSuffix(u.EscapedPath(), "/") + req.path
	path, err := url.PathUnescape(target)
	if err != nil {
		return nil, fmt.Errorf("asking for %s: %w", req.path, err)
	}
	u.Path, u.RawPath, u.RawQuery = path, target, req.query.Encode()
	body := req.stream
	if body == nil && req.body != nil {
		body = bytes.NewReader(req.body)
	}
	httpReq, err := http.NewRequestWithContext(ctx, req.method, u.String(), body)
	if err != nil {
		return nil, fmt.Errorf("asking for %s: %w", req.path, err)
	}
	maps.Copy(httpReq.Header, req.header)
	httpReq.Header.Set("User-Agent", c.config.UserAgent)
	if c.config.Language != "" {
		httpReq.Header.Set("Accept-Language", c.config.Language)
	}
	if c.config.SignerName != "" {
		httpReq.Header.Set(SignerHeader, c.config.SignerName)
	}
	if c.config.Token != "" {
		httpReq.Header.Set("Authorization", "Bearer "+c.config.Token)
	}
	// Without GetBody net/http does not send a change again by itself. Its error would be that
	// of the second attempt, and hide that the first may have been carried out.
	httpReq.GetBody = nil
	resp, err := n.http.Do(httpReq)
	if err != nil {
		if u, ok := errors.AsType[*url.Error](err); ok {
			err = u.Err // the URL says nothing that the caller did not say
		}
		err = fmt.Errorf("asking %s: %w", n.base.Host, err)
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

// readProblem makes a Problem of a reply that is no success, whatever its body is.
func readProblem(r *http.Response) error {
	const (
		maxBodySize   = 1 << 20
		maxQuotedSize = 300 // bytes of a body that is no problem document
	)
	data, err := io.ReadAll(io.LimitReader(r.Body, maxBodySize))
	if err != nil {
		return fmt.Errorf("reading a refusal (%s): %w", r.Status, err)
	}
	p := &Problem{}
	var vault struct { // signing keys are refused in the form of HashiCorp Vault
		Errors []string `json:"errors"`
	}
	if json.Unmarshal(data, &vault) == nil && vault.Errors != nil {
		p.Detail = strings.Join(vault.Errors, "; ")
		if code, _, _ := strings.Cut(p.Detail, ": "); code == CodeNoSigner || code == CodeNoSender {
			p.Code = code
		}
	} else if problems := healthProblems(data); problems != "" {
		p = &Problem{Detail: problems}
	} else if err := json.Unmarshal(data, p); err != nil || p.Title+p.Detail == "" {
		p = &Problem{Detail: strings.TrimSpace(string(data[:min(len(data), maxQuotedSize)]))}
	}
	p.Status = r.StatusCode
	if p.Title == "" {
		p.Title = http.StatusText(p.Status)
	}
	if seconds, err := strconv.Atoi(r.Header.Get("Retry-After")); err == nil {
		p.RetryAfter = time.Duration(seconds) * time.Second
	}
	return p
}

// unready is what a node that is not ready says is wrong; empty for any other text.
func healthProblems(data []byte) string {
	var h Health
	if json.Unmarshal(data, &h) != nil {
		return ""
	}
	return strings.Join(h.Problems, "; ")
}
