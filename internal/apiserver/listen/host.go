package listen

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// RequireLoopbackHost returns a handler that rejects plain HTTP requests unless their Host header
// is "localhost" or a loopback address. Without it, a web page could point its own host name at
// 127.0.0.1 and use the server as a same-origin site (DNS rebinding).
//
// Requests over TLS or a Unix socket pass: a browser checks the certificate, and cannot reach the
// socket.
func RequireLoopbackHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, isUnix := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
		if r.TLS == nil && !isUnix && !isLoopbackHost(r.Host) {
			http.Error(w, "unknown host: use 127.0.0.1 or localhost", http.StatusMisdirectedRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func isLoopbackHost(hostport string) bool {
	host := (&url.URL{Host: hostport}).Hostname()
	addr, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && addr.IsLoopback()
}
