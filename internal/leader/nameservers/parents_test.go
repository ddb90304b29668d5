package nameservers

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster"
	"authd/internal/leader/leadertest"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

func formatDifferences(c ParentCheck) string {
	var parts []string
	for _, d := range c.Differences {
		parts = append(parts, string(d.Kind)+" "+d.Name.Host())
	}
	return strings.Join(parts, ", ")
}

func TestDelegationAndGlueAreComparedWithTheParent(t *testing.T) {
	n := leadertest.NewNode(t, state.MaxStorageVersion)
	apex := parseName(t, "p-dns.test.")
	signed := leadertest.ParentServerWith(t, leadertest.DefaultDelegation)
	signed.DS = []string{"1 13 2 AB"}
	unreachable := zone.ParentServer{Server: "b.nic.test./192.0.2.12", QueryProblem: "i/o timeout"}
	host := func(address, primary, answer, queryProblem string) zone.ParentHost {
		h := zone.ParentHost{Address: netip.MustParseAddr(address), Answer: answer, QueryProblem: queryProblem}
		if primary != "" {
			h.Primary = parseName(t, primary)
		}
		return h
	}
	serial, _ := n.State().PlatformConfig().SerialOf(apex)
	nodeWithSerial := func(address string, serial uint32) zone.ParentHost {
		h := host(address, "ns1.p-dns.test.", "", "")
		h.Serial = serial
		return h
	}
	for name, c := range map[string]struct {
		servers   []zone.ParentServer
		hosts     []zone.ParentHost
		status    ParentStatus
		wantDiffs string
		wantText  string // substring of the messages
	}{
		"correct delegation": {
			servers: []zone.ParentServer{leadertest.ParentServerWith(t, leadertest.DefaultDelegation)},
			status:  ParentStatusSame,
		},
		"outdated glue": {
			servers:   []zone.ParentServer{leadertest.ParentServerWith(t, "ns1=192.0.2.9 ns2=192.0.2.54")},
			status:    ParentStatusDiffers,
			wantDiffs: "wrong_glue ns1.p-dns.test",
			wantText:  "the parent's glue has 192.0.2.9, but authd has 192.0.2.53",
		},
		"no glue": {
			servers:   []zone.ParentServer{leadertest.ParentServerWith(t, "ns1 ns2=192.0.2.54")},
			status:    ParentStatusDiffers,
			wantDiffs: "wrong_glue ns1.p-dns.test",
			wantText:  "the parent's glue has no address",
		},
		"missing name server": {servers: []zone.ParentServer{leadertest.ParentServerWith(t, "ns1=192.0.2.53")},
			status: ParentStatusDiffers, wantDiffs: "missing_ns ns2.p-dns.test", wantText: "add it, with 192.0.2.54"},
		"foreign name server": {
			servers:   []zone.ParentServer{leadertest.ParentServerWith(t, leadertest.DefaultDelegation+" ns1.old.example.")},
			status:    ParentStatusDiffers,
			wantDiffs: "extra_ns ns1.old.example",
			wantText:  "delete it",
		},
		"removed name server": {servers: []zone.ParentServer{leadertest.ParentServerWith(t, leadertest.DefaultDelegation+" ns3=192.0.2.55")},
			status: ParentStatusDiffers, wantDiffs: "extra_ns ns3.p-dns.test"},
		"DS difference comes first": {
			servers:   []zone.ParentServer{signed, leadertest.ParentServerWith(t, "ns1=192.0.2.53")},
			status:    ParentStatusDiffers,
			wantDiffs: "wrong_ds p-dns.test, missing_ns ns2.p-dns.test",
			wantText:  "1 of the 2 responding servers",
		},
		"no delegation": {
			servers:   []zone.ParentServer{leadertest.ParentServerWith(t, "")},
			status:    ParentStatusDiffers,
			wantDiffs: "not_delegated p-dns.test",
		},
		"one parent server unreachable": {
			servers:  []zone.ParentServer{unreachable, leadertest.ParentServerWith(t, leadertest.DefaultDelegation)},
			status:   ParentStatusSame,
			wantText: "i/o timeout",
		},
		"all parent servers unreachable": {
			servers:  []zone.ParentServer{unreachable},
			status:   ParentStatusUnknown,
			wantText: "i/o timeout",
		},
		"parent also serves the child zone": {
			servers:  []zone.ParentServer{{Server: "a", ServesChildZone: true}},
			status:   ParentStatusNone,
			wantText: "cannot be checked",
		},
		"foreign server at our address": {
			servers: []zone.ParentServer{leadertest.ParentServerWith(t, leadertest.DefaultDelegation)},
			hosts: []zone.ParentHost{host("192.0.2.53", "", "REFUSED", ""),
				host("192.0.2.54", "ns.old.example.", "", "")},
			status:    ParentStatusDiffers,
			wantDiffs: "lame_ns ns1.p-dns.test, lame_ns ns2.p-dns.test",
			wantText:  "REFUSED",
		},
		"one node lags, and one is in the cluster that the backup came from": {
			servers: []zone.ParentServer{leadertest.ParentServerWith(t, leadertest.DefaultDelegation)},
			hosts: []zone.ParentHost{nodeWithSerial("192.0.2.53", serial-60),
				nodeWithSerial("192.0.2.54", serial-1<<20)},
			status:    ParentStatusDiffers,
			wantDiffs: "lame_ns ns2.p-dns.test",
			wantText:  "another cluster",
		},
		"our address answers only over TCP": {servers: []zone.ParentServer{leadertest.ParentServerWith(t, leadertest.DefaultDelegation)},
			hosts: []zone.ParentHost{
				{Address: netip.MustParseAddr("192.0.2.54"), Primary: parseName(t, "ns1.p-dns.test."), LostUDP: true},
			},
			status: ParentStatusSame, wantText: "only over TCP"},
		"our address unreachable from this node": {servers: []zone.ParentServer{leadertest.ParentServerWith(t, leadertest.DefaultDelegation)},
			hosts: []zone.ParentHost{host("192.0.2.53", "ns1.p-dns.test.", "", ""),
				host("192.0.2.54", "", "", "i/o timeout")},
			status: ParentStatusSame, wantText: "192.0.2.54 (ns2.p-dns.test) did not respond"},
	} {
		t.Run(name, func(t *testing.T) {
			got := compareParentWithConfig(n.State(), apex,
				zone.ParentView{Parent: parseName(t, "test."), Servers: c.servers, Hosts: c.hosts}, time.Now())
			text := got.Detail + strings.Join(got.Notes, "; ")
			for _, d := range got.Differences {
				text += d.Message + ": " + d.Remedy
			}
			if got.Status != c.status || formatDifferences(got) != c.wantDiffs || !strings.Contains(text, c.wantText) {
				t.Errorf("status %s, differences %q, messages %q; want %s, %q, and messages containing %q",
					got.Status, formatDifferences(got), text, c.status, c.wantDiffs, c.wantText)
			}
		})
	}
}

// The parent and the configuration have different addresses for ns1. The side whose address does
// not answer is probably wrong.
func TestGlueMismatchBlamesUnreachableAddress(t *testing.T) {
	n := leadertest.NewNode(t, state.MaxStorageVersion)
	apex := parseName(t, "p-dns.test.")
	primary := parseName(t, "ns1.p-dns.test.")
	hostAt := func(address string, answers bool) zone.ParentHost {
		h := zone.ParentHost{Address: netip.MustParseAddr(address), QueryProblem: "i/o timeout"}
		if answers {
			h.Primary, h.QueryProblem = primary, ""
		}
		return h
	}
	for name, c := range map[string]struct {
		parent                     string
		glueAnswers, configAnswers bool
		wantRemedy                 string
	}{
		"outdated glue": {"ns1=192.0.2.9 ns2=192.0.2.54",
			false, true, "change its addresses to 192.0.2.53"},
		"both answer during a move": {"ns1=192.0.2.9 ns2=192.0.2.54",
			true, true, "change its addresses to 192.0.2.53"},
		"typo in the configuration": {"ns1=192.0.2.9 ns2=192.0.2.54", true, false,
			"no change at the registrar; authd responds at 192.0.2.9 but not at 192.0.2.53, so correct the address in authd: authd nameserver set ns1 192.0.2.9"},
		"neither answers": {"ns1=192.0.2.9 ns2=192.0.2.54", false, false,
			"no change at the registrar yet, because authd does not respond at 192.0.2.53"},
		"new name server not running": {"ns2=192.0.2.54", false, false, "no change at the registrar yet"},
		"new name server":             {"ns2=192.0.2.54", false, true, "add it, with 192.0.2.53"},
	} {
		view := zone.ParentView{
			Parent:        parseName(t, "test."),
			Servers:       []zone.ParentServer{leadertest.ParentServerWith(t, c.parent)},
			Hosts:         []zone.ParentHost{hostAt("192.0.2.9", c.glueAnswers), hostAt("192.0.2.54", true)},
			OperatorHosts: []zone.ParentHost{hostAt("192.0.2.53", c.configAnswers)},
		}
		got := compareParentWithConfig(n.State(), apex, view, time.Now())
		if len(got.Differences) != 1 || !strings.HasPrefix(got.Differences[0].Remedy, c.wantRemedy) {
			t.Errorf("%s: differences = %+v, want one whose remedy starts with %q", name, got.Differences, c.wantRemedy)
		}
	}
}

func TestCheckServerAddresses(t *testing.T) {
	l, n := newJobsAndNode(t, func(c *testConfig) {
		c.QueryZoneHost = func(_ context.Context, addr netip.Addr, apex dnsdata.Name) zone.ParentHost {
			h := zone.ParentHost{Address: addr}
			switch addr.String() {
			case "192.0.2.1":
				h.Primary = parseName(t, "ns1."+apex.String())
			case "192.0.2.2":
				h.Answer = "REFUSED"
			case "192.0.2.3", "192.0.2.5":
				h.Primary = parseName(t, "ns.old.example.")
			default:
				h.QueryProblem = "i/o timeout"
			}
			return h
		}
	})
	_, _, err := n.Propose(t.Context(), cluster.Actor{ID: "test"},
		platform.PutSecondary{Name: "amazon", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.5")},
			Secret: &nodes.Secret{Name: platform.SecondarySecretName("amazon"), Sealed: make([]byte, 100)}})
	if err != nil {
		t.Fatal(err)
	}
	for address, want := range map[string]string{
		"192.0.2.5": "",
		"192.0.2.1": "",
		"192.0.2.2": "REFUSED",
		"192.0.2.3": "ns.old.example",
		"192.0.2.4": "no name server responds at 192.0.2.4",
	} {
		got := strings.Join(l.CheckServerAddresses(t.Context(), []netip.Addr{netip.MustParseAddr(address)}), "; ")
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("CheckServerAddresses(%s) = %q, want %q", address, got, want)
		}
	}
}

func TestExpectedDelegationFollowsSecondaryStatus(t *testing.T) {
	n := leadertest.NewNode(t, state.MaxStorageVersion)
	apex := parseName(t, "p-dns.test.")
	const both = leadertest.DefaultDelegation + " backup=203.0.113.53"
	for _, c := range []struct {
		cmd           state.Command
		with, without string // differences if the parent does or does not list the secondary
	}{
		{cmd: platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")},
			Secret: &nodes.Secret{Name: platform.SecondarySecretName("backup"), Sealed: make([]byte, 100)}}},
		{
			cmd:     platform.RecordSecondaryStatus{Name: "backup", ListedInNS: new(true)},
			without: "missing_ns backup.p-dns.test",
		},
		{cmd: platform.RemoveSecondary{Name: "backup"}, with: "extra_ns backup.p-dns.test"},
		{cmd: platform.RemoveSecondary{Name: "backup", Immediate: true}, with: "extra_ns backup.p-dns.test"},
	} {
		if _, _, err := n.Propose(t.Context(), cluster.Actor{ID: "test"}, c.cmd); err != nil {
			t.Fatal(err)
		}
		for delegation, want := range map[string]string{both: c.with, leadertest.DefaultDelegation: c.without} {
			view := zone.ParentView{
				Parent:  parseName(t, "test."),
				Servers: []zone.ParentServer{leadertest.ParentServerWith(t, delegation)},
			}
			if got := formatDifferences(compareParentWithConfig(n.State(), apex, view, time.Now())); got != want {
				t.Errorf("after %T, with delegation %s: differences = %q, want %q", c.cmd, delegation, got, want)
			}
		}
	}
}

func TestParentDifferenceNeedsTwoAnsweredChecks(t *testing.T) {
	var view zone.ParentView
	var failure error
	l, n := newJobsAndNode(t, func(c *testConfig) {
		c.QueryParentZone = func(context.Context, dnsdata.Name) (zone.ParentView, error) { return view, failure }
		c.Random = bytes.NewReader(bytes.Repeat([]byte{128}, 64)) // fixed jitter, so that the first check is never immediate
	})
	apex := parseName(t, "p-dns.test.")
	checker := l.parents
	now := time.Unix(1_800_000_000, 0)
	if due := checker.dueZones(now); len(due) != 0 {
		t.Errorf("dueZones() at the start of a term = %v, want none", due)
	}
	now = now.Add(maxFirstParentCheckDelay)
	if due := checker.dueZones(now); !slices.Equal(due, []dnsdata.Name{apex}) {
		t.Fatalf("dueZones() after maxFirstParentCheckDelay = %v, want p-dns.test", due)
	}
	type summary struct {
		Differences int // confirmed differences
		Unknown     bool
	}
	check := func(delegation string, err error) summary {
		t.Helper()
		view = zone.ParentView{
			Parent:  parseName(t, "test."),
			Servers: []zone.ParentServer{leadertest.ParentServerWith(t, delegation)},
		}
		failure = err
		checker.recordCheck(l.CheckParent(t.Context(), apex), now)
		return summary{len(checker.historyByZone[apex].confirmedDifferences),
			checker.historyByZone[apex].unansweredReason != ""}
	}
	outdated := "ns1=192.0.2.9 ns2=192.0.2.54"
	if s := check(outdated, nil); s.Differences != 0 || s.Unknown {
		t.Errorf("after one check with outdated glue: %+v, want no confirmed differences", s)
	}
	if due := checker.dueZones(now.Add(2 * parentCheckInterval)); len(due) != 1 {
		t.Error("zone is not due again after 2*parentCheckInterval")
	}
	if s := check("", errors.New("SERVFAIL")); s.Differences != 0 || !s.Unknown {
		t.Errorf("after a failed check: %+v, want no differences and Unknown", s)
	}
	if s := check(outdated, nil); s.Differences != 1 || s.Unknown {
		t.Errorf("after two checks with outdated glue: %+v, want one confirmed difference", s)
	}
	issues := checker.Issues(now)
	if len(issues) == 0 || issues[0].Kind != "delegation_wrong" || !strings.Contains(issues[0].Message, "192.0.2.9") {
		t.Errorf("Issues() = %+v, want a parents issue that names 192.0.2.9", issues)
	}
	if s := check("", errors.New("SERVFAIL")); s.Differences != 1 || !s.Unknown {
		t.Errorf("after another failed check: %+v, want the difference kept and Unknown", s)
	}
	if s := check(leadertest.DefaultDelegation, nil); s.Differences != 0 || s.Unknown {
		t.Errorf("after fixing the glue: %+v, want no differences", s)
	}
	if issues := checker.Issues(now); len(issues) > 0 {
		t.Errorf("Issues() after fixing the glue = %+v, want none", issues)
	}
	if due := checker.dueZones(now.Add(parentCheckInterval / 2)); len(due) != 0 {
		t.Error("zone is due again after half of parentCheckInterval, want later")
	}

	n.Apply(state.SetSettings{Settings: state.Settings{ClusterID: "test", VerificationDisabled: true}})
	if c := l.CheckParent(t.Context(), apex); c.Status != ParentStatusNone || !strings.Contains(c.Detail, "authd dev") {
		t.Errorf("CheckParent() in development mode = %+v, want status none", c)
	}
}

func TestConcurrentParentChecksAreDeduplicated(t *testing.T) {
	apex := parseName(t, "p-dns.test.")
	started := make(chan struct{}, 100)
	release := make(chan struct{})
	queryParent := func(ctx context.Context, _ dnsdata.Name) (zone.ParentView, error) {
		started <- struct{}{}
		select {
		case <-release:
			return zone.ParentView{
				Parent:  parseName(t, "test."),
				Servers: []zone.ParentServer{leadertest.ParentServerWith(t, leadertest.DefaultDelegation)},
			}, nil
		case <-ctx.Done():
			return zone.ParentView{}, ctx.Err()
		}
	}
	l, _ := newJobsAndNode(t, func(c *testConfig) { c.QueryParentZone = queryParent })
	// These calls start or join a check and return at once. The check continues.
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for range 20 {
		c := l.CheckParent(canceled, apex)
		if c.Status != ParentStatusUnknown || c.Zone != apex || !strings.Contains(c.Detail, "canceled") {
			t.Errorf("CheckParent() with a canceled context = %+v, want status unknown", c)
		}
	}
	<-started
	result := make(chan ParentCheck)
	go func() { result <- l.CheckParent(t.Context(), apex) }()
	close(release)
	if c := <-result; c.Status != ParentStatusSame {
		t.Errorf("CheckParent() = %+v, want status same", c)
	}
	// The last call may have arrived after the check had finished.
	if extra := len(started); extra > 1 {
		t.Errorf("%d extra checks were started, want at most 1", extra)
	}
	before := len(started)
	if c := l.CheckParent(t.Context(), apex); c.Status != ParentStatusSame || len(started) != before+1 {
		t.Errorf("later CheckParent() = %+v, want status same from a new check", c)
	}
}

// One log entry marks a zone, and a sweep then reaches its domains.
func TestUnresolvableZoneIsMarked(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		f := &leadertest.ParentZones{DownZones: map[dnsdata.Name]bool{}}
		tc.cfg.QueryParentZone = f.QueryParent
		tc.AddDomains("acme", 1, true)
		tc.startTerm()
		first := parseName(t, "p-dns.test.")
		second := parseName(t, "p-dns.example.")
		for _, step := range []struct {
			apex       dnsdata.Name
			down       bool
			wait       time.Duration
			wantMarked bool
		}{
			{first, true, 4 * time.Minute, true},
			{second, true, 4 * time.Minute, true},
			{second, false, 2 * time.Minute, false}, // no other zone works
			{first, true, 10 * time.Minute, true},
			{first, false, 50 * time.Minute, true}, // resolvers may have cached the failure
			{first, false, 15 * time.Minute, false},
		} {
			f.SetDown(step.apex, step.down)
			time.Sleep(step.wait)
			z, _ := tc.State().PlatformConfig().ZoneByApex(step.apex)
			if (z.UnresolvableSince != 0) != step.wantMarked {
				t.Errorf("after %+v: UnresolvableSince = %d", step, z.UnresolvableSince)
			}
		}
	})
}

// An operator creates two zones, and delegates the second one a day later.
func TestZoneIsNotMarkedDownWithoutVerifiedDomains(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		second := parseName(t, "p-dns.example.")
		tc.cfg.QueryParentZone = (&leadertest.ParentZones{DownZones: map[dnsdata.Name]bool{second: true}}).QueryParent
		tc.startTerm()
		time.Sleep(24 * time.Hour)
		if z, ok := tc.State().PlatformConfig().ZoneByApex(second); !ok || z.UnresolvableSince != 0 {
			t.Errorf("zone exists = %t, UnresolvableSince = %d; want true and 0", ok, z.UnresolvableSince)
		}
	})
}

// An operator adds a zone, and may delegate it only a day later. Customers who sign up meanwhile must
// get no host in it. An older zone gets a second check, also from a new leader.
func TestAddedZoneIsMarkedAtFirstCheck(t *testing.T) {
	for _, tt := range []struct{ isAddedLater, isDown, wantMarked bool }{
		{isAddedLater: true, isDown: true, wantMarked: true},
		{isAddedLater: true},
		{isDown: true},
	} {
		withTestCluster(t, func(t *testing.T, tc *testCluster) {
			apex := parseName(t, "new.test.")
			addZone := platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.new.test.")}
			tc.cfg.QueryParentZone = (&leadertest.ParentZones{DownZones: map[dnsdata.Name]bool{apex: tt.isDown}}).QueryParent
			tc.AddDomains("acme", 1, true)
			if tt.isAddedLater {
				tc.startTerm()
				time.Sleep(time.Hour + time.Second)
				tc.Apply(addZone)
				time.Sleep(dueParentChecksPollInterval)
			} else {
				tc.Apply(addZone)
				tc.startTerm()
				time.Sleep(maxFirstParentCheckDelay + dueParentChecksPollInterval)
			}
			if z, _ := tc.State().PlatformConfig().ZoneByApex(apex); (z.UnresolvableSince != 0) != tt.wantMarked {
				t.Errorf("%+v: UnresolvableSince = %d", tt, z.UnresolvableSince)
			}
		})
	}
}

// The first customer must get neither a key nor a host in a zone that was lost before they came.
func TestLostZoneIsMarkedBeforeFirstDomain(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		second := parseName(t, "p-dns.example.")
		f := &leadertest.ParentZones{DownZones: map[dnsdata.Name]bool{}}
		tc.cfg.QueryParentZone = f.QueryParent
		tc.startTerm()
		time.Sleep(time.Hour)
		f.SetDown(second, true)
		time.Sleep(time.Hour)
		if z, _ := tc.State().PlatformConfig().ZoneByApex(second); z.UnresolvableSince == 0 {
			t.Error("a zone that no longer resolves is not marked")
		}
	})
}

// Marking the last zone stops all mail, so the leader's own network must not cause it.
func TestZoneIsNotMarkedForLeadersOwnFault(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		tc.AddDomains("acme", 1, true)
		for _, c := range []ParentCheck{{}, {resolvableFromOtherNode: true}, {downOnlyByTimeouts: true}} {
			checker := newTestJobs(tc.Node, tc.cfg).parents
			checker.dueZones(time.Now())
			c.Zone, c.downReason = parseName(t, "p-dns.test."), "no answer"
			checker.recordCheck(c, time.Now())
			checker.recordCheck(c, time.Now())
			isOwnFault := c.resolvableFromOtherNode || c.downOnlyByTimeouts
			if changes := checker.zoneStatusChanges(tc.State(), time.Now()); (len(changes) == 0) != isOwnFault {
				t.Errorf("zoneStatusChanges() after %+v = %+v", c, changes)
			}
		}
	})
}

// Silence behind NAT proves nothing either way. The operator must learn of it, and it must not stop
// mail while the registrar still has the name servers' former addresses.
func TestAssumptionBehindNATIsNoEvidence(t *testing.T) {
	apex, delegation := parseName(t, "p-dns.test."), leadertest.DefaultDelegation
	l, n := newJobsAndNode(t, func(config *testConfig) {
		config.IsHiddenByNAT = func(netip.Addr) bool { return true }
		config.QueryParentZone = func(context.Context, dnsdata.Name) (zone.ParentView, error) {
			view := zone.ParentView{Servers: []zone.ParentServer{leadertest.ParentServerWith(t, delegation)}}
			for _, g := range view.Servers[0].Glue {
				view.Hosts = append(view.Hosts, zone.ParentHost{Address: g.Address, QueryProblem: "query timed out"})
			}
			return view, nil
		}
	})
	checker, now := l.parents, time.Now()
	checker.dueZones(now)
	check := func() []cluster.Issue {
		for range failedChecksUntilZoneDown {
			checker.recordCheck(l.CheckParent(t.Context(), apex), now)
		}
		for _, c := range checker.parentStatusChanges(n.State()) {
			n.Apply(c)
		}
		return checker.Issues(now)
	}

	if got, want := leadertest.IssueKinds(check()), "install_incomplete p-dns.test"; got != want {
		t.Errorf("issues without any answer = %q, want %q", got, want)
	}
	delegation = "ns1=192.0.2.99 ns2=192.0.2.99"
	if got := check(); leadertest.IssueKinds(got) != "delegation_wrong p-dns.test" || got[0].BreaksMail {
		t.Errorf("issues with the former addresses = %+v, want delegation_wrong without BreaksMail", got)
	}
	if got := checker.zoneStatusChanges(n.State(), now); len(got) > 0 {
		t.Errorf("zoneStatusChanges() with the former addresses = %+v, want none", got)
	}
	delegation = ""
	if got := check(); leadertest.IssueKinds(got) != "delegation_wrong p-dns.test" || !got[0].BreaksMail {
		t.Errorf("issues without a delegation = %+v, want delegation_wrong with BreaksMail", got)
	}
}

// A NAT router may hide the name servers from the nodes behind it, and only those.
func TestSilenceBehindNAT(t *testing.T) {
	const ns1, ns2, other = "192.0.2.53", "192.0.2.54", "192.0.2.99"
	const all = ns1 + ns2 + other
	for _, c := range []struct {
		name                     string
		peer, hidden             string // hidden, answeredBefore and answers list addresses
		answeredBefore, answers  string
		delegation               string
		resolvable, acceptsOther bool
	}{
		{name: "no NAT", delegation: leadertest.DefaultDelegation},
		{name: "own NAT, the other node is down", peer: ns1, hidden: ns1, answeredBefore: ns2,
			delegation: leadertest.DefaultDelegation, resolvable: true},
		{name: "own NAT, new address", peer: other, hidden: other, answers: ns1,
			delegation: leadertest.DefaultDelegation, resolvable: true, acceptsOther: true},
		{name: "shared NAT", hidden: all, delegation: leadertest.DefaultDelegation, resolvable: true, acceptsOther: true},
		{name: "shared NAT, wrong glue", hidden: all, delegation: "ns1=" + other, acceptsOther: true},
		{name: "shared NAT, no delegation", hidden: all, acceptsOther: true},
		{name: "NAT that loops back", hidden: all, answers: ns1, delegation: leadertest.DefaultDelegation, resolvable: true},
		{name: "NAT that loops back, outage", hidden: all, answeredBefore: ns1 + ns2,
			delegation: leadertest.DefaultDelegation, acceptsOther: true},
	} {
		apex, answers := parseName(t, "p-dns.test."), c.answeredBefore
		query := func(_ context.Context, a netip.Addr, _ dnsdata.Name) zone.ParentHost {
			if strings.Contains(answers, a.String()) {
				return zone.ParentHost{Address: a, Primary: apex}
			}
			return zone.ParentHost{Address: a, QueryProblem: "query timed out"}
		}
		l, n := newJobsAndNode(t, func(config *testConfig) {
			config.IsHiddenByNAT = func(a netip.Addr) bool { return strings.Contains(c.hidden, a.String()) }
			config.QueryZoneHost = query
			config.QueryParentZone = func(ctx context.Context, _ dnsdata.Name) (zone.ParentView, error) {
				view := zone.ParentView{Servers: []zone.ParentServer{leadertest.ParentServerWith(t, c.delegation)}}
				for _, g := range view.Servers[0].Glue {
					view.Hosts = append(view.Hosts, query(ctx, g.Address, apex))
				}
				return view, nil
			}
		})
		n.PeerAddress = c.peer + ":7301"
		l.CheckParent(t.Context(), apex)
		answers = c.answers
		check := l.CheckParent(t.Context(), apex)
		if check.resolvable != c.resolvable || (check.downReason == "") != c.resolvable {
			t.Errorf("%s: CheckParent() = %+v, want resolvable = %t", c.name, check, c.resolvable)
		}
		for _, d := range check.Differences {
			if strings.Contains(d.Remedy, "does not respond") {
				t.Errorf("%s: remedy = %q, want a change at the registrar", c.name, d.Remedy)
			}
		}
		if got := check.WasAnswered(); got != (answers != "") {
			t.Errorf("%s: WasAnswered() = %t, want true only after an answer", c.name, got)
		}
		problems := l.CheckServerAddresses(t.Context(), []netip.Addr{netip.MustParseAddr(other)})
		if (problems == nil) != c.acceptsOther {
			t.Errorf("%s: CheckServerAddresses() = %q, want acceptance = %t", c.name, problems, c.acceptsOther)
		}
	}
}

// A silent address is reported if it evidently is no node's. The only node is at 192.0.2.54.
func TestSilentAddressOfNoNodeIsReported(t *testing.T) {
	parse := func(list string) (addresses []netip.Addr) {
		for a := range strings.FieldsSeq(list) {
			addresses = append(addresses, netip.MustParseAddr(a))
		}
		return addresses
	}
	for _, tt := range []struct{ name, addresses, silent, want string }{
		{"beside the node", "192.0.2.53 192.0.2.54", "192.0.2.53", "192.0.2.53"},
		{"after the node", "192.0.2.54 192.0.2.55", "192.0.2.55", "192.0.2.55"},
		{"two lost machines", "192.0.2.53 192.0.2.54 192.0.2.55", "192.0.2.53 192.0.2.55", "192.0.2.53 192.0.2.55"},
		{"anycast", "192.0.2.53 192.0.2.54", "", ""},
		{"the node is silent", "192.0.2.53 192.0.2.54", "192.0.2.54", ""},
		{"the leader lacks IPv6", "192.0.2.54 2001:db8::54", "2001:db8::54", ""},
		{"NAT", "192.0.2.52 192.0.2.53", "192.0.2.52 192.0.2.53", ""},
	} {
		l, n := newJobsAndNode(t, func(*testConfig) {})
		n.PeerAddress = "192.0.2.54:7301"
		n.Apply(platform.PutNameServer{Label: "ns1", Addresses: parse(tt.addresses)[:1]},
			platform.PutNameServer{Label: "ns2", Addresses: parse(tt.addresses)})
		var silent []unreachableServer
		for _, a := range parse(tt.silent) {
			silent = append(silent, unreachableServer{Address: a})
		}
		checker := l.parents
		checker.historyByZone = map[dnsdata.Name]*parentCheckHistory{
			parseName(t, "p-dns.test."): {lastAnsweredCheck: ParentCheck{UnreachableServers: silent}},
		}
		var got []string
		for _, i := range checker.Issues(time.Now()) {
			got = append(got, regexp.MustCompile(`points to (\S+),`).FindStringSubmatch(i.Message)[1])
		}
		if strings.Join(slices.Compact(got), " ") != tt.want {
			t.Errorf("%s: the issues name %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestIssuesOfUnreachableZone(t *testing.T) {
	l, n := newJobsAndNode(t, func(*testConfig) {})
	now := time.Now()
	apex := parseName(t, "p-dns.test.")

	// A machine was lost and its node removed, but a name server still has its address. Behind NAT,
	// where no name server has a node's address, that cannot be detected.
	checker := l.parents
	checker.historyByZone = map[dnsdata.Name]*parentCheckHistory{
		apex: {
			lastAnsweredCheck: ParentCheck{
				UnreachableServers: []unreachableServer{{Address: netip.MustParseAddr("192.0.2.53")}},
			},
		},
	}
	if got := leadertest.IssueKinds(checker.Issues(now)); got != "" {
		t.Errorf("issues behind NAT = %s, want none", got)
	}
	n.PeerAddress = "192.0.2.54:7301"
	if got := leadertest.IssueKinds(checker.Issues(now)); got != "delegation_wrong p-dns.test" {
		t.Errorf("issues after losing a machine = %s, want delegation_wrong p-dns.test", got)
	} else if cause := checker.Issues(now)[0].Cause; cause != cluster.CauseDeadAddress {
		t.Errorf("cause after losing a machine = %s, want %s", cause, cluster.CauseDeadAddress)
	}

	// A firewall may keep all nodes from the public addresses. If the delegation is correct, the
	// zone's status is then unknown.
	view := zone.ParentView{
		Hosts: []zone.ParentHost{{Address: netip.MustParseAddr("192.0.2.53"), QueryProblem: "no reply"}},
	}
	unreached := ParentCheck{Zone: apex, Status: ParentStatusSame}
	unreached.checkResolvable(n.State(), []zone.ParentServer{leadertest.ParentServerWith(t, "ns1=192.0.2.53")}, &view, now)
	if unreached.downCause != cluster.CauseNameServersSilent {
		t.Errorf("cause without an answer = %q, want %s", unreached.downCause, cluster.CauseNameServersSilent)
	}
	for want, differences := range map[string][]ParentDifference{
		"install_incomplete p-dns.test": nil,
		"delegation_wrong p-dns.test":   {{Kind: DifferenceGlue, Name: apex}},
	} {
		checker.historyByZone = map[dnsdata.Name]*parentCheckHistory{apex: {}}
		unreached.Differences = differences
		checker.recordCheck(unreached, now)
		checker.recordCheck(unreached, now)
		if got := leadertest.IssueKinds(checker.Issues(now)); got != want {
			t.Errorf("issues for a zone that was never reached = %q, want %q", got, want)
		}
	}

	// If a check on request has reached the addresses before, the state must record that.
	if changes := checker.parentStatusChanges(n.State()); len(changes) != 0 {
		t.Errorf("parentStatusChanges() for a zone that was never reached = %+v, want none", changes)
	}
	l.resolvedZones.Store(apex, true)
	if changes := checker.parentStatusChanges(n.State()); len(changes) != 1 || !changes[0].Resolvable {
		t.Errorf("parentStatusChanges() for a zone that was reached once = %+v, want one that marks it resolvable",
			changes)
	}

	// A zone that has never resolved is probably not delegated yet. One that has resolved before
	// breaks mail, unless another node can still resolve it.
	down := ParentCheck{Zone: apex, Status: ParentStatusDiffers, downReason: "no server answers"}
	for _, c := range []struct{ resolvedBefore, elsewhere, breaksMail bool }{
		{false, false, false},
		{true, false, true},
		{true, true, false},
	} {
		checker.historyByZone = map[dnsdata.Name]*parentCheckHistory{apex: {}}
		n.Apply(platform.RecordParentStatus{Apex: apex, Resolvable: c.resolvedBefore})
		down.resolvableFromOtherNode = c.elsewhere
		checker.recordCheck(down, now)
		checker.recordCheck(down, now)
		got := checker.Issues(now)
		if leadertest.IssueKinds(got) != "delegation_wrong p-dns.test" || got[0].BreaksMail != c.breaksMail {
			t.Errorf("%+v: issues = %+v, want delegation_wrong with BreaksMail = %t", c, got, c.breaksMail)
		}
	}
}
