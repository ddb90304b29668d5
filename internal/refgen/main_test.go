package main

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

func TestReferenceIsCurrent(t *testing.T) {
	for _, g := range generators {
		want, err := g.generate()
		if err != nil {
			t.Error(err)
		} else if readPage(t, g.path) != want {
			t.Errorf("%s is out of date; run: go generate ./...", g.path)
		}
	}
}

// The generated pages repeat the program's help, messages and descriptions, which must use the
// words of the glossary. The API's own names are exempt: those are code, or part of a longer name.
// The pattern omits words that also have an innocent meaning, such as "signer" and "claim".
func TestReferenceUsesGlossary(t *testing.T) {
	code := regexp.MustCompile("`[^`\n]+`")
	replaced := regexp.MustCompile(`(?i)[\s"(](standby keys?|leak(ed|s)?|compromised|sender requests?|signing scopes?|` +
		`allowances?|cosign(ed|ing)|tracking hosts?|return paths?)\b`)
	for _, g := range generators {
		for _, m := range replaced.FindAllStringSubmatch(code.ReplaceAllString(readPage(t, g.path), ""), -1) {
			t.Errorf("%s says %q, want the word in docs/reference/glossary.md", g.path, m[1])
		}
	}
}

func readPage(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repoRoot, path))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
