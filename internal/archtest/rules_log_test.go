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
var lineKeys = []string{"time", "level", "msg", "source", "node", "raft"}

// A line of the log has each key once, in one spelling: programs read them.
func TestLogLinesHaveEachKeyOnce(t *testing.T) {
	spelling := regexp.MustCompile(`^[a-z]+(_[a-z]+)*$`)
	lines := 0
	for _, s := range sources(t) {
		if !s.isProduct() {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok {
				return true
			}
			keys := logKeys(call)
			if keys != nil {
				lines++
			}
			for i, key := range keys {
				if slices.Contains(lineKeys, key) || slices.Contains(keys[:i], key) {
					t.Errorf("%s: the log line has the key %q twice", s.fset.Position(call.Pos()), key)
				}
				if !spelling.MatchString(key) {
					t.Errorf("%s: the key %q is not spelt like_this", s.fset.Position(call.Pos()), key)
				}
			}
			return true
		})
	}
	if lines < 50 {
		t.Errorf("only %d lines found: the test looks for the wrong thing", lines)
	}
}

// logKeys are the keys that a call gives a line of the log; nil where it writes none.
func logKeys(call *ast.CallExpr) []string {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil
	}
	first := 1 // behind the message
	switch method.Sel.Name {
	case "Debug", "Info", "Warn", "Error":
		to := ""
		switch x := method.X.(type) {
		case *ast.Ident:
			to = x.Name
		case *ast.SelectorExpr:
			to = x.Sel.Name
		}
		if to != "logger" && to != "Logger" {
			return nil
		}
	case "refuse":
		first = 2 // and behind whom it is about
	default:
		return nil
	}
	keys := []string{}
	for i := first; i < len(call.Args); i += 2 {
		if text, ok := call.Args[i].(*ast.BasicLit); ok && text.Kind == token.STRING {
			key, err := strconv.Unquote(text.Value)
			if err != nil {
				panic(err) // the parser has read it
			}
			keys = append(keys, key)
		}
	}
	return keys
}
