package archtest

import (
	"go/ast"
	"go/types"
	"slices"
	"testing"
)

// delayingFuncs are the names of the functions with which the leader postpones work or waits before
// a retry.
var delayingFuncs = []string{"postpone", "putOff", "sleep", "Sleep", "After", "AfterFunc", "NewTimer", "NewTicker", "Tick"}

// waitsWithoutDeadline lists the leader's functions that delay work without calling
// term.waitExpired, each with the reason why its wait cannot go unnoticed.
var waitsWithoutDeadline = map[string]string{
	"term.sleep":              "it is the pause itself",
	"dnsChecks.run":           "a pause between rounds",
	"dnsChecks.runValidate":   "a pause between rounds",
	"endedKeys.run":           "a pause between rounds",
	"parentChecks.run":        "a pause between rounds",
	"rotator.run":             "a pause between rounds",
	"rotator.runFleet":        "a pause between rounds",
	"secondaries.run":         "a pause between rounds",
	"follower.checkDelegated": "a pause between batches",
	"follower.run":            "the entry secondary_behind tells, and an operator can declare the secondary off",
	"watch.queued":            "tenants take turns, and the entry dns_checks_late tells",
	"dnsChecks.settle":        "a busy DNS host has its turn later, and the entry dns_checks_late tells",
	"certificates.run":        "the entry public_certificate tells, and only the CA can end the wait",
	"certificates.prove":      "its context ends, and then the entry public_certificate tells",
	"rotator.runConfirm":      "no key may sign before all nodes have it: the entry rotation tells, and an operator can declare a node off",
	"rotator.retired":         "the policy's RetireMax ends it, and the entries rotation and mail_server_lags tell",
	"rotator.advanceAll":      "it waits for a majority of the nodes: without one, the term ends, and the entry leader tells",
	"rotator.runReseal":       "authd kek shows how many keys are left, and the entry kek tells of a node that lacks a version",
	"webhooks.run":            "giveUp ends it after five days, and an event tells",
}

// A function of the leader that delays work must call term.waitExpired, which has a deadline and a
// message for each kind of wait, or be listed in waitsWithoutDeadline.
func TestEveryLeaderWaitHasDeadline(t *testing.T) {
	found := map[string]bool{}
	for _, s := range parsedSources(t) {
		if s.isTest || s.pkg != "internal/leader" {
			continue
		}
		for _, d := range s.file.Decls {
			f, ok := d.(*ast.FuncDecl)
			if !ok {
				continue
			}
			name, called := qualifiedFuncName(f), calledSelectorNames(f)
			if slices.Contains(called, "over") || !slices.ContainsFunc(called, func(c string) bool { return slices.Contains(delayingFuncs, c) }) {
				continue
			}
			if found[name] = true; waitsWithoutDeadline[name] == "" {
				t.Errorf("%s: %s puts work off. Ask term.over there, or say in withoutOver what ends the wait and who tells of it", s.fset.Position(f.Pos()), name)
			}
		}
	}
	for name := range waitsWithoutDeadline {
		if !found[name] {
			t.Errorf("%s needs no reason any more: take it out of withoutOver", name)
		}
	}
}

// qualifiedFuncName returns the name of f, in the form Type.Name if it is a method.
func qualifiedFuncName(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return f.Name.Name
	}
	recv := f.Recv.List[0].Type
	if pointer, ok := recv.(*ast.StarExpr); ok {
		recv = pointer.X
	}
	return types.ExprString(recv) + "." + f.Name.Name
}

// calledSelectorNames returns the name of each method or package-qualified function that f calls.
// It omits [time.Time.After], which only compares.
func calledSelectorNames(f *ast.FuncDecl) (names []string) {
	ast.Inspect(f, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok {
			if sel, ok := call.Fun.(*ast.SelectorExpr); ok && (sel.Sel.Name != "After" || types.ExprString(sel.X) == "time") {
				names = append(names, sel.Sel.Name)
			}
		}
		return true
	})
	return names
}
