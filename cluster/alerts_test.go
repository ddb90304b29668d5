package cluster_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	mathrand "math/rand/v2"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader"
	"authd/internal/leader/checks"
	"authd/internal/leader/nameservers"
	"authd/internal/leader/webhook"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

const (
	warns = api.IssueWarning
	pages = api.IssueCritical
	day   = 24 * time.Hour
)

// A faultScenario causes a fault in a healthy cluster, expects one issue, and applies its remedy.
// The leader is node-1.
type faultScenario struct {
	kind  api.IssueKind
	nodes int
	run   func(*world)
}

var faultScenarios = []faultScenario{
	{api.IssueNodeDown, 3, func(w *world) {
		w.sim.Stop("node-3")
		w.AddDelegatedDomain("acme", "a.example") // its keys wait for the node
		w.expect(warns)
		w.do("PATCH /v1/cluster/nodes/node-3?reason=off", `{"marked_down":true}`)
		w.sim.Start("node-3")
		w.expect(warns)
		w.do("PATCH /v1/cluster/nodes/node-3", `{"marked_down":false}`)
	}},
	{api.IssueNodeDown, 3, func(w *world) {
		w.do("PATCH /v1/nameservers/ns2", `{"addresses":["192.0.2.53"]}`)
		w.expect()
		w.sim.Stop("node-3") // the only name server
		w.expect(pages)
		w.sim.Start("node-3")
	}},
	{api.IssueNodeDiverged, 3, func(w *world) {
		w.sim.Corrupt("node-3")
		w.expect(pages)
		w.sim.Replace("node-3")
	}},
	{api.IssueDiskFailing, 3, func(w *world) {
		w.sim.FillDisk("node-3")
		w.expect(warns)
		w.sim.FailWrites("node-3")
		w.expect(pages)
		w.sim.FillDisk("")
		w.restart("node-3")
	}},
	{api.IssueNodeFenced, 3, func(w *world) {
		w.sim.FailWrites("node-3")
		w.expect(pages)
		w.restart("node-3")
	}},
	{api.IssueKEKUnavailable, 3, func(w *world) { w.loseKEK("node-3") }},
	{api.IssueKEKUnavailable, 1, func(w *world) { w.loseKEK("node-1") }},
	{api.IssueKEKUnavailable, 1, func(w *world) {
		w.must(os.Chmod(filepath.Join(w.kekDir, "node-1"), 0o644)) // a restart would refuse the file
		w.expect(warns)
		w.must(os.Chmod(filepath.Join(w.kekDir, "node-1"), 0o600))
	}},
	{api.IssueConfigNotApplied, 1, func(w *world) {
		w.sim.Stop("node-1")
		other := w.sim.TakePeerPort("node-1")
		w.sim.Start("node-1")
		w.Configure(w.connectAPI)
		w.expect(warns)
		w.must(other.Close())
		w.restart("node-1")
	}},
	{api.IssueNodeNotServing, 3, func(w *world) { w.closeDNS(warns) }},
	{api.IssueNodeNotServing, 1, func(w *world) { w.closeDNS(pages) }},
	{api.IssueNoLeader, 3, func(w *world) {
		w.sim.Stop("node-2")
		w.sim.Stop("node-3")
		time.Sleep(12 * time.Minute)
		w.expect(warns)
		w.expect(pages)
		w.sim.Start("node-2", "node-3")
	}},
	{api.IssueClockWrong, 3, func(w *world) {
		w.sim.SetClocks(time.Hour, "node-3")
		w.expect(warns)
		w.sim.SetClocks(10*day, "node-1", "node-2", "node-3")
		w.expect(warns)
		w.sim.SetClocks(0, "node-1", "node-2", "node-3")
	}},
	{api.IssueSecondaryBehind, 1, func(w *world) {
		w.do("PATCH /v1/nameservers/backup1", `{"addresses":["203.0.113.53"]}`)
		w.expect()
		w.breakUntilNoticed(warns, func() { w.AddDomain("acme", "a.example", api.ModeCNAME) })
	}},
	{api.IssueSecondaryBehind, 1, func(w *world) {
		w.do("PATCH /v1/nameservers/backup1", `{"addresses":["203.0.113.53"],"serves_delegated_zones":true}`)
		w.do("PATCH /v1/nameservers/backup2", `{"addresses":["203.0.113.54"],"serves_delegated_zones":true}`)
		w.expect()
		w.do("PATCH /v1/settings", `{"hidden_primaries":true}`)
		w.broken.Store(true)
		w.AddDomain("acme", "a.example", api.ModeCNAME)
		w.expect(pages, pages) // both have stopped
		w.broken.Store(false)
	}},
	{api.IssueDelegationWrong, 1, func(w *world) {
		w.SetDNSVerification(true)
		w.do("PATCH /v1/nameservers/ns2", `{"addresses":["198.51.100.54"]}`)
		w.expect(warns)
		w.do("PATCH /v1/nameservers/ns2", `{"addresses":["198.51.100.53"]}`)
		w.expect()
		w.breakUntilNoticed(pages, func() {})
	}},
	{api.IssueDNSChecksFailing, 1, func(w *world) {
		w.startSigner()
		w.SetDNSVerification(true)
		w.breakUntilNoticed(warns, func() { w.AddDelegatedDomain("acme", "a.example") })
	}},
	{api.IssueSignerFailing, 1, func(w *world) {
		stop := w.startSigner()
		w.expect()
		stop()
		w.expect(pages)
		stop = w.startSigner()
		w.expect()
		stop()
		w.expect(pages)
		w.do("DELETE /v1/tokens/"+w.signerTokenID(), "") // the server is retired
	}},
	{api.IssueSignerFailing, 1, func(w *world) {
		stop := w.startSigner()
		w.expect()
		w.do("DELETE /v1/tokens/"+w.signerTokenID(), "") // by mistake
		w.expect(pages)
		stop()
		time.Sleep(5 * time.Minute)
	}},
	{api.IssueSignerFailing, 1, func(w *world) {
		stop, old := w.startSigner(), w.signerTokenID()
		added := w.Do("POST", "/v1/tokens", `{"role":"signer"}`)
		w.Tokens["signer"] = servertest.Decode[struct{ Secret string }](w, added).Secret
		w.startSignerAt("192.0.2.26")
		w.expect()
		w.do("DELETE /v1/tokens/"+old, "") // another mail server still works
		w.expect(warns)
		stop()
		time.Sleep(5 * time.Minute)
	}},
	{api.IssueUntrustedClient, 1, func(w *world) {
		stop := w.startSignerAt("192.0.2.25", api.UnsignedClientDeferred)
		w.expect(warns)
		stop()
		w.startSigner() // the agent restarts with the application's address
	}},
	{api.IssueForwardedMail, 1, func(w *world) {
		w.startSignerAt("192.0.2.25", api.UnsignedForwardedDeferred)
		w.expect(warns)
		time.Sleep(time.Hour)
	}},
	{api.IssueUnknownDomain, 1, func(w *world) {
		w.startSignerAt("192.0.2.25", api.UnsignedDomainDeferred)
		w.expect(warns)
		time.Sleep(time.Hour)
	}},
	{api.IssueCredentialExpiring, 1, func(w *world) {
		expiry := time.Now().Add(20 * day).Unix()
		w.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, Note: "mx1", ExpiresAt: expiry})
		old := w.signerTokenID()
		stop := w.startSigner()
		w.skipTo(10 * day)
		w.saveBackup()
		w.expect(warns)
		w.skipTo(20 * day)
		w.saveBackup()
		time.Sleep(5 * time.Minute) // the signer is locked out, and falls silent
		w.expect(pages)
		stop()
		w.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, Note: "mx1"})
		w.do("DELETE /v1/tokens/"+old, "")
	}},
	{api.IssueFallbackUnusable, 1, func(w *world) {
		d := w.AddDelegatedDomain("platform", "notify.p.example")
		time.Sleep(10 * time.Minute)
		w.do("PATCH /v1/pools/default", `{"fallback_address":"via-{tenant}@notify.p.example"}`)
		w.expect()
		w.ObserveRecords(d, health.Bad)
		w.expect(pages)
		w.ObserveRecords(d, health.Good)
	}},
	{api.IssueManyDomainsFailing, 1, func(w *world) {
		for i := range 10 {
			w.AddDelegatedDomain("acme", fmt.Sprintf("c%d.example", i))
		}
		w.do("PATCH /v1/tenants/acme", `{"suspended":true}`)
		w.expect(pages)
		w.do("PATCH /v1/tenants/acme", `{"suspended":false}`)
	}},
	{api.IssueCompromisedKeys, 1, func(w *world) {
		w.AddDomain("acme", "a.example", api.ModeCNAME)
		w.expect()
		w.do("POST /v1/rotations/emergency", `{"tenant":"acme","reason":"stolen"}`)
		w.expect(warns)
	}},
	{api.IssueStolenKeyCopies, 1, func(w *world) {
		d := w.AddDomain("acme", "a.example", api.ModeCNAME)
		w.expect()
		w.pasteKey(d)
		w.do("POST /v1/rotations/emergency", `{"tenant":"acme","reason":"stolen"}`)
		time.Sleep(150 * time.Minute)
		w.expect(warns)
		w.ObserveRecords(d, health.Good) // the customer has deleted the copy
	}},
	{api.IssueRotationStalled, 1, func(w *world) {
		w.breakUntilNoticed(warns, func() { w.AddDomain("acme", "a.example", api.ModeCNAME) })
	}},
	{api.IssueBackupOverdue, 1, func(w *world) {
		w.skipTo(31 * time.Hour)
		w.expect(warns)
		w.saveBackup()
	}},
	{api.IssueWebhookFailing, 1, func(w *world) {
		w.do("POST /v1/webhooks", `{"url":"http://127.0.0.1:9/"}`)
		w.breakUntilNoticed(warns, func() { w.AddDelegatedDomain("acme", "a.example") })
	}},
	{api.IssueInstallIncomplete, 3, func(w *world) {
		w.AddDelegatedDomain("acme", "a.example")
		w.expect(api.IssueInfo)
		w.startSigner()
	}},
}

func TestEachFaultGivesOneIssue(t *testing.T) {
	scenarios := slices.Concat(faultScenarios, rareFaultScenarios)
	numLeft := len(scenarios)
	if !testenv.Integration {
		scenarios = scenarios[:3]
	}
	seen := map[string]bool{}
	for _, s := range scenarios {
		t.Run(string(s.kind), func(t *testing.T) {
			cluster.RunSim(t, s.nodes, func(t *testing.T, sim *cluster.Sim) {
				w := newWorld(t, sim, s.kind)
				w.expect()
				s.run(w)
				w.expect()
				maps.Copy(seen, w.seen)
				numLeft--
			})
		})
	}
	compareWithIssuesFile(t, seen, numLeft == 0)
}

// Two mail servers and three nodes stop and start at random, and nodes are cut off. An operator
// keeps checking the stopped servers. The test keeps its own record of who has been silent, and who
// has been up, since when.
func TestSilentMailServerAlwaysPages(t *testing.T) {
	testenv.MarkSlow(t)
	cluster.RunSim(t, 3, func(t *testing.T, sim *cluster.Sim) {
		w := newWorld(t, sim, api.IssueSignerFailing)
		random := mathrand.New(mathrand.NewPCG(testenv.Get(t, 1), 0))
		type node struct {
			id      string
			handler *servertest.Handler // nil while it is down
			since   time.Time
		}
		connect := func(n *node) {
			w.Configure(func(c *apiserver.Config) { w.connectAPITo(c, n.id) })
			n.handler, n.since = w.Handler, time.Now()
		}
		type server struct {
			role, tokenID string
			stopped       bool
			node          int
			heardAt       time.Time
			recent        []time.Time // its requests in the last four minutes
		}
		servers := []*server{{role: "mx1"}, {role: "mx2", node: 1}}
		for _, s := range servers {
			w.Tokens[s.role] = w.AddToken(accounts.AccessToken{Role: accounts.RoleSigner})
			s.tokenID = servertest.Decode[api.Token](w, w.DoAs(s.role, "GET", "/v1/tokens/self", "")).ID
		}
		nodes := []*node{{id: "node-1"}, {id: "node-2"}, {id: "node-3"}}
		for _, n := range nodes {
			connect(n)
		}
		var isolated *node
		var quorumSince time.Time
		numPagesDue, numQuietWithoutNode := 0, 0
		for tick := range 600 {
			switch n, draw := nodes[random.IntN(3)], random.IntN(100); {
			case tick < 3: // each server has worked once
			case tick == 150, tick == 400: // the second silence is due to page before the power fails
				servers[random.IntN(2)].stopped = true
			case tick%300 == 190: // a power failure erases all contacts
				for _, n := range nodes {
					if n.handler != nil {
						sim.Stop(n.id)
						n.handler = nil
					}
				}
			case tick%300 == 280:
				servers[0].stopped, servers[1].stopped = false, false
			case draw < 1 && isolated == nil:
				isolated = n
				sim.Isolate(n.id)
			case draw < 8 && isolated != nil:
				isolated = nil
				sim.Heal()
			case draw >= 96 && n.handler != nil:
				sim.Stop(n.id)
				n.handler = nil
			case draw >= 75 && n.handler == nil:
				sim.Start(n.id)
				connect(n)
			}
			time.Sleep(20 * time.Second)
			reachable := slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return n.handler == nil || n == isolated })
			for _, s := range servers {
				if w.Handler = nodes[s.node].handler; s.stopped || !slices.Contains(reachable, nodes[s.node]) {
					s.node = (s.node + 1) % 3 // a server needs some time to try the next
				} else if w.DoAs(s.role, "GET", "/v1/dkim/changes?wait=1", "").Code == http.StatusOK {
					s.heardAt = time.Now()
					s.recent = append(s.recent, s.heardAt)
				}
				if s.stopped && w.Handler != nil && tick%4 == 0 {
					w.DoAs(s.role, "GET", "/v1/dkim/changes?wait=0", "") // as "authd agent check" does
				}
			}

			var all, ofReachable []string
			hadTime := false
			for _, n := range nodes {
				if w.Handler = n.handler; n.handler != nil {
					all = append(all, w.ListIssues()...)
					hadTime = hadTime || time.Since(n.since) > 10*time.Minute
					if n != isolated {
						ofReachable = append(ofReachable, w.ListIssues()...)
					}
				}
			}
			allWork := true
			for _, s := range servers {
				page := "critical signer_failing " + s.tokenID
				if hadTime && time.Since(s.heardAt) > 15*time.Minute {
					numPagesDue++
					if !slices.Contains(all, page) {
						t.Fatalf("tick %d: %s is silent since %v, but the issues are %q", tick, s.role, s.heardAt, all)
					}
				}
				s.recent = slices.DeleteFunc(s.recent, func(at time.Time) bool { return time.Since(at) > 4*time.Minute })
				allWork = allWork && len(s.recent) >= 10 // it has missed at most one turn
			}
			if len(reachable) < 2 {
				quorumSince = time.Now()
			}
			if allWork && time.Since(quorumSince) > 4*time.Minute {
				numQuietWithoutNode += 3 - len(reachable)
				if slices.ContainsFunc(ofReachable, func(i string) bool { return strings.HasPrefix(i, "critical") }) {
					t.Fatalf("tick %d: all mail servers work, but the issues are %q", tick, ofReachable)
				}
			}
		}
		if numPagesDue == 0 {
			t.Error("no page was ever due, so the rule was not tested")
		}
		t.Logf("a page was due %d times, and none without a node %d times", numPagesDue, numQuietWithoutNode)
	})
}

func TestEachIssueKindHasScenarioAndRunbookSection(t *testing.T) {
	find := func(path, pattern string) (kinds []string) {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1) {
			kinds = append(kinds, m[1])
		}
		return slices.Sorted(slices.Values(kinds))
	}
	var tested []string
	for _, s := range faultScenarios {
		tested = append(tested, string(s.kind))
	}
	tested = slices.Compact(slices.Sorted(slices.Values(tested)))
	declared := find("../api/status.go", `IssueKind = "(\w+)"`)
	documented := find("../docs/how-to/runbook.md", `### ([a-z_]+)\n`)
	if !slices.Equal(declared, tested) || !slices.Equal(declared, documented) {
		t.Errorf("kinds differ:\ndeclared   %s\ntested     %s\ndocumented %s", declared, tested, documented)
	}
}

// A world is a simulated cluster with the leader's jobs, the API of node-1, and the other parties'
// servers.
type world struct {
	*servertest.Env
	sim    *cluster.Sim
	kind   api.IssueKind
	broken atomic.Bool // the outside server that kind concerns is failing
	kekDir string
	backup atomic.Int64 // when the last backup was saved, in Unix seconds

	backupKEKVersion atomic.Uint32
	otherKind        api.IssueKind   // a kind of issue that the scenario causes too, and ignores
	seen             map[string]bool // the expected issues, as in issuesFile

	parentFails, resolverFails, generatorFails, kekCommandFails atomic.Bool
}

func newWorld(t *testing.T, sim *cluster.Sim, kind api.IssueKind) *world {
	w := &world{Env: &servertest.Env{T: t}, sim: sim, kind: kind, kekDir: t.TempDir(), seen: map[string]bool{}}
	w.backupKEKVersion.Store(1)
	for i := range 9 {
		w.writeKEK(fmt.Sprint("node-", i+1))
	}
	sim.Boot(w.newLeader, func(c *cluster.Config) {
		c.KEKs = keys.DeferredKEKFile(filepath.Join(w.kekDir, c.ID))
		if w.kekCommandFails.Load() {
			c.KEKs = failedKEKCommand{c.KEKs}
		}
		c.KeySource = failingGenerator{c.KeySource, &w.generatorFails}
		c.LastBackup = w.LastBackup
		querySOA := c.QuerySOA
		c.QuerySOA = func(ctx context.Context, server string, apex dnsdata.Name) (uint32, error) {
			if w.fails(api.IssueRotationStalled) {
				return 0, os.ErrDeadlineExceeded // a firewall hides the node's DNS port from the leader
			}
			return querySOA(ctx, server, apex)
		}
	})
	w.Env = servertest.New(t, w.connectAPI)
	w.saveBackup()
	return w
}

func (w *world) fails(kind api.IssueKind) bool { return w.kind == kind && w.broken.Load() }

func (w *world) newLeader(c cluster.LeaderConfig) cluster.LeaderUnderTest {
	config := leader.Config{
		Node:    c.Node,
		Serving: c.Node.ServingNodes,
		Keyring: c.Node.Keyring,
		KEKs:    c.KEKs,
		Logger:  c.Logger,
		Now:     c.Now,
		Random:  rand.Reader,
		NameServers: nameservers.Config{
			QueryParentZone: w.queryParent,
			SendNotify:      func(context.Context, *platform.Secondary, dnsdata.Name) error { return nil },
		},
	}
	if w.kind == api.IssueDNSChecksFailing {
		config.Checks.Prober = firewalledDNS{&servertest.FakeCustomerDNS{}, &w.broken}
		config.Checks.ProbeResolvers = func(context.Context) (bool, error) { return !w.resolverFails.Load(), nil }
	}
	if w.kind == api.IssueCredentialExpiring {
		config.WallClock = time.Now
		config.ObtainCertificate = func(context.Context, leader.CertificateRequest) (leader.CertificateResult, error) {
			return leader.CertificateResult{}, errors.New("a CAA record forbids this CA")
		}
	}
	config.NameServers.QuerySerial = func(_ context.Context, _ netip.Addr, _ *platform.Secondary, apex dnsdata.Name) (uint32, error) {
		if w.fails(api.IssueSecondaryBehind) {
			return 0, os.ErrDeadlineExceeded
		}
		if apex == zone.CatalogName {
			return c.Node.State().PlatformConfig().CatalogSerial(), nil
		}
		z, _ := c.Node.State().PlatformConfig().FirstZone()
		return z.Serial, nil
	}
	config.Webhooks.Deliver = func(context.Context, webhook.Delivery) webhook.Result {
		if w.fails(api.IssueWebhookFailing) {
			return webhook.Result{Status: http.StatusBadGateway}
		}
		return webhook.Result{Status: http.StatusOK}
	}
	return leader.New(config)
}

// queryParent returns the delegation to the name servers of [servertest.New].
func (w *world) queryParent(_ context.Context, apex dnsdata.Name) (zone.ParentView, error) {
	view := zone.ParentView{Parent: apex.Parent(), Servers: []zone.ParentServer{{Server: "a.nic.test./192.0.2.1"}}}
	if w.fails(api.IssueDelegationWrong) || w.parentFails.Load() {
		return view, nil // the registration has expired
	}
	s := &view.Servers[0]
	s.NS = []dnsdata.Name{servertest.MustName("ns1.p-dns.test"), servertest.MustName("ns2.p-dns.test")}
	for i, text := range []string{"192.0.2.53", "2001:db8::53", "198.51.100.53"} {
		addr := netip.MustParseAddr(text)
		s.Glue = append(s.Glue, zone.Glue{Name: s.NS[i/2], Address: addr})
		view.Hosts = append(view.Hosts, zone.ParentHost{Address: addr, Primary: s.NS[0]})
	}
	return view, nil
}

// A firewalledDNS gets no answers while blocked is set.
type firewalledDNS struct {
	*servertest.FakeCustomerDNS
	blocked *atomic.Bool
}

func (d firewalledDNS) StartAtTLD(ctx context.Context, r dnsprobe.Requester, n dnsdata.Name) (context.Context, error) {
	return (&servertest.FakeCustomerDNS{Blocked: d.blocked.Load()}).StartAtTLD(ctx, r, n)
}

func (d firewalledDNS) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	return (&servertest.FakeCustomerDNS{Blocked: d.blocked.Load()}).Trace(ctx, r)
}

func (w *world) connectAPI(c *apiserver.Config) { w.connectAPITo(c, "node-1") }

func (w *world) connectAPITo(c *apiserver.Config, id string) {
	n := w.sim.Node(id)
	c.NodeID = id
	c.LocalNode = n
	c.Members = n.Members
	c.Keyring = n.Keyring
	c.Snapshots = n.Backups
	c.BackupHistory = w
	c.Now = n.Now
	c.DNSIssue = func() *cluster.Issue {
		if w.fails(api.IssueNodeNotServing) {
			return &cluster.Issue{Kind: w.kind, Message: "DNS listeners are not open: address already in use"}
		}
		return nil
	}
}

func (w *world) LastBackup() (time.Time, uint16) {
	return time.Unix(w.backup.Load(), 0), uint16(w.backupKEKVersion.Load())
}

func (*world) SetBackupJobs(map[string]cluster.BackupJob) error { return nil }
func (*world) BackupJobs() map[string]cluster.BackupJob         { return nil }

func (w *world) RecordBackup(at time.Time, _ uint16) error {
	w.backup.Store(at.Unix())
	return nil
}

// expect waits until there is one issue of w.kind for each given severity, and no other.
// That must then hold for two minutes, in the metrics too.
func (w *world) expect(severity ...api.IssueSeverity) {
	w.Helper()
	var issues []api.Issue
	matches := func() bool {
		status := servertest.Decode[api.Status](w, w.MustDo(http.StatusOK, "GET", "/v1/status", ""))
		issues = status.Issues
		if w.kind != api.IssueInstallIncomplete {
			issues = status.IssuesOf(warns, pages)
		}
		issues = slices.DeleteFunc(issues, func(i api.Issue) bool { return i.Kind == w.otherKind })
		return slices.EqualFunc(issues, severity, func(i api.Issue, s api.IssueSeverity) bool {
			return i.Kind == w.kind && i.Severity == s
		})
	}
	timeout := 10 * time.Minute
	if len(severity) == 0 {
		timeout = 3 * time.Hour // some repairs wait for caches
	}
	for deadline := time.Now().Add(timeout); !matches() && time.Now().Before(deadline); {
		time.Sleep(10 * time.Second)
	}
	for range 4 {
		time.Sleep(30 * time.Second)
		if !matches() {
			w.Fatalf("issues = %+v, want only %s with the severity %s", issues, w.kind, severity)
		}
	}
	for _, i := range issues {
		const format = "authd_issue{kind=%q,remedy=%q,severity=%q,subject=%q} 1"
		if line := fmt.Sprintf(format, i.Kind, i.Remedy, i.Severity, i.Subject); !w.HasMetric(line) {
			w.Errorf("the metrics lack %s", line)
		}
		if strings.HasPrefix(i.Remedy, "Upgrade") {
			w.Errorf("%s has the remedy for unknown kinds", i.Kind)
		}
		w.seen[formatIssue(i)] = true
	}
}

// breakUntilNoticed makes the outside server fail, calls use, expects the issue, and repairs it.
func (w *world) breakUntilNoticed(severity api.IssueSeverity, use func()) {
	w.Helper()
	w.broken.Store(true)
	use()
	w.expect(severity)
	w.broken.Store(false)
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) do(route, body string) {
	w.Helper()
	method, path, _ := strings.Cut(route, " ")
	if resp := w.Do(method, path, body); resp.Code/100 != 2 {
		w.Fatalf("%s = %d %s, want success", route, resp.Code, resp.Body)
	}
}

func (w *world) saveBackup() {
	w.do("GET /v1/cluster/backup", "")
	w.do("POST /v1/cluster/backup/confirm", "")
}

// skipTo puts the only node's clock ahead by d, and confirms that. Waiting would be expensive.
func (w *world) skipTo(d time.Duration) {
	w.sim.SetClocks(d, "node-1")
	time.Sleep(time.Minute)
	w.must(w.sim.Node("node-1").ConfirmTime(w.Context(), cluster.Actor{ID: "test"}, time.Now().Add(d)))
}

func (w *world) restart(id string) {
	w.sim.Stop(id)
	w.sim.Start(id)
	if id == "node-1" {
		w.Configure(w.connectAPI)
	}
}

func (w *world) writeKEK(id string) {
	w.must(os.WriteFile(filepath.Join(w.kekDir, id), []byte(cluster.KEKFile), 0o600))
}

func (w *world) loseKEK(id string) {
	w.AddDelegatedDomain("acme", "a.example")
	w.must(os.Remove(filepath.Join(w.kekDir, id)))
	w.expect(warns) // it is still in memory
	w.restart(id)
	w.expect(pages)
	w.writeKEK(id)
}

func (w *world) closeDNS(severity api.IssueSeverity) {
	n := w.sim.Node("node-1")
	n.SetExtraIssues(w.Handler.LocalIssues)
	w.breakUntilNoticed(severity, func() { n.ServingNodes.SetListening(false) })
	n.ServingNodes.SetListening(true)
}

// pasteKey records a check that has found a copy of the active key in place of its CNAME record.
func (w *world) pasteKey(view api.Domain) {
	d := w.StoredDomain(view.ID)
	check := health.Check{CountsAtOnce: true}
	for _, k := range w.GetDetails(view.ID).Keys {
		for _, r := range w.State().CheckedRecords(d) {
			if k.Stage == api.KeyActive && strings.HasPrefix(r.Owner.Host(), k.Selector+".") {
				copied := health.Finding{Subject: r.Subject, Result: health.Good, CopyOf: health.HashKey(k.PublicKey)}
				check.Findings = append(check.Findings, copied)
			}
		}
	}
	w.MustApply(state.NewDNSCheck(d, check))
}

func (w *world) signerTokenID() string {
	return servertest.Decode[api.Token](w, w.DoAs("signer", "GET", "/v1/tokens/self", "")).ID
}

// startSigner follows the feed of keys, as a milter does.
func (w *world) startSigner() (stop func()) { return w.startSignerAt("192.0.2.25") }

// startSignerAt starts a mail server that has just failed to sign one message for each of causes.
func (w *world) startSignerAt(address string, causes ...api.UnsignedCause) (stop func()) {
	start := time.Now()
	ctx, cancel := context.WithCancel(context.Background())
	token := w.Tokens["signer"]
	var wg sync.WaitGroup
	wg.Go(func() {
		for cursor := ""; ctx.Err() == nil; time.Sleep(time.Second) {
			r := servertest.NewRequest("GET", "/v1/dkim/changes?wait=20"+cursor, "")
			r.Header.Set("Authorization", "Bearer "+token)
			r.RemoteAddr = address + ":1234"
			var reports []string
			for _, cause := range causes {
				reports = append(reports, fmt.Sprintf(`{"cause":%q,"count":1,"age_seconds":%d,"last_origin":"203.0.113.9"}`,
					cause, time.Since(start)/time.Second))
			}
			r.Header.Set("Authd-Unsigned-Mail", "["+strings.Join(reports, ",")+"]")
			if resp := w.Send(r); resp.Code == http.StatusOK {
				cursor = "&after=" + servertest.Decode[api.SigningChanges](w, resp).NextCursor
			}
		}
	})
	stop = func() {
		cancel()
		wg.Wait()
	}
	w.Cleanup(stop)
	return stop
}

// A load balancer gives each of a client's requests to another node, and the nodes are far apart.
// The client must not be able to tell them from a single server.
func TestClientReadsItsWritesAtDistantNodes(t *testing.T) {
	testenv.MarkSlow(t)
	cluster.RunSim(t, 3, func(t *testing.T, sim *cluster.Sim) {
		w := newWorld(t, sim, "")
		var nodes []*servertest.Handler
		for _, id := range []string{"node-1", "node-2", "node-3"} {
			w.Configure(func(c *apiserver.Config) { w.connectAPITo(c, id) })
			nodes = append(nodes, w.Handler)
		}
		for _, roundTrip := range []time.Duration{40 * time.Millisecond, 160 * time.Millisecond} {
			sim.SetRoundTrip(roundTrip)
			for first := range nodes { // so that the leader gets each request once
				next := first
				do := func(status int, role, method, path, body string) servertest.Response {
					t.Helper()
					w.Handler = nodes[next%len(nodes)]
					resp := w.DoAs(role, method, path, body)
					if resp.Code != status {
						t.Fatalf("round trip %s: %s %s at node-%d = %d %s, want %d",
							roundTrip, method, path, next%len(nodes)+1, resp.Code, resp.Body, status)
					}
					next++
					return resp
				}
				tenant := fmt.Sprint("t", roundTrip.Milliseconds(), "-", first)
				token := servertest.Decode[api.CreatedToken](w,
					do(http.StatusCreated, "admin", "POST", "/v1/tokens", `{"role":"app"}`))
				w.Tokens["app"] = string(token.Secret)
				do(http.StatusCreated, "app", "POST", "/v1/tenants", `{"id":"`+tenant+`"}`)
				do(http.StatusOK, "app", "GET", "/v1/tenants/"+tenant, "")

				do(http.StatusOK, "admin", "PATCH", "/v1/tenants/"+tenant, `{"pool":"both"}`)
				add := `{"tenant":"` + tenant + `","from":"` + tenant + `.example"}`
				d := servertest.Decode[api.Domain](w, do(http.StatusCreated, "app", "POST", "/v1/domains", add))
				if d.Pool != "both" {
					t.Errorf("round trip %s: new domain is in pool %s, which its tenant has left", roundTrip, d.Pool)
				}
				do(http.StatusOK, "app", "GET", "/v1/domains/"+d.ID, "")

				do(http.StatusNoContent, "admin", "DELETE", "/v1/tokens/"+token.Details.ID, "")
				do(http.StatusUnauthorized, "app", "GET", "/v1/domains/"+d.ID, "")
			}
		}
	})
}

// Between distant nodes, a request costs only a few round trips. With -v, this test prints the
// figures for the table in docs/reference/benchmarks.md.
func TestRequestsTakeFewRoundTrips(t *testing.T) {
	testenv.MarkSlow(t)
	roundTrips := []time.Duration{160, 80, 40, 20, 2}
	if !testing.Verbose() {
		roundTrips = roundTrips[:1] // the shorter ones only fill the table
	}
	for _, roundTrip := range roundTrips {
		roundTrip *= time.Millisecond
		t.Run(roundTrip.String(), func(t *testing.T) {
			cluster.RunSim(t, 3, func(t *testing.T, sim *cluster.Sim) { timeRequests(t, sim, roundTrip) })
		})
	}
}

func timeRequests(t *testing.T, sim *cluster.Sim, roundTrip time.Duration) {
	sim.UseProductionTiming()
	w := newWorld(t, sim, "")
	sim.SetRoundTrip(roundTrip)
	tenants := 0
	addTenant := func(query string) servertest.Response {
		tenants++
		return w.Do("POST", "/v1/tenants"+query, fmt.Sprintf(`{"id":"t%d"}`, tenants))
	}
	for _, node := range []struct{ role, id string }{{"the leader", "node-1"}, {"a follower", "node-2"}} {
		w.Configure(func(c *apiserver.Config) {
			w.connectAPITo(c, node.id)
			c.Propagation = sim.Node(node.id).ServingNodes
		})
		measure := func(name string, maxRoundTrips float64, request func() servertest.Response) {
			const requests = 30
			var mean time.Duration
			for range requests {
				time.Sleep(time.Second)
				start := time.Now()
				if resp := request(); resp.Code >= 300 {
					t.Fatalf("%s at %s = %d %s, want success", name, node.role, resp.Code, resp.Body)
				}
				mean += time.Since(start) / requests
			}
			t.Logf("%s at %s takes %s", name, node.role, mean.Round(time.Millisecond))
			const timerDelay = 10 * time.Millisecond // an occasional request waits for a timer of Raft
			if (mean - timerDelay).Seconds() > maxRoundTrips*roundTrip.Seconds() {
				t.Errorf("%s at %s takes %s, want at most %g round trips", name, node.role, mean, maxRoundTrips)
			}
		}
		measure("a read", 2.5, func() servertest.Response { return w.Do("GET", "/v1/tenants/acme", "") })
		measure("a write", 4.5, func() servertest.Response { return addTenant("") })
		measure("a propagated write", 6, func() servertest.Response { return addTenant("?wait=propagated") })
	}
	sim.Kill("node-1")
	start := time.Now()
	for addTenant("").Code != http.StatusCreated {
		if time.Since(start) > 5*time.Minute {
			t.Fatal("writes have not resumed five minutes after the leader died")
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Logf("writes resume %s after the leader died", time.Since(start).Round(100*time.Millisecond))
}

// TestMain installs the real leader jobs for the tests in package cluster. Those cannot import
// internal/leader, because it imports package cluster.
func TestMain(m *testing.M) {
	cluster.NewLeader = func(c cluster.LeaderConfig) cluster.LeaderUnderTest {
		var deliver func(context.Context, webhook.Delivery) webhook.Result
		if c.DeliverWebhook != nil {
			deliver = func(_ context.Context, d webhook.Delivery) webhook.Result {
				delivery := cluster.WebhookDelivery{ID: d.ID}
				if d.Event != nil {
					delivery.Seq = d.Event.Seq
					delivery.Domain = d.Event.Domain
				}
				return webhook.Result{Status: c.DeliverWebhook(delivery)}
			}
		}
		return leader.New(leader.Config{
			Node:             c.Node,
			Serving:          c.Node.ServingNodes,
			Keyring:          c.Node.Keyring,
			KEKs:             c.KEKs,
			Checks:           checks.Config{Prober: c.Prober},
			Logger:           c.Logger,
			Now:              c.Now,
			Random:           c.Random,
			MaxRoundInterval: c.MaxRoundInterval,
			Webhooks:         webhook.Config{Deliver: deliver},
		})
	}
	os.Exit(m.Run())
}
