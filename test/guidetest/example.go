package guidetest

import (
	"os"
	"strings"
	"testing"
)

// Example returns the indented example that contains substr in the Markdown file at path. It
// fails the test unless there is exactly one.
func Example(t testing.TB, path, substr string) string {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var found []string
	for paragraph := range strings.SplitSeq("\n"+string(page), "\n\n") {
		if strings.HasPrefix(paragraph, " ") && strings.Contains(paragraph, substr) {
			found = append(found, strings.ReplaceAll("\n"+paragraph, "\n    ", "\n")[1:]+"\n")
		}
	}
	if len(found) != 1 {
		t.Fatalf("%s has %d examples containing %q, want 1", path, len(found), substr)
	}
	return found[0]
}

// ReplaceOnce replaces from with to in text. It fails the test unless from occurs exactly once.
func ReplaceOnce(t testing.TB, text, from, to string) string {
	t.Helper()
	if strings.Count(text, from) != 1 {
		t.Fatalf("want exactly one occurrence of %q in:\n%s", from, text)
	}
	return strings.Replace(text, from, to, 1)
}
