package archtest

import (
	"go/ast"
	"go/token"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// programDependencies returns the import paths of all packages that the program in cmd/name links.
func programDependencies(t *testing.T, name string) []string {
	t.Helper()
	list := exec.Command("go", "list", "-deps", "../../cmd/"+name)
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list -deps ./cmd/%s: %v", name, err)
	}
	return strings.Fields(string(out))
}

func TestOnlyConnectorLinksAWSSDK(t *testing.T) {
	parsedSources(t) // The test cache sees the files that this process reads, but not those of go list.
	awsPackages := func(program string) []string {
		return slices.DeleteFunc(programDependencies(t, program), func(path string) bool {
			return !strings.HasPrefix(path, "github.com/aws/")
		})
	}
	if got := awsPackages("authd"); len(got) > 0 {
		t.Errorf("authd links %d AWS packages, such as %s, want none", len(got), got[0])
	}
	if len(awsPackages("authd-connector")) == 0 {
		t.Error("authd-connector links no AWS package, so this test would not notice one in authd")
	}
}

// The linker ignores an -X flag that names no variable, so a stale one would silently leave a
// release without its version.
func TestMakefileSetsVersionOfBothPrograms(t *testing.T) {
	makefile, err := os.ReadFile("../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	const pkg = "internal/buildinfo"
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
		t.Errorf("the Makefile has %d -X flags, want one for each of the %d variables in %s", len(flags), len(variables), pkg)
	}
	for _, m := range flags {
		if !variables[string(m[1])] {
			t.Errorf("the Makefile sets %s, which is not a variable in %s", m[1], pkg)
		}
	}
	for _, program := range []string{"authd", "authd-connector"} {
		if !slices.ContainsFunc(programDependencies(t, program), func(path string) bool { return strings.HasSuffix(path, "/"+pkg) }) {
			t.Errorf("%s does not link %s", program, pkg)
		}
	}
}
