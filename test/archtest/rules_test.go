package archtest

import (
	"bytes"
	"go/ast"
	"go/build/constraint"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// repoRoot is the path of the repository's root, relative to this package.
const repoRoot = "../.."

// modulePath returns the module path declared in go.mod.
func modulePath(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repoRoot, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	line, _, _ := strings.Cut(string(text), "\n")
	return strings.TrimPrefix(line, "module ")
}

// deterministicPackages lists the packages that the replicated state machine depends on. They must
// not use the clock, randomness, the disk or the network, or replicas would diverge. The values are
// patterns for exempt files, which the state machine does not call.
var deterministicPackages = map[string][]string{
	"state":              nil,
	"state/accounts":     nil,
	"state/audit":        nil,
	"state/internal/cow": nil,
	"state/health":       nil,
	"state/nodes":        nil,
	"state/apply":        nil,
	"state/platform":     nil,
	"zone/dnsdata":       nil,
	"internal/mailauth":  nil,
	"zone": {"server.go", "client.go", "server_*.go",
		"tcp*.go", "udp_*.go", "stats.go", "cookie*.go"},
	"keys": {"pair*.go", "private.go", "weak.go", "seal*.go",
		"child.go", "generator*.go", "signatures.go", "selector.go", "lab*.go"},
}

// validatorsBannedInStateMachine are functions that validate user input. A later release may make
// them stricter, so the state machine must not call them. See zone.Render.
var validatorsBannedInStateMachine = []string{"dnsdata.CheckDMARCPolicy", "dnsdata.CheckRecord",
	"dnsdata.ParseRRset", "zone.CheckCAAIssuer", "dnsdata.ParseHostInput", "dnsdata.NormalizeHostInput"}

// These are the imports and calls that deterministicPackages must not use.
var (
	nondeterministicImports = []string{"os", "net", "crypto/rand", "math/rand", "math/rand/v2",
		"syscall", "golang.org/x/sys/unix", "log", "log/slog", "net/http", "time/tzdata", "runtime/debug"}
	nondeterministicCalls = []string{"time.Now", "time.Since", "time.Until", "time.Sleep",
		"time.After", "time.AfterFunc", "time.Tick", "time.NewTimer", "time.NewTicker"}
)

// vaguePackageNames are package names that do not describe a package's contents.
var vaguePackageNames = []string{"util", "utils", "common", "helper", "helpers", "misc", "shared", "base", "lib"}

// A sourceFile is a parsed Go file of the repository.
type sourceFile struct {
	pkg, name string // such as "state" and "write.go"
	isTest    bool
	text      []byte
	file      *ast.File
	fset      *token.FileSet
}

func (s *sourceFile) path() string { return path.Join(s.pkg, s.name) }

func (s *sourceFile) imports() []string {
	var all []string
	for _, i := range s.file.Imports {
		p, err := strconv.Unquote(i.Path.Value)
		if err != nil {
			panic(err) // the parser has validated the literal
		}
		all = append(all, p)
	}
	return all
}

// parsedSources returns every Go file of the repository. All tests share the syntax trees, and must
// not modify them.
func parsedSources(t *testing.T) []*sourceFile {
	t.Helper()
	all, err := parseSourcesOnce()
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 20 {
		t.Fatalf("found %d Go files below %s, want at least 20", len(all), repoRoot)
	}
	return slices.Clone(all)
}

var parseSourcesOnce = sync.OnceValues(func() ([]*sourceFile, error) {
	var all []*sourceFile
	fset := token.NewFileSet()
	err := filepath.WalkDir(repoRoot, func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := entry.Name()
		if entry.IsDir() {
			if file != repoRoot && (strings.HasPrefix(name, ".") || name == "testdata" || name == "authd-dev") {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(name, ".go") {
			return nil
		}
		parsed, err := parser.ParseFile(fset, file, nil, parser.ParseComments)
		if err != nil {
			return err
		}
		dir, err := filepath.Rel(repoRoot, filepath.Dir(file))
		if err != nil {
			return err
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		all = append(all, &sourceFile{
			pkg: filepath.ToSlash(dir), name: name, isTest: strings.HasSuffix(name, "_test.go"),
			text: text, file: parsed, fset: fset,
		})
		return nil
	})
	return all, err
})

func TestStateMachineHasNoClockRandomnessOrIO(t *testing.T) {
	checked := map[string]int{}
	for _, s := range parsedSources(t) {
		exempt, isDeterministic := deterministicPackages[s.pkg]
		if !isDeterministic || s.isTest || matchesAnyGlob(exempt, s.name) || requiresLabTag(t, s) {
			continue
		}
		checked[s.pkg]++
		for _, imported := range s.imports() {
			if slices.Contains(nondeterministicImports, imported) {
				t.Errorf("%s imports %s; pass nondeterministic inputs in the command instead", s.path(), imported)
			}
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if sel, ok := n.(*ast.SelectorExpr); ok {
				x, ok := sel.X.(*ast.Ident)
				if !ok || x.Obj != nil {
					return true
				}
				if slices.Contains(nondeterministicCalls, x.Name+"."+sel.Sel.Name) {
					t.Errorf("%s uses %s.%s; pass the time as an argument instead",
						s.fset.Position(n.Pos()), x.Name, sel.Sel.Name)
				}
				if slices.Contains(validatorsBannedInStateMachine, x.Name+"."+sel.Sel.Name) {
					t.Errorf("%s uses %s.%s, whose result may differ between releases; call it in the API before proposing", s.fset.Position(n.Pos()), x.Name, sel.Sel.Name)
				}
			}
			return true
		})
	}
	for pkg := range deterministicPackages {
		if checked[pkg] == 0 {
			t.Errorf("no file of %s was checked", pkg)
		}
	}
}

// packagesWithoutUnusedExports lists the packages that must export only names that another package
// or its tests use.
var packagesWithoutUnusedExports = []string{"internal/apiserver/domains", "internal/apiserver/setup",
	"cluster/disk", "cluster/peer", "cluster/keyring", "internal/fairqueue",
	"internal/leader", "internal/leader/job", "internal/leader/checks", "internal/leader/nameservers"}

// The check compares names without resolving types, so an unused name passes if another package
// uses the same name for something else.
func TestExportedNamesAreUsedOutsidePackage(t *testing.T) {
	all := parsedSources(t)
	for _, pkg := range packagesWithoutUnusedExports {
		used := map[string]bool{"Push": true, "Pop": true} // by container/heap
		for _, s := range all {
			if s.pkg == pkg {
				continue
			}
			ast.Inspect(s.file, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.SelectorExpr:
					used[n.Sel.Name] = true
				case *ast.KeyValueExpr:
					if key, ok := n.Key.(*ast.Ident); ok {
						used[key.Name] = true
					}
				}
				return true
			})
		}
		numNames := 0
		for _, s := range all {
			if s.pkg != pkg || s.isTest {
				continue
			}
			for _, name := range exportedNames(s.file) {
				numNames++
				if !used[name.Name] {
					t.Errorf("%s: no code outside %s uses %s; unexport it", s.fset.Position(name.Pos()), pkg, name.Name)
				}
			}
		}
		if numNames == 0 {
			t.Errorf("found no exported names in %s, want at least one", pkg)
		}
	}
}

// exportedNames returns the exported names that f declares. It omits methods whose doc comment
// contains " implements ", because an interface requires them. It also omits enumerations, because
// callers that receive a value need all of its constants to interpret it.
func exportedNames(f *ast.File) (names []*ast.Ident) {
	inEnumeration := map[string]bool{}
	for _, d := range f.Decls {
		if d, ok := d.(*ast.GenDecl); ok && d.Tok == token.CONST && len(d.Specs) > 1 {
			if typ, ok := d.Specs[0].(*ast.ValueSpec).Type.(*ast.Ident); ok && typ.IsExported() {
				inEnumeration[typ.Name] = true
				for _, spec := range d.Specs {
					inEnumeration[spec.(*ast.ValueSpec).Names[0].Name] = true
				}
			}
		}
	}
	add := func(all ...*ast.Ident) {
		for _, name := range all {
			if name.IsExported() && !inEnumeration[name.Name] {
				names = append(names, name)
			}
		}
	}
	for _, d := range f.Decls {
		switch d := d.(type) {
		case *ast.FuncDecl:
			if !strings.Contains(d.Doc.Text(), " implements ") {
				add(d.Name)
			}
		case *ast.GenDecl:
			for _, spec := range d.Specs {
				switch spec := spec.(type) {
				case *ast.ValueSpec:
					add(spec.Names...)
				case *ast.TypeSpec:
					s, ok := spec.Type.(*ast.StructType)
					if !ok || slices.ContainsFunc(s.Fields.List, func(f *ast.Field) bool { return f.Tag == nil }) {
						// A struct whose fields all have tags is an API schema, and huma needs its
						// name.
						add(spec.Name)
					}
					if ok && spec.Name.IsExported() {
						for _, field := range s.Fields.List {
							if field.Tag == nil { // a tagged field is exported for an encoder
								add(field.Names...)
							}
						}
					}
				}
			}
		}
	}
	return names
}

func matchesAnyGlob(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		ok, err := path.Match(p, name)
		return err == nil && ok
	})
}

func TestNoInitFuncsOrVaguePackageNames(t *testing.T) {
	for _, s := range parsedSources(t) {
		if slices.Contains(vaguePackageNames, s.file.Name.Name) {
			t.Errorf("%s: package name %s is too vague; name it after its contents", s.path(), s.file.Name.Name)
		}
		for _, d := range s.file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.Name == "init" {
				t.Errorf("%s: init functions are not allowed; call the code explicitly", s.fset.Position(f.Pos()))
			}
		}
		for _, i := range s.file.Imports {
			isBlank := i.Name != nil && i.Name.Name == "_"
			isExempt := s.isTest || i.Path.Value == `"embed"`
			if isBlank && !isExempt {
				t.Errorf("%s: blank import of %s is not allowed; register what it provides explicitly",
					s.path(), i.Path.Value)
			}
		}
	}
}

// The lab key source derives private keys from a seed, so it must never be part of a build without
// the lab tag.
func TestLabFilesRequireBuildTag(t *testing.T) {
	found := false
	for _, s := range parsedSources(t) {
		if s.isTest || !strings.HasPrefix(s.name, "lab") || s.name == "lab_off.go" {
			continue
		}
		found = true
		if !requiresLabTag(t, s) {
			t.Errorf("%s: a lab file must begin with //go:build lab", s.path())
		}
	}
	if !found {
		t.Error("found no lab file, want at least one")
	}
}

// requiresLabTag reports whether the build constraint of s includes the file only if the lab tag is
// set.
func requiresLabTag(t *testing.T, s *sourceFile) bool {
	t.Helper()
	for line := range bytes.Lines(s.text) {
		text := strings.TrimSpace(string(line))
		if !constraint.IsGoBuild(text) {
			continue
		}
		expr, err := constraint.Parse(text)
		if err != nil {
			t.Fatalf("%s: %v", s.path(), err)
		}
		with := expr.Eval(func(tag string) bool { return tag == "lab" })
		without := expr.Eval(func(string) bool { return false })
		return with && !without
	}
	return false
}
