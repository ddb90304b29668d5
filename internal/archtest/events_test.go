package archtest

import (
	"go/ast"
	"go/token"
	"strconv"
	"strings"
	"testing"

	"authd/api"
)

// Event names are strings, so the compiler cannot check them against [api.EventTypes].
func TestEventNamesInCodeAreRegistered(t *testing.T) {
	// The webhook messages are valid names, but are not in the audit log.
	subjects := map[string]bool{}
	known := map[string]bool{"webhook.test": true, "webhook.events_missed": true}
	for _, k := range api.EventTypes() {
		subject, _, _ := strings.Cut(k.Name, ".")
		subjects[subject], known[k.Name] = true, true
	}
	for _, s := range parsedSources(t) {
		if s.isTest || s.pkg == "internal/node" || s.pkg == "internal/dev" || s.pkg == "bench/chaos" { // these have file names that look like events, such as node.toml
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
				name, err := strconv.Unquote(lit.Value)
				subject, rest, hasDot := strings.Cut(name, ".")
				if err == nil && hasDot && subjects[subject] && !known[name] && strings.Trim(rest, "abcdefghijklmnopqrstuvwxyz_") == "" && rest != "" {
					t.Errorf("%s: event %s is not in api.EventTypes", s.fset.Position(lit.Pos()), name)
				}
			}
			return true
		})
	}
}
