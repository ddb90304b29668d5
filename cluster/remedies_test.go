package cluster_test

import (
	"errors"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
)

var update = flag.Bool("update", false, "rewrite "+issuesFile)

// issuesFile has every issue that the scenarios cause, as an operator sees it. After a change, read
// whether each remedy fits its message.
const issuesFile = "testdata/issues.txt"

// rareFaultScenarios has the causes that [faultScenarios] lacks.
var rareFaultScenarios = []faultScenario{
	{api.IssueNodeDown, 3, func(w *world) {
		w.SetDNSVerification(true) // a demo has its own remedy
		w.sim.Stop("node-3")
		w.expect(warns)
		w.sim.Start("node-3")
		w.expect()
		w.report(cluster.CausePeerPortBlocked, "", "a majority of the voters cannot connect to this leader")
	}},
	{api.IssueNodeDiverged, 3, func(w *world) {
		stop := w.sim.Clone("node-3")
		w.expect(pages)
		stop()
		w.expect()
		w.report(cluster.CauseNoMajority, "the node with the wrong data", "no majority agrees")
		w.report(cluster.CauseTwoClusters, "node-4", "node-4 was recovered as a second cluster")
	}},
	{api.IssueNodeDiverged, 3, func(w *world) {
		w.must(w.sim.Node("node-1").Members.Remove(w.Context(), "node-2"))
		w.ask("node-2")
		w.expect(pages)
		w.ask("node-1")
		w.sim.Stop("node-2")
	}},
	{api.IssueDiskFailing, 3, func(w *world) {
		resume := w.sim.StallWrites("node-2")
		w.expect(warns)
		resume()
		w.expect()
		w.sim.UnmountDisk("node-2")
		w.expect(warns)
		w.sim.UnmountDisk("")
	}},
	{api.IssueKEKUnavailable, 1, func(w *world) {
		w.kekCommandFails.Store(true)
		w.restart("node-1")
		w.expect(warns)
		w.kekCommandFails.Store(false)
		w.restart("node-1")
		w.report(cluster.CauseSealedCA, "", "this node has no certificate")
	}},
	{api.IssueNodeNotServing, 1, func(w *world) { w.report(cluster.CauseCatchingUp, "", "this node is catching up") }},
	{api.IssueNoLeader, 3, func(w *world) {
		w.sim.Cut("node-1", "node-2")
		w.ask("node-2")
		w.expect(warns)
		w.sim.Heal()
	}},
	{api.IssueClockWrong, 3, func(w *world) {
		w.sim.SetClocks(-time.Hour, "node-1", "node-2", "node-3")
		w.expect(warns)
		w.sim.SetClocks(0, "node-1", "node-2", "node-3")
	}},
	{api.IssueSecondaryBehind, 1, func(w *world) {
		w.report(cluster.CauseZoneRefused, "backup1", "secondary backup1 does not serve the zone new.test yet")
		w.report(cluster.CauseSigningSecondaryDown, "backup1", "signing secondary backup1 is not responding")
	}},
	{api.IssueDelegationWrong, 1, func(w *world) {
		w.report(cluster.CauseNameServersSilent, "p-dns.test", "no server of this cluster responds")
		w.report(cluster.CauseDeadAddress, "p-dns.test", "ns2.p-dns.test points to 192.0.2.9, which does not respond")
	}},
	{api.IssueDNSChecksFailing, 1, func(w *world) {
		w.SetDNSVerification(true)
		w.resolverFails.Store(true)
		w.restart("node-1")
		w.expect(warns)
		w.resolverFails.Store(false)
		w.expect()
		w.report(cluster.CauseManyRecordsBroken, "", "the DNS records of many customers appear to be broken")
		w.report(cluster.CauseChecksDelayed, "", "DNS checks are delayed")
	}},
	{api.IssueSignerFailing, 1, func(w *world) {
		stop := w.startSigner()
		stopSecond := w.startSignerAt("192.0.2.26")
		w.expect(warns)
		stopSecond()
		w.expect()
		stop()
		w.do("DELETE /v1/tokens/"+w.signerTokenID(), "")
	}},
	{api.IssueCredentialExpiring, 1, func(w *world) {
		w.SetDNSVerification(true)
		w.parentFails.Store(true)
		w.do("PATCH /v1/settings", `{"acme_directory":"https://ca.example/directory"}`)
		w.restart("node-1")
		w.otherKind = api.IssueDelegationWrong
		w.expect(warns) // a new cluster's zone is not delegated yet
		w.parentFails.Store(false)
		time.Sleep(10 * time.Minute)
		w.expect(warns) // the CA refuses
		w.do("PATCH /v1/settings", `{"acme_directory":""}`)
	}},
	{api.IssueCredentialExpiring, 1, func(w *world) {
		w.report(cluster.CauseNodeCertificate, "node-1", "this node's certificate cannot be renewed")
		w.sim.Node("node-1").SetExtraIssues(w.Handler.LocalIssues)
		expiry := time.Now().Add(10 * day)
		w.Handler.WatchCertificate(func() (time.Time, error) { return expiry, nil })
		w.expect(warns)
		w.Handler.WatchCertificate(func() (time.Time, error) { return expiry.Add(90 * day), nil })
		w.expect()

		old := servertest.Decode[api.Token](w, w.Do("GET", "/v1/tokens/self", "")).ID
		tokenExpiry := time.Now().Add(14*day + 5*time.Minute) // a token of at most 14 days never warns
		w.Tokens["admin"] = w.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin, ExpiresAt: tokenExpiry.Unix()})
		w.MustApply(accounts.RevokeAccessToken{ID: old})
		w.expect(warns)
		w.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin})
	}},
	{api.IssueFallbackUnusable, 1, func(w *world) {
		w.AddDelegatedDomain("platform", "sign.p.example")
		w.do("PATCH /v1/pools/default", `{"cosigning_domain":"sign.p.example"}`)
		w.do("DELETE /v1/domains/sign.p.example", "")
		w.expect(warns)
		w.do("PATCH /v1/pools/default", `{"cosigning_domain":""}`)
	}},
	{api.IssueRotationStalled, 1, func(w *world) {
		w.generatorFails.Store(true)
		w.expect(warns)
		w.generatorFails.Store(false)
		w.report(cluster.CauseUnexpected, "", "the keys of a.example cannot advance")
		w.report(cluster.CauseKeyBacklog, api.SubjectKeyBacklog, "the leader has yet to generate keys")
	}},
	{api.IssueBackupOverdue, 1, func(w *world) {
		w.MustApply(state.SetKEK{Version: 1})
		w.backupKEKVersion.Store(2)
		w.expect(warns)
		w.backupKEKVersion.Store(1)
	}},
}

// report has node-1 report a fault that is too costly to cause here, and expects one issue. The
// tests of the code that detects the fault check its cause.
func (w *world) report(cause cluster.Cause, subject, message string) {
	w.Helper()
	issue := cluster.Issue{Kind: w.kind, Cause: cause, Subject: subject, Message: message + " (simulated)"}
	w.sim.Node("node-1").SetExtraIssues(func() []cluster.Issue { return []cluster.Issue{issue} })
	if w.kind == api.IssueNodeDiverged {
		w.expect(pages)
	} else {
		w.expect(warns)
	}
	w.sim.Node("node-1").SetExtraIssues(func() []cluster.Issue { return nil })
}

// ask directs the following requests to another node.
func (w *world) ask(id string) { w.Configure(func(c *apiserver.Config) { w.connectAPITo(c, id) }) }

// A failingGenerator reports a fault while fails is set.
type failingGenerator struct {
	keys.PairSource
	fails *atomic.Bool
}

func (g failingGenerator) Fault() error {
	if g.fails.Load() {
		return errors.New("key generator exited: signal: killed")
	}
	return nil
}

// A failedKEKCommand has printed the KEK once, and has failed since.
type failedKEKCommand struct{ keys.KEKStore }

func (failedKEKCommand) CommandError() error { return errors.New("exit status 7") }

// varyingText matches what differs between runs, and has its replacement.
var varyingText = []struct {
	pattern     *regexp.Regexp
	replacement string
}{
	{regexp.MustCompile(`/\S*/(node-\d)`), "DIR/$1"},
	{regexp.MustCompile(`\d{4}-\d\d-\d\d(T[\d:]+Z)?`), "DATE"},
	{regexp.MustCompile(`\b[0-9a-f]{8,}\b`), "ID"},
	{regexp.MustCompile(`\b(\d+h)?(\d+m)?[\d.]+s\b`), "DURATION"},
	{regexp.MustCompile(`(index|left:|with it:) \d+`), "$1 N"},
	// A node may learn of its deletion in either way.
	{regexp.MustCompile(`Node "node-\d", whose log .*`), "This node's log shows that it was deleted from the cluster."},
}

func formatIssue(i api.Issue) string {
	text := fmt.Sprintf("%s, %s: %s\n    %s\n\n", i.Kind, i.Severity, i.Message, i.Remedy)
	for _, v := range varyingText {
		text = v.pattern.ReplaceAllString(text, v.replacement)
	}
	return text
}

// compareWithIssuesFile checks that issuesFile has all of seen, and if isComplete, no other issues.
func compareWithIssuesFile(t *testing.T, seen map[string]bool, isComplete bool) {
	all := strings.Join(slices.Sorted(maps.Keys(seen)), "")
	if *update && isComplete {
		if err := os.WriteFile(issuesFile, []byte(all), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want := readFile(t, issuesFile)
	for issue := range seen {
		if !strings.Contains(want, issue) {
			t.Errorf("%s lacks this issue; if it is right, run the test with -tags integration -update:\n%s",
				issuesFile, issue)
		}
	}
	if isComplete && !t.Failed() && all != want {
		t.Errorf("%s has issues that no scenario causes; run the test with -update", issuesFile)
	}
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// remediesOfOtherTests lists the remedies whose causes the tests of the API bring about.
var remediesOfOtherTests = []string{
	"api.IssueManyDomainsFailing", "remedyAskOthers", "remedySharedKey", "remedySlowEmergency",
	"remedyBackupCopy", "remedyLocalBackupCopy",
}

func TestEachCauseHasRemedyAndScenario(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "../internal/apiserver/remedies.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	remedies := map[string]ast.Expr{}
	ast.Inspect(file, func(n ast.Node) bool {
		if entry, ok := n.(*ast.KeyValueExpr); ok {
			remedies[types.ExprString(entry.Key)] = entry.Value
		} else if constant, ok := n.(*ast.ValueSpec); ok && strings.HasPrefix(constant.Names[0].Name, "remedy") {
			remedies[constant.Names[0].Name] = constant.Values[0]
		}
		return true
	})
	causes := regexp.MustCompile(`(\w+) +Cause = `).FindAllStringSubmatch(readFile(t, "issues.go"), -1)
	if len(causes) == 0 {
		t.Fatal("found no causes")
	}
	for _, m := range causes {
		if remedies["cluster."+m[1]] == nil {
			t.Errorf("%s has no remedy", m[1])
		}
	}
	issues := readFile(t, issuesFile)
	for name, expr := range remedies {
		var text string
		for n := range ast.Preorder(expr) {
			if literal, ok := n.(*ast.BasicLit); ok {
				part, _ := strconv.Unquote(literal.Value) // the parser has checked it
				text += part
			}
		}
		pattern := regexp.MustCompile(strings.ReplaceAll(regexp.QuoteMeta(text), "SUBJECT", ".+"))
		if !pattern.MatchString(issues) && !slices.Contains(remediesOfOtherTests, name) {
			t.Errorf("no scenario shows the remedy of %s", name)
		}
	}
}
