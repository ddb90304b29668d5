package webhook

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"time"

	"authd/api"
	"authd/internal/dnscheck/dnsprobe"
)

const (
	// requestTimeout limits one delivery attempt, including the connection setup.
	requestTimeout = 15 * time.Second
	// These limit how many bytes of a response are read.
	maxResponseBodySize   = 1 << 10
	maxResponseHeaderSize = 16 << 10
	// secretPrefix precedes the base64 text of a secret.
	secretPrefix = "whsec_"
)

// A Sender posts webhook messages. It is safe for concurrent use.
type Sender struct {
	allowlist dnsprobe.Allowlist
	now       func() time.Time
	client    *http.Client
}

// New returns a Sender for receivers on the Internet and in the allowlisted networks, where any
// port and plain HTTP are also permitted. The now function supplies the timestamps of signatures.
func New(allowlist []netip.Prefix, now func() time.Time) *Sender {
	s := &Sender{allowlist: allowlist, now: now}
	control := s.allowlist.DialControl(errNotPublic)
	transport := newTransport(control)
	// Plain HTTP has its own transport, which connects only to allowlisted addresses.
	transport.RegisterProtocol("http", newTransport(func(network, address string, c syscall.RawConn) error {
		if err := control(network, address, c); err != nil {
			return err
		}
		if to, err := netip.ParseAddrPort(address); err != nil || !s.allowlist.Contains(to.Addr()) {
			return errPlainHTTP
		}
		return nil
	}))
	s.client = &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return s
}

// newTransport returns a transport that connects only if control, a [net.Dialer.Control] function,
// accepts the address. It deliberately uses no proxy.
func newTransport(control func(network, address string, c syscall.RawConn) error) *http.Transport {
	dialer := &net.Dialer{Timeout: requestTimeout, Control: control}
	return &http.Transport{
		DialContext:            dialer.DialContext,
		ForceAttemptHTTP2:      true,
		MaxResponseHeaderBytes: maxResponseHeaderSize,
		MaxIdleConns:           100,
		MaxIdleConnsPerHost:    8,
		IdleConnTimeout:        30 * time.Second,
		DisableCompression:     true,
	}
}

// A Message is one webhook request.
type Message struct {
	URL    string
	ID     string // the same for every attempt; must not contain "."
	Secret [32]byte
	Body   []byte // JSON
}

// A Result is the outcome of one delivery attempt.
type Result struct {
	Status  int    // HTTP status, or 0 if there was no response
	Failure string // why there was no response
	Body    string // the first kilobyte of the response body
	// Duration is how long the attempt took.
	Duration   time.Duration
	RetryAfter time.Duration // the delay that the receiver requested, or 0
}

// OK reports whether the receiver accepted the message.
func (r Result) OK() bool { return r.Status >= 200 && r.Status < 300 }

// Attempt returns r as the API presents it.
func (r Result) Attempt(messageID, messageType string, finishedAt time.Time) api.WebhookAttempt {
	return api.WebhookAttempt{
		FinishedAt:      finishedAt.UTC().Truncate(time.Second),
		MessageID:       messageID,
		MessageType:     messageType,
		Accepted:        r.OK(),
		HTTPStatus:      r.Status,
		Error:           r.Failure,
		ResponseBody:    r.Body,
		DurationSeconds: r.Duration.Round(time.Millisecond).Seconds(),
	}
}

// FormatSecret returns a secret in the "whsec_" text format that receivers configure.
func FormatSecret(secret [32]byte) string {
	return secretPrefix + base64.StdEncoding.EncodeToString(secret[:])
}

// Post makes one attempt to deliver m.
func (s *Sender) Post(ctx context.Context, m Message) Result {
	start := time.Now()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, err := s.post(ctx, m)
	if err != nil {
		r.Failure = describeFailure(err)
	}
	r.Duration = time.Since(start)
	return r
}

func (s *Sender) post(ctx context.Context, m Message) (r Result, err error) {
	if err := s.CheckURL(m.URL); err != nil {
		return r, err // the allowlist may have changed since the webhook was added
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, m.URL, bytes.NewReader(m.Body))
	if err != nil {
		return r, err
	}
	timestamp := strconv.FormatInt(s.now().Unix(), 10)
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "authd")
	req.Header.Set("Webhook-Id", m.ID)
	req.Header.Set("Webhook-Timestamp", timestamp)
	req.Header.Set("Webhook-Signature", sign(m, timestamp))
	resp, err := s.client.Do(req)
	if err != nil {
		return r, err
	}
	defer resp.Body.Close()
	// The status counts even if reading the body fails.
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxResponseBodySize))
	r.Status = resp.StatusCode
	r.Body = strings.ToValidUTF8(string(body), "?")
	r.RetryAfter = s.parseRetryAfter(resp.Header.Get("Retry-After"))
	return r, nil
}

// sign returns the value of the Webhook-Signature header.
func sign(m Message, timestamp string) string {
	mac := hmac.New(sha256.New, m.Secret[:])
	mac.Write([]byte(m.ID + "." + timestamp + "."))
	mac.Write(m.Body)
	return "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// parseRetryAfter parses a Retry-After header, which holds seconds or a date (RFC 9110, section
// 10.2.3). It returns 0 if the value is invalid.
func (s *Sender) parseRetryAfter(text string) time.Duration {
	if seconds, err := strconv.ParseUint(text, 10, 31); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if t, err := http.ParseTime(text); err == nil {
		return max(0, t.Sub(s.now()))
	}
	return 0
}

// errNotPublic reveals neither whether the name exists nor what it resolves to, so that a webhook
// cannot be used to probe networks that only the nodes can reach.
var errNotPublic = errors.New("the webhook's host has no public address; " +
	"it must be reachable from the Internet on port 443, or be in webhooks.allowed_private_networks")

var errPlainHTTP = errors.New("plain HTTP is allowed only for hosts in webhooks.allowed_private_networks; use https")

// CheckURL returns an error if text is not an acceptable receiver URL. It does not resolve the host
// name.
func (s *Sender) CheckURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.Opaque != "" {
		return errors.New("invalid URL: must have the form https://hooks.example/authd")
	}
	hasAllowlist := len(s.allowlist) > 0
	address, addrErr := netip.ParseAddr(u.Hostname())
	switch port := u.Port(); {
	case u.Scheme != "https" && !(u.Scheme == "http" && hasAllowlist):
		return fmt.Errorf("unsupported URL scheme %q: use https, so that events are encrypted in transit", u.Scheme+":")
	case u.User != nil:
		return errors.New("the URL must not contain a user name or password; " +
			"receivers authenticate events by their signature")
	case u.Fragment != "":
		return errors.New("the URL must not contain a fragment (#), which is never sent to the receiver")
	case port != "" && port != "443" && !hasAllowlist:
		return fmt.Errorf("the URL has port %s, but webhooks must use port 443", port)
	case addrErr == nil && !s.allowlist.Permits(address):
		return errNotPublic
	case addrErr == nil && u.Scheme == "http" && !s.allowlist.Contains(address):
		return errPlainHTTP
	}
	return nil
}

// describeFailure explains for the webhook's owner why an attempt got no response, without
// disclosing internal addresses.
func describeFailure(err error) string {
	if outer, ok := errors.AsType[*url.Error](err); ok {
		err = outer.Err // omit the URL
	}
	if _, ok := errors.AsType[*net.DNSError](err); ok || errors.Is(err, errNotPublic) {
		return errNotPublic.Error()
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("no response within %s", requestTimeout)
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Err.Error() // omit the addresses, which include the node's own
	}
	return err.Error()
}
