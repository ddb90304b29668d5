// Package webhook posts signed messages to receivers, as specified by Standard Webhooks 1.0.0.
//
// Customers choose the addresses of receivers, and nodes stand in the platform's own network. So it connects to
// public addresses alone, over HTTPS, and looks at the address when it connects: not before, because a name may
// lead elsewhere a moment later. It follows no redirect, uses no proxy, and reads little of a reply.
//
// It knows nothing of events, and tries each message once. Read internal/leader next (webhooks.go): it says what is
// sent, and when again. internal/apiserver writes the messages.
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
	"time"

	"authd/internal/dnsprobe"
)

const (
	// patience is how long a receiver may take, the connection included.
	requestTimeout = 15 * time.Second
	// maxReply is how much of a reply is read, and maxHead how long its header may be.
	maxResponseBodySize   = 1 << 10
	maxResponseHeaderSize = 16 << 10
	// secretPrefix begins the text of a secret.
	secretPrefix = "whsec_"
)

// Sender posts messages. Safe for concurrent use.
type Sender struct {
	allowlist dnsprobe.Allowlist
	now       func() time.Time
	client    *http.Client
}

// New makes a sender. Receivers may be on the Internet and in the allowed networks. In those, any port and plain HTTP are
// allowed too. now is the clock of signatures.
func New(allowlist []netip.Prefix, now func() time.Time) *Sender {
	s := &Sender{allowlist: allowlist, now: now}
	dialer := &net.Dialer{Timeout: requestTimeout, Control: s.allowlist.DialControl(errNotPublic)}
	s.client = &http.Client{
		Transport: &http.Transport{
			DialContext: dialer.DialContext, ForceAttemptHTTP2: true, // and no Proxy
			MaxResponseHeaderBytes: maxResponseHeaderSize, MaxIdleConns: 100, MaxIdleConnsPerHost: 8, IdleConnTimeout: 30 * time.Second,
			DisableCompression: true,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return s
}

// Message is what a receiver gets.
type Message struct {
	URL     string
	ID      string     // without a full stop; the same for each attempt
	Secrets [][32]byte // each makes a signature
	Body    []byte     // JSON
}

// Reply is what came of a message.
type Result struct {
	Status     int    // 0: there was none
	Failure    string // why there was none
	Body       string // its first kilobyte
	Duration   time.Duration
	RetryAfter time.Duration // what the receiver asks for; 0: nothing
	Throttled  bool          // it was not sent, because others had their turn
}

// SecretText is a secret as receivers get it.
func FormatSecret(secret [32]byte) string {
	return secretPrefix + base64.StdEncoding.EncodeToString(secret[:])
}

// Post sends a message once.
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
		return r, err // the node's configuration may be another than when the webhook was added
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
	// The status counts, also if the rest does not come.
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxResponseBodySize))
	r.Status, r.Body, r.RetryAfter = resp.StatusCode, strings.ToValidUTF8(string(body), "?"), s.parseRetryAfter(resp.Header.Get("Retry-After"))
	return r, nil
}

// sign gives the signatures of a message, one for each secret.
func sign(m Message, timestamp string) string {
	var signatures []string
	for _, secret := range m.Secrets {
		mac := hmac.New(sha256.New, secret[:])
		mac.Write([]byte(m.ID + "." + timestamp + "."))
		mac.Write(m.Body)
		signatures = append(signatures, "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	return strings.Join(signatures, " ")
}

// retryAfter reads the header of that name: seconds, or a time (RFC 9110 section 10.2.3).
func (s *Sender) parseRetryAfter(text string) time.Duration {
	if seconds, err := strconv.ParseUint(text, 10, 31); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if t, err := http.ParseTime(text); err == nil {
		return max(0, t.Sub(s.now()))
	}
	return 0
}

// errNotPublic does not say whether the name exists, nor where it leads: whoever adds a webhook must not learn of
// a network that only nodes see.
var errNotPublic = errors.New("the receiver's name has no public address: it must be reachable from the Internet over port 443, or its network allowed with [webhooks] allow")

// CheckURL says whether a URL can be a receiver's, as far as the URL shows.
func (s *Sender) CheckURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.Opaque != "" {
		return errors.New("this is not a URL such as https://hooks.example/authd")
	}
	hasAllowlist := len(s.allowlist) > 0
	address, addrErr := netip.ParseAddr(u.Hostname())
	switch port := u.Port(); {
	case u.Scheme != "https" && !(u.Scheme == "http" && hasAllowlist):
		return fmt.Errorf("the URL begins with %q: use https, so that nobody can read the events on their way", u.Scheme+":")
	case u.User != nil:
		return errors.New("the URL has a user or password: receivers know authd by its signature instead")
	case u.Fragment != "":
		return errors.New("the URL has a part after #, which is never sent: leave it out")
	case port != "" && port != "443" && !hasAllowlist:
		return fmt.Errorf("the URL has port %s: receivers must use port 443", port)
	case addrErr == nil && !s.allowlist.Permits(address):
		return errNotPublic
	}
	return nil
}

// problemOf says why there was no reply.
func describeFailure(err error) string {
	if outer, ok := errors.AsType[*url.Error](err); ok {
		err = outer.Err // without the URL
	}
	if _, ok := errors.AsType[*net.DNSError](err); ok || errors.Is(err, errNotPublic) {
		return errNotPublic.Error()
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("no reply within %s", requestTimeout)
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Err.Error() // without the addresses, one of which is the node's own
	}
	return err.Error()
}
