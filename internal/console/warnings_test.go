package console

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/webui/webuitest"
)

// A warningTransport adds a warning to the response to every write.
type warningTransport struct{ http.RoundTripper }

func (t warningTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.RoundTripper.RoundTrip(r)
	if err == nil && r.Method != http.MethodGet {
		resp.Header.Add(api.WarningHeader, "other domains have the same key")
	}
	return resp, err
}

func TestActionShowsAPIWarnings(t *testing.T) {
	h := newConsole(t, &webuitest.FakeAPI{Responses: map[string]any{
		"GET /v1/tokens/self":       api.Token{ID: "x", Scope: "admin"},
		"POST /v1/domains/x/rotate": api.RotateResponse{},
	}})
	transport := h.config.APITransport
	h.config.APITransport = func(client string) http.RoundTripper { return warningTransport{transport(client)} }
	r, csrf := newLoggedInRequest(t, h, "POST", "/domains/x/rotate", nil)
	r.PostForm = url.Values{"csrf": {csrf}}
	w := httptest.NewRecorder()
	webuitest.Handler(t, h).ServeHTTP(w, r)
	text := webuitest.Text(webuitest.Parse(t, w.Body.String()))
	for _, want := range []string{"The key was rotated.", "Other domains have the same key.", "Continue </domains/x>"} {
		if !strings.Contains(text, want) {
			t.Errorf("page (status %d) does not contain %q:\n%s", w.Code, want, text)
		}
	}
}
