package archtest

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// Releases include a program for macOS, which lacks some Linux system calls. The test only
// type-checks it, which takes seconds instead of the minutes of a build.
func TestProgramTypeChecksForMacOS(t *testing.T) {
	markLongTest(t)
	list := exec.Command("go", "list", "-deps", "-json=ImportPath,ImportMap,Dir,GoFiles,Module", "../../cmd/authd")
	list.Env = append(os.Environ(), "GOOS=darwin", "GOARCH=arm64", "CGO_ENABLED=0")
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	fset := token.NewFileSet()
	checked := map[string]*types.Package{"unsafe": types.Unsafe}
	for packages := json.NewDecoder(bytes.NewReader(out)); packages.More(); { // go list prints each package after its dependencies
		var p struct {
			ImportPath, Dir string
			ImportMap       map[string]string
			GoFiles         []string
			Module          struct{ Main bool }
		}
		if err := packages.Decode(&p); err != nil {
			t.Fatal(err)
		}
		if p.ImportPath == "unsafe" {
			continue
		}
		files := make([]*ast.File, len(p.GoFiles))
		for i, name := range p.GoFiles {
			files[i], err = parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
		}
		config := types.Config{
			IgnoreFuncBodies: !p.Module.Main,
			Importer: importerFunc(func(path string) *types.Package {
				if vendored, ok := p.ImportMap[path]; ok {
					return checked[vendored]
				}
				return checked[path]
			}),
		}
		if checked[p.ImportPath], err = config.Check(p.ImportPath, fset, files, nil); err != nil {
			t.Fatal(err)
		}
	}
}

type importerFunc func(path string) *types.Package

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path), nil }
