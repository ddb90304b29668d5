package listen_test

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
)

// startTLSServer starts a server with a certificate and a local socket, as on a real node.
func startTLSServer(t *testing.T, c listen.Config) (s *listen.Server, url string) {
	t.Helper()
	dir := t.TempDir()
	c.CertFile = filepath.Join(dir, "cert.pem")
	c.KeyFile = filepath.Join(dir, "key.pem")
	c.SocketPath = filepath.Join(dir, "api.sock")
	servertest.WriteCertificate(t, c.CertFile, c.KeyFile, "node-1")
	s, addr := servertest.StartServer(t, c)
	return s, "https://" + addr
}

// newClient returns a TLS client that uses only the given major version of HTTP.
func newClient(t *testing.T, major int) *http.Client {
	t.Helper()
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, Protocols: new(http.Protocols)}
	transport.Protocols.SetHTTP1(major == 1)
	transport.Protocols.SetHTTP2(major == 2)
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: servertest.EventuallyTimeout}
}

// The local socket and the TLS listener start serving concurrently. Both HTTP versions must work
// whichever starts first.
func TestRepeatedStartsAlwaysServeHTTP1AndHTTP2(t *testing.T) {
	const starts = 20
	for start := range starts {
		_, url := startTLSServer(t, listen.Config{})
		for _, major := range []int{1, 2} {
			resp, err := newClient(t, major).Get(url + "/x")
			if err != nil {
				t.Fatalf("start %d of %d, HTTP/%d: %v", start+1, starts, major, err)
			}
			text, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			if err != nil || resp.ProtoMajor != major || string(text) != "/x" {
				t.Fatalf("start %d of %d, HTTP/%d: GET /x = %s %s %q, %v; want that protocol and body /x",
					start+1, starts, major, resp.Proto, resp.Status, text, err)
			}
		}
	}
}

// A client can ask for HTTP/2 in the TLS handshake, or just begin to speak it (RFC 9113, section 3).
func TestHTTP2IsOffByDefault(t *testing.T) {
	dir := t.TempDir()
	c := listen.Config{
		Addrs:    []netip.AddrPort{servertest.AnyPort},
		CertFile: filepath.Join(dir, "cert.pem"),
		KeyFile:  filepath.Join(dir, "key.pem"),
		Handler:  http.NotFoundHandler(),
		Logger:   slog.New(slog.DiscardHandler),
		Limits:   servertest.Limits(),
	}
	servertest.WriteCertificate(t, c.CertFile, c.KeyFile, "node-1")
	s, err := listen.Open(c)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(context.Background())
	for _, offer := range [][]string{nil, {"h2", "http/1.1"}} {
		conn, err := tls.Dial("tcp", s.Addresses()[0].String(), &tls.Config{InsecureSkipVerify: true, NextProtos: offer})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		io.WriteString(conn, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
		const want = "HTTP/1.1"
		got := make([]byte, len(want))
		if _, err := io.ReadFull(conn, got); err != nil || string(got) != want {
			t.Errorf("after offering %q, the reply to HTTP/2's preface begins with %q, %v; want %s", offer, got, err, want)
		}
	}
}

// doRequest sends a request with client. It returns the response and the local address of the
// connection that was used.
func doRequest(t *testing.T, client *http.Client, token, method, url string,
	body io.Reader) (resp *http.Response, localAddr string) {
	t.Helper()
	ctx := httptrace.WithClientTrace(t.Context(),
		&httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) { localAddr = i.Conn.LocalAddr().String() }})
	r, err := http.NewRequestWithContext(ctx, method, url, body)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+token)
	if resp, err = client.Do(r); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { resp.Body.Close() })
	return resp, localAddr
}

// Rejecting an oversized request closes an HTTP/1.1 connection, because the body is not read. An
// HTTP/2 connection also carries other requests, so it must stay open.
func TestOversizedBodyKeepsHTTP2ConnectionOpen(t *testing.T) {
	env := servertest.New(t)
	_, url := startTLSServer(t, listen.Config{Handler: env.Handler})
	client := newClient(t, 2)
	var localAddrs [3]string
	for i, body := range []string{"", strings.Repeat(" ", api.MaxBodySize+1), ""} {
		method, want := "GET", http.StatusOK
		if body != "" {
			method = "POST"
			want = http.StatusRequestEntityTooLarge
		}
		var resp *http.Response
		resp, localAddrs[i] = doRequest(t, client, env.Tokens["admin"],
			method, url+"/v1/tenants", strings.NewReader(body))
		if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != want {
			t.Errorf("%s /v1/tenants = %s, %v; want %d", method, resp.Status, err, want)
		}
		// Allow time for a GOAWAY frame, which would follow the response.
		time.Sleep(20 * time.Millisecond)
	}
	if localAddrs[0] != localAddrs[1] || localAddrs[0] != localAddrs[2] {
		t.Errorf("three requests used the connections %q, want the same one", localAddrs)
	}
}

// A longPollHandler holds every request open until it is told to end them.
type longPollHandler struct {
	ended <-chan struct{}
	end   func()
}

func (h longPollHandler) EndLongPolls() { h.end() }

func (h longPollHandler) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	http.NewResponseController(w).Flush()
	<-h.ended
}

func TestCloseEndsLongPolls(t *testing.T) {
	polls, end := context.WithCancel(t.Context())
	defer end()
	s, url := startTLSServer(t, listen.Config{Handler: longPollHandler{polls.Done(), end}})
	resp, _ := doRequest(t, newClient(t, 2), "", "GET", url+"/", http.NoBody)
	ctx, cancel := context.WithTimeout(t.Context(), servertest.EventuallyTimeout)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Errorf("Close with an open long poll = %v, want nil", err)
	}
	if _, err := io.ReadAll(resp.Body); err != nil {
		t.Errorf("read response after shutdown: %v, want a clean end", err)
	}
}

// A renewed certificate applies to new connections. An open HTTP/2 connection is unaffected.
func TestCertificateRenewalKeepsConnectionsOpen(t *testing.T) {
	dir := t.TempDir()
	newCert := func(name string) *tls.Certificate {
		certFile := filepath.Join(dir, name+".pem")
		keyFile := filepath.Join(dir, name+".key")
		servertest.WriteCertificate(t, certFile, keyFile, name)
		c, err := tls.LoadX509KeyPair(certFile, keyFile)
		if err != nil {
			t.Fatal(err)
		}
		return &c
	}
	current := newCert("first")
	_, addr := servertest.StartServer(t, listen.Config{GetCertificate: func() *tls.Certificate { return current }})
	url := "https://" + addr
	old := newClient(t, 2)
	_, before := doRequest(t, old, "", "GET", url, http.NoBody)
	current = newCert("second")
	resp, after := doRequest(t, old, "", "GET", url, http.NoBody)
	if name := resp.TLS.PeerCertificates[0].Subject.CommonName; before != after || name != "first" {
		t.Errorf("connection changed from %s to %s with the certificate for %s, want the same connection and the first certificate", before, after, name)
	}
	resp, _ = doRequest(t, newClient(t, 2), "", "GET", url, http.NoBody)
	if name := resp.TLS.PeerCertificates[0].Subject.CommonName; name != "second" {
		t.Errorf("new connection got the certificate for %s, want second", name)
	}
}

// Clients that trust the cluster's ca.pem keep working alongside those that connect to a public
// name.
func TestPublicCertificateIsSelectedBySNI(t *testing.T) {
	dir := t.TempDir()
	certFile := filepath.Join(dir, "public.pem")
	keyFile := filepath.Join(dir, "public.key")
	servertest.WriteCertificate(t, certFile, keyFile, "api.p-dns.test")
	public, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	_, url := startTLSServer(t, listen.Config{GetPublicCertificate: func(host string) *tls.Certificate {
		if host == "api.p-dns.test" {
			return &public
		}
		return nil
	}})
	for host, want := range map[string]string{
		"api.p-dns.test":    "api.p-dns.test",
		"node-1.p-dns.test": "node-1",
		"":                  "node-1",
	} {
		c, err := tls.Dial("tcp", strings.TrimPrefix(url, "https://"),
			&tls.Config{InsecureSkipVerify: true, ServerName: host})
		if err != nil {
			t.Fatal(err)
		}
		if name := c.ConnectionState().PeerCertificates[0].Subject.CommonName; name != want {
			t.Errorf("certificate for server name %q = %q, want %q", host, name, want)
		}
		c.Close()
	}
}
