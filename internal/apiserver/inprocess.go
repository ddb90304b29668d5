package apiserver

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/state/accounts"
)

// InProcessTransport returns a transport that calls h directly, without a network connection.
// clientAddr is the IP address and port of the client on whose behalf the calls are made; token
// restrictions and limits apply to that address. The transport buffers each response completely, so
// it does not support streams.
func (h *Handler) InProcessTransport(clientAddr string) http.RoundTripper {
	return inProcessTransport{h, clientAddr, false}
}

// RootTransport is like [Handler.InProcessTransport], but acts as the node itself. As on the local
// socket, requests need no token.
func (h *Handler) RootTransport(clientAddr string) http.RoundTripper {
	return inProcessTransport{h, clientAddr, true}
}

type inProcessTransport struct {
	handler    *Handler
	clientAddr string
	isRoot     bool
}

func (t inProcessTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	if t.isRoot {
		ctx = context.WithValue(ctx, http.LocalAddrContextKey, &net.UnixAddr{Net: "unix"})
	}
	req := r.Clone(ctx)
	req.RemoteAddr = t.clientAddr
	req.RequestURI = r.URL.RequestURI()
	req.Proto = "HTTP/1.1"
	req.ProtoMajor = 1
	req.ProtoMinor = 1
	req.URL = &url.URL{Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	if req.Body == nil {
		req.Body = http.NoBody
	}
	defer req.Body.Close()
	rec := request.NewRecorder()
	t.handler.ServeHTTP(rec, req)
	return &http.Response{
		Status: strconv.Itoa(rec.Status) + " " + http.StatusText(rec.Status), StatusCode: rec.Status,
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: rec.Header(), Body: io.NopCloser(&rec.Body), ContentLength: int64(rec.Body.Len()), Request: r,
	}, nil
}

// SessionEnded reports whether the user has logged out of a console session on any node. session is
// the SHA-256 hash of the session cookie.
func (h *Handler) SessionEnded(session [32]byte) bool {
	return h.replica.State().Accounts().SessionEnded(session)
}

// EndSession ends a console session on all nodes. expiresAt is when the session would have expired
// anyway.
func (h *Handler) EndSession(ctx context.Context, session [32]byte, expiresAt time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, request.ProposeTimeout)
	defer cancel()
	ended := accounts.EndedSession{CookieHash: session, ExpiresAt: expiresAt.Unix()}
	_, _, err := h.replica.Propose(ctx, cluster.Actor{ID: request.LocalActorID}, accounts.EndSession{Session: ended})
	if err != nil {
		return request.FromProposeError(err)
	}
	return nil
}
