package archtest

import (
	"go/ast"
	"go/types"
	"slices"
	"testing"
)

// A view that saw a DNS check could form its own verdict, and contradict the stored problems. The
// API imports dnscheck for other lookups, so this rule is about names rather than packages.
func TestViewsDoNotSeeDNSChecks(t *testing.T) {
	raw := []string{"dnscheck.Check", "dnscheck.CheckQuick", "health.Check", "health.Finding", "health.Health"}
	allowed := packageSet{"state/...", "internal/dnscheck", "internal/leader/checks"}
	unused := slices.Clone(raw)
	for _, s := range parsedSources(t) {
		if !s.isProductionCode() {
			continue
		}
		for n := range ast.Preorder(s.file) {
			selector, ok := n.(*ast.SelectorExpr)
			if !ok {
				continue
			}
			name := types.ExprString(selector)
			unused = slices.DeleteFunc(unused, func(other string) bool { return other == name })
			if slices.Contains(raw, name) && !allowed.contains(s.pkg) {
				t.Errorf("%s uses %s; present the domain's problems instead", s.path(), name)
			}
		}
	}
	if len(unused) > 0 {
		t.Errorf("nothing uses %v; update this test", unused)
	}
}
