package setuppage

import (
	"flag"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/html"
	"golang.org/x/net/html/atom"

	"authd/api"
	"authd/internal/web/snippet"
	"authd/internal/web/webui"
	"authd/internal/web/webui/webuitest"
)

var updateGolden = flag.Bool("update", false, "rewrite the golden files")

// newFakeHandler returns a handler that serves only the setup page, which calls f.
func newFakeHandler(t testing.TB, f *webuitest.FakeAPI) http.Handler {
	t.Helper()
	return newHandlerWithAppearance(t, f, func(*api.Appearance) {})
}

// newHandlerWithAppearance is like newFakeHandler, after a change to the platform's settings.
func newHandlerWithAppearance(t testing.TB, f *webuitest.FakeAPI, change func(*api.Appearance)) http.Handler {
	t.Helper()
	config := webuitest.Config(t, f)
	appearance := config.Appearance()
	change(&appearance)
	config.Appearance = func() api.Appearance { return appearance }
	h, err := New(config)
	if err != nil {
		t.Fatal(err)
	}
	return webuitest.Handler(t, h)
}

// The operator writes the tagline in one language, and pages in other languages must not show it.
func TestTaglineShownOnlyInItsLanguage(t *testing.T) {
	const text = "Ihre Newsletter kommen dann unter Ihrem Namen an."
	for _, c := range []struct {
		taglineLanguage, page string
		shown                 bool
	}{
		{"de", "de", true},
		{"de", "ja", false},
		{"de", "en", false},
		{"en", "de", false},
		{"pt-BR", "pt-BR", true},
		{"", "en", false},
	} {
		s := delegatedSetup()
		s.Appearance.Tagline = text
		s.Appearance.TaglineLanguage = c.taglineLanguage
		for _, state := range []api.DomainState{api.DomainPending, api.DomainLost} {
			s.Domain.State = state
			body := webuitest.Browse(newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}}), "/s/secret?language="+c.page, nil).Body.String()
			if shown := strings.Contains(body, text); shown != c.shown {
				t.Errorf("%+v, %s: tagline shown = %t, want %t", c, state, shown, c.shown)
			}
			if fallback := readTemplates(t, c.page)["default-tagline"]; strings.Contains(body, fallback) == c.shown {
				// Pages without the tagline show the default sentence instead.
				t.Errorf("%+v, %s: default sentence %q shown = %t, want %t", c, state, fallback, c.shown, !c.shown)
			}
		}
	}
}

// The golden files in testdata hold the text of each state, so that changes can be reviewed.
func TestSetupPagesMatchGoldenFiles(t *testing.T) {
	for name, state := range goldenPageStates() {
		t.Run(name, func(t *testing.T) {
			h := newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": state}})
			w := webuitest.Browse(h, "/s/secret"+goldenQueries[name], nil)
			if w.Code != http.StatusOK {
				t.Fatalf("status = %d, want 200: %s", w.Code, w.Body)
			}
			root := webuitest.Parse(t, w.Body.String())
			checkPageInvariants(t, root)
			text := webuitest.Text(root)
			compareGolden(t, name, text)
			_, heading, _ := strings.Cut(text, "\n# ")
			if heading, _, _ = strings.Cut(heading, "\n"); !strings.Contains(heading, webui.UnicodeName(state.FromDomain)) {
				t.Errorf("heading = %q, want it to name %s", heading, state.FromDomain)
			}
			isReady := state.Domain.Status == api.StatusReady
			if strings.Contains(w.Body.String(), "data-done") != isReady ||
				strings.Contains(text, "All set") != (isReady && !strings.HasPrefix(name, "policy-")) {
				t.Errorf("the page disagrees with the status %s", state.Domain.Status)
			}
		})
	}
}

func TestProblemsShowInternationalNames(t *testing.T) {
	s := delegatedSetup()
	s.Domain.Problems = nil
	problems := map[string]api.Severity{"mx_missing": api.SeverityTip, "dns_at_other_provider": api.SeverityTip,
		"dnssec_broken": api.SeverityBlocking}
	for code, severity := range problems {
		s.Domain.Problems = append(s.Domain.Problems, api.DomainProblem{Code: code, Severity: severity,
			Message: code + " at xn--caf-dma.test.", Remedy: "For " + code + ", enter xn--caf-dma.test as it is."})
	}
	h := newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}})
	text := webuitest.Text(webuitest.Parse(t, webuitest.Browse(h, "/s/secret", nil).Body.String()))
	for code := range problems {
		for _, want := range []string{" at xn--caf-dma.test (café.test).", ", enter xn--caf-dma.test as it is."} {
			if !strings.Contains(text, code+want) {
				t.Errorf("the page lacks %q:\n%s", code+want, text)
			}
		}
	}
}

func compareGolden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name+".txt")
	if *updateGolden {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil || got != string(want) {
		t.Errorf("page differs from %s (read error: %v); got:\n%s", path, err, got)
	}
}

// checkPageInvariants checks the rules for accessibility and the Content-Security-Policy that apply
// to every page.
func checkPageInvariants(t *testing.T, root *html.Node) {
	t.Helper()
	if value := webuitest.FindGoValue(root); value != "" {
		t.Errorf("page prints a Go value: %s", value)
	}
	ids := map[string]bool{}
	for _, n := range webuitest.FindAll(root, func(*html.Node) bool { return true }) {
		if id := webuitest.Attr(n, "id"); id != "" && ids[id] {
			t.Errorf("duplicate element id %s", id)
		} else {
			ids[id] = true
		}
		for _, a := range n.Attr {
			if a.Key == "style" || strings.HasPrefix(a.Key, "on") || strings.Contains(a.Val, "ZgotmplZ") {
				t.Errorf("<%s> has %s=%q, which the Content-Security-Policy or html/template rejects",
					n.Data, a.Key, a.Val)
			}
		}
		if src := webuitest.Attr(n, "src") + webuitest.Attr(n, "action"); strings.Contains(src, "//") {
			t.Errorf("<%s> refers to another origin: %s", n.Data, src)
		}
	}
	primaryButtons := webuitest.FindAll(root, func(n *html.Node) bool {
		return strings.Contains(webuitest.Attr(n, "class"), "button main")
	})
	if len(primaryButtons) > 1 {
		t.Errorf("page has %d primary buttons, want at most 1", len(primaryButtons))
	}
	if h := webuitest.FindAll(root, func(n *html.Node) bool { return n.DataAtom == atom.H1 }); len(h) != 1 {
		t.Errorf("page has %d h1 elements, want 1", len(h))
	}
	statusRegions := webuitest.FindAll(root, func(n *html.Node) bool { return webuitest.Attr(n, "role") == "status" })
	if len(statusRegions) != 1 {
		t.Errorf("page has %d status regions, want 1", len(statusRegions))
	}
	for _, n := range webuitest.FindAll(root,
		func(n *html.Node) bool { return webuitest.HasAttr(n, "aria-labelledby") }) {
		if !ids[webuitest.Attr(n, "aria-labelledby")] {
			t.Errorf("aria-labelledby refers to the missing id %s", webuitest.Attr(n, "aria-labelledby"))
		}
	}
}

func TestErrorPages(t *testing.T) {
	for name, c := range map[string]struct {
		response any
		status   int
		title    string
	}{
		"expired": {&api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeSetupLinkExpired},
			http.StatusGone, "This link has expired"},
		"forged, revoked": {&api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeUnauthorized},
			http.StatusNotFound, "This link does not work"},
		"suspended": {&api.Problem{Status: 403, Title: "Forbidden", Code: api.CodeTenantSuspended},
			http.StatusForbidden, "There is nothing to set up now"},
		"domain gone": {&api.Problem{Status: 404, Title: "Not Found", Code: api.CodeNotFound},
			http.StatusNotFound, "This link does not work"},
		"no leader": {&api.Problem{Status: 503, Title: "Service Unavailable", Code: api.CodeNoLeader},
			http.StatusServiceUnavailable, "We cannot show this page now"},
		"too many guesses": {&api.Problem{Status: 429, Title: "Too Many Requests", Code: api.CodeTooManyRequests},
			http.StatusTooManyRequests, "We cannot show this page now"},
	} {
		f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": c.response}}
		w := webuitest.Browse(newFakeHandler(t, f), "/s/secret", nil)
		root := webuitest.Parse(t, w.Body.String())
		checkPageInvariants(t, root)
		text := webuitest.Text(root)
		if w.Code != c.status {
			t.Errorf("%s: status = %d, want %d", name, w.Code, c.status)
		}
		if !strings.Contains(text, "# "+c.title+"\n") || !strings.Contains(text, "help@acme.example") {
			t.Errorf("%s: want the heading %q and the help contact:\n%s", name, c.title, text)
		}
		if strings.Contains(text, "{platform}") {
			t.Errorf("%s: the page has a placeholder:\n%s", name, text)
		}
	}
}

func TestExpiredPageShowsHelpContact(t *testing.T) {
	f := &webuitest.FakeAPI{
		Responses: map[string]any{
			"GET /v1/setup": &api.Problem{Status: 401, Title: "Unauthorized", Code: api.CodeSetupLinkExpired},
		},
	}
	for _, path := range []string{"/s/secret", "/s/secret?language=en"} {
		body := webuitest.Browse(newFakeHandler(t, f), path, nil).Body.String()
		root := webuitest.Parse(t, body)
		checkPageInvariants(t, root)
		if !strings.Contains(webuitest.Text(root), "# This link has expired\n") || strings.Contains(body, "<form") {
			t.Errorf("GET %s = %s, want the expired page without a form", path, body)
		}
		if !strings.Contains(body, `<a class="button main large" href="mailto:help@acme.example">`) {
			t.Errorf("GET %s = %s, want a help link", path, body)
		}
	}
}

func TestModeFormWorksWithoutJavaScript(t *testing.T) {
	for name, c := range map[string]struct {
		path, mode, call, location string
	}{
		"CNAMEs":       {"/s/secret/mode", "cname", `PUT /v1/setup/mode {"mode":"cname"}`, "/s/secret"},
		"current mode": {"/s/secret/mode", "delegated", "GET /v1/setup", "/s/secret"},
	} {
		f := &webuitest.FakeAPI{
			Responses: map[string]any{
				"GET /v1/setup":        delegatedSetup(),
				"POST /v1/setup/check": delegatedSetup(),
				"PUT /v1/setup/mode":   cnameSetup(),
			},
		}
		w := webuitest.Browse(newFakeHandler(t, f), c.path, url.Values{"mode": {c.mode}})
		if w.Code != http.StatusSeeOther || w.Header().Get("Location") != c.location {
			t.Errorf("%s: got status %d to %q, want 303 to %q", name, w.Code, w.Header().Get("Location"), c.location)
		}
		if last := f.Calls[len(f.Calls)-1]; last != c.call {
			t.Errorf("%s: last call = %q, want %q", name, last, c.call)
		}
		for _, token := range f.Tokens {
			if token != "secret" {
				t.Errorf("%s: API token = %q, want the link's secret", name, token)
			}
		}
	}
}

func TestCheckRendersFreshResult(t *testing.T) {
	f := &webuitest.FakeAPI{
		Responses: map[string]any{
			"GET /v1/setup":        delegatedSetup(),
			"POST /v1/setup/check": delegatedSetup(verified, found(0, 1)),
		},
	}
	h := newFakeHandler(t, f)
	w := webuitest.Browse(h, "/s/secret/check?declined", url.Values{})
	if w.Code != http.StatusOK || !strings.Contains(w.Body.String(), "All set") {
		t.Errorf("POST check = %d, want 200 and the completed page: %s", w.Code, w.Body)
	}
	if w := webuitest.Browse(h, "/s/secret/check?declined", nil); w.Header().Get("Location") != "/s/secret?declined" {
		t.Errorf("GET check redirects to %q, want /s/secret?declined", w.Header().Get("Location"))
	}
}

func TestRateLimitedModeChangeIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		busy := &api.Problem{
			Status:     429,
			Title:      "Too Many Requests",
			Code:       api.CodeTooManyRequests,
			RetryAfter: 5 * time.Second,
		}
		f := &webuitest.FakeAPI{
			Responses: map[string]any{"GET /v1/setup": delegatedSetup(), "PUT /v1/setup/mode": busy},
		}
		start := time.Now()
		webuitest.Browse(newFakeHandler(t, f), "/s/secret/mode", url.Values{"mode": {"cname"}})
		waited := time.Since(start)
		if strings.Count(strings.Join(f.Calls, "\n"), "PUT ") != 2 || waited != busy.RetryAfter {
			t.Errorf("got calls %q in %s, want two PUT requests in %s", f.Calls, waited, busy.RetryAfter)
		}
	})
}

func TestModeChangeRejectedAfterVerification(t *testing.T) {
	f := &webuitest.FakeAPI{
		Responses: map[string]any{
			"GET /v1/setup":      delegatedSetup(),
			"PUT /v1/setup/mode": &api.Problem{Status: 409, Title: "Conflict", Code: api.CodeConflict},
		},
	}
	w := webuitest.Browse(newFakeHandler(t, f), "/s/secret/mode", url.Values{"mode": {"cname"}})
	// The language links must point to the setup page, because the form's URL does not accept GET.
	if w.Code != http.StatusConflict || !strings.Contains(w.Body.String(), "This can no longer change") {
		t.Errorf("got status %d, want 409 with an explanation: %s", w.Code, w.Body)
	}
	if !strings.Contains(w.Body.String(), `href="/s/secret?language=de"`) {
		t.Errorf("page lacks language links: %s", w.Body)
	}
}

func TestOneClickReturnRedirectsToSetupPage(t *testing.T) {
	f := &webuitest.FakeAPI{}
	for query, want := range map[string]string{
		"":         justReturned,
		"?state=1": justReturned,
		"?error=access_denied&error_description=user_cancel": "?declined",
	} {
		w := webuitest.Browse(newFakeHandler(t, f), "/s/secret/back"+query, nil)
		if w.Header().Get("Location") != "/s/secret"+want {
			t.Errorf("return with query %q redirects to %s, want /s/secret%s", query, w.Header().Get("Location"), want)
		}
	}
	if len(f.Calls) > 0 {
		t.Errorf("API calls = %s, want none", f.Calls)
	}
}

// The address of the return stays in the browser's history, and the records may be deleted later.
func TestReturnCountsOnlyBriefly(t *testing.T) {
	s := goldenPageStates()["records-gone-with-one-click"]
	h := newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}})
	ago := func(d time.Duration) string { return pageParams{ReturnedAt: webuitest.Now().Add(-d).Unix()}.Query() }
	for query, want := range map[string]string{
		ago(time.Minute):     "On its way",
		ago(5 * time.Minute): "Fix it at GoDaddy",
		ago(-time.Hour):      "Fix it at GoDaddy",
		"?returned":          "Fix it at GoDaddy",
	} {
		if body := webuitest.Browse(h, "/s/secret"+query, nil).Body.String(); !strings.Contains(body, want) {
			t.Errorf("GET %s lacks %q:\n%s", query, want, body)
		}
	}
}

func TestGETRequestsChangeNothing(t *testing.T) {
	f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": delegatedSetup()}}
	h := newFakeHandler(t, f)
	for _, path := range []string{"", "/steps.txt", "/steps.txt?format=zone", "/check", "/mode", "/back"} {
		webuitest.Browse(h, "/s/secret"+path, nil)
	}
	for _, call := range f.Calls {
		if !strings.HasPrefix(call, "GET ") {
			t.Errorf("a GET request caused the API call %s, want only reads", call)
		}
	}
}

// This test puts markup and javascript: URLs in every field that users or their DNS control.
func TestHostileInputIsEscaped(t *testing.T) {
	const evil = `"><script>alert(1)</script><a href='javascript:alert(1)'>`
	s := delegatedSetup(broken(0, api.FixValue, "TXT "+evil, "value-outdated", "value", evil))
	s.TenantName = evil
	s.DNSProvider = evil
	s.Zone = evil
	s.FromDomain = evil
	s.Domain.Name = evil
	s.Domain.Records[1].Name = evil
	s.Domain.Records[1].Value = evil
	s.Appearance = api.Appearance{
		TaglineLanguage: "en",
		Name:            evil,
		HomeURL:         "javascript:alert(1)",
		HelpContact:     "javascript:alert(1)",
		ReturnURL:       "javascript:alert(1)",
		Tagline:         evil,
		Logo:            evil,
	}
	s.OneClickURL = "javascript:alert(1)"
	for _, state := range []string{"", justReturned} {
		w := webuitest.Browse(newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}}),
			"/s/secret"+state, nil)
		root := webuitest.Parse(t, w.Body.String())
		if n := webuitest.FindAll(root, func(n *html.Node) bool { return n.DataAtom == atom.Script }); len(n) != 1 {
			t.Errorf("%s: page has %d scripts, want 1", state, len(n))
		}
		for _, n := range webuitest.FindAll(root, func(n *html.Node) bool { return n.DataAtom == atom.A }) {
			if href := webuitest.Attr(n, "href"); strings.HasPrefix(href, "javascript:") {
				t.Errorf("%s: page links to %s", state, href)
			}
		}
	}
}

// Whenever the API allows another mode, the page must offer it.
func TestModeChoiceStaysWhileModeCanChange(t *testing.T) {
	for name, s := range goldenPageStates() {
		body := browseSetup(t, s, goldenQueries[name])
		hasChoice := strings.Contains(webuitest.Text(webuitest.Parse(t, body)), "[CNAME records") ||
			strings.Contains(body, `large" name="mode"`)
		if want := len(s.AvailableModes) > 1; hasChoice != want {
			t.Errorf("%s: the page offers another mode = %t, want %t", name, hasChoice, want)
		}
	}
}

// browseSetup returns the response to a GET of the setup link of s, followed by suffix.
func browseSetup(t *testing.T, s *api.Setup, suffix string) string {
	t.Helper()
	h := newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}})
	return webuitest.Browse(h, "/s/secret"+suffix, nil).Body.String()
}

func TestStoppedMailIsReportedWithRecords(t *testing.T) {
	for name, s := range goldenPageStates() {
		d := s.Domain
		if d.VerifiedAt == nil || d.CanSend || d.Status == api.StatusWaiting {
			continue
		}
		texts := map[string]string{"page": webuitest.Text(webuitest.Parse(t, browseSetup(t, s, "")))}
		for _, format := range snippet.Formats {
			texts[format] = browseSetup(t, s, "/steps.txt?format="+format)
		}
		for where, text := range texts {
			want := []string{"Acme cannot send mail as initech.example"}
			for _, r := range d.Records {
				if r.Type == "NS" {
					want = append(want, strings.TrimSuffix(r.Value, "."))
				}
				if r.Fix == api.FixOther {
					want = append(want, r.Observed, d.ProblemOf(r).Remedy)
				}
			}
			for _, phrase := range want {
				if !strings.Contains(text, phrase) {
					t.Errorf("%s: the %s lacks %q:\n%s", name, where, phrase, text)
				}
			}
		}
	}
}

func TestDeclineNoticeEndsWithFirstRecord(t *testing.T) {
	for name, want := range map[string]bool{
		"one-click": true, "records-gone-with-one-click": true,
		"returned": false, "all-names-have-zone-twice": false, "key-not-ready": false,
	} {
		body := browseSetup(t, goldenPageStates()[name], "?declined")
		if got := strings.Contains(body, "nothing has changed"); got != want {
			t.Errorf("%s: the notice is shown = %t, want %t", name, got, want)
		}
	}
}

func TestFinishedPageOffersAllDownloads(t *testing.T) {
	body := browseSetup(t, goldenPageStates()["done"], "")
	for _, format := range snippet.Formats[1:] {
		if !strings.Contains(body, "/steps.txt?format="+format) {
			t.Errorf("the page lacks the download %s:\n%s", format, body)
		}
	}
}

func TestTrailingPunctuationIsIgnored(t *testing.T) {
	h := newFakeHandler(t, &webuitest.FakeAPI{})
	for _, link := range []string{"/s/secret", "/s/secret?language=pt-BR", "/s/secret/steps.txt"} {
		for _, end := range []string{".", ",", ").", "!", "%3E", "%22", "%20", "%E3%80%82"} {
			if got := webuitest.Browse(h, link+end, nil).Header().Get("Location"); got != link {
				t.Errorf("GET %s redirects to %q, want %q", link+end, got, link)
			}
		}
	}
}

func BenchmarkSetupPage(b *testing.B) {
	h := newFakeHandler(b, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": cnameSetup()}})
	for b.Loop() {
		if w := webuitest.Browse(h, "/s/secret", nil); w.Code != http.StatusOK {
			b.Fatalf("status = %d, want 200", w.Code)
		}
	}
}
