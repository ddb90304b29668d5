package listen

import (
	"crypto/tls"
	"log/slog"
	"path/filepath"
	"testing"
)

// The fallback is the node's own certificate, which is renewed while the server runs.
func TestFallbackCertificateIsRenewed(t *testing.T) {
	fallback := &tls.Certificate{}
	missing := filepath.Join(t.TempDir(), "missing.pem")
	s := &Server{}
	err := s.configureTLS(Config{
		CertFile: missing, KeyFile: missing, Logger: slog.New(slog.DiscardHandler),
		GetCertificate: func() *tls.Certificate { return fallback },
	})
	if err != nil {
		t.Fatal(err)
	}
	fallback = &tls.Certificate{}
	if got, err := s.http.TLSConfig.GetCertificate(&tls.ClientHelloInfo{}); got != fallback || err != nil {
		t.Errorf("GetCertificate() = %p, %v, want the renewed certificate %p", got, err, fallback)
	}
}
