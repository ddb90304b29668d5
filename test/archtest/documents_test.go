package archtest

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	markdownLinkPattern  = regexp.MustCompile(`\]\(([^)\s#]*)(?:#([^)\s]+))?\)`)
	filePathPattern      = regexp.MustCompile("`([a-z]+/[a-z0-9_/.]*\\.(?:go|md|toml|yml))`")
	testNamePattern      = regexp.MustCompile(`\b(?:Test|Fuzz)[A-Z]\w+`)
	nonAnchorCharPattern = regexp.MustCompile(`[^\p{L}\p{N}\s_-]`)
)

// headingAnchors returns the set of anchors that GitHub generates for the headings of a Markdown
// document.
func headingAnchors(text string) map[string]bool {
	anchors := make(map[string]bool)
	for line := range strings.Lines(text) {
		if _, heading, ok := strings.Cut(line, "# "); ok && strings.Trim(line[:strings.Index(line, "# ")], "#") == "" {
			heading = nonAnchorCharPattern.ReplaceAllString(strings.ToLower(strings.TrimSpace(heading)), "")
			anchors[strings.ReplaceAll(heading, " ", "-")] = true
		}
	}
	return anchors
}

// allTestSourceText returns the concatenated text of all test files.
func allTestSourceText(t *testing.T) string {
	t.Helper()
	var b strings.Builder
	for _, s := range parsedSources(t) {
		if s.isTest {
			b.Write(s.text)
		}
	}
	return b.String()
}

// Every link in the documentation must resolve, and every file and test that it mentions must
// exist.
func TestDocReferencesExist(t *testing.T) {
	tests := allTestSourceText(t)
	documents := []string{"../../README.md", "../../ARCHITECTURE.md",
		"../../CHANGELOG.md", "../../CONTRIBUTING.md", "../../SECURITY.md"}
	documents = append(documents, allDocs(t)...)
	for _, pattern := range []string{"bench/*.md", "examples/*/*.md", "test*/README.md", "testdata/*/README.md"} {
		found, err := filepath.Glob(filepath.Join(repoRoot, pattern))
		if err != nil {
			t.Fatal(err)
		}
		documents = append(documents, found...)
	}
	links, files := 0, 0
	for _, path := range documents {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range markdownLinkPattern.FindAllStringSubmatch(string(text), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			links++
			target := path
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(path), m[1])
			}
			targetText, err := os.ReadFile(target)
			if info, statErr := os.Stat(target); statErr != nil || err != nil && !info.IsDir() {
				t.Errorf("%s: target of link %s does not exist", path, m[0])
			} else if m[2] != "" && !headingAnchors(string(targetText))[m[2]] {
				t.Errorf("%s: %s has no heading for #%s", path, target, m[2])
			}
		}
		if strings.HasPrefix(filepath.Base(path), "CHANGELOG") || strings.Contains(path, "/bench/") {
			continue // these documents also describe past versions
		}
		for _, name := range testNamePattern.FindAllString(string(text), -1) {
			if !strings.Contains(tests, "\nfunc "+name) { // a prefix is enough, as for go test -run
				t.Errorf("%s mentions test %s, which does not exist", path, name)
			}
		}
		for _, m := range filePathPattern.FindAllStringSubmatch(string(text), -1) {
			files++
			if _, err := os.Stat(filepath.Join(repoRoot, m[1])); err != nil {
				t.Errorf("%s mentions file %s, which does not exist; update the path", path, m[1])
			}
		}
	}
	if links < 50 || files < 30 {
		t.Errorf("found %d links and %d file paths, want at least 50 and 30", links, files)
	}
}

// A go test command whose pattern matches no test in the package runs nothing and prints "ok", so a
// stale command in a document would go unnoticed.
func TestDocGoTestCommandsMatchTests(t *testing.T) {
	tests := map[string][]string{}
	for _, s := range parsedSources(t) {
		for _, d := range s.file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && s.isTest && f.Recv == nil {
				tests[s.pkg] = append(tests[s.pkg], f.Name.Name)
			}
		}
	}
	commandPattern := regexp.MustCompile(`(?:go\s+test|\$\(FULL\)) ` + "[^`\n]*")
	pkgPattern := regexp.MustCompile(` \./([a-z0-9/]+)`)
	selectorPattern := regexp.MustCompile(`-(?:run|bench) '?([A-Z][\w|]+)`)
	found := 0
	for _, path := range []string{"Makefile", "ARCHITECTURE.md",
		"CONTRIBUTING.md", "bench/RESULTS.md", "test/README.md", "testdata/README.md", "test/rehearsal/run"} {
		text, err := os.ReadFile(filepath.Join(repoRoot, path))
		if err != nil {
			t.Fatal(err)
		}
		for _, line := range commandPattern.FindAllString(string(text), -1) {
			pkgs := pkgPattern.FindAllStringSubmatch(line, -1)
			var names []string
			for _, pkg := range pkgs {
				names = append(names, tests[pkg[1]]...)
			}
			for _, m := range selectorPattern.FindAllStringSubmatch(line, -1) {
				for part := range strings.SplitSeq(m[1], "|") {
					found++
					hasPart := func(name string) bool { return strings.Contains(name, part) }
					if part != "XXX" && pkgs != nil && !slices.ContainsFunc(names, hasPart) {
						t.Errorf("%s: %s: no test of those packages has %s in its name", path, line, part)
					}
				}
			}
		}
	}
	if found < 10 {
		t.Errorf("found %d test patterns in go test commands, want at least 10", found)
	}
}
