package archtest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The workarounds for hashicorp/raft depend on its internals, which any release may change. Their
// table must name the versions in use, and only functions and tests that exist.
func TestRaftWorkaroundTableIsCurrent(t *testing.T) {
	const page = "cluster/README.md"
	read := func(path string) string {
		t.Helper()
		text, err := os.ReadFile(filepath.Join(repoRoot, path))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	text := read(page)

	// The pattern also matches a replace directive.
	modules := regexp.MustCompile(`github\.com/hashicorp/raft.*`).FindAllString(read("go.mod"), -1)
	if len(modules) == 0 {
		t.Error("go.mod does not mention hashicorp/raft")
	}
	for _, module := range modules {
		if !strings.Contains(text, "`"+module+"`") {
			t.Errorf("go.mod has %s; check each workaround in the table of %s against it, "+
				"and then update the version there", module, page)
		}
	}

	tests := allTestSourceText(t)
	codePattern := regexp.MustCompile(`\[(\w+)\]\((\S+\.go)\)`)
	_, rows, ok := strings.Cut(text, "---|\n")
	if !ok {
		t.Fatalf("%s has no table", page)
	}
	rows, _, _ = strings.Cut(rows, "\n\n")
	for row := range strings.Lines(rows) {
		links, names := codePattern.FindAllStringSubmatch(row, -1), testNamePattern.FindAllString(row, -1)
		needsTest := !strings.Contains(row, "| speed |")
		if len(links) == 0 || needsTest && len(names) == 0 {
			t.Errorf("%s: this row lacks its code or its test: %s", page, row)
		}
		for _, link := range links {
			name, file := link[1], "cluster/"+link[2]
			if !regexp.MustCompile(`\nfunc (\(.*\) )?` + name + `\(`).MatchString(read(file)) {
				t.Errorf("%s names the function %s, which is not in %s", page, name, file)
			}
		}
		for _, name := range names {
			if !strings.Contains(tests, "\nfunc "+name+"(") {
				t.Errorf("%s names %s, which does not exist", page, name)
			}
		}
	}
}
