package listen_test

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/accounts"
)

func TestPlainHTTPRequiresLoopback(t *testing.T) {
	for _, addr := range []string{"0.0.0.0:0", "[::]:0", "192.0.2.1:0", "[2001:db8::1]:0"} {
		c := listen.Config{
			Addrs:   []netip.AddrPort{servertest.AnyPort, netip.MustParseAddrPort(addr)},
			Handler: http.NotFoundHandler(), Logger: slog.New(slog.DiscardHandler),
		}
		s, err := listen.Open(c)
		if err == nil || !strings.Contains(err.Error(), "loopback") || !strings.Contains(err.Error(), addr) {
			t.Errorf("Open on %s without TLS = %v, want an error that mentions loopback and the address", addr, err)
			if s != nil {
				s.Close(t.Context())
			}
		}
	}
}

func TestServerListensOnEveryAddress(t *testing.T) {
	s, _ := servertest.StartServer(t, listen.Config{})
	for _, addr := range s.Addresses() {
		resp, err := http.Get("http://" + addr.String() + "/x")
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
	}
}

func TestSlowAndOversizedHeadersAreRejected(t *testing.T) {
	l := servertest.Limits()
	l.ReadHeaderTimeout = 50 * time.Millisecond
	_, addr := servertest.StartServer(t, listen.Config{Limits: l})
	c := servertest.Dial(t, addr)
	fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: a\r\nX-Slow: ")
	if _, err := c.Read(make([]byte, 1)); err == nil {
		// The server may send a 408 response before it closes the connection.
		if _, err := io.ReadAll(c); err != nil {
			t.Errorf("read after an incomplete header: %v, want the server to close the connection", err)
		}
	}
	_, addr = servertest.StartServer(t, listen.Config{})
	large := servertest.Dial(t, addr)
	fmt.Fprintf(large, "GET / HTTP/1.1\r\nHost: a\r\nX-Large: %s\r\n\r\n", strings.Repeat("a", 32<<10))
	resp, err := http.ReadResponse(bufio.NewReader(large), nil)
	if err != nil || resp.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("response to an oversized header = %v, %v; want 431", resp, err)
	}
}

// A connection without an authenticated request is evicted for a new one, whether it sends its
// header slowly, sends nothing, or is idle after a request. A connection with an authenticated
// request is kept.
func TestUnauthenticatedConnectionsAreEvictedFirst(t *testing.T) {
	env := servertest.New(t)
	l := servertest.Limits()
	l.MaxConns = 3
	_, addr := servertest.StartServer(t, listen.Config{Limits: l, Handler: env.Handler})
	// The request stays open because its body is never sent.
	startRequest := func() net.Conn {
		c := servertest.Dial(t, addr)
		// Use a new token, because one that holds more than half of all connections would be
		// evicted.
		token := env.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin})
		fmt.Fprintf(c, "POST /v1/tenants HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer %s\r\n"+
			"Content-Type: application/json\r\nContent-Length: 20\r\nExpect: 100-continue\r\n\r\n", token)
		return c
	}
	wantAuthenticated := func(c net.Conn) {
		t.Helper()
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || resp.StatusCode != http.StatusContinue {
			t.Fatalf("POST /v1/tenants = %v, %v; want 100", resp, err)
		}
	}
	wantClosed := func(name string, c net.Conn) {
		t.Helper()
		if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s is still open, want it closed", name)
		}
	}
	first := startRequest()
	wantAuthenticated(first)
	slow := servertest.Dial(t, addr)
	fmt.Fprint(slow, "GET /ready HTTP/1.1\r\nHost: a\r\nX-Slow: ")
	idle := servertest.Dial(t, addr)
	servertest.RoundTrip(t, idle) // ensures that the slow connection was accepted first
	second := startRequest()
	wantClosed("connection with a slow header", slow)
	wantAuthenticated(second)
	third := startRequest()
	wantClosed("idle connection", idle)
	wantAuthenticated(third)
	wantClosed("connection beyond the limit", servertest.Dial(t, addr))
	text := env.Do("GET", "/metrics", "").Body.String()
	for _, line := range []string{`authd_api_limit_rejections_total{reason="unauthenticated_connections"} 2`,
		`authd_api_limit_rejections_total{reason="connections"} 1`} {
		if !strings.Contains(text, line) {
			t.Errorf("metrics do not contain %s", line)
		}
	}
	first.Close()
	servertest.Eventually(t, "the slot of a closed connection to be released", func() bool {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			return false
		}
		defer c.Close()
		fmt.Fprint(c, "GET /ready HTTP/1.1\r\nHost: a\r\n\r\n")
		_, err = http.ReadResponse(bufio.NewReader(c), nil)
		return err == nil
	})
	third.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
	if _, err := io.Copy(io.Discard, third); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("read from an authenticated connection: %v, want a timeout because it is still open", err)
	}
}

// The server must not wait for a body that never arrives if the request has no token or needs no
// body.
func TestUnauthenticatedBodyIsNotAwaited(t *testing.T) {
	env := servertest.New(t)
	_, addr := servertest.StartServer(t, listen.Config{Handler: env.Handler})
	for _, requestLine := range []string{"POST /v1/tenants", "GET /ready", "POST /none"} {
		c := servertest.Dial(t, addr)
		fmt.Fprintf(c, "%s HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n{", requestLine)
		if _, err := http.ReadResponse(bufio.NewReader(c), nil); err != nil {
			t.Errorf("%s with an incomplete body: %v, want a response", requestLine, err)
		}
	}
}

func TestCertificateIsReloaded(t *testing.T) {
	dir := t.TempDir()
	certFile := filepath.Join(dir, "cert.pem")
	keyFile := filepath.Join(dir, "key.pem")
	servertest.WriteCertificate(t, certFile, keyFile, "first")
	l := servertest.Limits()
	l.CertReloadInterval = 0
	_, addr := servertest.StartServer(t, listen.Config{CertFile: certFile, KeyFile: keyFile, Limits: l})
	if name := serverCertName(t, addr); name != "first" {
		t.Errorf("initial certificate name = %s, want first", name)
	}
	servertest.WriteCertificate(t, certFile, keyFile, "second")
	if name := serverCertName(t, addr); name != "second" {
		t.Errorf("certificate name after the files changed = %s, want second", name)
	}
	if err := os.WriteFile(keyFile, []byte("half a key"), 0o600); err != nil {
		t.Fatal(err)
	}
	if name := serverCertName(t, addr); name != "second" {
		t.Errorf("certificate name with an invalid key file = %s, want second", name)
	}
	_, err := listen.Open(listen.Config{
		Addrs:    []netip.AddrPort{servertest.AnyPort},
		CertFile: certFile,
		KeyFile:  keyFile,
		Handler:  http.NotFoundHandler(),
		Logger:   slog.New(slog.DiscardHandler),
	})
	if err == nil {
		t.Error("Open with an invalid key file succeeded, want an error")
	}
}

// This test runs the full API over HTTP/2 and TLS, including a streamed body that exceeds the size
// limit.
func TestAPIOverTLS(t *testing.T) {
	env := servertest.New(t)
	dir := t.TempDir()
	certFile := filepath.Join(dir, "cert.pem")
	keyFile := filepath.Join(dir, "key.pem")
	servertest.WriteCertificate(t, certFile, keyFile, "node-1")
	_, addr := servertest.StartServer(t, listen.Config{CertFile: certFile, KeyFile: keyFile, Handler: env.Handler})
	client := &http.Client{
		Transport: &http.Transport{ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
	}
	defer client.CloseIdleConnections()
	do := func(method, path string, body io.Reader) *http.Response {
		r, err := http.NewRequest(method, "https://"+addr+path, body)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
		resp, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { resp.Body.Close() })
		return resp
	}
	if r := do("GET", "/v1/status", nil); r.StatusCode != http.StatusOK || r.ProtoMajor != 2 {
		t.Errorf("GET /v1/status = %s %s, want HTTP/2 and 200", r.Proto, r.Status)
	}
	oversized := io.MultiReader(strings.NewReader(`{"id":"x","name":"`),
		io.LimitReader(servertest.InfiniteSpaceReader{}, 8<<20))
	if r := do("POST", "/v1/tenants", oversized); r.StatusCode != http.StatusRequestEntityTooLarge ||
		r.Header.Get("Content-Type") != "application/problem+json" {
		t.Errorf("POST with an oversized body = %s, want 413 with a problem document", r.Status)
	}
	saved, err := io.ReadAll(do("GET", "/v1/cluster/backup", nil).Body)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := state.ReadUntrustedSnapshot(bytes.NewReader(saved)); err != nil {
		t.Errorf("reading the downloaded backup: %v", err)
	}
}

func serverCertName(t *testing.T, addr string) string {
	t.Helper()
	c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	return c.ConnectionState().PeerCertificates[0].Subject.CommonName
}

func TestRequireLoopbackHost(t *testing.T) {
	handler := listen.RequireLoopbackHost(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for url, want := range map[string]int{
		"http://127.0.0.1:8301":              http.StatusOK,
		"http://127.0.0.2":                   http.StatusOK,
		"http://[::1]:8301":                  http.StatusOK,
		"http://LocalHost:8301":              http.StatusOK,
		"https://api.p-dns.test":             http.StatusOK,
		"http://rebound.test:8301":           http.StatusMisdirectedRequest,
		"http://127.0.0.1.rebound.test:8301": http.StatusMisdirectedRequest,
		"http://localhost.rebound.test":      http.StatusMisdirectedRequest,
		"http://0.0.0.0:8301":                http.StatusMisdirectedRequest,
	} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, url, nil))
		if w.Code != want {
			t.Errorf("GET %s = %d, want %d", url, w.Code, want)
		}
	}
}
