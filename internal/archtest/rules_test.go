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
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// The architecture as a test. ARCHITECTURE.md says why each wall is there; a new
// arrow starts with a sentence in it.

// root is where the repository lies from here.
const root = "../.."

// modulePath is the import path of the repository.
func modulePath(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	line, _, _ := strings.Cut(string(text), "\n")
	return strings.TrimPrefix(line, "module ")
}

// arrows are the packages of ours that a package may import, itself left out.
// Tests may import their own package and testing aids besides.
var arrows = map[string][]string{
	"internal/e2e":                {"api", "cluster", "cluster/journal", "cluster/state", "internal/agent", "internal/cli", "internal/importfile", "internal/node", "keys", "zone"},
	"internal/archtest":           {"api", "internal/agent", "internal/cli"},
	"cmd/authd":                   {"internal/cli"},
	"internal/dev":                {"api", "cluster/state", "internal/cmdenv", "internal/domainconnect", "internal/i18n", "internal/node", "keys", "zone"},
	"internal/cmdenv":             {},
	"internal/snippet":            {"api", "internal/i18n"},
	"zone":                        {},
	"internal/dnsprobe":           {"zone"},
	"internal/dnsdiag":            {"zone", "internal/dnsprobe"},
	"zone/transfer":               {"zone"},
	"zone/zonetest":               {},
	"keys":                        {},
	"internal/i18n":               {},
	"internal/survey":             {"internal/importfile", "keys", "zone", "internal/dnsprobe"},
	"keys/keystest":               {"keys"},
	"cluster/state/rule/ruletest": {"cluster/state/rule"},
	"cluster/state":               {"cluster/state/accounts", "cluster/state/audit", "cluster/state/fork", "cluster/state/nodes", "cluster/state/rule", "cluster/state/zones", "zone", "keys"},
	"internal/dnscheck":           {"cluster/state", "keys", "internal/i18n", "zone", "internal/dnsprobe"},
	"cluster/disk":                {"cluster/state"},
	"cluster/link":                {},
	"cluster/journal":             {"cluster/state"},
	"cluster/fairqueue":           {},
	"cluster/usage":               {"cluster/disk", "cluster/state", "keys", "zone"},
	"cluster":                     {"cluster/disk", "cluster/journal", "cluster/link", "cluster/material", "cluster/state", "cluster/usage", "keys", "zone"},
	"internal/leader":             {"cluster", "internal/dnscheck", "cluster/material", "cluster/state", "cluster/fairqueue", "cluster/usage", "keys", "internal/i18n", "zone", "internal/dnsprobe"},
	"api":                         {},
	"internal/domainconnect":      {"api", "internal/dnsprobe"},
	"internal/webhook":            {"internal/dnsprobe"},
	"internal/dmarc":              {"api", "internal/dkimdiag"},
	"internal/dmarc/inbox":        {"cluster/fairqueue"},
	"internal/apiserver/reports":  {"api", "internal/dmarc", "internal/dmarc/inbox", "internal/apiserver/request", "cluster/fairqueue", "cluster/state", "zone", "internal/dnsprobe"},
	"internal/dkimdiag":           {"api"},
	"internal/sso":                {"api"},
	"internal/importfile":         {"api", "internal/i18n", "zone"},
	"internal/apiserver/request":  {"api", "cluster", "cluster/fairqueue", "cluster/state", "cluster/usage", "keys", "internal/i18n", "zone"},
	"internal/apiserver/listen":   {"cluster/fairqueue"},
	"internal/apiserver/nodes":    {"api", "internal/apiserver/request", "cluster", "cluster/fairqueue", "cluster/state"},
	"internal/apiserver/platform": {"api", "internal/apiserver/request", "internal/dnscheck", "internal/leader", "cluster/state", "keys", "internal/i18n", "zone", "internal/dnsprobe"},
	"internal/apiserver/events":   {"api", "internal/apiserver/request", "internal/webhook", "cluster/fairqueue", "internal/leader", "cluster/state", "zone"},
	"internal/apiserver/signing":  {"api", "internal/apiserver/platform", "internal/apiserver/request", "internal/dnscheck", "cluster/journal", "internal/leader", "cluster/state", "cluster/usage", "keys", "zone"},
	"internal/apiserver/tokens":   {"api", "internal/apiserver/request", "cluster/state"},
	"internal/apiserver/domains":  {"api", "internal/apiserver/reports", "internal/apiserver/platform", "internal/apiserver/request", "internal/apiserver/signing", "cluster", "internal/dnscheck", "cluster/fairqueue", "internal/leader", "cluster/material", "cluster/state", "cluster/usage", "keys", "internal/i18n", "zone", "internal/dnsprobe"},
	"internal/apiserver/setup":    {"internal/snippet", "api", "internal/domainconnect", "internal/apiserver/domains", "internal/apiserver/platform", "internal/apiserver/request", "internal/apiserver/signing", "cluster/fairqueue", "internal/leader", "cluster/material", "cluster/state", "cluster/usage", "keys", "internal/i18n", "zone"},
	"internal/apiserver":          {"api", "internal/apiserver/reports", "internal/apiserver/domains", "internal/apiserver/setup", "internal/apiserver/events", "internal/apiserver/listen", "internal/apiserver/nodes", "internal/apiserver/platform", "internal/apiserver/request", "internal/apiserver/signing", "internal/apiserver/tokens", "internal/webhook", "cluster", "internal/dnscheck", "cluster/journal", "internal/leader", "cluster/material", "cluster/state", "cluster/fairqueue", "cluster/usage", "keys", "internal/i18n", "zone", "internal/dnsprobe"},
	"internal/pages":              {"internal/snippet", "api", "internal/importfile", "internal/i18n"},
	"internal/cli":                {"internal/cmdenv", "internal/dev", "api", "internal/importfile", "internal/dkimdiag", "cluster/journal", "cluster/state", "internal/agent", "internal/node", "keys", "internal/survey", "zone", "internal/dnsdiag"},
	"internal/agent":              {"api", "cluster/fairqueue", "internal/tomlfile", "zone", "zone/transfer"},
	"internal/node":               {"internal/cmdenv", "api", "internal/domainconnect", "internal/dmarc/inbox", "internal/sso", "internal/pages", "internal/apiserver", "internal/apiserver/events", "internal/apiserver/listen", "internal/apiserver/tokens", "internal/webhook", "cluster", "cluster/journal", "internal/leader", "cluster/material", "cluster/state", "internal/tomlfile", "keys", "internal/i18n", "zone", "internal/dnsprobe", "zone/transfer"},

	"cluster/state/accounts":    {"cluster/state/fork", "cluster/state/rule", "zone"},
	"cluster/state/audit":       {"cluster/state/fork", "cluster/state/rule"},
	"cluster/state/nodes":       {"cluster/state/audit", "cluster/state/rule", "keys", "zone"},
	"cluster/state/zones":       {"cluster/state/fork", "cluster/state/nodes", "cluster/state/rule", "keys", "zone"},
	"cluster/state/rule":        {"zone"},
	"cluster/state/fork":        {},
	"cluster/material":          {"cluster/state", "cluster/fairqueue", "keys", "zone"},
	"internal/tomlfile":         {},
	"internal/agent/vendortest": {},
}

// subjects are parts of the replicated data. Whoever may import cluster/state may import them.
var subjects = []string{"cluster/state/accounts", "cluster/state/audit", "cluster/state/nodes", "cluster/state/rule", "cluster/state/zones"}

// testArrows are what tests of a package may import besides: whole nodes are tested with customers' DNS, and
// the console with the real API. Reports arrive by mail. The import takes the list that a survey writes. The agent signs with real keys.
var testArrows = map[string][]string{
	"internal/apiserver/reports":  {"cluster"},
	"internal/apiserver/listen":   {"api", "internal/apiserver/request", "cluster/state/accounts", "cluster/state/audit"}, // with the whole API
	"internal/apiserver/platform": {"internal/apiserver/listen", "cluster"},
	"internal/apiserver/events":   {"internal/apiserver/listen", "cluster", "keys"},
	"internal/apiserver/signing":  {"internal/apiserver/listen", "internal/webhook", "cluster", "cluster/fairqueue"},
	"internal/apiserver/domains":  {"internal/importfile", "internal/survey"},
	"internal/apiserver/setup":    {"internal/dnsprobe"},
	"internal/apiserver":          {"internal/domainconnect", "internal/sso", "internal/pages", "internal/importfile"},
	"cluster":                     {"internal/dnscheck", "cluster/fairqueue", "internal/dnsprobe"},
	"internal/cli":                {"cluster"}, // it reads backups

	"internal/agent": {"keys"},

	"cluster/material": {"zone"},
}

// aids are packages for tests alone. Each may import what it needs.
var aids = []string{"internal/apiserver/servertest", "cluster/state/rule/ruletest", "internal/agent/vendortest", "keys/keystest", "zone/zonetest"}

// rooms are the packages that a foreign dependency, or a part of the standard
// library that means contact with the outside, may be imported by.
var rooms = []struct {
	imported string // a path, with everything below it
	by       []string
}{
	{"github.com/miekg/dns", []string{"zone", "internal/dnsprobe", "zone/transfer", "zone/zonetest", "bench/chaos"}},
	{"github.com/emersion/go-msgauth", []string{"internal/dev", "internal/dmarc", "internal/dkimdiag", "internal/agent", "internal/node", "keys", "bench/chaos"}},
	{"github.com/d--j/go-milter", []string{"internal/agent"}},
	{"github.com/emersion/go-smtp", []string{"internal/dmarc/inbox"}},
	{"github.com/aws", []string{"internal/agent"}},
	{"github.com/hashicorp", []string{"cluster", "cluster/disk", "cluster/link"}},
	{"go.etcd.io/bbolt", []string{"cluster/disk"}},
	{"github.com/cespare/xxhash", []string{"cluster/state", "cluster/state/accounts", "cluster/state/audit", "cluster/state/nodes", "cluster/state/rule"}},
	{"github.com/fxamacker/cbor", []string{"cluster/state", "cluster/state/rule", "cluster", "internal/leader", "cluster/link", "cluster/material", "cluster/usage"}},
	{"github.com/danielgtaylor/huma", []string{"internal/apiserver/reports", "internal/apiserver", "internal/apiserver/domains", "internal/apiserver/setup", "internal/apiserver/events", "internal/apiserver/nodes", "internal/apiserver/platform", "internal/apiserver/request", "internal/apiserver/signing", "internal/apiserver/tokens"}},
	{"github.com/prometheus", []string{"internal/apiserver/reports", "internal/apiserver", "internal/apiserver/domains"}},
	{"github.com/prometheus/procfs", []string{"internal/node"}},
	{"github.com/coreos/go-oidc", []string{"internal/sso"}},
	{"github.com/alecthomas/kong", []string{"internal/cli"}},
	{"filippo.io/age", []string{"internal/node"}},
	{"filippo.io/edwards25519", []string{"keys"}},
	{"github.com/pelletier/go-toml", []string{"internal/node", "internal/tomlfile"}},
	{"net/http", []string{"internal/dev", "api", "internal/domainconnect", "internal/apiserver/reports", "internal/sso", "internal/pages", "internal/apiserver", "internal/apiserver/domains", "internal/apiserver/setup", "internal/apiserver/events", "internal/apiserver/listen", "internal/apiserver/nodes", "internal/apiserver/platform", "internal/apiserver/request", "internal/apiserver/signing", "internal/apiserver/tokens", "internal/webhook", "internal/cli", "internal/agent", "internal/node", "bench/chaos"}},
	{"golang.org/x/net/publicsuffix", []string{"internal/dmarc", "internal/apiserver/reports", "internal/apiserver/request", "internal/cli", "internal/survey"}},
	{"github.com/go-json-experiment", []string{"internal/apiserver/request"}},
	{"math/rand", nil},
	{"math/rand/v2", []string{"internal/dnsprobe", "bench/chaos"}},
	{"os/exec", []string{"internal/dev", "internal/cmdenv", "deploy/release", "keys", "zone/zonetest", "internal/agent", "internal/node", "bench/chaos"}},
	{"github.com/anishathalye", []string{"bench/chaos"}},
	{"github.com/chromedp", nil}, // tests alone
}

// pure are the files that the replicated machine depends on: they must not meet
// clock, entropy, disk or network, or two nodes would differ. Files of zone and
// keys that the machine does not call are left out by name.
var pure = map[string][]string{
	"cluster/state":          nil,
	"cluster/state/accounts": nil,
	"cluster/state/audit":    nil,
	"cluster/state/fork":     nil,
	"cluster/state/nodes":    nil,
	"cluster/state/rule":     nil,
	"cluster/state/zones":    nil,
	"zone":                   {"server.go", "client.go", "server_*.go", "tcp*.go", "udp_*.go", "stats.go", "clock*.go", "cookie*.go"},
	"keys":                   {"pair*.go", "private.go", "weak.go", "seal*.go", "child.go", "generator*.go", "signatures.go", "selector.go", "lab*.go", "source*.go"},
}

// apiOnly are the functions that tell people what to write. A later release may refuse more,
// so the machine must not call them: see zone.Render.
var apiOnly = []string{"zone.CheckPolicy", "zone.CheckRecord", "zone.ParseRRset", "zone.ParseZone"}

// impure are the imports and calls that pure files must not have.
var (
	impureImports = []string{"os", "net", "crypto/rand", "math/rand", "math/rand/v2", "syscall", "golang.org/x/sys/unix", "log", "log/slog", "net/http", "time/tzdata", "runtime/debug"}
	impureCalls   = []string{"time.Now", "time.Since", "time.Until", "time.Sleep", "time.After", "time.AfterFunc", "time.Tick", "time.NewTimer", "time.NewTicker"}
)

// vagueNames are packages that say nothing of what is in them.
var vagueNames = []string{"util", "utils", "common", "helper", "helpers", "misc", "shared", "base", "lib"}

// Guides, not limits: beyond them a function or file is named in the test's log,
// and a reader decides.
const (
	longFunction = 120
	longFile     = 700
)

// source is one Go file of the repository.
type source struct {
	pkg, name string // "cluster/state", "apply.go"
	test      bool
	text      []byte
	file      *ast.File
	fset      *token.FileSet
}

func (s *source) path() string { return path.Join(s.pkg, s.name) }

func (s *source) imports() []string {
	var all []string
	for _, i := range s.file.Imports {
		p, err := strconv.Unquote(i.Path.Value)
		if err != nil {
			panic(err) // the parser has read it
		}
		all = append(all, p)
	}
	return all
}

// sources parses every Go file of the repository.
func sources(t *testing.T) []*source {
	t.Helper()
	var all []*source
	fset := token.NewFileSet()
	err := filepath.WalkDir(root, func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := entry.Name()
		if entry.IsDir() {
			if file != root && (strings.HasPrefix(name, ".") || name == "testdata" || name == "authd-dev") {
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
		dir, err := filepath.Rel(root, filepath.Dir(file))
		if err != nil {
			return err
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		all = append(all, &source{
			pkg: filepath.ToSlash(dir), name: name, test: strings.HasSuffix(name, "_test.go"),
			text: text, file: parsed, fset: fset,
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 20 {
		t.Fatalf("only %d Go files found below %s: the test looks in the wrong place", len(all), root)
	}
	return all
}

func TestImportsKeepTheWalls(t *testing.T) {
	module := modulePath(t)
	for _, s := range sources(t) {
		allowed, known := arrows[s.pkg]
		if !known && slices.Contains(aids, s.pkg) {
			continue
		}
		for _, imported := range s.imports() {
			ours, isOurs := strings.CutPrefix(imported, module+"/")
			switch {
			case isOurs && slices.Contains(aids, ours):
				if !s.test {
					t.Errorf("%s imports %s, which is for tests", s.path(), imported)
				}
			case isOurs && !known && !strings.HasPrefix(s.pkg, "bench"):
				t.Errorf("%s: package %s has no place in the architecture: add it to arrows, with a sentence in ARCHITECTURE.md", s.path(), s.pkg)
			case s.test && strings.HasSuffix(s.file.Name.Name, "_test") && slices.Contains(arrows[ours], s.pkg):
				// An external test may use a package that is built on its own.
			case s.test && slices.Contains(testArrows[s.pkg], ours):
			case slices.Contains(subjects, ours) && slices.Contains(allowed, "cluster/state"):
			case isOurs && known && ours != s.pkg && !slices.Contains(allowed, ours):
				t.Errorf("%s imports %s: there is no such arrow", s.path(), imported)
			}
			if !s.test && !strings.HasPrefix(s.pkg, "bench") && !slices.Contains(aids, s.pkg) {
				checkRoom(t, s, imported)
			}
		}
	}
}

// TestSharedRequestsKnowNoSubject keeps the package that everybody reads small: whoever changes one subject needs no other.
func TestSharedRequestsKnowNoSubject(t *testing.T) {
	seen := map[string]bool{}
	var follow func(pkg string)
	follow = func(pkg string) {
		for _, next := range arrows[pkg] {
			if strings.HasPrefix(next, "internal/apiserver") {
				t.Errorf("internal/apiserver/request depends on %s, through %s", next, pkg)
			}
			if !seen[next] {
				seen[next] = true
				follow(next)
			}
		}
	}
	follow("internal/apiserver/request")
}

// checkRoom holds the most specific room that names an import.
func checkRoom(t *testing.T, s *source, imported string) {
	t.Helper()
	best := -1
	for i, r := range rooms {
		if (imported == r.imported || strings.HasPrefix(imported, r.imported+"/")) &&
			(best < 0 || len(r.imported) > len(rooms[best].imported)) {
			best = i
		}
	}
	if best >= 0 && !slices.Contains(rooms[best].by, s.pkg) {
		t.Errorf("%s imports %s, which lives in %v alone", s.path(), imported, rooms[best].by)
	}
}

func TestTheMachineMeetsNoClockNoEntropyNoDisk(t *testing.T) {
	checked := map[string]int{}
	for _, s := range sources(t) {
		named, isPure := pure[s.pkg]
		if !isPure || s.test || matches(named, s.name) || labOnly(t, s) {
			continue
		}
		checked[s.pkg]++
		for _, imported := range s.imports() {
			if slices.Contains(impureImports, imported) {
				t.Errorf("%s imports %s: what needs the outside travels in the command", s.path(), imported)
			}
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if sel, ok := n.(*ast.SelectorExpr); ok {
				x, ok := sel.X.(*ast.Ident)
				if !ok || x.Obj != nil {
					return true
				}
				if slices.Contains(impureCalls, x.Name+"."+sel.Sel.Name) {
					t.Errorf("%s uses %s.%s: time arrives as an argument", s.fset.Position(n.Pos()), x.Name, sel.Sel.Name)
				}
				if slices.Contains(apiOnly, x.Name+"."+sel.Sel.Name) {
					t.Errorf("%s uses %s.%s: two releases may decide it differently; the API asks it before it proposes", s.fset.Position(n.Pos()), x.Name, sel.Sel.Name)
				}
			}
			return true
		})
	}
	for pkg := range pure {
		if checked[pkg] == 0 {
			t.Errorf("no file of %s was checked", pkg)
		}
	}
}

// shown are the packages whose every exported name must have a user outside, tests included:
// a wall is worth it when it hides more than it shows.
var shown = []string{"internal/apiserver/domains", "internal/apiserver/setup", "cluster/disk", "cluster/journal", "internal/leader", "cluster/link", "cluster/material", "cluster/fairqueue", "cluster/usage"}

// TestWallsShowWhatOthersUse looks for names alone, not for what they are of: one that another
// package uses for something else passes.
func TestWallsShowWhatOthersUse(t *testing.T) {
	all := sources(t)
	for _, pkg := range shown {
		used := map[string]bool{}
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
		names := 0
		for _, s := range all {
			if s.pkg != pkg || s.test {
				continue
			}
			for _, name := range exported(s.file) {
				if names++; !used[name.Name] {
					t.Errorf("%s: nobody outside %s uses %s: let it begin with a small letter", s.fset.Position(name.Pos()), pkg, name.Name)
				}
			}
		}
		if names == 0 {
			t.Errorf("%s exports nothing: the test looks in the wrong place", pkg)
		}
	}
}

// exported are the names that a file shows, but those of methods that an interface asks for:
// their comments say which.
func exported(f *ast.File) (names []*ast.Ident) {
	add := func(all ...*ast.Ident) {
		for _, name := range all {
			if name.IsExported() {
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
					if !ok || slices.ContainsFunc(s.Fields.List, func(f *ast.Field) bool { return f.Tag == nil }) { // else huma needs its name
						add(spec.Name)
					}
					if ok && spec.Name.IsExported() {
						for _, field := range s.Fields.List {
							if field.Tag == nil { // else an encoder reads it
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

func matches(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		ok, err := path.Match(p, name)
		return err == nil && ok
	})
}

func TestNoInitAndNoVaguePackages(t *testing.T) {
	for _, s := range sources(t) {
		if slices.Contains(vagueNames, s.file.Name.Name) {
			t.Errorf("%s: package %s says nothing of what is in it", s.path(), s.file.Name.Name)
		}
		for _, d := range s.file.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.Name == "init" {
				t.Errorf("%s: an init function runs behind everybody's back: call it by name", s.fset.Position(f.Pos()))
			}
		}
		for _, i := range s.file.Imports {
			if i.Name != nil && i.Name.Name == "_" && !s.test && i.Path.Value != `"embed"` {
				t.Errorf("%s: blank import of %s registers something: call it by name", s.path(), i.Path.Value)
			}
		}
	}
}

// A lab key source derives keys from a seed: a build without the tag must not
// have it.
func TestLabFilesNeedTheirTag(t *testing.T) {
	found := false
	for _, s := range sources(t) {
		if s.test || !strings.HasPrefix(s.name, "lab") || s.name == "lab_off.go" {
			continue
		}
		found = true
		if !labOnly(t, s) {
			t.Errorf("%s: a lab file must begin with //go:build lab", s.path())
		}
	}
	if !found {
		t.Error("no lab file found: the test looks in the wrong place")
	}
}

// labOnly says whether a file is built with the tag lab alone.
func labOnly(t *testing.T, s *source) bool {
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

// Length is a guide: this says where a reader may want two rooms, and fails for
// nothing.
func TestLongFunctionsAndFilesAreNamed(t *testing.T) {
	for _, s := range sources(t) {
		if lines := bytes.Count(s.text, []byte("\n")); lines > longFile {
			t.Logf("%s has %d lines: would a reader thank you for two rooms?", s.path(), lines)
		}
		for _, d := range s.file.Decls {
			f, ok := d.(*ast.FuncDecl)
			if !ok {
				continue
			}
			if lines := s.fset.Position(f.End()).Line - s.fset.Position(f.Pos()).Line; lines > longFunction {
				t.Logf("%s: %s has %d lines", s.fset.Position(f.Pos()), f.Name.Name, lines)
			}
		}
	}
}

// TestPackageDocumentsNameFilesThatExist keeps the maps in the package comments true
// ("Where things are").
func TestPackageDocumentsNameFilesThatExist(t *testing.T) {
	named := regexp.MustCompile(`[a-z0-9_*]+\.go\b`)
	maps := 0
	for _, s := range sources(t) {
		_, where, mapped := strings.Cut(s.file.Doc.Text(), "# Where things are")
		if !mapped {
			continue
		}
		maps++
		for _, pattern := range named.FindAllString(where, -1) {
			found, err := filepath.Glob(filepath.Join(root, s.pkg, pattern))
			if err != nil || len(found) == 0 {
				t.Errorf("%s names %s, and there is none: say where that is now", s.path(), pattern)
			}
		}
	}
	if maps < 6 {
		t.Errorf("%d packages have a map, of zone, keys, cluster, cluster/state, api and cmd/authd", maps)
	}
}
