package archtest

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"testing"
)

// reservedLogKeys are the attribute keys that a node's logger adds itself. "node" is the node that
// writes the line, so another node must be logged as "peer". The group "raft" holds the attributes
// of the Raft library.
var reservedLogKeys = []string{"time", "level", "msg", "source", "node", "raft"}

// Programs parse the log, so each key must appear once per line and be in snake case.
func TestLogKeysAreUniqueAndSnakeCase(t *testing.T) {
	snakeCase := regexp.MustCompile(`^[a-z]+(_[a-z]+)*$`)
	numCalls := 0
	for _, s := range parsedSources(t) {
		if !s.isProductionCode() {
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
					t.Errorf("%s: log key %q is duplicated or reserved", s.fset.Position(call.Pos()), key)
				}
				if !snakeCase.MatchString(key) {
					t.Errorf("%s: log key %q is not in snake_case", s.fset.Position(call.Pos()), key)
				}
			}
			return true
		})
	}
	if numCalls < 50 {
		t.Errorf("found %d log calls, want at least 50", numCalls)
	}
}

// logAttributeKeys returns the literal attribute keys of a logging call, or nil if call does not
// log.
func logAttributeKeys(call *ast.CallExpr) []string {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil
	}
	first := 1 // attributes follow the message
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
	case "reportRejectionf":
		first = 2 // skip the client's address too
	default:
		return nil
	}
	keys := []string{}
	for i := first; i < len(call.Args); i += 2 {
		if lit, ok := call.Args[i].(*ast.BasicLit); ok && lit.Kind == token.STRING {
			key, err := strconv.Unquote(lit.Value)
			if err != nil {
				panic(err) // the parser has validated the literal
			}
			keys = append(keys, key)
		}
	}
	return keys
}
