package archtest

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// stateCallers lists the only functions of state that may call each step of storing a
// domain. The files that load a snapshot are exempt.
var stateCallers = map[string][]string{
	"storeDomain":                 {"editDomain", "insertDomain"},
	"replace":                     {"storeDomain", "unregisterDomain", "resealKey"},
	"reindex":                     {"replace"},
	"recount":                     {"replace"},
	"adjustCounter":               {"recount"},
	"AdjustDomainCount":           {"adjustCounter"},
	"AdjustNeverVerifiedCount":    {"adjustCounter"},
	"AdjustPoolDomainCounts":      {"adjustCounter"},
	"AdjustNameServerDomainCount": {"adjustCounter"},
	"AdjustZoneDomainCount":       {"adjustCounter"},
}

// stateFieldWriters likewise lists the only function that may change each table of domains.
var stateFieldWriters = map[string]string{
	"domains":        "replace",
	"indexes":        "reindex",
	"domainCounts":   "adjustCounter",
	"keyCountsByKEK": "adjustCounter",
}

// In state, the receiver is the permission. A Domain touches its own fields, a State reads
// everything, and a writer changes its fork, but domains only through editDomain and replace.
func TestOnlyWriterChangesState(t *testing.T) {
	for _, v := range findStateViolations(t, "package state") {
		t.Error(v)
	}
}

func TestFindStateViolations(t *testing.T) {
	bad := []string{
		"func (st State) f() { st.epoch++ }",
		"func f(st State) { st.indexes[0].Table = st.indexes[1].Table }",
		"func (st State) f() { st.rotations.edit(ID{}) }",
		"func (st State) f() { marks := &st.watermarks; marks.noteWaits(nil) }",
		"func (st State) f() { st.Accounts().LoadToken(nil) }",
		"func (st State) f() { delete(st.keyCountsByKEK, 1) }",
		"func (a *Applier) f() { a.w.epoch++ }",
		"func (a *Applier) f() { a.w.queueReschedule(0) }",
		"func (w *writer) f() { w.domains.drop(ID{}) }",
		"func (w *writer) f(d *Domain) { w.storeDomain(d, d.clone()) }",
		"func (w *writer) f() { w.accounts.AdjustDomainCount(``, 1) }",
		"func (t *tables) f() {}",
		"func (d *Domain) f(st State) {}",
	}
	source := "package state"
	for i, decl := range bad {
		source += "\n" + strings.Replace(decl, " f(", fmt.Sprintf(" f%d(", i), 1)
	}
	found := strings.Join(findStateViolations(t, source), "\n")
	for i, decl := range bad {
		if !strings.Contains(found, fmt.Sprintf("extra.go:%d:", i+2)) {
			t.Errorf("%s is not reported", decl)
		}
	}
}

// findStateViolations checks package state with the given source as a further file.
func findStateViolations(t *testing.T, extra string) (violations []string) {
	c := newStateChecker(t, extra)
	for _, fn := range c.funcs {
		if c.info.Defs[fn.Name].Pkg().Name() != "state" {
			continue
		}
		report := func(n ast.Node, format string, args ...any) {
			violations = append(violations, fmt.Sprintf("%s: %s ", c.fset.Position(n.Pos()), fn.Name)+
				fmt.Sprintf(format, args...))
		}
		loadsSnapshot := strings.HasPrefix(path.Base(c.fset.Position(fn.Pos()).Filename), "store_snapshot")
		switch sig := c.info.Defs[fn.Name].(*types.Func).Signature(); {
		case sig.Recv() == nil:
		case isNamed(sig.Recv().Type(), "tables"):
			report(fn, "must be a method of State if it reads, and of writer if it writes")
		case isNamed(sig.Recv().Type(), "Domain") && takesState.MatchString(sig.Params().String()):
			report(fn, "needs more than its domain, so it must be a method of State or writer")
		}
		for n := range ast.Preorder(fn) {
			if s, ok := n.(*ast.SelectorExpr); ok && !loadsSnapshot {
				callers, isLimited := stateCallers[s.Sel.Name]
				if isLimited && !slices.Contains(callers, fn.Name.Name) {
					report(s, "calls %s: change a domain with editDomain", s.Sel.Name)
				}
			}
		}
		for _, target := range c.writes(fn) {
			for i, e := range target {
				_, isVariable := e.(*ast.Ident)
				switch typ := c.info.TypeOf(e); {
				case i == 0 && isAssigned(fn, e): // the variable or field gets another State
				case isNamed(typ, "State"):
					report(target[0], "changes a State: only a writer may")
				case isNamed(typ, "writer") && !isVariable && fn.Name.Name != "transact":
					report(target[0], "changes a writer that it was not given: use Applier.do")
				}
				if s, ok := e.(*ast.SelectorExpr); ok && isNamed(c.info.TypeOf(s.X), "writer") && !loadsSnapshot {
					if only, ok := stateFieldWriters[s.Sel.Name]; ok && only != fn.Name.Name {
						report(s, "changes %s: change a domain with editDomain", s.Sel.Name)
					}
				}
			}
		}
	}
	return violations
}

var takesState = regexp.MustCompile(`state\.(State|writer)\b`)

// isNamed reports whether typ is the named type of package state, or a pointer to it.
func isNamed(typ types.Type, name string) bool {
	return typ != nil && strings.HasSuffix(typ.String(), "/state."+name)
}

// isAssigned reports whether e is the whole left side of an assignment in fn.
func isAssigned(fn *ast.FuncDecl, e ast.Expr) bool {
	for n := range ast.Preorder(fn) {
		if a, ok := n.(*ast.AssignStmt); ok && slices.Contains(a.Lhs, e) {
			return true
		}
	}
	return false
}

// A stateChecker finds the writes in state and its subpackages. It does not load other
// packages, which do not get pointers into a state.
type stateChecker struct {
	fset     *token.FileSet
	files    map[string][]*ast.File // by import path
	packages map[string]*types.Package
	info     types.Info
	funcs    []*ast.FuncDecl
	written  map[types.Object]bool // the variables through which their function writes
}

func newStateChecker(t *testing.T, extra string) *stateChecker {
	c := &stateChecker{
		files:    map[string][]*ast.File{},
		packages: map[string]*types.Package{},
		written:  map[types.Object]bool{},
		info: types.Info{
			Types: map[ast.Expr]types.TypeAndValue{},
			Defs:  map[*ast.Ident]types.Object{},
			Uses:  map[*ast.Ident]types.Object{},
		},
	}
	module := modulePath(t)
	for _, s := range parsedSources(t) {
		if (packageSet{"state/..."}).contains(s.pkg) && !s.isTest {
			c.fset = s.fset
			c.files[module+"/"+s.pkg] = append(c.files[module+"/"+s.pkg], s.file)
		}
	}
	file, err := parser.ParseFile(c.fset, "extra.go", extra, 0)
	if err != nil {
		t.Fatal(err)
	}
	root := module + "/state"
	c.files[root] = append(c.files[root], file)
	if _, err := c.Import(root); err != nil {
		t.Fatal(err)
	}
	for before := -1; before != len(c.written); {
		before = len(c.written)
		for _, fn := range c.funcs {
			for _, target := range c.writes(fn) {
				if root, ok := target[len(target)-1].(*ast.Ident); ok {
					c.written[c.info.ObjectOf(root)] = true
				}
			}
		}
	}
	return c
}

// Import implements [types.Importer].
func (c *stateChecker) Import(path string) (*types.Package, error) {
	if c.files[path] == nil {
		return nil, errors.ErrUnsupported
	}
	if c.packages[path] == nil {
		config := types.Config{Importer: c, Error: func(error) {}} // other packages are missing
		c.packages[path], _ = config.Check(path, c.fset, c.files[path], &c.info)
		for _, file := range c.files[path] {
			for _, decl := range file.Decls {
				if fn, ok := decl.(*ast.FuncDecl); ok {
					c.funcs = append(c.funcs, fn)
				}
			}
		}
	}
	return c.packages[path], nil
}

// writes returns what fn changes, directly or by a call. Each element lists an expression and the
// operands through which it is reached, such as a.b[0], a.b and a.
func (c *stateChecker) writes(fn *ast.FuncDecl) (targets [][]ast.Expr) {
	pointers := map[types.Object]ast.Expr{} // for each p := &x
	add := func(e ast.Expr) {
		var chain []ast.Expr
		for e != nil {
			chain = append(chain, e)
			switch x := e.(type) {
			case *ast.Ident:
				e = pointers[c.info.ObjectOf(x)]
			case *ast.SelectorExpr:
				e = x.X
			case *ast.IndexExpr:
				e = x.X
			case *ast.StarExpr:
				e = x.X
			case *ast.UnaryExpr:
				e = x.X
			case *ast.ParenExpr:
				e = x.X
			case *ast.CallExpr:
				e = x.Fun
			default:
				e = nil
			}
		}
		targets = append(targets, chain)
	}
	isWrittenPointer := func(v *types.Var) bool {
		_, isPointer := v.Type().(*types.Pointer)
		return isPointer && c.written[v]
	}
	for n := range ast.Preorder(fn) {
		switch n := n.(type) {
		case *ast.IncDecStmt:
			add(n.X)
		case *ast.AssignStmt:
			for i, left := range n.Lhs {
				if name, ok := left.(*ast.Ident); !ok {
					add(left)
				} else if right, ok := n.Rhs[min(i, len(n.Rhs)-1)].(*ast.UnaryExpr); ok && n.Tok == token.DEFINE {
					pointers[c.info.ObjectOf(name)] = right.X
				}
			}
		case *ast.CallExpr:
			name, _ := n.Fun.(*ast.Ident)
			method, _ := n.Fun.(*ast.SelectorExpr)
			if method != nil {
				name = method.Sel
			}
			switch callee := c.info.Uses[name].(type) {
			case *types.Builtin:
				if slices.Contains([]string{"clear", "copy", "delete"}, callee.Name()) {
					add(n.Args[0])
				}
			case *types.Func:
				sig := callee.Origin().Signature()
				if sig.Recv() != nil && isWrittenPointer(sig.Recv()) {
					add(method.X)
				}
				for i, arg := range n.Args[:min(len(n.Args), sig.Params().Len())] {
					if isWrittenPointer(sig.Params().At(i)) {
						add(arg)
					}
				}
			}
		}
	}
	return targets
}
