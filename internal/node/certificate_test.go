package node

import (
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"syscall"
	"testing"

	"authd/internal/apiserver/listen"
)

func TestOpenUnlessTaken(t *testing.T) {
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer proxy.Close()
	for addr, want := range map[string]error{"127.0.0.1:0": nil, proxy.Addr().String(): syscall.EADDRINUSE} {
		server, err := openUnlessTaken(listen.Config{
			Addrs:          []netip.AddrPort{netip.MustParseAddrPort("203.0.113.99:0"), netip.MustParseAddrPort(addr)},
			GetCertificate: func() *tls.Certificate { return nil },
			Handler:        http.NotFoundHandler(),
			Logger:         slog.New(slog.DiscardHandler),
		})
		if err == nil {
			err = server.Close(t.Context())
		}
		if !errors.Is(err, want) {
			t.Errorf("openUnlessTaken(an unassigned address, %s) = %v, want %v", addr, err, want)
		}
	}
}

func TestCertificateHostsFollowConfiguration(t *testing.T) {
	c, err := LoadConfig(writeTestConfig(t, `"127.0.0.1:8301"]`,
		`"192.0.2.1", "::"]`+"\nhosts = ['API.acme.example']\n[web]\nlisten = ['192.0.2.2']",
		"[peer]", "[peer]\nadvertise = 'n1.acme.example'"))
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"n1.acme.example", "192.0.2.1", "192.0.2.2", "api.acme.example"}
	if got := c.certificateHosts(); !slices.Equal(got, want) {
		t.Errorf("certificateHosts() = %q, want %q", got, want)
	}
}
