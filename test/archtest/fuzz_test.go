package archtest

import (
	"bytes"
	"os"
	"path"
	"path/filepath"
	"slices"
	"testing"
)

// The go command silently ignores a corpus whose fuzz target was moved or renamed.
func TestFuzzCorporaHaveTargets(t *testing.T) {
	all := parsedSources(t)
	seen := map[string]bool{}
	corpora := 0
	for _, s := range all {
		if seen[s.pkg] {
			continue
		}
		seen[s.pkg] = true
		dir := path.Join(s.pkg, "testdata/fuzz")
		entries, err := os.ReadDir(filepath.Join(repoRoot, dir))
		if err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
		for _, corpus := range entries {
			corpora++
			declaration := []byte("\nfunc " + corpus.Name() + "(")
			if !slices.ContainsFunc(all, func(other *sourceFile) bool {
				return other.pkg == s.pkg && bytes.Contains(other.text, declaration)
			}) {
				t.Errorf("%s/%s has no fuzz target in package %s", dir, corpus.Name(), s.pkg)
			}
		}
	}
	if corpora == 0 {
		t.Error("found no fuzz corpus, want at least one")
	}
}
