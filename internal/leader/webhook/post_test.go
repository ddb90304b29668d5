package webhook

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// Each of these addresses could reach the platform's own network, whether a name resolves to it or
// a URL contains it.
func TestNonPublicAddressesAreRejected(t *testing.T) {
	s := New(nil, time.Now)
	control := s.allowlist.DialControl(errNotPublic)
	for _, address := range []string{
		"0.0.0.0", "10.1.2.3", "100.64.0.1", "127.0.0.1", "127.8.9.1",
		"169.254.169.254", "172.16.0.1", "192.0.0.8", "192.0.2.1",
		"192.168.1.1", "198.18.0.1", "198.51.100.7", "203.0.113.7", "224.0.0.1", "255.255.255.255",
		"::", "::1", "::ffff:10.0.0.1", "::ffff:127.0.0.1", "::10.0.0.1",
		"64:ff9b::10.0.0.1", "64:ff9b::7f00:1", "64:ff9b:1::a00:1",
		"2001::1", "2001:db8::1", "2002:7f00:1::", "2002:a00:1::1", "3fff::1",
		"fc00::1", "fd12:3456::1", "fe80::1", "fec0::1", "ff02::1",
	} {
		to := netip.AddrPortFrom(netip.MustParseAddr(address), 443).String()
		if control("tcp", to, nil) == nil {
			t.Errorf("dial control permits %s, want an error", to)
		}
		host := address
		if strings.Contains(address, ":") {
			host = "[" + address + "]"
		}
		if s.CheckURL("https://"+host+"/") == nil {
			t.Errorf("CheckURL(https://%s/) = nil, want an error", host)
		}
	}
	for to, want := range map[string]bool{
		"8.8.8.8:443":        true,
		"[2606:4700::1]:443": true,
		"8.8.8.8:80":         false,
		"8.8.8.8:22":         false,
		"no address":         false,
	} {
		if got := control("tcp", to, nil) == nil; got != want {
			t.Errorf("dial control permits %s = %t, want %t", to, got, want)
		}
	}
}

func TestCheckURL(t *testing.T) {
	publicOnly := New(nil, time.Now)
	withLoopback := New(loopback, time.Now)
	for text, want := range map[string]string{
		"https://hooks.example/authd?key=1": "",
		"https://hooks.example:443/":        "",
		"http://hooks.example/":             "use https",
		"ftp://hooks.example/":              "use https",
		"https://hooks.example:8443/":       "port 8443",
		"https://user:pw@hooks.example/":    "password",
		"https://hooks.example/#part":       "fragment",
		"https:///path":                     "invalid URL",
		"hooks.example":                     "invalid URL",
		"https://[::1/":                     "invalid URL",
		"":                                  "invalid URL",
	} {
		err := publicOnly.CheckURL(text)
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("CheckURL(%s) = %v, want %q", text, err, want)
		}
	}
	for text, want := range map[string]bool{
		"http://127.0.0.1:8080/":   true,
		"https://hooks.test:8443/": true,
		"http://10.0.0.1/":         false,
		"ftp://127.0.0.1/":         false,
	} {
		if got := withLoopback.CheckURL(text) == nil; got != want {
			t.Errorf("with loopback allowed, CheckURL(%s) succeeds = %t, want %t", text, got, want)
		}
	}
}

var loopback = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

// startReceiver starts a webhook receiver on loopback and returns its URL.
func startReceiver(t *testing.T, handler http.HandlerFunc) string {
	t.Helper()
	s := httptest.NewServer(handler)
	t.Cleanup(s.Close)
	return s.URL + "/hook"
}

func TestRedirectsAreNotFollowed(t *testing.T) {
	followed := false
	target := startReceiver(t, func(http.ResponseWriter, *http.Request) { followed = true })
	for _, status := range []int{301, 302, 303, 307, 308} {
		to := startReceiver(t, func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, target, status) })
		if r := New(loopback, time.Now).Post(t.Context(), Message{URL: to}); r.Status != status {
			t.Errorf("Post() = %+v, want status %d", r, status)
		}
	}
	if followed {
		t.Error("a redirect was followed")
	}
	// The node's configuration may have changed since the webhook was added.
	if r := New(nil, time.Now).Post(t.Context(), Message{URL: target}); r.Status != 0 || r.Failure == "" || followed {
		t.Errorf("Post() to loopback without an allowlist = %+v, want a failure", r)
	}
}

// A name that resolves to loopback is rejected when connecting, with the same result as a name that
// does not exist.
func TestNameResolvingToLoopbackIsRejected(t *testing.T) {
	s := New(nil, time.Now)
	private := s.Post(t.Context(), Message{URL: "https://localhost/"})
	nonexistent := s.Post(t.Context(), Message{URL: "https://nobody.invalid/"})
	if private.Status != 0 || private.Failure != errNotPublic.Error() || nonexistent.Failure != private.Failure {
		t.Errorf("Post() = %+v for localhost and %+v for a nonexistent name, want errNotPublic for both",
			private, nonexistent)
	}
}

func TestResponseLimitsAndRetryAfter(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	s := New(loopback, func() time.Time { return now })
	for header, want := range map[string]time.Duration{
		"":     0,
		"120":  2 * time.Minute,
		"-5":   0,
		"soon": 0,
		now.Add(time.Hour).UTC().Format(http.TimeFormat):  time.Hour,
		now.Add(-time.Hour).UTC().Format(http.TimeFormat): 0,
	} {
		to := startReceiver(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Retry-After", header)
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, "\xff"+strings.Repeat("x", 1<<20))
		})
		r := s.Post(t.Context(), Message{URL: to})
		if r.Status != 503 || r.RetryAfter != want || len(r.Body) != maxResponseBodySize || r.Body[0] != '?' {
			t.Errorf("Retry-After %q: got status %d, delay %s and %d body bytes, want 503, %s and %d",
				header, r.Status, r.RetryAfter, len(r.Body), want, maxResponseBodySize)
		}
	}
	to := startReceiver(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Long", strings.Repeat("x", 1<<20))
	})
	if r := s.Post(t.Context(), Message{URL: to}); r.Status != 0 || r.Failure == "" {
		t.Errorf("Post() with a 1 MiB response header = %+v, want a failure", r)
	}
}

// An allowlist permits plain HTTP only within its own networks.
func TestPlainHTTPToPublicAddressIsRejected(t *testing.T) {
	const url = "http://8.8.8.8:443/"
	const want = "use https"
	s := New(loopback, time.Now)
	if err := s.CheckURL(url); err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("CheckURL(%s) = %v, want %q", url, err, want)
	}
	// A host name passes CheckURL, so the dialer must reject its address.
	if _, err := s.client.Get(url); err == nil || !strings.Contains(describeFailure(err), want) {
		t.Errorf("Get(%s) = %v, want %q", url, err, want)
	}
}
