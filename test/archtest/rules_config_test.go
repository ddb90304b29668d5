package archtest

import (
	"fmt"
	"go/ast"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// A Config field that is optional tends to be set by tests and forgotten by the program. A nil
// clock once broke every login that way. These tests require that the program sets every field, and
// that no constructor replaces a nil field with a default.

// testOnlyConfigFields lists the Config fields that only tests set, each with the value that the
// program uses instead.
var testOnlyConfigFields = map[string]string{
	"internal/apiserver.Config.BodyReadTimeout":  "a default that is too long for tests",
	"internal/apiserver.Config.SwitchTimeout":    "a default that is too long for tests",
	"internal/apiserver/listen.Config.Limits":    "DefaultLimits",
	"internal/leader.Config.MaxRoundInterval":    "a default",
	"internal/leader.Config.MinRoundInterval":    "zero, which slows no job",
	"cluster.Config.Network":                     "the real network; tests use a fake",
	"cluster.Config.QuerySOA":                    "the real network; tests use a fake",
	"cluster.Config.TLS":                         "the configuration from Identity, which reads files",
	"internal/dnscheck/dnsprobe.Config.Exchange": "the real network; tests use a fake",
}

// allowedDefaultedConfigFields lists the fields that a constructor may replace if they are nil. All
// callers want the same default, and only that constructor reads them.
var allowedDefaultedConfigFields = []string{"cluster/peer.Network", "internal/dnscheck/dnsprobe.Exchange"}

func TestProductionCodeSetsEveryConfigField(t *testing.T) {
	module := modulePath(t)
	fields := map[string]bool{}
	set := map[string]bool{}
	for _, s := range parsedSources(t) {
		if !s.isProductionCode() {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.TypeSpec:
				for _, field := range exportedConfigFields(n) {
					fields[s.pkg+"."+n.Name.Name+"."+field] = true
				}
			case *ast.CompositeLit:
				name := s.qualifiedTypeName(module, n.Type)
				for _, e := range n.Elts {
					if pair, ok := e.(*ast.KeyValueExpr); ok {
						set[fmt.Sprintf("%s.%s", name, pair.Key)] = true
					}
				}
			case *ast.AssignStmt:
				// The type is not known here, so match by field name only.
				for _, lhs := range n.Lhs {
					lhs, ok := lhs.(*ast.SelectorExpr)
					if ok && !slices.Contains([]string{"c", "cfg", "op"}, fmt.Sprint(lhs.X)) {
						set["."+lhs.Sel.Name] = true
					}
				}
			}
			return true
		})
	}
	if len(fields) < 50 {
		t.Errorf("found %d Config fields, want at least 50", len(fields))
	}
	for field := range fields {
		suffix := field[strings.LastIndex(field, "."):]
		if _, ok := testOnlyConfigFields[field]; ok == (set[field] || set[suffix]) {
			t.Errorf("%s: set by the program = %t, listed in testOnlyConfigFields = %t, want exactly one",
				field, set[field] || set[suffix], ok)
		}
	}
}

// exportedConfigFields returns the exported fields of n if it declares an exported struct type
// whose name ends in Config.
func exportedConfigFields(n *ast.TypeSpec) (names []string) {
	fields, ok := n.Type.(*ast.StructType)
	if !ok || !strings.HasSuffix(n.Name.Name, "Config") || !n.Name.IsExported() {
		return nil
	}
	for _, f := range fields.Fields.List {
		for _, name := range f.Names {
			if name.IsExported() {
				names = append(names, name.Name)
			}
		}
	}
	return names
}

// qualifiedTypeName returns the type name e qualified with its package path, or "" if e is not a
// type name.
func (s *sourceFile) qualifiedTypeName(module string, e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return s.pkg + "." + e.Name
	case *ast.SelectorExpr:
		for _, i := range s.file.Imports {
			path := strings.TrimPrefix(strings.Trim(i.Path.Value, `"`), module+"/")
			pkgIdent, ok := e.X.(*ast.Ident)
			if ok && (i.Name != nil && i.Name.Name == pkgIdent.Name ||
				i.Name == nil && path[strings.LastIndex(path, "/")+1:] == pkgIdent.Name) {
				return path + "." + e.Sel.Name
			}
		}
	}
	return ""
}

func TestConstructorsDoNotDefaultNilFields(t *testing.T) {
	for _, s := range parsedSources(t) {
		if !s.isProductionCode() {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if n, ok := n.(*ast.IfStmt); ok {
				field := defaultedNilField(n)
				if field != "" && !slices.Contains(allowedDefaultedConfigFields, s.pkg+"."+field) {
					t.Errorf("%s: constructor replaces a nil %s; reject it instead, and set it in the program",
						s.fset.Position(n.Pos()), field)
				}
			}
			return true
		})
	}
}

// defaultedNilField returns the name of the field F if n has the form "if c.F == nil { c.F = ... }"
// for a Config c. Otherwise it returns "".
func defaultedNilField(n *ast.IfStmt) string {
	cond, ok := n.Cond.(*ast.BinaryExpr)
	if !ok || cond.Op != token.EQL || fmt.Sprint(cond.Y) != "nil" {
		return ""
	}
	field, ok := cond.X.(*ast.SelectorExpr)
	if !ok || !slices.Contains([]string{"c", "cfg", "config"}, fmt.Sprint(field.X)) {
		return ""
	}
	for _, stmt := range n.Body.List {
		if assign, ok := stmt.(*ast.AssignStmt); ok && assign.Tok == token.ASSIGN {
			for _, lhs := range assign.Lhs {
				if lhs, ok := lhs.(*ast.SelectorExpr); ok && lhs.Sel.Name == field.Sel.Name && lhs.Sel.IsExported() {
					return field.Sel.Name
				}
			}
		}
	}
	return ""
}
