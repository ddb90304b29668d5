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
	defaultPatience = 15 * time.Second
	connectTime     = 5 * time.Second
	readTime        = 25 * time.Second // longer than a node takes to show anything
	changeTime      = 45 * time.Second // longer than a node takes for a change, with all waits
	bulkTime        = 11 * time.Minute // imports and snapshots
	replyBytes      = 256 << 20
	firstPause      = 50 * time.Millisecond // between attempts; doubles up to lastPause
	lastPause       = time.Second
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
	nodes  []*endpoint
	last   atomic.Uint32 // the node that answered last
	config Config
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
		c.RetryTimeout = defaultPatience
	}
	if c.UserAgent == "" {
		c.UserAgent = "authd-client"
	}
	if len(c.Nodes) == 0 {
		return nil, errors.New("no address of a node")
	}
	var secure *tls.Config
	if len(c.CA) > 0 {
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(c.CA) {
			return nil, errors.New("there is no certificate in the CA's text: want PEM")
		}
		secure = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
	}
	out := &Client{config: c}
	for _, address := range c.Nodes {
		e, err := newEndpoint(address, secure)
		if err != nil {
			return nil, err
		}
		if c.Transport != nil {
			e.http.Transport = c.Transport
		}
		out.nodes = append(out.nodes, e)
	}
	return out, nil
}

func newEndpoint(address string, secure *tls.Config) (*endpoint, error) {
	dialer := &net.Dialer{Timeout: connectTime}
	transport := &http.Transport{
		Proxy: http.ProxyFromEnvironment, DialContext: dialer.DialContext, TLSClientConfig: secure,
		TLSHandshakeTimeout: connectTime, MaxIdleConnsPerHost: 8, IdleConnTimeout: 30 * time.Second, ForceAttemptHTTP2: true,
	}
	full := address
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		path = strings.TrimPrefix(path, "//")
		transport.Proxy = nil
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, "unix", path)
		}
		full = "http://localhost"
	} else if !strings.Contains(address, "://") {
		full = schemeFor(address) + "://" + address
	}
	base, err := url.Parse(full)
	if err != nil || base.Host == "" || base.Scheme != "http" && base.Scheme != "https" {
		return nil, fmt.Errorf("%q is not the address of a node: want one such as https://192.0.2.11:8301", address)
	}
	return &endpoint{base, &http.Client{Transport: transport}}, nil
}

// schemeFor is the scheme of an address that has none. Over plain HTTP anybody on the way
// could read the token, so that is for loopback alone.
func schemeFor(address string) string {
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
type Option func(*call)

// Because gives the reason for a change. The audit keeps it.
func WithReason(reason string) Option {
	return func(c *call) {
		if reason != "" {
			c.query.Set("reason", reason)
		}
	}
}

// InLanguage has a text for customers in a language, such as de.
func WithLanguage(tag string) Option {
	return func(c *call) {
		if tag != "" {
			c.query.Set("language", tag)
		}
	}
}

// WhenServed returns only when all nodes answer DNS with the change.
func WaitForPropagation() Option { return func(c *call) { c.query.Set("wait", "served") } }

// IfUnchanged carries the change out only if nobody changed the object since it was read:
// etag is its ETag. Otherwise the error is a *Problem with the code CodeStale.
func IfUnchanged(etag string) Option { return func(c *call) { c.header.Set("If-Match", etag) } }

// IfAbsent carries the change out only if the object is not there yet.
func IfAbsent() Option { return func(c *call) { c.header.Set("If-None-Match", "*") } }

const idempotencyKey = "Idempotency-Key"

// call is one call before it is made.
type call struct {
	method, path string
	query        url.Values
	header       http.Header
	body         []byte
	stream       io.Reader // instead of body; such a call is made once
	limit        time.Duration
	safe         bool // a repetition changes nothing more
}

func newCall(method, path string) *call {
	c := &call{method: method, path: path, query: url.Values{}, header: http.Header{}, limit: changeTime}
	if method == http.MethodGet {
		c.safe, c.limit = true, readTime
	}
	return c
}

// change is a call that changes something and goes through the log: it can be repeated,
// and its reply can wait until it is served.
func (c *Client) change(method, path string, body any, options []Option) (*call, error) {
	one := newCall(method, path)
	one.safe = true
	one.header.Set(idempotencyKey, rand.Text())
	c.config.ConfirmOptions.ask(one)
	if c.config.WaitForPropagation {
		one.query.Set("wait", "served")
	}
	return one, one.fill(body, options)
}

// fill adds a JSON body, unless it is nil, and the options.
func (c *call) fill(body any, options []Option) error {
	if body != nil {
		text, err := json.Marshal(body)
		if err != nil {
			return fmt.Errorf("encoding the request: %w", err)
		}
		c.body = text
		c.header.Set("Content-Type", "application/json")
	}
	for _, o := range options {
		o(c)
	}
	return nil
}

// v1 joins segments to a path under /v1, each escaped.
func v1(segments ...string) string {
	var b strings.Builder
	b.WriteString("/v1")
	for _, s := range segments {
		b.WriteByte('/')
		b.WriteString(url.PathEscape(s))
	}
	return b.String()
}

// get reads an object.
func get[T any](ctx context.Context, c *Client, path string) (T, error) {
	return finish[T](ctx, c, newCall(http.MethodGet, path), nil)
}

// write makes a change and returns what the reply shows.
func write[T any](ctx context.Context, c *Client, method, path string, body any, options []Option) (T, error) {
	one, err := c.change(method, path, body, options)
	return finishCarefully[T](ctx, c, one, err)
}

// control is a call to the cluster itself. It does not go through the log one by one, has
// no Idempotency-Key, and is not repeated once a node took it.
func control[T any](ctx context.Context, c *Client, method, path string, body any, options ...Option) (T, error) {
	one := newCall(method, path)
	return finish[T](ctx, c, one, one.fill(body, options))
}

// finish makes a call and decodes the reply.
func finish[T any](ctx context.Context, c *Client, one *call, err error) (out T, _ error) {
	if err != nil {
		return out, err
	}
	r, err := repeat(ctx, c, one, func(n *endpoint) (reply, error) { return c.once(ctx, n, one) })
	if err != nil {
		return out, err
	}
	if len(r.body) > 0 {
		if err := json.Unmarshal(r.body, &out); err != nil {
			return out, fmt.Errorf("reading the reply to %s %s: %w", one.method, one.path, err)
		}
	}
	if t, ok := any(&out).(interface{ tag(string) }); ok {
		t.tag(r.etag)
	}
	return out, nil
}

// Tagged is part of the objects that can be replaced as a whole.
type ETagged struct {
	// ETag stands for what the object was like when it was read; see IfUnchanged.
	ETag string `json:"-"`
}

func (t *ETagged) tag(etag string) { t.ETag = etag }

// reply is a reply of status 2xx.
type reply struct {
	body []byte
	etag string
}

// once makes a call at one node and reads the reply.
func (c *Client) once(ctx context.Context, n *endpoint, one *call) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, one.limit)
	defer cancel()
	r, err := c.send(ctx, n, one)
	if err != nil {
		return reply{}, err
	}
	defer r.Body.Close()
	text, err := io.ReadAll(io.LimitReader(r.Body, replyBytes))
	if err != nil {
		return reply{}, fmt.Errorf("reading the reply to %s %s: %w", one.method, one.path, err)
	}
	c.config.ConfirmOptions.readWarnings(r.Header)
	return reply{text, r.Header.Get("ETag")}, nil
}

// send makes a call at one node. The reply has a status of 2xx; the caller closes its body.
func (c *Client) send(ctx context.Context, n *endpoint, one *call) (*http.Response, error) {
	u := *n.base
	target := strings.TrimSuffix(u.EscapedPath(), "/") + one.path
	plain, err := url.PathUnescape(target)
	if err != nil {
		return nil, fmt.Errorf("asking for %s: %w", one.path, err)
	}
	u.Path, u.RawPath, u.RawQuery = plain, target, one.query.Encode()
	body := one.stream
	if body == nil && one.body != nil {
		body = bytes.NewReader(one.body)
	}
	r, err := http.NewRequestWithContext(ctx, one.method, u.String(), body)
	if err != nil {
		return nil, fmt.Errorf("asking for %s: %w", one.path, err)
	}
	maps.Copy(r.Header, one.header)
	r.Header.Set("User-Agent", c.config.UserAgent)
	if c.config.Language != "" {
		r.Header.Set("Accept-Language", c.config.Language)
	}
	if c.config.SignerName != "" {
		r.Header.Set(SignerHeader, c.config.SignerName)
	}
	if c.config.Token != "" {
		r.Header.Set("Authorization", "Bearer "+c.config.Token)
	}
	// Without GetBody net/http does not send a change again by itself. Its error would be that
	// of the second attempt, and hide that the first may have been carried out.
	r.GetBody = nil
	answer, err := n.http.Do(r)
	if err != nil {
		if u, ok := errors.AsType[*url.Error](err); ok {
			err = u.Err // the URL says nothing that the caller did not say
		}
		err = fmt.Errorf("asking %s: %w", n.base.Host, err)
		if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" {
			return nil, unsent{err}
		}
		return nil, err
	}
	if answer.StatusCode/100 == 2 {
		return answer, nil
	}
	defer answer.Body.Close()
	return nil, readProblem(answer)
}

// readProblem makes a Problem of a reply that is no success, whatever its body is.
func readProblem(r *http.Response) error {
	const (
		most  = 1 << 20
		quote = 300 // bytes of a body that is no problem document
	)
	text, err := io.ReadAll(io.LimitReader(r.Body, most))
	if err != nil {
		return fmt.Errorf("reading a refusal (%s): %w", r.Status, err)
	}
	p := &Problem{}
	var vault struct { // signing keys are refused in the form of HashiCorp Vault
		Errors []string `json:"errors"`
	}
	if json.Unmarshal(text, &vault) == nil && vault.Errors != nil {
		p.Detail = strings.Join(vault.Errors, "; ")
		if code, _, _ := strings.Cut(p.Detail, ": "); code == CodeNoSigner || code == CodeNoSender {
			p.Code = code
		}
	} else if problems := unready(text); problems != "" {
		p = &Problem{Detail: problems}
	} else if err := json.Unmarshal(text, p); err != nil || p.Title+p.Detail == "" {
		p = &Problem{Detail: strings.TrimSpace(string(text[:min(len(text), quote)]))}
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
func unready(text []byte) string {
	var h Health
	if json.Unmarshal(text, &h) != nil {
		return ""
	}
	return strings.Join(h.Problems, "; ")
}
