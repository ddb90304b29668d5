package archtest

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/internal/testenv"
)

//go:generate go test -tags integration -run ThirdPartyNotices -update

var update = flag.Bool("update", false, "regenerate THIRD_PARTY_NOTICES")

const noticesFile = "../../THIRD_PARTY_NOTICES"

const noticesHeader = `The program authd contains the Go modules below. Each licence stands after
the modules that it is for, with the file that it was read from. The source of a module is at its
name, for example https://github.com/miekg/dns; the program contains them unchanged.

"go generate ./..." writes this file.
`

// THIRD_PARTY_NOTICES must contain the licence of every linked module, and of no other.
func TestThirdPartyNoticesAreComplete(t *testing.T) {
	testenv.MarkSlow(t)
	want := generateNotices(t)
	if *update {
		if err := os.WriteFile(noticesFile, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(noticesFile)
	if err != nil {
		t.Fatalf("%v: run go generate ./...", err)
	}
	for line := range strings.Lines(want) {
		if strings.HasPrefix(line, "* ") && !strings.Contains(string(got), line) {
			t.Errorf("THIRD_PARTY_NOTICES is missing %s", line[2:])
		}
	}
	if string(got) != want {
		t.Errorf("%s does not match the licences of the linked modules; run go generate ./...", filepath.Base(noticesFile))
	}
}

// generateNotices returns the expected contents of THIRD_PARTY_NOTICES. It reads only the module
// cache.
func generateNotices(t *testing.T) string {
	t.Helper()
	ownersByText := map[string][]string{} // modules, by licence text
	for _, p := range linkedPackages(t) {
		for dir := p.Dir; ; dir = filepath.Dir(dir) {
			for _, path := range findLicenceFiles(t, dir) {
				text, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				name, err := filepath.Rel(p.Module.Dir, path)
				if err != nil {
					t.Fatal(err)
				}
				owner := fmt.Sprintf("* %s %s (%s)\n", p.Module.Path, p.Module.Version, filepath.ToSlash(name))
				key := strings.TrimSpace(strings.ReplaceAll(string(text), "\r\n", "\n")) + "\n"
				if !slices.Contains(ownersByText[key], owner) {
					ownersByText[key] = append(ownersByText[key], owner)
				}
			}
			if dir == p.Module.Dir {
				break
			}
		}
	}
	var sections []string
	for text, owners := range ownersByText {
		slices.Sort(owners)
		sections = append(sections, "\n"+strings.Repeat("=", 80)+"\n"+strings.Join(owners, "")+"\n"+text)
	}
	slices.Sort(sections)
	return noticesHeader + strings.Join(sections, "")
}

type linkedPackage struct {
	ImportPath, Dir string
	Standard        bool
	Module          struct {
		Path, Version, Dir string
		Main               bool
	}
}

// linkedPackages returns the third-party packages that the released program links. The standard
// library counts as one package.
func linkedPackages(t *testing.T) (linked []linkedPackage) {
	t.Helper()
	// The test cache records only the files that this process reads, not those that go list reads.
	parsedSources(t)
	if _, err := os.Stat(filepath.Join(repoRoot, "go.mod")); err != nil {
		t.Fatal(err)
	}
	list := exec.Command("go", "list", "-deps", "-json=ImportPath,Dir,Standard,Module", "../../cmd/authd")
	list.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH=amd64")
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	licensed := map[string]bool{}
	for d := json.NewDecoder(bytes.NewReader(out)); ; {
		var p linkedPackage
		if err := d.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		if p.Standard {
			p.Module.Path = "go.dev"
			p.Module.Version = "the standard library"
			p.Module.Dir = goRoot(t)
			p.Dir = p.Module.Dir
		}
		if p.Module.Main || p.Standard && licensed["go.dev"] {
			continue
		}
		licensed[p.Module.Path] = licensed[p.Module.Path] || len(findLicenceFiles(t, p.Module.Dir)) > 0
		if !licensed[p.Module.Path] {
			t.Errorf("found no licence file for %s in %s", p.Module.Path, p.Module.Dir)
		}
		linked = append(linked, p)
	}
	if len(licensed) < 20 {
		t.Fatalf("found %d linked modules, want at least 20", len(licensed))
	}
	return linked
}

func goRoot(t *testing.T) string {
	t.Helper()
	out, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatalf("go env GOROOT: %v", err)
	}
	return strings.TrimSpace(string(out))
}

// findLicenceFiles returns the paths of the licence, notice and patent files in dir.
func findLicenceFiles(t *testing.T, dir string) (paths []string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if !e.IsDir() && regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|patents)(\.(txt|md))?$`).MatchString(e.Name()) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}
