package deploy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestACMEIssuesAndRenewsNodeCertificate has Pebble, a real ACME server, issue the certificate that
// all nodes share. Pebble finds the DNS challenge through the parent zone and a resolver. The
// certificate is valid for one minute, so it is renewed after about 40 seconds.
func TestACMEIssuesAndRenewsNodeCertificate(t *testing.T) {
	if _, err := os.Stat(pebblePath); err != nil {
		testnet.SkipOrFail(t, "%v: make programs", err)
	}
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	// Make the nodes trust Pebble's own TLS certificate.
	l.Setenv("SSL_CERT_FILE", filepath.Join(l.Dir, "pebble.pem"))
	env := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "")))
	testbed.StartResolver(env.Lab)
	roots := startPebble(env.Lab, "127.0.0.1", 60)
	env.RestartWithResolver()
	patchSettings := func(change map[string]any) {
		env.Request(1, "PATCH", "/v1/settings?wait=propagated", change, nil)
	}
	const directory = "https://127.0.0.1:14000/dir"
	if resp, err := env.TryRequest(1, "PATCH", "/v1/settings",
		map[string]any{"acme_directory": directory}); err != nil || resp.Status != http.StatusUnprocessableEntity {
		t.Errorf("enabling ACME with verification off = %v, %v; want status 422", resp, err)
	}
	env.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	start := time.Now()
	patchSettings(map[string]any{"acme_directory": directory})

	var first *x509.Certificate
	env.Eventually(testbed.Timeout, "a public certificate", func() (err error) {
		first, err = fetchServedCertificate(roots, "127.0.0.1:443", "setup.p-dns.test", "/static/pages.css", "text/css")
		return err
	})
	t.Logf("%s after enabling ACME, the nodes serve a certificate for %s",
		time.Since(start).Round(time.Second), strings.Join(first.DNSNames, " and "))
	for i := 1; i <= testbed.NumNodes; i++ {
		addr := strings.TrimPrefix(env.APIURL(i), "https://")
		env.Eventually(testbed.Timeout, fmt.Sprint("the certificate at node ", i), func() error {
			cert, err := fetchServedCertificate(roots, addr, "api.p-dns.test", "/health", "application/json")
			if err == nil && !cert.Equal(first) {
				err = errors.New("node serves a different certificate than the first one")
			}
			return err
		})
		env.Request(i, "GET", "/health", nil, nil) // clients that trust only ca.pem still work
	}
	for _, host := range []string{"api.p-dns.test", "setup.p-dns.test"} {
		for _, path := range []string{"/health", "/v1/status", "/login"} {
			_, err := fetchServedCertificate(roots, "127.0.0.1:443", host, path, "")
			if err == nil || !strings.Contains(err.Error(), "404 Not Found") {
				t.Errorf("fetching %s%s on port 443 = %v, want status 404", host, path, err)
			}
		}
	}
	env.Eventually(testbed.Timeout, "the renewed certificate", func() error {
		next, err := fetchServedCertificate(roots, "127.0.0.1:443", "setup.p-dns.test", "/static/pages.css", "text/css")
		if err == nil && next.Equal(first) {
			err = errors.New("node still serves the first certificate")
		}
		return err
	})
	patchSettings(map[string]any{"acme_directory": ""})
	env.Eventually(testbed.Timeout, "the public certificate to be withdrawn", func() error {
		_, err := fetchServedCertificate(roots, "127.0.0.1:443", "setup.p-dns.test", "/static/pages.css", "text/css")
		if err == nil {
			return errors.New("node still serves a public certificate")
		}
		return nil
	})
}

// fetchServedCertificate requests https://host/path from addr and returns the server's certificate.
// The response must have status 200 and the given content type. Port 443 must decline HTTP/2.
func fetchServedCertificate(roots *x509.CertPool, addr, host, path, contentType string) (*x509.Certificate, error) {
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true, ForceAttemptHTTP2: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, addr)
		},
	}
	resp, err := (&http.Client{Timeout: testbed.Timeout, Transport: transport}).Get("https://" + host + path)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if strings.HasSuffix(addr, ":443") && resp.Proto != "HTTP/1.1" {
		return nil, fmt.Errorf("%s speaks %s, want HTTP/1.1", addr, resp.Proto)
	}
	got := resp.Header.Get("Content-Type")
	if resp.StatusCode != http.StatusOK || !strings.HasPrefix(got, contentType) {
		return nil, fmt.Errorf("GET %s%s at %s = %s with content type %q, want 200 with %q",
			host, path, addr, resp.Status, got, contentType)
	}
	return resp.TLS.PeerCertificates[0], nil
}
