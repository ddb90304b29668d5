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
func TestEventsThatCodeNamesAreInTheTable(t *testing.T) {
	subjects, known := map[string]bool{}, map[string]bool{"webhook.test": true, "webhook.events_missed": true} // messages of webhooks alone
	for _, k := range api.EventTypes() {
		subject, _, _ := strings.Cut(k.Name, ".")
		subjects[subject], known[k.Name] = true, true
	}
	for _, s := range sources(t) {
		if s.test || s.pkg == "internal/node" || s.pkg == "internal/dev" { // which names files, such as node.toml
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if text, ok := n.(*ast.BasicLit); ok && text.Kind == token.STRING {
				name, err := strconv.Unquote(text.Value)
				subject, rest, dot := strings.Cut(name, ".")
				if err == nil && dot && subjects[subject] && !known[name] && strings.Trim(rest, "abcdefghijklmnopqrstuvwxyz_") == "" && rest != "" {
					t.Errorf("%s: there is no event %s in api.EventTypes", s.fset.Position(text.Pos()), name)
				}
			}
			return true
		})
	}
}
