package setuppage

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"authd/internal/web/webui/webuitest"
)

// An embedded page hides the warning about an unproven domain, so the sender of a link must not be
// able to make the page count as embedded.
func TestPageIsEmbeddedOnlyInAllowedFrame(t *testing.T) {
	const app = "https://app.acme.example"
	for _, c := range []struct {
		name, ancestors, destination, query string
		want                                bool
	}{
		{"frame", app, "iframe", "", true},
		{"own tab", app, "document", "", false},
		{"no header", app, "", "", false},
		{"parameters", app, "document", "?embedded=1&Sec-Fetch-Dest=iframe", false},
		{"frames are forbidden", "", "iframe", "", false},
	} {
		s := delegatedSetup()
		s.FrameAncestors = strings.Fields(c.ancestors)
		r := httptest.NewRequest(http.MethodGet, "/s/secret"+c.query, nil)
		r.Header.Set("Sec-Fetch-Dest", c.destination)
		w := httptest.NewRecorder()
		newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}}).ServeHTTP(w, r)
		if got := strings.Contains(w.Body.String(), `<body class="setup embedded"`); got != c.want {
			t.Errorf("%s: page is embedded = %t, want %t", c.name, got, c.want)
		}
	}
}
