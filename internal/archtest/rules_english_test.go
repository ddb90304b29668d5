package archtest

import (
	"go/ast"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// oldPhrases are words that a native reader stumbles over, and names that are Ubuntu's, each with what to write. They must not
// come back in what people read: the docs, the set-up page, the console, help, and messages.
var oldPhrases = []struct{ old, now string }{
	{`records? (?:that )?leads? to`, "records point to a name"},
	{`CNAMEs? (?:that )?leads? to`, "CNAMEs point to a name"},
	{`DNS (?:does not )?leads? (?:here|to)`, "the customer's records point to authd"},
	{`more than half of the (?:nodes|voters|disks)`, "a majority of the nodes"},
	{`ha(?:s|ve) all data`, "keeps a full copy of the data"},
	{`mend(?:s|ed|ing)?`, "fix"},
	{`for ever`, "permanently"},
	{`people who run authd`, "operators"},
	{`report a fault`, "report a bug, or a vulnerability"},
	{`looks? at (?:the |a |their )?customers?['’]s? DNS`, "a DNS check; authd checks the customer's DNS"},
	{`also if`, "even if"},
	{`(?:goes|go|going) on by (?:itself|themselves)`, "continues automatically"},
	{`(?:/etc|/run|/var/lib|share/doc)/authd(?:[^-a-z]|$)`, "authd-dns, because Ubuntu has another authd"},
	{`(?:systemctl [a-z -]+|journalctl -u )authd(?:[^-a-z]|$)`, "authd-dns, because Ubuntu has another authd"},
}

var oldPhrase = func() *regexp.Regexp {
	var all []string
	for _, p := range oldPhrases {
		all = append(all, "("+p.old+")")
	}
	return regexp.MustCompile(`(?i)(?:^|[^\w-])(?:` + strings.Join(all, "|") + `)(?:[^\w-]|$)`)
}()

// oldPhraseIn gives the first old phrase of a text, which may go over two lines, and what to write.
func oldPhraseIn(text string) (old, now string) {
	m := oldPhrase.FindStringSubmatch(strings.Join(strings.Fields(text), " "))
	for i := range oldPhrases {
		if m != nil && m[i+1] != "" {
			return m[i+1], oldPhrases[i].now
		}
	}
	return "", ""
}

func TestOldWordsInTextsAreFound(t *testing.T) {
	for text, want := range map[string]string{
		"These records\n  lead to a name": "records lead to", "Fix the amendment": "", "Mend that first.": "Mend", "It is kept for ever.": "for ever",
		"systemctl enable --now authd": "systemctl enable --now authd", "systemctl enable --now authd-dns": "", "/etc/authd-dns/kek": "", "/usr/bin/authd": "",
		"more than half of the nodes": "more than half of the nodes", "the leader": "",
	} {
		if old, _ := oldPhraseIn(text); old != want {
			t.Errorf("%q has %q, not %q", text, old, want)
		}
	}
}

func TestOldWordsStayAwayFromTexts(t *testing.T) {
	read := 0
	for _, pattern := range []string{"*.md", "docs/*.md", "testdata/*.md", "testdata/*/README.md", "internal/i18n/en.json", "internal/pages/templates/*.html", "deploy/*.*", "deploy/package/*"} {
		paths, err := filepath.Glob(filepath.Join(root, pattern))
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range paths {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			read++
			for paragraph := range strings.SplitSeq(string(text), "\n\n") {
				if old, now := oldPhraseIn(paragraph); old != "" && filepath.Base(path) != "CHANGELOG.md" {
					t.Errorf("%s: instead of %q write: %s", path, old, now)
				}
			}
		}
	}
	if read < 60 {
		t.Errorf("only %d files were read", read)
	}
	for _, s := range sources(t) {
		if s.test || !strings.HasPrefix(s.pkg, "internal/cli") && !strings.HasPrefix(s.pkg, "api") {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if text, ok := n.(*ast.BasicLit); ok && text.Kind == token.STRING {
				value, err := strconv.Unquote(text.Value)
				if old, now := oldPhraseIn(value); err == nil && old != "" {
					t.Errorf("%s: instead of %q write: %s", s.fset.Position(text.Pos()), old, now)
				}
			}
			return true
		})
	}
}
