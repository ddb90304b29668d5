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
	"strings"
	"testing"
)

// The program and the tests must compile for macOS, which lacks some Linux system calls. The test
// only type-checks them, which takes seconds instead of the minutes of a build.
func TestProgramAndTestsTypeCheckForMacOS(t *testing.T) {
	markLongTest(t)
	typeCheckForMacOS(t, repoRoot)
	typeCheckForMacOS(t, filepath.Join(repoRoot, "examples"))
}

func typeCheckForMacOS(t *testing.T, moduleDir string) {
	list := exec.Command("go", "list", "-deps", "-test", "-json=ImportPath,ImportMap,Dir,GoFiles,Module", "./...")
	list.Dir = moduleDir
	list.Env = append(os.Environ(), "GOOS=darwin", "GOARCH=arm64", "CGO_ENABLED=0")
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	fset := token.NewFileSet()
	checked := map[string]*types.Package{"unsafe": types.Unsafe}
	// go list prints each package after its dependencies.
	for packages := json.NewDecoder(bytes.NewReader(out)); packages.More(); {
		var p struct {
			ImportPath, Dir string
			ImportMap       map[string]string
			GoFiles         []string
			Module          struct{ Main bool }
		}
		if err := packages.Decode(&p); err != nil {
			t.Fatal(err)
		}
		if p.ImportPath == "unsafe" || strings.HasSuffix(p.ImportPath, ".test") { // go test generates the latter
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
				if variant, ok := p.ImportMap[path]; ok {
					return checked[variant]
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
