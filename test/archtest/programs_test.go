package archtest

import (
	"go/ast"
	"go/token"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

// The linker ignores an -X flag that names no variable, so a stale one would silently leave a
// release without its version.
func TestMakefileSetsVersion(t *testing.T) {
	makefile, err := os.ReadFile("../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	const pkg = "internal/node/buildinfo"
	for _, m := range regexp.MustCompile(`info=\$\$\(\$\(GO\) list \./(\S+)\)`).FindAllSubmatch(makefile, -1) {
		if string(m[1]) != pkg {
			t.Errorf("the Makefile sets variables in %s, want %s", m[1], pkg)
		}
	}
	variables := map[string]bool{}
	for _, s := range parsedSources(t) {
		for _, decl := range s.file.Decls {
			if d, ok := decl.(*ast.GenDecl); ok && d.Tok == token.VAR && s.pkg == pkg && !s.isTest {
				for _, spec := range d.Specs {
					for _, name := range spec.(*ast.ValueSpec).Names {
						variables["$$info."+name.Name] = true
					}
				}
			}
		}
	}
	flags := regexp.MustCompile(`-X (\S+?)=`).FindAllSubmatch(makefile, -1)
	if len(flags) == 0 || len(flags) != len(variables) {
		t.Errorf("the Makefile has %d -X flags, want one for each of the %d variables in %s",
			len(flags), len(variables), pkg)
	}
	for _, m := range flags {
		if !variables[string(m[1])] {
			t.Errorf("the Makefile sets %s, which is not a variable in %s", m[1], pkg)
		}
	}
	list := exec.Command("go", "list", "-deps", "../../cmd/authd")
	list.Stderr = os.Stderr
	deps, err := list.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	if !strings.Contains(string(deps), "/"+pkg+"\n") {
		t.Errorf("authd does not link %s", pkg)
	}
}
