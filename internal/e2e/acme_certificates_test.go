package e2e_test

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

	"authd/zone/zonetest"
)

// TestNodesGetAPublicCertificate has a real CA issue the certificate of all nodes. The CA finds the proof through a parent zone and a resolver, and
// two thirds of a minute later it issues the next one.
func TestNodesGetAPublicCertificate(t *testing.T) {
	if _, err := os.Stat(pebblePath); err != nil {
		zonetest.FailUnlessShort(t, "%v: make programs", err)
		return
	}
	l := enterLab(t)
	if l == nil {
		return
	}
	l.Setenv("SSL_CERT_FILE", filepath.Join(l.dir, "pebble.pem")) // so that the nodes trust the CA's own web server
	w := startWorld(l.startDev(l.build("")))
	w.resolve()
	roots := w.startPebble(60)
	w.serveWithResolver()
	settings := func(change map[string]any) { w.call(1, "PATCH", "/v1/cluster/settings?wait=served", change, nil) }
	const directory = "https://127.0.0.1:14000/dir"
	if r, err := w.try(1, "PATCH", "/v1/cluster/settings", map[string]any{"acme": directory}); err != nil || r.status != http.StatusUnprocessableEntity {
		t.Errorf("authd dev asks a CA: %v %v", r, err)
	}
	w.call(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)
	began := time.Now()
	settings(map[string]any{"acme": directory})

	var first *x509.Certificate
	w.eventually(2*time.Minute, "a public certificate", func() (err error) {
		first, err = seen(roots, "127.0.0.1:443", "setup.p-dns.test", "/login", "text/html")
		return err
	})
	t.Logf("%s after the settings, there is a certificate for %s", time.Since(began).Round(time.Second), strings.Join(first.DNSNames, " and "))
	for i := 1; i <= labNodes; i++ {
		at := strings.TrimPrefix(w.apiURL(i), "https://")
		w.eventually(labSettle, fmt.Sprint("the certificate at node ", i), func() error {
			c, err := seen(roots, at, "api.p-dns.test", "/health", "application/json")
			if err == nil && !c.Equal(first) {
				err = errors.New("it is another one")
			}
			return err
		})
		w.call(i, "GET", "/health", nil, nil) // with ca.pem, as before
	}
	if _, err := seen(roots, "127.0.0.1:443", "api.p-dns.test", "/health", "application/json"); err != nil {
		t.Error(err)
	}
	w.eventually(2*time.Minute, "the next certificate", func() error {
		next, err := seen(roots, "127.0.0.1:443", "setup.p-dns.test", "/login", "text/html")
		if err == nil && next.Equal(first) {
			err = errors.New("it is the same")
		}
		return err
	})
	settings(map[string]any{"acme": ""})
	w.eventually(labSettle, "the certificate's end", func() error {
		if _, err := seen(roots, "127.0.0.1:443", "setup.p-dns.test", "/login", "text/html"); err == nil {
			return errors.New("it is still there")
		}
		return nil
	})
}

// seen opens a page of a host at an address, and gives the certificate that the host has there.
func seen(roots *x509.CertPool, at, host, path, kind string) (*x509.Certificate, error) {
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, at)
		},
	}
	r, err := (&http.Client{Timeout: labSettle, Transport: transport}).Get("https://" + host + path)
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	if got := r.Header.Get("Content-Type"); r.StatusCode != http.StatusOK || !strings.HasPrefix(got, kind) {
		return nil, fmt.Errorf("%s%s at %s: %s, %s", host, path, at, r.Status, got)
	}
	return r.TLS.PeerCertificates[0], nil
}
