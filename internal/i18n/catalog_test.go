package i18n

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestEveryLanguageHasAllTemplates(t *testing.T) {
	c, err := Load("") // Load checks the placeholders
	if err != nil {
		t.Fatal(err)
	}
	var tags []string
	for _, l := range c.Languages {
		tags = append(tags, l.Tag)
		for _, code := range slices.Sorted(maps.Keys(English().templates)) {
			text, ok := l.templates[code]
			if !ok || strings.TrimSpace(text) == "" {
				t.Errorf("%s.json lacks %q", l.Tag, code)
			}
			// A translation must keep the split into problem and remedy, and a value to copy must
			// stay at the end.
			want := English().templates[code]
			if strings.Count(text, "\n") != strings.Count(want, "\n") ||
				strings.HasSuffix(want, "{value}") != strings.HasSuffix(text, "{value}") {
				t.Errorf("%s.json: template %q = %q, want the same structure as in English", l.Tag, code, text)
			}
		}
	}
	if want := []string{"en", "de", "es", "fr", "ja", "pt-BR"}; !slices.Equal(tags, want) {
		t.Errorf("languages = %q, want %q", tags, want)
	}
}

func TestNegotiate(t *testing.T) {
	c, err := Load("")
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ requested, header, want string }{
		{"", "", "en"},
		{"", "de-CH, de;q=0.9, en;q=0.8", "de"},
		{"", "nl, en;q=0.5, fr;q=0.7", "fr"},
		{"", "pt-PT", "pt-BR"},
		{"", "PT-br", "pt-BR"},
		{"", "fr;q=0, nl", "en"},
		{"", "de;q=a lot, ja", "ja"},
		{"ja", "de", "ja"},
		{"klingon", "de", "de"},
		{"", "de-CH, en;q=0.8", "de"},
		{"", "fr-CA, en-US;q=0.9, en;q=0.8", "fr"},
		{"", "en-GB, de;q=0.9", "en"},
		{"", "es-MX, en", "es"},
		{"", "pt, en;q=0.5", "pt-BR"},
		{"", "pt-PT, pt;q=0.9, en;q=0.8", "pt-BR"},
		{"", "xx, fr;q=0.5", "fr"},
		{"", "*", "en"},
		{"", "nl, de;q=0.5", "de"},
		{"", "da, de;q=0.5", "de"},
		{"", "uk, fr;q=0.9", "fr"},
		{"", "hi, fr;q=0.9", "fr"},
		{"", strings.Repeat("nl,", 19) + "de", "de"},
		{"", strings.Repeat("nl,", 5000) + "de", "en"},
	} {
		if got := c.Negotiate(tt.requested, tt.header).Tag; got != tt.want {
			t.Errorf("Negotiate(%q, %q) = %s, want %s", tt.requested, tt.header, got, tt.want)
		}
	}
}

func TestLoadCustomTranslations(t *testing.T) {
	for name, tt := range map[string]struct{ file, text, err string }{
		"overridden template":   {"de.json", `{"done":"Geschafft!"}`, ""},
		"new language":          {"nl.json", `{"language":"Nederlands","done":"Klaar!"}`, ""},
		"lowercase tag":         {"pt-br.json", `{"done":"Geschafft!"}`, ""},
		"a script and a region": {"sr-Latn-RS.json", `{"done":"Klaar!"}`, ""},
		"an underscore": {"pt_BR.json", `{"done":"Pronto!"}`,
			"pt_BR.json: invalid language tag: rename the file to pt-BR.json"},
		"invalid tag": {"deutsch.json", `{"done":"Geschafft!"}`,
			"deutsch.json: invalid language tag: name the file like de.json"},
		"a retired code":     {"nl.json", `{"done":"Klaar!","works-now":"Werkt"}`, ""},
		"a code with a typo": {"de.json", `{"doen":"Geschafft!"}`, `de.json has the code "doen"`},
		"missing placeholder": {"de.json", `{"title":"{platform} sendet"}`,
			"must have the placeholders {domain} {platform}"},
		"invalid JSON": {"de.json", `{"done":`, "parse translations for language de"},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, tt.file), []byte(tt.text), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := Load(dir)
		if tt.err != "" {
			if err == nil || !strings.Contains(err.Error(), tt.err) {
				t.Errorf("%s: Load() = %v, want an error containing %q", name, err, tt.err)
			}
			if c.Find("de").Text("done") == "" {
				t.Errorf("%s: Load() returned no usable catalog", name)
			}
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		l := c.Negotiate(strings.TrimSuffix(tt.file, ".json"), "")
		if got := l.Text("done"); got != "Geschafft!" && got != "Klaar!" {
			t.Errorf("%s: done = %q, want the custom text", name, got)
		}
		if l.Text("check") == "" {
			t.Errorf("%s: check is empty, want a fallback", name)
		}
		if l.Text("language") == "English" {
			t.Errorf("%s: the language is named English, want its own name or tag", name)
		}
	}
	if c, err := Load(filepath.Join(t.TempDir(), "gone")); err == nil || len(c.Languages) < 2 {
		t.Errorf("Load of a missing directory = %v, want an error and the built-in languages", err)
	}
}

// A platform keeps its files for years, while codes and placeholders may change between releases.
func TestLoadSkipsOnlyInvalidTemplates(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"de.json": `{"done":"Geschafft!","title":"{platform} sendet","of-an-older-release":"Hallo"}`,
		"fr.json": `{"done":`,
		"nl.json": `{"done":"Klaar!"}`,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c, err := Load(dir)
	if err == nil {
		t.Fatal("Load succeeded, want an error that lists the invalid templates")
	}
	for _, want := range []string{`"of-an-older-release"`, `"title"`, "language fr"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("error does not mention %s: %v", want, err)
		}
	}
	builtin, err := Load("")
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ tag, code, want string }{
		{"de", "done", "Geschafft!"},
		{"nl", "done", "Klaar!"},
		{"de", "title", builtin.Find("de").Template("title")},
		{"fr", "done", builtin.Find("fr").Template("done")},
	} {
		if got := c.Find(tt.tag).Template(tt.code); got != tt.want {
			t.Errorf("%s: Template(%q) = %q, want %q", tt.tag, tt.code, got, tt.want)
		}
	}
}
