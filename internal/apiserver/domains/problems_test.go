package domains

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strings"
	"testing"

	"authd/cluster/state"
	"authd/cluster/state/health"
	"authd/internal/text/i18n"
	"authd/zone"
)

func TestEveryProblemHasMessageAndRemedy(t *testing.T) {
	files, _ := filepath.Glob("../../../cluster/state/health/*.go")
	var codes []string
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			if spec, ok := node.(*ast.ValueSpec); ok && strings.HasPrefix(spec.Names[0].Name, "Code") {
				if text, ok := spec.Values[0].(*ast.BasicLit); ok {
					codes = append(codes, strings.Trim(text.Value, `"`))
				}
			}
		}
	}
	if len(codes) == 0 {
		t.Fatal("found no problem codes in package health")
	}
	name, _ := zone.ParseHost("shop.example")
	values := domainValues(&state.Domain{Name: name, RegisteredDomain: name}, name)
	values["type"] = "CNAME"
	for _, code := range codes {
		p := describeProblem(health.OperatorProblem(code, health.Warning), values, i18n.English())
		if p.Message == "" || p.Remedy == "" || strings.Contains(p.Text(), "{") {
			t.Errorf("%s has the message %q and the remedy %q, want both without placeholders",
				code, p.Message, p.Remedy)
		}
	}
}
