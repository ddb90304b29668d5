// Command release makes everything that a release consists of, from programs that are built already. "make release"
// calls it in the root of the repository.
//
// The same commit gives the same bytes, wherever and whenever it is built: all dates are the commit's, and
// files have a fixed order, owner and mode. It needs no network.
//
//   - packages.go: deb and rpm, as deploy/package says.
//   - archive.go: tar.gz, for all other systems.
//   - image.go: container images.
//   - contents.go: the list of all modules in the programs (SBOM).
//   - notes.go: the release notes, from CHANGELOG.md.
//   - sign.go: the signature of SHA256SUMS.
//
// It is a module of its own, so that authd does not depend on what it needs.
package main

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"time"
)

// architectures are those of the programs, by Go's names.
var architectures = []string{"amd64", "arm64"}

// commands are the names of the programs in a release.
var commands = []string{"authd", "authd-connector"}

// release is what all files of one release have in common.
type release struct {
	version  string    // 1.2.0, or 1.2.0+5.g4c88482f0a1b between two releases
	time     time.Time // of the commit
	programs string    // a directory with the commands in amd64, arm64 and darwin-arm64
	out      string    // the directory for what is made
	only     string    // one part of the release; empty: all
	key      string    // the file of the SSH key that signs it; empty: it is not signed
}

// program returns the path of the named command for one architecture.
func (r release) program(architecture, name string) string {
	return filepath.Join(r.programs, architecture, name)
}

// file is the path of one file of the release. Its name tells the version.
func (r release) file(rest string) string {
	return filepath.Join(r.out, "authd_"+r.version+"_"+rest)
}

func main() {
	version := flag.String("version", "", "what .ci/version prints")
	seconds := flag.Int64("time", 0, "when the commit was made, in seconds since 1970")
	programs := flag.String("programs", "", "directory with authd and authd-connector in amd64, arm64 and darwin-arm64")
	out := flag.String("out", "dist", "directory for the release; what is in it is removed")
	only := flag.String("only", "", "make this part alone: notes, contents, archives, images or packages")
	key := flag.String("key", "", "file of the SSH key that signs SHA256SUMS")
	flag.Parse()
	r := release{key: *key, version: strings.TrimPrefix(*version, "v"), time: time.Unix(*seconds, 0).UTC(), programs: *programs, out: *out, only: *only}
	if err := r.make(); err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

func (r release) make() error {
	if r.version == "" || r.time.Unix() == 0 {
		return fmt.Errorf("a release needs a version and a time: build it in a git repository")
	}
	if err := os.RemoveAll(r.out); err != nil {
		return err
	}
	if err := os.MkdirAll(r.out, 0o755); err != nil {
		return err
	}
	for _, part := range []struct {
		name string
		make func() error
	}{{"notes", r.notes}, {"contents", r.contents}, {"archives", r.archives}, {"images", r.images}, {"packages", r.packages}} {
		if r.only != "" && r.only != part.name {
			continue
		}
		if err := part.make(); err != nil {
			return err
		}
	}
	if err := r.sums(); err != nil {
		return err
	}
	return r.sign()
}

// sums writes SHA256SUMS, which "sha256sum --check" reads.
func (r release) sums() error {
	files, err := filepath.Glob(filepath.Join(r.out, "*"))
	if err != nil {
		return err
	}
	sort.Strings(files)
	var text strings.Builder
	for _, path := range files {
		sum, err := sha256Of(path)
		if err != nil {
			return err
		}
		fmt.Fprintf(&text, "%s  %s\n", sum, filepath.Base(path))
	}
	return os.WriteFile(filepath.Join(r.out, "SHA256SUMS"), []byte(text.String()), 0o644)
}

func sha256Of(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	sum := sha256.New()
	if _, err := io.Copy(sum, f); err != nil {
		return "", err
	}
	return fmt.Sprintf("%x", sum.Sum(nil)), nil
}
