package setuppage

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/html"
	"golang.org/x/net/html/atom"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/testenv"
	"authd/internal/web/snippet"
	"authd/internal/web/webui/webuitest"
)

// getInLanguage gets path with the given Accept-Language header.
func getInLanguage(h http.Handler, path, language string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodGet, path, nil)
	r.Header.Set("Accept-Language", language)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// This test finds sentences that remain in English, and placeholders that are not expanded.
func TestEveryPageIsFullyTranslated(t *testing.T) {
	testenv.MarkSlow(t)
	c, err := i18n.Load("")
	if err != nil {
		t.Fatal(err)
	}
	placeholder := regexp.MustCompile(`\{[a-z]+\}`)
	for name, state := range goldenPageStates() {
		h := newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": state}})
		english := translatableTexts(webuitest.Parse(t,
			getInLanguage(h, "/s/secret"+goldenQueries[name], "en").Body.String()))
		for _, l := range c.Languages[1:] {
			root := webuitest.Parse(t, getInLanguage(h, "/s/secret"+goldenQueries[name], l.Tag).Body.String())
			checkPageInvariants(t, root)
			got := webuitest.Attr(webuitest.FindAll(root, func(n *html.Node) bool {
				return n.DataAtom == atom.Html
			})[0], "lang")
			if got != l.Tag {
				t.Errorf("%s: lang attribute = %q, want %q", name, got, l.Tag)
			}
			if unfilled := placeholder.FindString(webuitest.Text(root)); unfilled != "" {
				t.Errorf("%s in %s has the unexpanded placeholder %s", name, l.Tag, unfilled)
			}
			for _, s := range translatableTexts(root) {
				// The API translates the problems.
				isInProblem := func(p api.DomainProblem) bool { return strings.Contains(p.Summary()+" "+p.Remedy, s) }
				if slices.Contains(english, s) && !slices.ContainsFunc(state.Domain.Problems, isInProblem) {
					t.Errorf("%s in %s has untranslated text: %s", name, l.Tag, s)
				}
			}
		}
	}
}

// translatableTexts returns the text nodes of a page that should be translated. It omits names,
// record values and the platform's tagline.
func translatableTexts(root *html.Node) (list []string) {
	for n := range root.Descendants() {
		text := strings.Join(strings.Fields(n.Data), " ")
		if n.Type == html.TextNode && strings.Count(text, " ") > 1 &&
			!strings.HasPrefix(text, "Terraform") && !strings.Contains(text, "v=") {
			list = append(list,
				strings.ReplaceAll(text, "Your newsletters and receipts then come from your own name.", ""))
		}
	}
	return list
}

func TestChosenLanguageIsPreserved(t *testing.T) {
	h := newFakeHandler(t, &webuitest.FakeAPI{
		Responses: map[string]any{"GET /v1/setup": delegatedSetup(), "PUT /v1/setup/mode": cnameSetup()},
	})
	root := webuitest.Parse(t, getInLanguage(h, "/s/secret?language=de", "fr").Body.String())
	text := webuitest.Text(root)
	if !strings.Contains(text, "Jetzt prüfen") {
		t.Errorf("page lacks German text:\n%s", text)
	}
	if !strings.Contains(text, "/s/secret/steps.txt?language=de") ||
		!strings.Contains(text, "日本語 </s/secret?language=ja>") {
		t.Errorf("page lacks links with a language:\n%s", text)
	}
	for _, f := range webuitest.FindAll(root, func(n *html.Node) bool { return n.DataAtom == atom.Form }) {
		if action := webuitest.Attr(f, "action"); !strings.HasSuffix(action, "?language=de") {
			t.Errorf("form action = %s, want it to end in ?language=de", action)
		}
	}
	if !strings.Contains(text, "%2Fs%2Fsecret%3Flanguage%3Dde") {
		t.Errorf("mailto link lacks the language:\n%s", text)
	}
	location := getInLanguage(h, "/s/secret/back?language=de", "fr").Header().Get("Location")
	if want := "/s/secret" + justReturned + "&language=de"; location != want {
		t.Errorf("redirect from the provider = %s, want %s", location, want)
	}
	if steps := getInLanguage(h, "/s/secret/steps.txt?language=ja",
		"").Body.String(); !strings.Contains(steps, "タイプ: NS") || !strings.Contains(steps, "/s/secret?language=ja ") {
		t.Errorf("steps.txt lacks Japanese text or a link with the language:\n%s", steps)
	}
}

// The API translates the problems, and all other text must follow them.
func TestDownloadHasOneLanguage(t *testing.T) {
	for name, s := range goldenPageStates() {
		for i := range s.Domain.Problems {
			s.Domain.Problems[i].Message, s.Domain.Problems[i].Remedy = "問題", "対処"
		}
		h := newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}})
		for _, format := range snippet.Formats {
			text := getInLanguage(h, "/s/secret/steps.txt?format="+format, "ja").Body.String()
			if english := threeLatinWords.FindString(text); english != "" || !strings.Contains(text, "メール") {
				t.Errorf("%s: the Japanese %s has the words %q:\n%s", name, format, english, text)
			}
		}
	}
}

var threeLatinWords = regexp.MustCompile(`[a-z]+ [a-z]+ [a-z]+`)

// A reader knows their domain by its Unicode name, but must copy the other form.
func TestDownloadsShowInternationalNames(t *testing.T) {
	s := goldenPageStates()["international"]
	tip("mx-missing")(s)
	s.Domain.Problems[len(s.Domain.Problems)-1].Severity = api.SeverityWarning
	for _, format := range snippet.Formats {
		text := browseSetup(t, s, "/steps.txt?format="+format)
		want := []string{"as xn--bcher-kva.example (bücher.example)\n", "(café.bücher.example) has no MX record"}
		if format == "text" {
			want = append(want, "of xn--bcher-kva.example (bücher.example).", "Name: xn--caf-dma\n   (café)\n")
		}
		for _, phrase := range want {
			if !strings.Contains(text, phrase) {
				t.Errorf("the %s lacks %q:\n%s", format, phrase, text)
			}
		}
	}
}
