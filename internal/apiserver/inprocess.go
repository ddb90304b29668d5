package apiserver

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"

	"authd/internal/apiserver/request"
)

// InProcess carries calls of a part of this process to the API, without a connection. client is the
// address, with a port, of whoever that part acts for: the API judges tokens and limits by it. A reply
// is whole before it is returned, so this is not for streams.
func (h *Handler) InProcessTransport(client string) http.RoundTripper {
	return inProcess{h, client, false}
}

// AsRoot is InProcess for this node itself. As through the local socket, no token is needed.
func (h *Handler) RootTransport(client string) http.RoundTripper { return inProcess{h, client, true} }

type inProcess struct {
	handler *Handler
	client  string
	root    bool
}

func (p inProcess) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	if p.root {
		ctx = context.WithValue(ctx, http.LocalAddrContextKey, &net.UnixAddr{Net: "unix"})
	}
	asked := r.Clone(ctx)
	asked.RemoteAddr, asked.RequestURI, asked.Proto, asked.ProtoMajor, asked.ProtoMinor = p.client, r.URL.RequestURI(), "HTTP/1.1", 1, 1
	asked.URL = &url.URL{Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	if asked.Body == nil {
		asked.Body = http.NoBody
	}
	defer asked.Body.Close()
	out := request.NewRecorder()
	p.handler.ServeHTTP(out, asked)
	return &http.Response{
		Status: strconv.Itoa(out.Status) + " " + http.StatusText(out.Status), StatusCode: out.Status,
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: out.Header(), Body: io.NopCloser(&out.Body), ContentLength: int64(out.Body.Len()), Request: r,
	}, nil
}
