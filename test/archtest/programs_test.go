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
// release without its version. The Makefile builds with the script .ci/build.
func TestMakefileSetsVersion(t *testing.T) {
	script, err := os.ReadFile("../../.ci/build")
	if err != nil {
		t.Fatal(err)
	}
	const pkg = "internal/node/buildinfo"
	if want := "info=$(go list ./" + pkg + ")"; !strings.Contains(string(script), want) {
		t.Errorf(".ci/build has no line %s", want)
	}
	variables := map[string]bool{}
	for _, s := range parsedSources(t) {
		for _, decl := range s.file.Decls {
			if d, ok := decl.(*ast.GenDecl); ok && d.Tok == token.VAR && s.pkg == pkg && !s.isTest {
				for _, spec := range d.Specs {
					for _, name := range spec.(*ast.ValueSpec).Names {
						variables["$info."+name.Name] = true
					}
				}
			}
		}
	}
	flags := regexp.MustCompile(`-X (\S+?)=`).FindAllSubmatch(script, -1)
	if len(flags) == 0 || len(flags) != len(variables) {
		t.Errorf(".ci/build has %d -X flags, want one for each of the %d variables in %s",
			len(flags), len(variables), pkg)
	}
	for _, m := range flags {
		if !variables[string(m[1])] {
			t.Errorf(".ci/build sets %s, which is not a variable in %s", m[1], pkg)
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
