package pages

import (
	"bytes"
	"context"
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
)

// fakeAPI answers calls with JSON, by "METHOD /path". What it does not know is refused like a bad token.
type fakeAPI struct {
	answers map[string]any // an *api.Problem is an error
	calls   []string       // that were made, with their bodies
	tokens  []string
}

func (f *fakeAPI) RoundTrip(r *http.Request) (*http.Response, error) {
	call := r.Method + " " + r.URL.Path
	body := []byte{}
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
	}
	f.calls = append(f.calls, strings.TrimSpace(call+" "+string(body)))
	f.tokens = append(f.tokens, strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "))
	answer, known := f.answers[call]
	if !known {
		answer = &api.Problem{Status: http.StatusUnauthorized, Code: api.CodeUnauthorized, Title: "Unauthorized", Detail: "this token is not valid"}
	}
	status, header := http.StatusOK, http.Header{"Content-Type": {"application/json"}}
	if p, is := answer.(*api.Problem); is {
		status = p.Status
		header.Set("Content-Type", "application/problem+json")
		if p.RetryAfter > 0 {
			header.Set("Retry-After", strconv.Itoa(int(p.RetryAfter.Seconds())))
		}
	}
	text, err := json.Marshal(answer)
	return &http.Response{
		Status: http.StatusText(status), StatusCode: status, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1,
		Header: header, Body: io.NopCloser(bytes.NewReader(text)), ContentLength: int64(len(text)), Request: r,
	}, err
}

// fakeNow is the time in these tests.
var fakeNow = time.Date(2026, 12, 18, 14, 32, 30, 0, time.UTC)

func newFakeHandler(t testing.TB, f *fakeAPI) *Handler {
	t.Helper()
	all, err := i18n.Load("")
	if err != nil {
		t.Fatal(err)
	}
	h, err := New(Config{
		API:    func(string) http.RoundTripper { return f },
		Key:    func(string) ([32]byte, error) { return [32]byte{1}, nil },
		Logger: slog.New(slog.DiscardHandler), Now: func() time.Time { return fakeNow }, Words: all,
		Ended: func([32]byte) bool { return false }, End: func(context.Context, [32]byte, time.Time) error { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// browse asks for a page; with a form: sends it.
func browse(h http.Handler, path string, form url.Values) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodGet, "https://setup.acme.example"+path, nil)
	if form != nil {
		r = httptest.NewRequest(http.MethodPost, "https://setup.acme.example"+path, strings.NewReader(form.Encode()))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}
