package apiserver_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/nodes"
	"authd/state/platform"
)

// These tests cover combinations of facts. Those of package cluster cause the real faults.

func (env *testEnv) wantIssues(want ...string) {
	env.Helper()
	if got := env.ListIssues(); !slices.Equal(got, want) {
		env.Errorf("ListIssues() = %q, want %q", got, want)
	}
}

// findIssue returns the first issue of the given kind. It fails the test if there is none.
func (env *testEnv) findIssue(kind api.IssueKind) api.Issue {
	env.Helper()
	list := servertest.Decode[api.Status](env, env.MustDo(http.StatusOK, "GET", "/v1/status", "")).Issues
	i := slices.IndexFunc(list, func(issue api.Issue) bool { return issue.Kind == kind })
	if i < 0 {
		env.Fatalf("issues = %+v, want %s", list, kind)
	}
	return list[i]
}

// setVoters makes members the voters node-1, node-2 and so on.
func (env *testEnv) setVoters(members ...cluster.MemberStatus) {
	for i := range members {
		members[i].Member = cluster.Member{ID: fmt.Sprint("node-", i+1), Voter: true}
	}
	env.Members = members
}

// reporting returns a healthy member with issues in the form "kind" or "kind subject".
func reporting(issues ...string) cluster.MemberStatus {
	m := cluster.MemberStatus{Healthy: true, ServingDNS: true}
	for _, text := range issues {
		kind, subject, _ := strings.Cut(text, " ")
		m.Issues = append(m.Issues, cluster.Issue{Kind: api.IssueKind(kind), Subject: subject, Message: text})
	}
	return m
}

func TestOneCauseGivesOneIssue(t *testing.T) {
	var down cluster.MemberStatus
	up := reporting()
	fullDisk := reporting("node_fenced", "disk_failing")
	fullDisk.Healthy = false
	fullDisk.Fenced = true
	notServing := fullDisk
	notServing.ServingDNS = false
	noKEK := reporting("kek_unavailable")
	noKEK.NoKEK = true
	type members = []cluster.MemberStatus
	env := newTestEnv(t)
	for want, members := range map[string]members{
		"warning node_down node-3":        {reporting("node_down node-3", "rotation_stalled"), up, down},
		"warning node_down node-2":        {reporting("node_down node-2"), reporting("no_leader"), up},
		"critical disk_failing node-3":    {reporting("node_down node-3"), up, fullDisk},
		"warning disk_failing node-3":     {reporting("node_down node-3"), up, notServing},
		"critical node_diverged x":        {reporting("node_diverged x"), reporting("node_diverged x")},
		"warning kek_unavailable node-1":  {noKEK, up},
		"critical kek_unavailable node-1": {noKEK},
		"warning clock_wrong":             {reporting("clock_wrong node-1", "clock_wrong")},
		"warning secondary_behind ns3":    {reporting("secondary_behind ns3", "secondary_behind ns3")},
		"warning newer_kind":              {reporting("newer_kind")},

		"warning disk_failing node-1,warning node_down node-3": {reporting("disk_failing"), up, down},
	} {
		env.setVoters(members...)
		env.wantIssues(strings.Split(want, ",")...)
	}
}

func TestNodeDownExplainsQuorum(t *testing.T) {
	env := newTestEnv(t)
	env.setVoters(reporting(), reporting(), cluster.MemberStatus{})
	for _, want := range []string{"If one more voter fails", "node-4 becomes a voter"} {
		if got := env.findIssue(api.IssueNodeDown).Message; !strings.Contains(got, want) {
			t.Errorf("message = %q, want %q", got, want)
		}
		env.Members = append(env.Members, cluster.MemberStatus{Member: cluster.Member{ID: "node-4"}, Healthy: true})
	}
}

func TestNodeThatIsCutOffSaysSo(t *testing.T) {
	env := newTestEnv(t)
	var down cluster.MemberStatus
	leaderless := reporting("no_leader")
	leaderless.NoLeader = true
	for want, other := range map[string]cluster.MemberStatus{"is merely": reporting(), "may merely": down, "": leaderless} {
		env.setVoters(leaderless, other, down, down, down)
		got := env.findIssue(api.IssueNoLeader).Message
		if !strings.Contains(got, want) || strings.Contains(got, "cut off") != (want != "") {
			t.Errorf("message = %q, want %q about being cut off", got, want)
		}
	}
}

// A node that joins knows no members at first, and a deleted node is not among them.
func TestNonMemberListsItsOwnIssues(t *testing.T) {
	env := newTestEnv(t)
	env.Configure(func(c *apiserver.Config) {
		c.DNSIssue = func() *cluster.Issue { return &cluster.Issue{Kind: api.IssueNodeNotServing, Message: "no data"} }
	})
	for _, members := range [][]cluster.MemberStatus{nil, {{Member: cluster.Member{ID: "node-2"}, Healthy: true}}} {
		env.Members = members
		env.findIssue(api.IssueNodeNotServing)
	}
}

// Platforms suspend spammers every day, but suspending most customers is probably a mistake.
func TestOnlyLargeSuspensionIsAnIssue(t *testing.T) {
	env := newTestEnv(t)
	for i := range 9 {
		env.AddDelegatedDomain("acme", fmt.Sprintf("send.c%d.example", i))
	}
	env.AddDelegatedDomain("globex", "send.globex.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
	env.wantIssues()
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	env.wantIssues("critical many_domains_failing suspended tenants")
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/send.globex.example", "")
	env.wantIssues()
}

func TestNameServersOnOneNode(t *testing.T) {
	env := newTestEnv(t) // ns1 is at 192.0.2.53 and 2001:db8::53
	env.SetDNSVerification(true)
	for _, tt := range []struct {
		numNodes int
		ns2      string
		want     bool
	}{
		{3, "198.51.100.53", false},
		{3, "2001:db8::54", false},
		{3, "2001:db8::53", true},
		{2, "192.0.2.53", true},
		{1, "192.0.2.53", false}, // it is told to add nodes
	} {
		env.setVoters(slices.Repeat([]cluster.MemberStatus{reporting()}, tt.numNodes)...)
		env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns2", `{"addresses":["`+tt.ns2+`"]}`)
		status := env.MustDo(http.StatusOK, "GET", "/v1/status", "").Body.String()
		if got := strings.Contains(status, "All name servers are at"); got != tt.want {
			t.Errorf("%d nodes, ns2 at %s: the status reports it = %t, want %t", tt.numNodes, tt.ns2, got, tt.want)
		}
	}
}

func TestBackupMustExistAndUseCurrentKEK(t *testing.T) {
	env := newTestEnv(t)
	env.OmitDefaultBackupStatus = true
	env.wantIssues() // no customer depends on the cluster
	env.AddDelegatedDomain("acme", "send.a.example")
	env.SetDNSVerification(true)
	env.wantIssues("warning backup_overdue")
	env.Members[0].LastBackupAt = env.Now.Add(-29 * time.Hour)
	env.Members[0].OldestBackupKEKVersion = 1
	env.wantIssues()
	env.MustApply(state.SetKEK{Version: 2})
	env.wantIssues("warning backup_overdue")
}

func TestOnlyFirstZonePagesForEver(t *testing.T) {
	env := newTestEnv(t)
	second := servertest.MustName("second.test")
	env.MustApply(platform.PutZone{Apex: second, Contact: servertest.MustName("dns.p-dns.test")})
	for _, apex := range []string{"p-dns.test", "second.test"} {
		env.MustApply(platform.RecordZoneStatus{Apex: servertest.MustName(apex), Unresolvable: true})
		issue := cluster.Issue{Kind: api.IssueDelegationWrong, Subject: apex, Message: "expired", BreaksMail: true}
		env.Members[0].Issues = append(env.Members[0].Issues, issue)
	}
	env.AdvanceTime(6 * 24 * time.Hour)
	env.wantIssues("critical delegation_wrong p-dns.test", "critical delegation_wrong second.test")
	env.AdvanceTime(2 * 24 * time.Hour)
	env.wantIssues("critical delegation_wrong p-dns.test", "warning delegation_wrong second.test")
}

func TestMailServersThatShareToken(t *testing.T) {
	env := newTestEnv(t)
	id := servertest.Decode[api.Token](env, env.DoAs("signer", "GET", "/v1/tokens/self", "")).ID
	requestAfter := func(d time.Duration, address, wait string) {
		env.AdvanceTime(d)
		r := servertest.NewRequest("GET", "/v1/dkim/changes?wait="+wait, "")
		r.Header.Set("Authorization", "Bearer "+env.Tokens["signer"])
		r.RemoteAddr = address + ":1234"
		env.Send(r)
	}
	requestAfter(0, "192.0.2.26", "1")
	requestAfter(2*time.Hour, "192.0.2.26", "0") // only a check
	env.wantIssues("critical signer_failing " + id)
	requestAfter(0, "192.0.2.27", "1") // it has moved
	env.wantIssues()
	requestAfter(time.Minute, "192.0.2.26", "1")
	env.wantIssues("warning signer_failing " + id)
	if got := env.findIssue(api.IssueSignerFailing).Remedy; strings.Contains(got, "token revoke") {
		t.Errorf("remedy = %q, want no command that revokes the token", got)
	}
}

// A node without a leader must page for what it cannot see, but must not present that as a fact.
func TestNodeThatIsCutOffDoubtsItself(t *testing.T) {
	env := newTestEnv(t)
	env.AddMailServer(env.Now, "mx")
	env.RecordSigner(cluster.SignerContact{TokenID: "mx", Address: "192.0.2.25", LastRequestAt: env.Now.Unix(), Polls: true})
	env.AdvanceTime(11 * time.Minute)
	self := reporting("no_leader")
	self.NoLeader, self.ServingDNS, self.Signers = true, false, env.Members[0].Signers
	env.setVoters(self, cluster.MemberStatus{}, cluster.MemberStatus{})
	for kind, want := range map[api.IssueKind]string{api.IssueNoLeader: "cannot tell", api.IssueSignerFailing: "cut off"} {
		if i := env.findIssue(kind); i.Severity != api.IssueCritical || !strings.Contains(i.Message, want) {
			t.Errorf("issue = %+v, want a critical one that says %q", i, want)
		}
	}
	if got := env.findIssue(api.IssueSignerFailing).Remedy; !strings.HasPrefix(got, "Run authd status on the other") {
		t.Errorf("remedy = %q, want advice to ask the other nodes", got)
	}
}

// The nodes have restarted, so they know only which tokens were ever used.
func TestOnlyPlatformTokensThatHavePolledPage(t *testing.T) {
	env := newTestEnv(t)
	for _, tt := range []struct {
		token accounts.AccessToken
		path  string
		pages bool
	}{
		{accounts.AccessToken{}, "/v1/dkim/changes?wait=1", true},
		{accounts.AccessToken{Tenant: "acme"}, "/v1/dkim/changes?wait=1", false},
		{accounts.AccessToken{}, "/v1/dkim/changes?wait=0", false},
		{accounts.AccessToken{}, "/v1/tokens/self", false},
	} {
		tt.token.Role = accounts.RoleSigner
		env.Tokens["mx"] = env.AddToken(tt.token)
		id := servertest.Decode[api.Token](env, env.DoAs("mx", "GET", "/v1/tokens/self", "")).ID
		env.DoAs("mx", "GET", tt.path, "")
		env.Members[0].Signers, env.Members[0].Uptime = nil, time.Minute
		env.wantIssues()
		env.Members[0].Uptime = 3 * time.Minute
		env.AddMailServer(env.Now, id) // a request for one key does not show that the agent runs
		if got := slices.Contains(env.ListIssues(), "critical signer_failing "+id); got != tt.pages {
			t.Errorf("token %+v pages after GET %s = %t, want %t", tt.token, tt.path, got, tt.pages)
		}
		env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+id, "")
		env.wantIssues("critical signer_failing " + id) // no other mail server is left
		env.Members[0].Signers = nil
		env.wantIssues()
	}
}

// Old keys are revoked on schedule, so a warning would not be enough.
func TestSignerThatIsADayBehindPages(t *testing.T) {
	env := newTestEnv(t)
	env.AddMailServer(env.Now, "mx")
	contact := cluster.SignerContact{TokenID: "mx", Polls: true, SyncedAt: env.Now.Unix()}
	pollAfter := func(d time.Duration) {
		env.AdvanceTime(d)
		contact.LastRequestAt = env.Now.Unix()
		env.RecordSigner(contact)
	}
	pollAfter(23 * time.Hour)
	env.wantIssues("warning signer_failing mx")
	pollAfter(2 * time.Hour)
	env.wantIssues("critical signer_failing mx")
}

func TestStaleServerMayServeStolenKeys(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	leaderless := reporting("no_leader")
	leaderless.NoLeader = true
	check := func(when string, want bool) {
		t.Helper()
		for kind, self := range map[api.IssueKind]cluster.MemberStatus{
			api.IssueNodeDown:        reporting(),
			api.IssueNoLeader:        leaderless,
			api.IssueSecondaryBehind: reporting("secondary_behind backup1"),
			api.IssueClockWrong:      reporting("clock_wrong"), // keeps no server from following
		} {
			env.setVoters(self, reporting(), cluster.MemberStatus{})
			want := want && kind != api.IssueClockWrong
			if got := env.findIssue(kind).Message; strings.Contains(got, "may still serve stolen keys") != want {
				t.Errorf("%s: message of %s = %q, want a warning about stolen keys: %t", when, kind, got, want)
			}
		}
	}
	check("at first", false)
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"tenant":"acme","reason":"stolen"}`)
	check("in an emergency", true)
	for env.RunKeyJobs(); env.State().Rotations()[0].FinishedAt == 0; env.RunKeyJobs() {
		env.AdvanceTime(10 * time.Minute)
	}
	env.AdvanceTime(24 * time.Hour)
	check("a day later, without a confirmation", true)
	env.RunKeyJobs()
	check("after all servers have dropped the key", false)
	env.MustApply(nodes.MarkDown{Node: "node-3", Down: true})
	check("while a node is marked down", true)
}

func TestSignerThatStallsDuringEmergencyPages(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	env.AddMailServer(env.Now, "mx")
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"tenant":"acme","reason":"stolen"}`)
	contact := cluster.SignerContact{TokenID: "mx", Polls: true, SyncedAt: env.ClusterTime + 60}
	env.AdvanceTime(time.Hour)
	contact.LastRequestAt = env.Now.Unix()
	env.RecordSigner(contact)
	env.wantIssues("critical signer_failing mx", "warning compromised_keys")
}

func TestSilentSignerPagesForEmergencyWithinItsLease(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	token := accounts.AccessToken{ID: "mx", Hash: [32]byte{1}, Role: accounts.RoleSigner}
	env.MustApply(accounts.AddAccessToken{Token: token})
	pollAfter := func(d time.Duration, address string) {
		env.AdvanceTime(d)
		now := env.Now.Unix()
		c := cluster.SignerContact{TokenID: "mx", Address: address, LastRequestAt: now, SyncedAt: now, Polls: true}
		env.RecordSigner(c)
	}
	pollAfter(0, "192.0.2.26")
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"pool":"default","reason":"stolen"}`)
	pollAfter(time.Hour, "192.0.2.27")
	env.wantIssues("critical signer_failing mx", "warning compromised_keys")
	pollAfter(time.Duration(env.State().KeyTiming().Lease)*time.Second, "192.0.2.27")
	if got := env.ListIssues(); slices.Contains(got, "critical signer_failing mx") {
		t.Errorf("issues after the lease = %q, want no signer_failing", got)
	}
}

func TestDeadNodePagesOnlyIfItsAgentWasUsed(t *testing.T) {
	env := newTestEnv(t)
	token := accounts.AccessToken{ID: "mx", Hash: [32]byte{1}, Role: accounts.RoleSigner}
	env.MustApply(accounts.AddAccessToken{Token: token})
	env.setVoters(reporting(), reporting(), cluster.MemberStatus{})
	env.Members[0].Uptime = time.Hour
	env.wantIssues("warning node_down node-3")
	env.MustApply(accounts.MarkTokenPolling{ID: token.ID})
	env.wantIssues("critical signer_failing mx", "warning node_down node-3")
}

func TestShortLivedTokenPagesUntilRevoked(t *testing.T) {
	for _, role := range []accounts.Role{accounts.RoleApp, accounts.RoleSigner} {
		env := newTestEnv(t)
		env.AddToken(accounts.AccessToken{Role: role, Note: "mx", ExpiresAt: env.ClusterTime + 20*3600})
		env.AdvanceTime(17 * time.Hour)
		env.wantIssues()
		env.AdvanceTime(2 * time.Hour)
		token := env.findIssue(api.IssueCredentialExpiring).Subject
		env.wantIssues("critical credential_expiring " + token)
		if got := env.findIssue(api.IssueCredentialExpiring).Remedy; !strings.Contains(got, "same role and options") {
			t.Errorf("remedy = %q, want advice to keep the token's options", got)
		}
		env.AddToken(accounts.AccessToken{Role: role, Note: "mx"}) // perhaps for another server
		env.AdvanceTime(13 * 24 * time.Hour)
		env.wantIssues("critical credential_expiring " + token)
		env.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+token, "")
		env.wantIssues()
	}
}

func TestKeyResponseSaysWhyMailIsDeferred(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	for _, step := range []struct{ method, path, body, want string }{
		{"POST", "/v1/rotations/emergency", `{"all":true,"all_keys":true,"stop_signing":true,"reason":"x"}`, "an emergency"},
		{"DELETE", "/v1/domains/send.a.example", "", "has been deleted"},
	} {
		env.Do(step.method, step.path, step.body)
		env.RunKeyJobs()
		got := env.DoAs("signer", "GET", "/v1/dkim/send.a.example?tenant=acme", "").Body.String()
		if !strings.Contains(got, step.want) {
			t.Errorf("keys after %s %s = %s, want the reason %q", step.method, step.path, got, step.want)
		}
	}
}

func TestDeletedCosigningDomainWarns(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "sign.p.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"sign.p.example"}`)
	env.wantIssues()
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/sign.p.example", "")
	env.wantIssues("warning fallback_unusable default")
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":""}`)
	env.wantIssues()
}

func TestIssueKeepsReportedStartTime(t *testing.T) {
	env := newTestEnv(t)
	start := env.Now.Unix()
	env.Members[0].Issues = []cluster.Issue{{Kind: "disk_failing", Message: "1 MiB free", Since: start}}
	env.AdvanceTime(time.Minute)
	if got := env.findIssue("disk_failing").Since; got == nil || got.Unix() != start {
		t.Errorf("Since = %v, want %v", got, time.Unix(start, 0))
	}
}

// Two series with the same labels would fail the whole scrape.
func TestMetricsMergeIssuesWithEqualLabels(t *testing.T) {
	env := newTestEnv(t)
	env.Members[0].Issues = []cluster.Issue{
		{Kind: "secondary_behind", Subject: "ns3", Message: "it lacks changes in p-dns.test"},
		{Kind: "secondary_behind", Subject: "ns3", Message: "it lacks changes in p-dns.example"},
	}
	got := env.MustDo(http.StatusOK, "GET", "/metrics", "").Body.String()
	if strings.Count(got, `authd_issue{kind="secondary_behind",`) != 1 {
		t.Errorf("metrics = %s, want one secondary_behind series", got)
	}
}

// A yearCustomer is the test's own record of what a customer does, and on which day.
type yearCustomer struct {
	api.Domain
	fate string
	day  int
}

// observe commits a check that finds the records as the customer's fate has left them.
func (c *yearCustomer) observe(env *testEnv) {
	d := env.StoredDomain(c.ID)
	servers := health.Finding{Subject: health.Servers, Result: health.Good}
	var records []health.Finding
	for _, r := range env.State().CheckedRecords(d) {
		f := health.Finding{Subject: r.Subject, Result: health.Good}
		slot, _ := d.SlotOf(r)
		switch {
		case strings.HasPrefix(c.fate, "pastes") && slot.Stage == keys.Active:
			f.CopyOf = health.HashKey(slot.Key.Payload)
		case c.fate == "pastes one key", c.fate == "leaves one record" && slot.Stage == keys.Active:
		default:
			f.Result, f.Advice.Code = health.Bad, health.CodeRecordMissing
		}
		records = append(records, f)
	}
	if c.fate == "leaves a dead zone" {
		servers.Result, servers.Advice.Code = health.Bad, "nameservers-unreachable"
		records = nil
	}
	env.MustApply(state.NewDNSCheck(d, health.Check{CountsAtOnce: true, Findings: append(records, servers)}))
}

// In a year, a third of the customers leave without a word, a sixth are suspended, and others never
// delete their copies of stolen keys. Both mail servers are broken into, and one later moves. The
// operator only follows the runbook for the theft. Nothing may page on any day, and new trouble must
// still do so at the end.
func TestNothingPagesAfterAYear(t *testing.T) {
	testenv.MarkSlow(t)
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	random := rand.New(rand.NewPCG(testenv.Get(t, 1), 0))
	clock := &keyTheftSimulation{testEnv: env}
	fates := []string{
		"leaves", "leaves", "leaves a dead zone", "leaves one record", "is suspended", "is suspended",
		"pastes one key", "pastes the only key", "stays", "stays", "stays", "stays",
	}
	const theftDay, moveDay = 200, 300
	var customers []*yearCustomer
	for i := range testenv.Size(6, 50) * len(fates) {
		tenant := fmt.Sprint("t", i)
		env.AddTenants(tenant)
		d := env.AddDomain(tenant, tenant+".example", api.ModeCNAME)
		c := &yearCustomer{d, fates[i%len(fates)], 1 + random.IntN(350)}
		if i < len(fates) {
			c.day = theftDay - 1 - i // so that the theft meets each fate
		}
		env.ObserveRecords(c.Domain, health.Good)
		customers = append(customers, c)
	}
	servers := map[string]string{"mx1": "192.0.2.25", "mx2": "192.0.2.26"} // addresses by token
	poll := func() {
		now := env.Now.Unix()
		for token, address := range servers {
			if _, ok := env.State().Accounts().Token(token); !ok {
				env.AddMailServer(env.Now, token)
			}
			env.RecordSigner(cluster.SignerContact{
				TokenID: token, Address: address, LastRequestAt: now, SyncedAt: now, Polls: true,
			})
		}
	}
	wantPages := func(when string, want ...string) {
		t.Helper()
		poll()
		got := slices.DeleteFunc(env.ListIssues(), func(s string) bool { return !strings.HasPrefix(s, "critical") })
		if !slices.Equal(got, want) {
			t.Fatalf("critical issues %s = %q, want %q", when, got, want)
		}
	}
	for day := range 365 {
		for _, c := range customers {
			switch {
			case c.day != day || c.fate == "stays":
			case c.fate == "is suspended":
				env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+c.Tenant, `{"suspended":true}`)
			default:
				c.observe(env)
			}
		}
		switch day {
		case theftDay:
			env.MustDo(http.StatusAccepted, "POST", "/v1/tokens/mx1/revoke-compromised?other_tokens=mx2", "")
			servers = map[string]string{"mx3": "192.0.2.25", "mx4": "192.0.2.26"}
		case moveDay:
			servers["mx4"] = "192.0.2.27"
		}
		wantPages(fmt.Sprint("on day ", day))
		clock.passTime(24 * time.Hour)
	}
	wantPages("after a year")
	env.wantIssues("warning stolen_key_copies")

	first := func(fate string) *yearCustomer { return customers[slices.Index(fates, fate)] }
	broken := first("stays")
	env.ObserveRecords(broken.Domain, health.Bad)
	resp := env.MustDo(http.StatusOK, "GET", "/v1/domains?needs_attention=true", "")
	if list := servertest.Decode[api.DomainList](t, resp).Items; len(list) != 1 || list[0].ID != broken.ID {
		t.Errorf("domains that need attention = %s, want only %s", resp.Body, broken.Name)
	}

	env.ObserveRecords(first("pastes the only key").Domain, health.Good)
	wantPages("after a customer has replaced a copy at last")
	for _, c := range customers {
		env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+c.Tenant, `{"suspended":true}`)
	}
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"all":true,"reason":"stolen"}`)
	env.FinishSweeps()
	env.AdvanceTime(151 * time.Minute) // without the leader's work
	wantPages("after new trouble", "critical compromised_keys", "critical many_domains_failing suspended tenants")
	if got := env.findIssue(api.IssueCompromisedKeys).Remedy; !strings.Contains(got, "taking too long") {
		t.Errorf("remedy for an emergency that is overdue = %q, want no advice to wait", got)
	}
}

// A provider blocks authd, and the customer changes nothing. Whatever an emergency does to the keys,
// the customer must not be asked for a repair, and mail must resume.
func TestEmergencyDoesNotBlameBlockedCustomer(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		for _, stopSigning := range []bool{false, true} {
			env := newTestEnv(t)
			env.SetDNSVerification(true)
			env.AddMailServers()
			d := env.AddDomain("acme", "send.shop.example", mode)
			env.SetCustomerRecords(d, "")
			check := func() {
				env.DNS.ResolvedTXT = map[string]string{}
				for _, k := range env.GetDetails(d.ID).Keys {
					env.DNS.ResolvedTXT[k.Selector+"._domainkey."+d.Name] = k.PublicKey
				}
				env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
				env.RunKeyJobs()
			}
			check()
			env.DNS.Err = errors.New("timeout")
			check()
			env.AdvanceTime(48 * time.Hour)
			for range 2 { // the second finds no key ready
				body := fmt.Sprintf(`{"all":true,"reason":"stolen","stop_signing":%t}`, stopSigning)
				env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", body)
				env.RunKeyJobs()
			}
			for minute := 0; minute < 120; minute += 2 {
				check()
				if got := env.GetDomainAs("admin", d.ID); got.NeedsRepair || got.Status != api.StatusNeedsOperator {
					t.Fatalf("%s, stop_signing %t, minute %d: problems = %+v, want only the operator's",
						mode, stopSigning, minute, got.Problems)
				}
				env.AdvanceTime(2 * time.Minute)
			}
			if !env.CanSend(d) {
				t.Errorf("%s, stop_signing %t: mail has not resumed after two hours", mode, stopSigning)
			}
		}
	}
}
