// Release builds the packages, archives, SBOM, release notes and signed checksums of a release from
// compiled programs. "make release" runs it in the root of the repository.
//
// The output is reproducible: all times are the commit time, and files have a fixed order, owner
// and mode. It needs no network.
//
// It is a separate module, to keep its dependencies out of authd.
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

// architectures lists the GOARCH values of the Linux builds.
var architectures = []string{"amd64", "arm64"}

// A release holds the settings that all files of one release share.
type release struct {
	version  string    // 1.2.0, or 1.2.0+5.g4c88482f0a1b between two releases
	time     time.Time // commit time
	programs string    // a directory with authd in amd64, arm64 and darwin-arm64
	out      string    // output directory
	only     string    // if set, the only part to build
	key      string    // if set, the SSH key file that signs the checksums
}

// program returns the path of authd for one architecture.
func (r release) program(architecture string) string {
	return filepath.Join(r.programs, architecture, "authd")
}

// file returns the path of the versioned output file whose name ends in rest.
func (r release) file(rest string) string {
	return filepath.Join(r.out, "authd_"+r.version+"_"+rest)
}

func main() {
	version := flag.String("version", "", "the version, as printed by .ci/version")
	seconds := flag.Int64("time", 0, "the commit time, in Unix seconds")
	programs := flag.String("programs", "", "directory with authd in amd64, arm64 and darwin-arm64")
	out := flag.String("out", "dist", "output directory, which is emptied first")
	only := flag.String("only", "", "build only this part: notes, contents, archives or packages")
	key := flag.String("key", "", "file of the SSH key that signs SHA256SUMS")
	flag.Parse()
	r := release{
		key:      *key,
		version:  strings.TrimPrefix(*version, "v"),
		time:     time.Unix(*seconds, 0).UTC(),
		programs: *programs,
		out:      *out,
		only:     *only,
	}
	if err := r.build(); err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

func (r release) build() error {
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
		name  string
		build func() error
	}{
		{"notes", r.writeNotes},
		{"contents", r.writeSBOM},
		{"archives", r.writeArchives},
		{"packages", r.writePackages},
	} {
		if r.only != "" && r.only != part.name {
			continue
		}
		if err := part.build(); err != nil {
			return err
		}
	}
	if err := r.writeChecksums(); err != nil {
		return err
	}
	return r.sign()
}

// writeChecksums writes SHA256SUMS in the format of sha256sum.
func (r release) writeChecksums() error {
	files, err := filepath.Glob(filepath.Join(r.out, "*"))
	if err != nil {
		return err
	}
	sort.Strings(files)
	var text strings.Builder
	for _, path := range files {
		sum, err := fileSHA256(path)
		if err != nil {
			return err
		}
		fmt.Fprintf(&text, "%s  %s\n", sum, filepath.Base(path))
	}
	return os.WriteFile(filepath.Join(r.out, "SHA256SUMS"), []byte(text.String()), 0o644)
}

func fileSHA256(path string) (string, error) {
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
