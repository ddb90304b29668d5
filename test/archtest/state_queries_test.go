package archtest

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"
)

// The query files of state may change without a storage version, so commands and snapshots must
// not depend on them. No other file may use them at all, which rules out indirect calls too.
func TestReplicatedCodeUsesNoQuery(t *testing.T) {
	for _, use := range findQueryUses(t, "package state") {
		t.Errorf("%s, which is not replicated: move it out of its query file, or move its user into one", use)
	}
}

func TestFindQueryUses(t *testing.T) {
	bad := []string{
		"func (w *writer) _() { w.Sending() }",
		"func (st State) _() { _ = st.Lists }",
		"func _(Lists) {}",
		"var _ = func() { compareBools(true, false) }",
		"const _ = maxSigningCandidates",
		"func _(d interface{ NeedsAttention(int64) bool }) { d.NeedsAttention(0) }",
		"func _(st State) { for d := range st.Domains(ID{}) { d.NeedsAttention(0) } }",
	}
	found := strings.Join(findQueryUses(t, "package state\n"+strings.Join(bad, "\n")), "\n")
	for i, decl := range bad {
		if !strings.Contains(found, fmt.Sprintf("extra.go:%d:", i+2)) {
			t.Errorf("%s is not reported", decl)
		}
	}
}

// findQueryUses lists where the other files of state and its subpackages use something that a query
// file declares. It takes the given source as a further file of state.
func findQueryUses(t *testing.T, extra string) (uses []string) {
	c := newStateChecker(t, extra)
	isInQueryFile := func(pos token.Pos) bool {
		return strings.HasPrefix(filepath.Base(c.fset.Position(pos).Filename), "query")
	}
	// The checker cannot see what is behind an interface, or a value from a package that it has not
	// loaded, such as iter. There, any method that a query file adds to a replicated type counts.
	queryMethods := map[string]bool{}
	for _, fn := range c.funcs {
		if fn.Recv == nil || !isInQueryFile(fn.Pos()) {
			continue
		}
		for n := range ast.Preorder(fn.Recv.List[0].Type) {
			if id, ok := n.(*ast.Ident); ok && !isInQueryFile(c.info.ObjectOf(id).Pos()) {
				queryMethods[fn.Name.Name] = true
			}
		}
	}
	isQuery := func(id *ast.Ident) bool {
		object := cmp.Or(c.info.Uses[id], c.info.Defs[id])
		if object == nil || isInterfaceMethod(object) {
			return queryMethods[id.Name]
		}
		return isInQueryFile(object.Pos())
	}
	for _, files := range c.files {
		for _, file := range files {
			if isInQueryFile(file.Pos()) {
				continue
			}
			for n := range ast.Preorder(file) {
				if id, ok := n.(*ast.Ident); ok && isQuery(id) {
					uses = append(uses, fmt.Sprintf("%s: uses %s", c.fset.Position(id.Pos()), id))
				}
			}
		}
	}
	return uses
}

func isInterfaceMethod(object types.Object) bool {
	f, ok := object.(*types.Func)
	return ok && f.Signature().Recv() != nil && types.IsInterface(f.Signature().Recv().Type())
}
