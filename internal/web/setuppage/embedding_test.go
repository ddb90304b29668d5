package setuppage

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"golang.org/x/net/html"

	"authd/api"
	"authd/internal/web/webui/webuitest"
)

// An embedded page hides the warning about an unproven domain, so the sender of a link must not be
// able to make the page count as embedded.
func TestPageIsEmbeddedOnlyInAllowedFrame(t *testing.T) {
	const app = "https://app.acme.example"
	for _, c := range []struct {
		name, returnURL, destination, query string
		want                                bool
	}{
		{"frame", app, "iframe", "", true},
		{"own tab", app, "document", "", false},
		{"no header", app, "", "", false},
		{"parameters", app, "document", "?embedded=1&Sec-Fetch-Dest=iframe", false},
		{"frames are forbidden", "", "iframe", "", false},
	} {
		f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": delegatedSetup()}}
		r := httptest.NewRequest(http.MethodGet, "/s/secret"+c.query, nil)
		r.Header.Set("Sec-Fetch-Dest", c.destination)
		w := httptest.NewRecorder()
		newHandlerWithAppearance(t, f, func(a *api.Appearance) { a.ReturnURL = c.returnURL }).ServeHTTP(w, r)
		if got := strings.Contains(w.Body.String(), `<body class="setup embedded"`); got != c.want {
			t.Errorf("%s: page is embedded = %t, want %t", c.name, got, c.want)
		}
	}
}

// apiOutcomes returns one response of the API for each kind of page.
func apiOutcomes() map[string]any {
	return map[string]any{
		"setup":       delegatedSetup(),
		"done":        goldenPageStates()["done"],
		"conflict":    goldenPageStates()["conflict-without-other-mode"],
		"expired":     &api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeSetupLinkExpired},
		"deleted":     &api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeUnauthorized},
		"suspended":   &api.Problem{Status: 403, Title: "Forbidden", Code: api.CodeTenantSuspended},
		"mode locked": &api.Problem{Status: 409, Title: "Conflict", Code: api.CodeConflict},
		"unavailable": &api.Problem{Status: 400, Title: "Bad Request"},
	}
}

func TestOnlyReturnURLMayEmbedEveryPage(t *testing.T) {
	for returnURL, want := range map[string]string{
		"https://app.acme.example/domains?a": "https://app.acme.example",
		"":                                   "'none'",
		"javascript:alert(1)":                "'none'",
		"https://*":                          "'none'",
		"https://x.example;sandbox":          "'none'",
	} {
		f := &webuitest.FakeAPI{}
		h := newHandlerWithAppearance(t, f, func(a *api.Appearance) { a.ReturnURL = returnURL })
		for name, outcome := range apiOutcomes() {
			f.Responses = map[string]any{"GET /v1/setup": outcome}
			for _, path := range []string{"/s/secret", "/s/secret/nonesuch", "/s", "/nonesuch"} {
				w := webuitest.Browse(h, path, nil)
				if got := w.Header().Get("Content-Security-Policy"); !strings.Contains(got, "frame-ancestors "+want+";") {
					t.Errorf("%s, return URL %q: GET %s has the policy %s, want %s", name, returnURL, path, got, want)
				}
				if got := strings.Contains(w.Body.String(), `data-parent="`+want); got != (want != "'none'") {
					t.Errorf("%s, return URL %q: GET %s sends messages to its parent = %t", name, returnURL, path, got)
				}
			}
		}
	}
}

// Most help pages forbid framing, so a page that may be embedded must open them in a new tab.
func TestHelpLinkOpensOutsideFrame(t *testing.T) {
	for _, c := range []struct {
		help, returnURL string
		opensNewTab     bool
	}{
		{"https://acme.example/help", "https://app.acme.example", true},
		{"https://acme.example/help", "", false},
		{"help@acme.example", "https://app.acme.example", false},
	} {
		change := func(a *api.Appearance) { a.HelpContact, a.ReturnURL = c.help, c.returnURL }
		f := &webuitest.FakeAPI{}
		h := newHandlerWithAppearance(t, f, change)
		for name, outcome := range apiOutcomes() {
			if s, ok := outcome.(*api.Setup); ok {
				change(&s.Appearance)
			}
			f.Responses = map[string]any{"GET /v1/setup": outcome}
			root := webuitest.Parse(t, webuitest.Browse(h, "/s/secret", nil).Body.String())
			links := webuitest.FindAll(root, func(n *html.Node) bool {
				return strings.HasSuffix(webuitest.Attr(n, "href"), c.help)
			})
			if len(links) == 0 {
				t.Errorf("%s, %+v: the page has no help link", name, c)
			}
			for _, n := range links {
				if opensNewTab := webuitest.Attr(n, "target") == "_blank"; opensNewTab != c.opensNewTab {
					t.Errorf("%s, %+v: link opens a new tab = %t, want %t", name, c, opensNewTab, c.opensNewTab)
				}
			}
		}
	}
}
