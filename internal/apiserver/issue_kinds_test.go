package apiserver_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/health"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

// An issueCase triggers an issue. Its message is a regular expression for the issue's message.
type issueCase struct {
	code    string
	urgency api.Urgency
	message string
	trigger func(*testEnv)
}

// stateDerivedIssueCases returns the cases for issues that no node reports, because the API derives
// them from the state.
func stateDerivedIssueCases() []issueCase {
	member := func(n int, isVoter, healthy bool) cluster.MemberStatus {
		id := fmt.Sprint("node-", n)
		return cluster.MemberStatus{Member: cluster.Member{ID: id, Address: id + ":7301", Voter: isVoter}, Healthy: healthy, ServingDNS: healthy}
	}
	suspend := func(env *testEnv, tenant string) {
		env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+tenant, `{"suspended":true}`)
	}
	emergency := func(env *testEnv) {
		env.AddDomain("acme", "one.example", api.ModeCNAME)
		env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"tenant":"acme","reason":"stolen"}`)
		env.FinishSweeps()
	}
	setLastBackup := func(env *testEnv, ago time.Duration) {
		env.OmitDefaultBackupStatus = true
		env.Members[0].LastBackupAt = env.Now.Add(-ago)
		env.Members[0].OldestBackupKEKVersion = 1
	}
	return []issueCase{
		{"too_few_nodes", api.UrgencyLater, `^The cluster has only one node\.`, func(*testEnv) {}},
		{"too_few_nodes", api.UrgencyLater, `If node-1 goes down, DNS keeps working`, func(env *testEnv) { env.Members = append(env.Members, member(2, false, true)) }},
		{"node_unreachable", api.UrgencySoon, `If one more voter fails, the cluster loses its quorum`, func(env *testEnv) {
			env.Members = append(env.Members, member(2, true, true), member(3, true, false))
		}},
		{"node_unreachable", api.UrgencySoon, `node-3 is unreachable at node-3:7301\. If you delete it, node-4 becomes a voter\.$`, func(env *testEnv) {
			env.Members = append(env.Members, member(2, true, true), member(3, true, false), member(4, false, true))
		}},
		{"backup_overdue", api.UrgencyLater, `^No running node has a record of a backup\.$`, func(env *testEnv) { env.OmitDefaultBackupStatus = true }},
		{"backup_overdue", api.UrgencySoon, `^No running node has a record of a backup\.$`, func(env *testEnv) {
			env.OmitDefaultBackupStatus = true
			env.AddDelegatedDomain("acme", "send.a.example")
		}},
		{"backup_overdue", api.UrgencySoon, `^The last backup was saved on 2027-01-14\.$`, func(env *testEnv) { setLastBackup(env, 30*time.Hour) }},
		{"backup_uses_old_kek", api.UrgencySoon, `requires version 1 of the key-encryption key \(KEK\), but the current version is 2\.$`, func(env *testEnv) {
			setLastBackup(env, 29*time.Hour)
			env.MustApply(state.SetKEK{Version: 2})
		}},
		{"tenant_suspended", api.UrgencyNow, `^Tenant acme .* 10 domains \((send\.c\d\.example, ){3}…\)\.$`, func(env *testEnv) {
			for i := range apiserver.MinMassSuspensionDomains {
				env.AddDelegatedDomain("acme", fmt.Sprintf("send.c%d.example", i))
			}
			suspend(env, "acme")
		}},
		{"tenant_suspended", api.UrgencyNow, `^10 tenants \(t0, t1, t2, …\) are suspended, so applications must reject mail from 10 domains\.$`, func(env *testEnv) {
			for i := range apiserver.MinMassSuspensionDomains {
				tenant := fmt.Sprint("t", i)
				env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+tenant+`"}`)
				env.AddDelegatedDomain(tenant, "send."+tenant+".example")
				suspend(env, tenant)
			}
		}},
		{"compromised_keys", api.UrgencySoon, `\(one\.example\)\. Forged mail may pass DKIM until`, emergency},
		{"compromised_keys", api.UrgencyNow, `compromised keys of 1 domain`, func(env *testEnv) {
			emergency(env)
			env.AdvanceTime(151 * time.Minute)
		}},
		{"webhook_failing", api.UrgencySoon, `have failed\. The webhook is failing\.$`, func(env *testEnv) {
			hook := servertest.Decode[api.CreatedWebhook](env, env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"http://127.0.0.1:9/"}`)).Webhook
			env.MustApply(accounts.RecordDeliveries{ID: hook.ID, LastDeliveredSeq: hook.DeliveredThroughSeq, FailingSince: env.ClusterTime})
		}},
		{"no_mail_server", api.UrgencySoon, `^No mail server has fetched`, func(env *testEnv) { env.AddDelegatedDomain("acme", "send.a.example") }},
		{"token_expiring", api.UrgencySoon, `\(mx1\) expires on`, func(env *testEnv) {
			env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, Note: "mx1", ExpiresAt: env.ClusterTime + 15*24*3600})
			env.AdvanceTime(48 * time.Hour)
		}},
		{"fallback_unusable", api.UrgencySoon, `notify\.platform\.example of pool default is unusable`, func(env *testEnv) {
			env.ObserveRecords(env.AddFallbackAddress("default", "notify.platform.example"), health.Bad)
		}},
	}
}

// Each issue code must have a message, an urgency, a remedy and a test that triggers it, and must
// appear identically in the API, the console and the metrics. An end-to-end test checks that "authd
// status" prints what the API returns.
func TestEveryIssueCodeIsDocumentedAndTested(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	cases := stateDerivedIssueCases()
	sections := apiserver.RunbookSections()
	runbook := readConcatenatedFiles(t, "../../docs/how-to/runbook.md")
	tests := readConcatenatedFiles(t, "../../cluster/*_test.go", "../../cluster/*/*_test.go", "../leader/*_test.go", "reports/*_test.go", "signing/*_test.go", "../../internal/dmarc/*/*_test.go", "../../internal/dnscheck/*_test.go", "health_test.go", "ready_test.go", "../../internal/e2e/*_test.go", "../../internal/cli/*_test.go")
	for code, section := range sections {
		if !strings.Contains(runbook, "# "+section+"\n") {
			t.Errorf("issue %s: the runbook has no section %q", code, section)
		}
		// The package that reports the code must have a test for it. The code "no_leader" is skipped,
		// because the API ignores it while there is a leader.
		if !slices.ContainsFunc(cases, func(c issueCase) bool { return c.code == code }) && code != "no_leader" {
			if !regexp.MustCompile(`[" ]` + code + `[" :,]`).MatchString(tests) {
				t.Errorf("no test triggers the issue %q", code)
			}
			cases = append(cases, issueCase{code, "", `^It is broken\.`, func(env *testEnv) {
				env.Members[0].Issues = []cluster.Issue{{Code: code, Message: "it is broken"}}
			}})
		}
	}
	source := readConcatenatedFiles(t, "../../cluster/issues.go", "../../cluster/heartbeats.go", "../../internal/leader/*.go", "health.go", "issues.go")
	reported := regexp.MustCompile(`(?:Issue\{\s*Code: +|\n\t+add\(|newIssuef\(|request\.Diagnosisf\()"([a-z_]+)"`)
	for _, found := range reported.FindAllStringSubmatch(source, -1) {
		if code := found[1]; sections[code] == "" && !slices.ContainsFunc(cases, func(c issueCase) bool { return c.code == code }) {
			t.Errorf("the source reports the issue %q, which is in neither issueKinds nor stateDerivedIssueCases", code)
		}
	}
	shared := newTestEnv(t) // for issues that nodes report, which change no state
	for _, c := range cases {
		t.Run(c.code, func(t *testing.T) {
			env := shared
			env.T = t
			if c.urgency != "" {
				env = newTestEnv(t)
			}
			c.trigger(env)
			env.SetDNSVerification(true)
			issue := env.findIssue(c.code)
			if !regexp.MustCompile(c.message).MatchString(issue.Message) || c.urgency != "" && issue.Urgency != c.urgency || issue.Urgency == "" || issue.Remedy == "" || issue.Responsible == "" || issue.Since == nil {
				t.Errorf("issue = %+v, want urgency \"%s\", a message matching %s, and all other fields set", issue, c.urgency, c.message)
			}
			env.checkIssueIsShown(issue)
		})
	}
}

// findIssue returns the first issue with the given code. It fails the test if there is none.
func (env *testEnv) findIssue(code string) api.Issue {
	env.Helper()
	list := servertest.Decode[api.IssueList](env, env.MustDo(http.StatusOK, "GET", "/v1/issues", "")).Items
	i := slices.IndexFunc(list, func(issue api.Issue) bool { return issue.Code == code })
	if i < 0 {
		env.Fatalf("no issue has the code %s: %+v", code, list)
	}
	return list[i]
}

// checkIssueIsShown checks that issue appears in the metrics and in the console. It ignores
// timestamps, which the console reformats.
func (env *testEnv) checkIssueIsShown(issue api.Issue) {
	env.Helper()
	if line := fmt.Sprintf("authd_issue{code=%q,remedy=%q,subject=%q,urgency=%q} 1", issue.Code, issue.Remedy, issue.Subject, issue.Urgency); !env.HasMetric(line) {
		env.Errorf("metrics do not contain %s", line)
	}
	b := newBrowser(env)
	b.signIn(env.Tokens["admin"])
	overview := b.open("GET", "/", nil)
	for _, part := range regexp.MustCompile(`\S+T\S+Z`).Split(issue.Message+" "+issue.Remedy, -1) {
		if !strings.Contains(overview.mainText, part) {
			env.Errorf("console overview does not contain %q: %s", part, overview.mainText)
		}
	}
}

// readConcatenatedFiles returns the concatenated contents of all files that match the patterns.
func readConcatenatedFiles(t *testing.T, patterns ...string) string {
	t.Helper()
	var buf strings.Builder
	for _, pattern := range patterns {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("no files match %s (error %v)", pattern, err)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			buf.Write(text)
		}
	}
	return buf.String()
}
