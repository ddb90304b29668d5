package archtest

import (
	"go/ast"
	"go/types"
	"slices"
	"testing"
)

// delayingFuncs are the names of the functions with which the leader postpones work or waits before
// a retry.
var delayingFuncs = []string{"postpone", "sleep", "Sleep", "After", "AfterFunc", "NewTimer", "NewTicker", "Tick"}

// allowedWaitsWithoutDeadline lists the leader's functions that delay work without calling
// term.waitExpired, each with the reason why its wait cannot go unnoticed.
var allowedWaitsWithoutDeadline = map[string]string{
	"term.sleep":                           "it implements the pause",
	"dnsChecker.run":                       "pause between rounds",
	"dnsChecker.monitorResolvers":          "pause between rounds",
	"revokedKeyMonitor.run":                "pause between rounds",
	"parentChecker.run":                    "pause between rounds",
	"rotator.run":                          "pause between rounds",
	"rotator.runBulkRotations":             "pause between rounds",
	"secondaryMonitor.run":                 "pause between rounds",
	"secondaryWatcher.checkDelegatedZones": "pause between batches",
	"secondaryWatcher.run":                 "reported as issue secondary_behind; an operator can mark the secondary down",
	"dnsCheckScheduler.popDue":             "tenants are served in turn; reported as issue dns_checks_delayed",
	"dnsChecker.finishCheck":               "a busy DNS provider is retried later; reported as issue dns_checks_delayed",
	"certRenewer.run":                      "only the CA can end the wait; reported as issue acme_renewal_failed",
	"certRenewer.publishChallenges":        "bounded by its context; then reported as issue acme_renewal_failed",
	"rotator.runPropagationConfirmations":  "no key may sign before all nodes serve it; reported as issue rotation_blocked, and an operator can mark a node down",
	"rotator.revokeRetiredKeys":            "reported as issues rotation_blocked and mail_server_uses_retired_keys",
	"rotator.advanceBulkRotations":         "waits for a quorum, without which the term ends; reported as issue no_leader",
	"rotator.runReseal":                    "authd kek shows the remaining keys; a node without the version is reported as issue kek_unavailable",
	"webhookDispatcher.run":                "bounded by webhookEventGiveUpTimeout, five days; reported in an event",
}

// A function of the leader that delays work must call term.waitExpired, which has a deadline and a
// message for each kind of wait, or be listed in allowedWaitsWithoutDeadline.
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
			name := qualifiedFuncName(f)
			called := calledFuncNames(f)
			if slices.Contains(called, "waitExpired") || !slices.ContainsFunc(called, func(c string) bool { return slices.Contains(delayingFuncs, c) }) {
				continue
			}
			found[name] = true
			if allowedWaitsWithoutDeadline[name] == "" {
				t.Errorf("%s: %s delays work; call term.waitExpired there, or add it to allowedWaitsWithoutDeadline with what ends and reports the wait", s.fset.Position(f.Pos()), name)
			}
		}
	}
	for name := range allowedWaitsWithoutDeadline {
		if !found[name] {
			t.Errorf("%s no longer needs an exemption; remove it from allowedWaitsWithoutDeadline", name)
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

// calledFuncNames returns the name of each method or package-qualified function that f calls. It
// omits [time.Time.After], which only compares.
func calledFuncNames(f *ast.FuncDecl) (names []string) {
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
