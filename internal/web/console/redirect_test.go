package console

import (
	"bufio"
	"context"
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/web/setuppage"
	"authd/internal/web/webui/webuitest"
)

const providerLoginURL = "https://provider.example/"

// An acceptingIdentityProvider is an [IdentityProvider] that accepts every login.
type acceptingIdentityProvider struct{}

func (acceptingIdentityProvider) BeginLogin(context.Context) (authURL, state string, err error) {
	return providerLoginURL, "state", nil
}

func (acceptingIdentityProvider) FinishLogin(context.Context, string, url.Values) (string, error) {
	return "authd_x", nil
}

var schemeOrAuthority = regexp.MustCompile(`^([A-Za-z][A-Za-z0-9+.-]*:|[/\\]{2})`)

// keepsOrigin reports whether a browser takes the scheme and host of target from the current page.
// It follows the basic URL parser of https://url.spec.whatwg.org, from which net/url differs.
func keepsOrigin(target string) bool {
	target = strings.TrimFunc(target, func(r rune) bool { return r <= ' ' })
	target = strings.NewReplacer("\t", "", "\n", "", "\r", "").Replace(target)
	return !schemeOrAuthority.MatchString(target)
}

// FuzzRedirectsStayOnSite puts a text into every input from which the console or the setup page
// builds a redirect.
func FuzzRedirectsStayOnSite(f *testing.F) {
	for _, start := range []string{"", "/", "/a/..", "/.", "\t", " /", "https:", "javascript:", "'"} {
		for _, slash := range []string{"/", `\`, "%2F", "%5C", "\t/", "%09/", "%252F"} {
			for _, end := range []string{"", "/ x", `/"`, "?#"} {
				f.Add(start + slash + "evil.example" + end)
			}
		}
	}
	fake := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/tokens/self": api.Token{ID: "x", Role: "admin"}}}
	console := newConsole(f, fake)
	console.config.Provider = acceptingIdentityProvider{}
	setup, err := setuppage.New(console.config.Config)
	if err != nil {
		f.Fatal(err)
	}
	site := webuitest.Handler(f, console, setup)
	f.Fuzz(func(t *testing.T, text string) {
		if len(text) > 1000 {
			return // a form or a cookie would be too large
		}
		fake.Calls, fake.Tokens = nil, nil
		check := func(request string, w *httptest.ResponseRecorder) (redirects bool) {
			location := w.Header().Get("Location")
			if refresh, ok := strings.CutPrefix(w.Header().Get("Refresh"), "0; url="); ok {
				location = strings.TrimLeft(refresh, " \t'\"") // the URL may be quoted
			}
			if !keepsOrigin(location) && location != providerLoginURL {
				t.Errorf("%s redirects to %q, want a page of the same site", request, location)
			}
			return location != ""
		}
		get := func(target string, cookies []*http.Cookie) *httptest.ResponseRecorder {
			w := httptest.NewRecorder()
			r, err := http.ReadRequest(bufio.NewReader(strings.NewReader(
				"GET https://setup.acme.example" + target + " HTTP/1.1\r\n\r\n")))
			if err != nil {
				return w // the server would reject the request
			}
			r.TLS = new(tls.ConnectionState)
			for _, c := range cookies {
				r.AddCookie(c)
			}
			site.ServeHTTP(w, r)
			return w
		}

		query, segment := url.QueryEscape(text), url.PathEscape(text)
		login := webuitest.Browse(site, "/login", url.Values{"token": {"authd_x"}, "next": {text}})
		session := login.Result().Cookies()
		for request, w := range map[string]*httptest.ResponseRecorder{
			"login with a token":    login,
			"login with an account": get("/login/return", get("/login/account?next="+query, nil).Result().Cookies()),
			"login with a session":  get("/login?next="+query, session),
		} {
			if !check(request, w) {
				t.Errorf("%s = %d %s, want a redirect", request, w.Code, w.Body)
			}
		}
		for _, target := range []string{
			"/" + text, "/" + text + "/.", "/search?q=" + query, "/search?q=a@" + query, "/mail-check?from=" + query,
			"/domains/" + segment + "/check", "/domains/" + text + "/setup-link",
			"/s/" + segment + "/check?language=" + query, "/s/" + text + "/back?language=" + query,
		} {
			check("GET "+target, get(target, nil))
			check("GET "+target+" with a session", get(target, session))
		}
	})
}
