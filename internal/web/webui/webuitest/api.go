// Package webuitest provides a fake API and HTML helpers for tests of web pages.
package webuitest

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/webui"
)

// A FakeAPI is a transport that replies with canned JSON. It rejects unknown calls with status 401.
type FakeAPI struct {
	Responses map[string]any // by "METHOD /path" or "METHOD /path?q=text"; an *api.Problem is sent as an error
	Calls     []string       // the calls received, with their bodies
	Tokens    []string       // the bearer token of each call
}

// RoundTrip implements [http.RoundTripper].
func (f *FakeAPI) RoundTrip(r *http.Request) (*http.Response, error) {
	call := r.Method + " " + r.URL.Path
	body := []byte{}
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
	}
	f.Calls = append(f.Calls, strings.TrimSpace(call+" "+string(body)))
	f.Tokens = append(f.Tokens, strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "))
	response, ok := f.Responses[call+"?q="+r.URL.Query().Get("q")]
	if !ok {
		response, ok = f.Responses[call]
	}
	if !ok {
		response = &api.Problem{
			Status: http.StatusUnauthorized,
			Code:   api.CodeUnauthorized,
			Title:  "Unauthorized",
			Detail: "this token is not valid",
		}
	}
	status := http.StatusOK
	header := http.Header{"Content-Type": {"application/json"}}
	if p, ok := response.(*api.Problem); ok {
		status = p.Status
		header.Set("Content-Type", "application/problem+json")
		if p.RetryAfter > 0 {
			header.Set("Retry-After", strconv.Itoa(int(p.RetryAfter.Seconds())))
		}
	}
	text, err := json.Marshal(response)
	return &http.Response{
		Status: http.StatusText(status), StatusCode: status, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: header, Body: io.NopCloser(bytes.NewReader(text)), ContentLength: int64(len(text)), Request: r,
	}, err
}

// Now returns the fixed time at which tests render pages.
func Now() time.Time { return time.Date(2026, 12, 18, 14, 32, 30, 0, time.UTC) }

// Config returns a configuration that calls f, discards logs, and has a clock that is fixed at
// [Now].
func Config(t testing.TB, f *FakeAPI) webui.Config {
	t.Helper()
	catalog, err := i18n.Load("")
	if err != nil {
		t.Fatal(err)
	}
	return webui.Config{
		APITransport: func(string) http.RoundTripper { return f },
		Appearance: func() api.Appearance {
			return api.Appearance{Name: "Acme", Color: "#1d56c9", HelpContact: "help@acme.example"}
		},
		Logger:  slog.New(slog.DiscardHandler),
		Catalog: catalog,
		Now:     Now,
	}
}

// Handler returns a handler that serves sites. A panic in a page becomes status 500.
func Handler(t testing.TB, sites ...webui.Site) http.Handler {
	t.Helper()
	h, err := webui.NewHandler(slog.New(slog.NewTextHandler(t.Output(), nil)), sites...)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// Browse gets path from h, or posts form to it if form is not nil.
func Browse(h http.Handler, path string, form url.Values) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodGet, "https://setup.acme.example"+path, nil)
	if form != nil {
		r = httptest.NewRequest(http.MethodPost, "https://setup.acme.example"+path, strings.NewReader(form.Encode()))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}
