package setuppage

import (
	"encoding/json"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/testenv"
	"authd/internal/web/webui/webuitest"
)

// deletionVerbs matches the verbs that ask for a deletion, for each language.
var deletionVerbs = map[string]*regexp.Regexp{
	"en":    regexp.MustCompile(`(?i)\b(delete|remove|erase|clear)\b`),
	"de":    regexp.MustCompile(`(?i)\b(lösch|entfern)`),
	"es":    regexp.MustCompile(`(?i)\b(elimin|suprim|borr[ae]|quite|retire)`),
	"fr":    regexp.MustCompile(`(?i)\b(supprim|effac|retire|enlev)`),
	"ja":    regexp.MustCompile(`削除|消して|取り除`),
	"pt-BR": regexp.MustCompile(`(?i)\b(exclu[ai]|remov|apague|delet)`),
}

// readTemplates returns the message templates of a language, keyed by code.
func readTemplates(t *testing.T, language string) (templates map[string]string) {
	t.Helper()
	text, err := os.ReadFile("../../i18n/" + language + ".json")
	if err == nil {
		err = json.Unmarshal(text, &templates)
	}
	if err != nil {
		t.Fatal(err)
	}
	return templates
}

// Every message that asks for a deletion must be known to [i18n.AdvisesDeletingRecord], so that it
// is hidden for unproven domains.
func TestDeletionCodesAreComplete(t *testing.T) {
	hasVerb := map[string]bool{}
	for language, verbs := range deletionVerbs {
		for code, text := range readTemplates(t, language) {
			if !verbs.MatchString(text) {
				continue
			}
			hasVerb[code] = true
			if !i18n.AdvisesDeletingRecord(code) {
				t.Errorf("%s.json: %q asks for a deletion: reword it, or add the code to internal/i18n/deletion.go: %q", language, code, text)
			}
		}
	}
	for code := range readTemplates(t, "en") {
		if i18n.AdvisesDeletingRecord(code) && !hasVerb[code] {
			t.Errorf("AdvisesDeletingRecord(%q) = true, but no translation asks for a deletion", code)
		}
	}
}

// An attacker can claim any name and send its owner to the setup page. For an unproven domain, no
// language and no output format may therefore ask for a deletion.
func TestUnprovenDomainShowsNoDeletionAdvice(t *testing.T) {
	testenv.MarkSlow(t)
	unproven := map[string]*api.Setup{"all advice": setupWithAllAdvice(t)}
	for name, s := range goldenPageStates() {
		if s.Domain.State == api.DomainPending {
			unproven[name] = s
		}
	}
	if len(unproven) < 10 {
		t.Fatalf("got %d pending domains, want at least 10", len(unproven))
	}
	for name, s := range unproven {
		h := newFakeHandler(t, &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": s}})
		for language, verbs := range deletionVerbs {
			for _, path := range []string{"?", justReturned + "&", "/steps.txt?", "/steps.txt?format=zone&",
				"/steps.txt?format=cloudflare&", "/steps.txt?format=route53&"} {
				w := webuitest.Browse(h, "/s/secret"+path+"language="+language, nil)
				text := w.Body.String()
				if !strings.Contains(path, "steps") {
					text = webuitest.Text(webuitest.Parse(t, text))
				}
				if w.Code != 200 || !strings.Contains(text, "Initech") {
					t.Errorf("%s, %s%s: status = %d, want 200 and the name of the requesting account: %s",
						name, path, language, w.Code, text)
				}
				if loc := verbs.FindStringIndex(text); loc != nil {
					t.Errorf("%s, %s%s asks for a deletion: …%s…",
						name, path, language, text[max(0, loc[0]-100):min(len(text), loc[1]+100)])
				}
			}
		}
	}
}

// setupWithAllAdvice returns a pending domain that has every message allowed for unproven domains,
// both as record advice and as a note.
func setupWithAllAdvice(t *testing.T) *api.Setup {
	t.Helper()
	s := cnameSetup()
	for _, code := range slices.Sorted(maps.Keys(readTemplates(t, "en"))) {
		if !i18n.AdvisesDeletingRecord(code) {
			name := "r" + strconv.Itoa(len(s.Domain.Records))
			addRecord(s, api.PurposeBounce, "CNAME", name, name)
			broken(len(s.Domain.Records)-1, api.FixOther, "A 192.0.2.1", code)(s)
			tip(code)(s)
		}
	}
	return s
}
