package archtest

import (
	"bytes"
	"go/ast"
	"go/types"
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
	testFuncPattern      = regexp.MustCompile(`^(?:Test|Fuzz|Benchmark)`)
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

// markdownFiles returns the paths of the documents for users and for contributors.
func markdownFiles(t *testing.T) []string {
	t.Helper()
	documents := []string{"../../README.md", "../../ARCHITECTURE.md",
		"../../CHANGELOG.md", "../../CONTRIBUTING.md", "../../SECURITY.md"}
	documents = append(documents, allDocs(t)...)
	for _, pattern := range []string{"examples/*/*.md", "test*/README.md", "testdata/*/README.md"} {
		found, err := filepath.Glob(filepath.Join(repoRoot, pattern))
		if err != nil {
			t.Fatal(err)
		}
		documents = append(documents, found...)
	}
	return documents
}

// Every link in the documentation must resolve, and every file and test that it mentions must
// exist.
func TestDocReferencesExist(t *testing.T) {
	tests := allTestSourceText(t)
	links, files := 0, 0
	for _, path := range markdownFiles(t) {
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
		if strings.HasPrefix(filepath.Base(path), "CHANGELOG") {
			continue // it also describes past versions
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

// A go test command prints "ok" if its pattern matches no test, and also if the test skips itself for
// lack of the tag integration. A wrong command in a document or a comment would thus go unnoticed.
func TestDocGoTestCommandsRunTests(t *testing.T) {
	texts := map[string]string{}
	for _, path := range append(markdownFiles(t), repoRoot+"/Makefile", repoRoot+"/test/rehearsal/run") {
		texts[path] = readText(t, path)
	}
	tests := map[string][]string{}
	for _, s := range parsedSources(t) {
		for _, d := range s.file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && s.isTest && testFuncPattern.MatchString(f.Name.Name) {
				tests[s.pkg] = append(tests[s.pkg], s.file.Name.Name+"."+f.Name.Name)
			}
		}
		for _, c := range s.file.Comments {
			texts[s.pkg+"/"+s.name] += c.Text()
		}
	}
	needsTag := funcsThatNeedIntegrationTag(t)
	commandPattern := regexp.MustCompile(`(?:go\s+test|\$\(FULL\)) ` + "[^`\n]*")
	pkgPattern := regexp.MustCompile(` \./([a-z0-9/]+)`)
	selectorPattern := regexp.MustCompile(`-(?:run|bench) '?([A-Z][\w|]+)`)
	found := 0
	for path, text := range texts {
		for _, line := range commandPattern.FindAllString(text, -1) {
			hasTag := strings.Contains(line, "-tags integration") || strings.HasPrefix(line, "$(FULL)")
			pkgs := pkgPattern.FindAllStringSubmatch(line, -1)
			var names []string
			for _, pkg := range pkgs {
				names = append(names, tests[pkg[1]]...)
			}
			for _, m := range selectorPattern.FindAllStringSubmatch(line, -1) {
				for part := range strings.SplitSeq(m[1], "|") {
					found++
					hasPart := func(name string) bool { return strings.Contains(name, part) }
					runsWithoutTag := func(name string) bool { return hasPart(name) && !needsTag[name] }
					switch {
					case pkgs == nil:
					case !slices.ContainsFunc(names, hasPart):
						t.Errorf("%s: %s: no test of those packages has %s in its name", path, line, part)
					case !hasTag && !slices.ContainsFunc(names, runsWithoutTag):
						t.Errorf("%s: %s: %s runs only with -tags integration", path, line, part)
					}
				}
			}
		}
	}
	if found < 10 {
		t.Errorf("found %d test patterns in go test commands, want at least 10", found)
	}
}

// funcsThatNeedIntegrationTag returns the functions, as in "testenv.MarkSlow", that are absent without
// the tag integration, or that skip the test, directly or through others. It ignores calls in nested
// blocks, because those may skip only a part of the test.
func funcsThatNeedIntegrationTag(t *testing.T) map[string]bool {
	queue := []string{"testenv.MarkSlow", "testnet.RequirePrograms"}
	callers := map[string][]string{}
	for _, s := range parsedSources(t) {
		prefix := s.file.Name.Name + "."
		for _, d := range s.file.Decls {
			f, ok := d.(*ast.FuncDecl)
			if !ok || f.Recv != nil {
				continue
			}
			if bytes.HasPrefix(s.text, []byte("//go:build integration")) {
				queue = append(queue, prefix+f.Name.Name)
			}
			ast.Inspect(f, func(n ast.Node) bool {
				if call, ok := n.(*ast.CallExpr); ok {
					callee := types.ExprString(call.Fun)
					if !strings.Contains(callee, ".") {
						callee = prefix + callee
					}
					callers[callee] = append(callers[callee], prefix+f.Name.Name)
				}
				block, isBlock := n.(*ast.BlockStmt)
				return !isBlock || block == f.Body
			})
		}
	}
	needsTag := map[string]bool{}
	for ; len(queue) > 0; queue = queue[1:] {
		if name := queue[0]; !needsTag[name] {
			needsTag[name] = true
			queue = append(queue, callers[name]...)
		}
	}
	return needsTag
}
