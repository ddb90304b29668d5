package listen

import (
	"net"
	"net/http"
	"net/http/pprof"
	"strings"
)

// withProfiles returns a handler that serves Go's profiles on a Unix socket, and passes all other
// requests to next. Profiles cost CPU time and reveal internals, so no token grants them.
//
// Package pprof also registers them in [http.DefaultServeMux], which no server may therefore use.
func withProfiles(next http.Handler) http.Handler {
	const prefix = "/debug/pprof/"
	profiles := http.NewServeMux()
	profiles.HandleFunc(prefix, pprof.Index)
	profiles.HandleFunc(prefix+"cmdline", pprof.Cmdline)
	profiles.HandleFunc(prefix+"profile", pprof.Profile)
	profiles.HandleFunc(prefix+"symbol", pprof.Symbol)
	profiles.HandleFunc(prefix+"trace", pprof.Trace)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, isUnix := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
		if isUnix && strings.HasPrefix(r.URL.Path, prefix) {
			profiles.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}
