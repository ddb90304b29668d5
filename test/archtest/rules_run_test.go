package archtest

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A component can pass its own tests and still fail in the program because it was never wired up.
// Every command must therefore succeed at least once in a test, invoked as a user would invoke it.

// mentionOnlyTestFilePattern matches the test files that mention commands without running them.
var mentionOnlyTestFilePattern = regexp.MustCompile(`^(rules_|documents_|runbook_|cli_)`)

// sourceRunsCommand reports whether text, a test script or Go source, runs command and expects it
// to succeed.
func sourceRunsCommand(text string, command []string, isScript bool) bool {
	if !isScript {
		// Some commands need a machine on which the package is installed.
		onNode := regexp.MustCompile(`runOnNode\("[\d.]+",\s*.authd ` + strings.Join(command, " ") + ` &&`)
		return strings.Contains(text, `"`+strings.Join(command, `", "`)+`"`) || onNode.MatchString(text) ||
			strings.Contains(text, `mustRunDocCommand("`+strings.Join(command, " ")+" ")
	}
	for line := range strings.Lines(text) {
		word, _, _ := strings.Cut(line, " ")
		if !slices.Contains([]string{"#", "!", "exits", "stdout", "stderr"}, word) &&
			strings.Contains(line, "authd "+strings.Join(command, " ")) {
			return true
		}
	}
	return false
}

func TestEveryCommandIsRunByATest(t *testing.T) {
	for text, want := range map[string]bool{
		"exec authd tenant list\n":     true,
		"# authd tenant list\n":        false,
		"exits 1 authd tenant list\n":  false,
		"stdout 'authd tenant list'\n": false,
	} {
		if sourceRunsCommand(text, []string{"tenant", "list"}, true) != want {
			t.Errorf("sourceRunsCommand(%q) = %t, want %t", text, !want, want)
		}
	}
	scripts, err := filepath.Glob("../../testdata/scripts/*")
	if err != nil {
		t.Fatal(err)
	}
	unit, _ := filepath.Glob("../../internal/cli/*_test.go")
	tests, err := filepath.Glob("../e2e/*_test.go")
	if err != nil {
		t.Fatal(err)
	}
	texts := map[string]string{}
	for _, path := range slices.Concat(scripts, unit, tests) {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if !mentionOnlyTestFilePattern.MatchString(filepath.Base(path)) {
			texts[path] = string(text)
		}
	}
	for _, leaf := range authdParser(t).Model.Leaves(true) {
		command := strings.Fields(leaf.FullPath())[1:]
		ran := false
		for path, text := range texts {
			ran = ran || sourceRunsCommand(text, command, !strings.HasSuffix(path, ".go"))
		}
		if !ran {
			t.Errorf("no test runs authd %s: add it to a script in testdata/scripts", strings.Join(command, " "))
		}
	}
}
