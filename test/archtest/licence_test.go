package archtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// The owner has not chosen a licence yet. Once there is one, .ci/licence must update every file
// that states it.
func TestLicenceScriptUpdatesAllFiles(t *testing.T) {
	dir := t.TempDir()
	files := []string{"LICENSE", "README.md", "deploy/package/authd-dns.yaml", "deploy/package/authd-dns-agent.yaml"}
	copyFile := func(name string) {
		t.Helper()
		text, err := os.ReadFile(filepath.Join(repoRoot, name))
		if err == nil {
			err = os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755)
		}
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name), text, 0o755)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range append(files, ".ci/licence") {
		copyFile(name)
	}
	licenceFile := filepath.Join(dir, "chosen.txt")
	if err := os.WriteFile(licenceFile, []byte("The Example-1.0 licence\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	script := filepath.Join(dir, ".ci/licence")
	if out, err := exec.Command(script, "Example-1.0", filepath.Join(dir, "none.txt")).CombinedOutput(); err == nil ||
		!strings.Contains(string(out), "missing or empty") {
		t.Errorf("licence script with a missing text file = %v, %s; want an error that it is missing", err, out)
	}
	for range 2 { // the script must be repeatable
		if out, err := exec.Command(script, "Example-1.0", licenceFile).CombinedOutput(); err != nil {
			t.Fatalf("licence script failed: %v: %s", err, out)
		}
	}
	for _, name := range files {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		if strings.Count(string(text), "Example-1.0") != 1 || strings.Contains(string(text), "No licence") {
			t.Errorf("%s: want the licence named exactly once and no \"No licence\", got:\n%s", name, text)
		}
	}
}
