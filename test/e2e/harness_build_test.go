package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"authd/internal/testenv"
	"authd/test/integration/testbed"
)

// markLongParallel marks a test that takes minutes. It runs only with the build tag
// integration, and then in parallel with others.
func markLongParallel(t *testing.T) {
	t.Helper()
	testenv.MarkSlow(t)
	t.Parallel()
}

// tieTestCacheOnce guards [tieTestCacheToSources], whose effect lasts for the whole process.
var tieTestCacheOnce sync.Once

// buildAuthd returns the path of a private copy of authd. Unlike lab tests, the quick tests run
// without -count=1, so their cached results must depend on the program.
func buildAuthd(t *testing.T) (binary string) {
	t.Helper()
	tieTestCacheOnce.Do(func() { tieTestCacheToSources(t) })
	return testbed.Build(t, "")
}

// writeProgram writes an executable file. It blocks forks meanwhile, because a child of another test
// would keep the file open until it calls exec, and the program would fail to start with ETXTBSY
// (https://go.dev/issue/22315).
func writeProgram(path string, text []byte) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return os.WriteFile(path, text, 0o700)
}

// tieTestCacheToSources makes a cached test result depend on the sources of cmd/authd. The go
// command records only the files that the test process itself opens or stats, not those that a
// compiler started by the test reads. Directories are included so that a new file counts as a
// change.
func tieTestCacheToSources(t *testing.T) {
	t.Helper()
	const format = `{{if and .Module .Module.Main}}
		{{- range .GoFiles}}{{printf "%s/%s\n" $.Dir .}}{{end}}
		{{- range .SFiles}}{{printf "%s/%s\n" $.Dir .}}{{end}}
		{{- range .EmbedFiles}}{{printf "%s/%s\n" $.Dir .}}{{end}}
	{{- end}}`
	list := exec.Command("go", "list", "-deps", "-f", format, "../../cmd/authd")
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("list sources of authd: %v", err)
	}
	paths := []string{"../../go.mod"}
	for line := range strings.Lines(string(out)) {
		file := strings.TrimSuffix(line, "\n")
		paths = append(paths, file, filepath.Dir(file))
	}
	for _, path := range paths {
		if _, err := os.Stat(path); err != nil {
			t.Fatal(err)
		}
	}
}
