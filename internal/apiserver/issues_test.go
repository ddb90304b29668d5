package apiserver_test

import (
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
)

func (env *testEnv) wantIssues(want ...string) {
	env.Helper()
	if got := env.ListIssues(); !slices.Equal(got, want) {
		env.Errorf("ListIssues() = %q, want %q", got, want)
	}
}

// An unreachable node is a single issue, however many nodes report it. It is never urgent, because
// the reporting node may itself be partitioned.
func TestUnreachableNodeIsReportedOnce(t *testing.T) {
	node := func(id string, up bool, issues ...cluster.Issue) cluster.MemberStatus {
		return cluster.MemberStatus{Member: cluster.Member{ID: id, Address: id + ":7301", Voter: true}, Healthy: up, ServingDNS: up, Issues: issues}
	}
	diverged := cluster.Issue{Code: "node_diverged", Subject: "node-3", Message: "x"}
	unreachable := func(id string) cluster.Issue {
		return cluster.Issue{Code: "node_unreachable", Subject: id, Message: id + " does not answer"}
	}
	for name, c := range map[string]struct {
		nodes []cluster.MemberStatus
		want  []string
	}{
		"one node down":                         {[]cluster.MemberStatus{node("node-1", true, unreachable("node-3")), node("node-2", true), node("node-3", false)}, []string{"soon node_unreachable node-3"}},
		"two nodes down":                        {[]cluster.MemberStatus{node("node-1", true, unreachable("node-3")), node("node-2", false), node("node-3", false)}, []string{"soon node_unreachable node-3", "soon node_unreachable node-2"}},
		"node unreachable only from the leader": {[]cluster.MemberStatus{node("node-1", true, unreachable("node-3")), node("node-2", true), node("node-3", true)}, []string{"soon node_unreachable node-3"}},
		"node down and disk full":               {[]cluster.MemberStatus{node("node-1", true, cluster.Issue{Code: "disk_space_low", Message: "1 MiB free"}), node("node-2", true), node("node-3", false)}, []string{"soon disk_space_low node-1", "soon node_unreachable node-3"}},
		"port 53 is closed":                     {[]cluster.MemberStatus{node("node-1", true), node("node-2", true, cluster.Issue{Code: "outbound_dns_blocked", Message: "x"}), node("node-3", true)}, []string{"soon outbound_dns_blocked node-2"}},
		"two clusters":                          {[]cluster.MemberStatus{node("node-1", true, diverged), node("node-2", true, diverged)}, []string{"now node_diverged node-3"}},
	} {
		env := newTestEnv(t)
		env.Members = c.nodes
		if got := env.ListIssues(); !slices.Equal(got, c.want) {
			t.Errorf("%s: ListIssues() = %q, want %q", name, got, c.want)
		}
	}
}

// A node that joins knows no members at first, and a deleted node is not among them.
func TestNonMemberListsItsOwnIssues(t *testing.T) {
	env := newTestEnv(t)
	env.Configure(func(c *apiserver.Config) { c.NotReadyReasons = func() []string { return []string{"no data"} } })
	for _, members := range [][]cluster.MemberStatus{nil, {{Member: cluster.Member{ID: "node-2"}, Healthy: true}}} {
		env.Members = members
		env.wantIssues("soon dns_not_serving node-1")
	}
}

// Platforms suspend spammers every day, but suspending most customers is probably a mistake.
func TestOnlyLargeSuspensionIsAnIssue(t *testing.T) {
	env := newTestEnv(t)
	for i := range 2 * apiserver.MinMassSuspensionDomains {
		env.AddDelegatedDomain("acme", fmt.Sprintf("send.c%d.example", i))
	}
	env.AddDelegatedDomain("globex", "send.globex.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	env.wantIssues()
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	env.wantIssues("now tenant_suspended acme")
}

// Customers' records do not point into an internal zone, so its failure does not affect their mail.
func TestInternalZoneIssueDoesNotFailCustomerMail(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/zones/own.test", `{"contact":"hostmaster@own.test","used_for_new_domains":false}`)
	env.AddMailServers()
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.Members[0].Issues = []cluster.Issue{{Code: "zone_unresolvable", Subject: "own.test", BreaksMail: true, Message: "receivers do not find own.test"}}
	env.wantIssues("now zone_unresolvable own.test")
	if d := env.GetDomainAs("admin", d.ID); d.Status != api.StatusReady {
		t.Errorf("problems = %+v, want the status ready", d.Problems)
	}
}

// An issue keeps its start time across requests until it is resolved.
func TestIssueKeepsStartTimeUntilResolved(t *testing.T) {
	env := newTestEnv(t)
	diskFull := []cluster.Issue{{Code: "disk_space_low", Message: "1 MiB free"}}
	for range 2 {
		env.Members[0].Issues = diskFull
		start := env.Now
		for range 2 {
			if issue := env.findIssue("disk_space_low"); issue.Since == nil || !issue.Since.Equal(start) {
				t.Errorf("Since = %v, want %v", issue.Since, start)
			}
			env.AdvanceTime(time.Minute)
		}
		env.Members[0].Issues = nil
		env.wantIssues()
	}
}
