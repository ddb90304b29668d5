package servertest

import (
	"bufio"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/netip"
	"os"
	"testing"
	"time"

	"authd/internal/apiserver/listen"
)

// AnyPort is a loopback address whose port the system chooses.
var AnyPort = netip.MustParseAddrPort("127.0.0.1:0")

// Limits returns the default limits with timeouts that no stall of the machine reaches. A test of a
// timeout shortens it.
func Limits() listen.Limits {
	l := listen.DefaultLimits()
	l.ReadHeaderTimeout = 2 * EventuallyTimeout
	l.ReadTimeout = 2 * EventuallyTimeout
	l.WriteTimeout = 2 * EventuallyTimeout
	l.IdleTimeout = 2 * EventuallyTimeout
	return l
}

// StartServer starts a server on two loopback ports, and returns it with its first address. If c
// has no handler, the server echoes the URL path. If c has no limits, the server uses [Limits].
func StartServer(t *testing.T, c listen.Config) (*listen.Server, string) {
	t.Helper()
	c.Limits = cmp.Or(c.Limits, Limits())
	if c.Handler == nil {
		c.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.URL.Path) })
	}
	c.Addrs = []netip.AddrPort{AnyPort, AnyPort}
	c.EnableHTTP2 = true // as for the API
	c.Logger = slog.New(slog.DiscardHandler)
	s, err := listen.Open(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return s, s.Addresses()[0].String()
}

// InfiniteSpaceReader is a reader that returns spaces forever.
type InfiniteSpaceReader struct{}

// Read implements io.Reader.
func (InfiniteSpaceReader) Read(b []byte) (int, error) {
	for i := range b {
		b[i] = ' '
	}
	return len(b), nil
}

// Dial connects to addr. The connection has a deadline of [EventuallyTimeout], so that a test
// cannot hang.
func Dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if err := c.SetDeadline(time.Now().Add(EventuallyTimeout)); err != nil {
		t.Fatal(err)
	}
	return c
}

// RoundTrip sends a GET request on c and reads the response.
func RoundTrip(t *testing.T, c net.Conn) {
	t.Helper()
	fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
}

// WriteCertificate writes a new self-signed certificate with the given common name, and its key, as
// PEM files.
func WriteCertificate(t *testing.T, certFile, keyFile, name string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	for file, block := range map[string]*pem.Block{
		certFile: {Type: "CERTIFICATE", Bytes: cert},
		keyFile:  {Type: "PRIVATE KEY", Bytes: der},
	} {
		if err := os.WriteFile(file, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// EventuallyTimeout limits waits that are expected to succeed. It is long enough for a busy
// machine, and does not slow down passing tests.
const EventuallyTimeout = 2 * time.Minute

// Eventually polls cond until it returns true, and fails the test after [EventuallyTimeout].
func Eventually(t *testing.T, description string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(EventuallyTimeout); !cond(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", description)
		}
	}
}
