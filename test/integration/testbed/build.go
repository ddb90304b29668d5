package testbed

import (
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// Build returns the path of a private copy of authd, built with the given tags. With the tag "lab",
// keys cost almost nothing but cannot sign, unless AUTHD_LAB_SIGNING is 1, and a test can move the
// clock; see package lab.
func Build(t testing.TB, tags string) (binary string) {
	t.Helper()
	tieTestCacheOnce.Do(func() { tieTestCacheToSources(t) })
	// Linking takes seconds, so the tests of a package build to one shared file, which go build
	// leaves alone if it is up to date. Each lab is a process of its own, hence the file lock.
	variant := crc32.ChecksumIEEE([]byte(tags + os.Getenv("GOFLAGS") + os.Getenv("CGO_ENABLED")))
	shared := filepath.Join(filepath.Dir(os.Args[0]), fmt.Sprintf("authd-%08x", variant))
	lock, err := os.Create(shared + ".lock")
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	// The flag -buildvcs=false is needed because, in a user namespace, the repository may appear to
	// belong to another user.
	build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-w", "-tags", tags, "-o", shared, "./cmd/authd")
	build.Dir = sourcePath(t, ".")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build authd: %v\n%s", err, out)
	}
	binary = filepath.Join(t.TempDir(), "authd")
	if out, err := exec.Command("cp", shared, binary).CombinedOutput(); err != nil {
		t.Fatalf("copy authd: %v: %s", err, out)
	}
	return binary
}

// tieTestCacheOnce guards [tieTestCacheToSources], whose effect lasts for the whole process.
var tieTestCacheOnce sync.Once

// tieTestCacheToSources makes a cached test result depend on the sources of cmd/authd. The go
// command records only the files that the test process itself opens or stats, not those that a
// compiler started by the test reads. Directories are included so that a new file counts as a
// change.
func tieTestCacheToSources(t testing.TB) {
	t.Helper()
	if log := flag.Lookup("test.testlogfile"); log != nil && log.Value.String() == "" {
		return // the go command will not cache this result
	}
	const format = `{{if and .Module .Module.Main}}
		{{- range .GoFiles}}{{printf "%s/%s\n" $.Dir .}}{{end}}
		{{- range .SFiles}}{{printf "%s/%s\n" $.Dir .}}{{end}}
		{{- range .EmbedFiles}}{{printf "%s/%s\n" $.Dir .}}{{end}}
	{{- end}}`
	list := exec.Command("go", "list", "-buildvcs=false", "-deps", "-f", format, sourcePath(t, "cmd/authd"))
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("list sources of authd: %v", err)
	}
	paths := []string{sourcePath(t, "go.mod")}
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

// PreviousRelease is the last minor release, beside which this one must run, and previousCommit is
// its commit. The file .ci/programs.mk reads this line too.
const PreviousRelease, previousCommit = "v0.20.0", "735d16d81"

// PreviousSource copies the source of [PreviousRelease] from the git history, and returns its
// directory. Only slow tests may call it, because the quick ones must work without that history.
func PreviousSource(t testing.TB) (dir string) {
	t.Helper()
	dir = t.TempDir()
	extract := exec.Command("bash", "-o", "pipefail", "-c", `git archive "$0" | tar -xC "$1"`, previousCommit, dir)
	extract.Dir = sourcePath(t, ".")
	if out, err := extract.CombinedOutput(); err != nil {
		t.Fatalf("read %s from the git history: %v\n%sIn a shallow clone, run: git fetch --unshallow",
			PreviousRelease, err, out)
	}
	return dir
}

// sourcePath returns the absolute path of a file in the repository, whichever package is tested.
func sourcePath(t testing.TB, name string) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return filepath.Join(dir, name)
		}
	}
	t.Fatal("the working directory is not in a Go module")
	return ""
}
