package archtest

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"testing"
)

// lineKeys are in every line of a node's log already: "node" is the node that writes it,
// another one is a "peer". The group "raft" has what the library says.
var reservedLogKeys = []string{"time", "level", "msg", "source", "node", "raft"}

// A line of the log has each key once, in one spelling: programs read them.
func TestLogKeysAreUniqueAndSnakeCase(t *testing.T) {
	snakeCase := regexp.MustCompile(`^[a-z]+(_[a-z]+)*$`)
	numCalls := 0
	for _, s := range parsedSources(t) {
		if !s.isProduct() {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok {
				return true
			}
			keys := logAttributeKeys(call)
			if keys != nil {
				numCalls++
			}
			for i, key := range keys {
				if slices.Contains(reservedLogKeys, key) || slices.Contains(keys[:i], key) {
					t.Errorf("%s: the log line has the key %q twice", s.fset.Position(call.Pos()), key)
				}
				if !snakeCase.MatchString(key) {
					t.Errorf("%s: the key %q is not spelt like_this", s.fset.Position(call.Pos()), key)
				}
			}
			return true
		})
	}
	if numCalls < 50 {
		t.Errorf("only %d lines found: the test looks for the wrong thing", numCalls)
	}
}

// logKeys are the keys that a call gives a line of the log; nil where it writes none.
func logAttributeKeys(call *ast.CallExpr) []string {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil
	}
	first := 1 // behind the message
	switch method.Sel.Name {
	case "Debug", "Info", "Warn", "Error":
		receiver := ""
		switch x := method.X.(type) {
		case *ast.Ident:
			receiver = x.Name
		case *ast.SelectorExpr:
			receiver = x.Sel.Name
		}
		if receiver != "logger" && receiver != "Logger" {
			return nil
		}
	case "refuse":
		first = 2 // and behind whom it is about
	default:
		return nil
	}
	keys := []string{}
	for i := first; i < len(call.Args); i += 2 {
		if lit, ok := call.Args[i].(*ast.BasicLit); ok && lit.Kind == token.STRING {
			key, err := strconv.Unquote(lit.Value)
			if err != nil {
				panic(err) // the parser has read it
			}
			keys = append(keys, key)
		}
	}
	return keys
}
