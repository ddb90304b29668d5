package leader

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/cluster"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Package cluster tests the leader's jobs on complete nodes. The tests here need no cluster.

// A fakeNode applies commands directly to a state, without Raft.
type fakeNode struct {
	Node
	ServingNodes
	Keyring
	t                    testing.TB
	mu                   sync.Mutex // guards st, numProposed and noQuorum
	st                   state.State
	numProposed          int           // commands proposed so far
	noQuorum             bool          // makes proposals fail
	changeSignalInterval time.Duration // see StateChanged
	peerAddress          string        // peer address of node-1
}

func (n *fakeNode) State() state.State {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.st
}

func (n *fakeNode) SetLeaderJobs(cluster.LeaderJobs) {}

func (n *fakeNode) ConfirmApplied(context.Context, cluster.Member, uint64) (string, error) {
	return "192.0.2.1:53", nil
}

func (n *fakeNode) CheckServed(context.Context, cluster.Member, state.State) error { return nil }

func (n *fakeNode) CheckSerial(context.Context, string, dnsdata.Name, uint32) error { return nil }

// apply applies commands to the state, and fails the test if one is rejected.
func (n *fakeNode) apply(commands ...state.Command) {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: max(n.st.Time(), time.Now().Unix()), Actor: "test", Command: c}
	}
	st, results, _ := n.st.Apply(n.st.Index()+1, entries)
	for i, r := range results {
		if r.Rejection != nil {
			n.t.Fatalf("%T: %v", commands[i], r.Rejection)
		}
	}
	n.st = st
}

// newTestLeader returns a Leader with a term whose jobs are not running, and its node. The state
// has the platform zone p-dns.test with the name servers ns1 and ns2.
func newTestLeader(t testing.TB, configure func(*Config)) (*Leader, *fakeNode) {
	return newTestLeaderAt(t, state.MaxStorageVersion, configure)
}

func newTestLeaderAt(t testing.TB, version uint16, configure func(*Config)) (*Leader, *fakeNode) {
	t.Helper()
	n := &fakeNode{t: t, st: state.Empty()}
	n.apply(
		state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: version}},
		state.SetSettings{Settings: state.Settings{ClusterID: "test"}},
		platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
	)
	c := Config{
		Node:    n,
		Serving: n,
		Keyring: n,
		KEKs:    keystest.NewKEKs([32]byte{1}),
		Logger:  slog.New(slog.DiscardHandler),
		Now:     time.Now,
		Random:  rand.Reader,
	}
	configure(&c)
	l := New(c)
	tm := &term{Config: l.cfg, leader: l, ctx: context.Background()}
	tm.keyJob = newKeyJob(tm)
	tm.watermarkJob = &watermarkJob{term: tm}
	tm.dnsChecker = newDNSChecker(tm)
	tm.parentChecker = &parentChecker{term: tm}
	tm.webhookDispatcher = newWebhookDispatcher(tm)
	tm.secondaryMonitor = newSecondaryMonitor(tm)
	tm.certRenewer = &certRenewer{term: tm}
	l.term.Store(tm)
	return l, n
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func parseName(t testing.TB, text string) dnsdata.Name {
	t.Helper()
	n, err := dnsdata.ParseName(text)
	must(t, err)
	return n
}

func TestLeaderCallsAreServedOnlyDuringTerm(t *testing.T) {
	l, _ := newTestLeader(t, func(*Config) {})
	reply, err := l.HandleLeaderCall(t.Context(), []byte{0xa1, 2, byte(requestSecondaryStates)})
	if err != nil || reply == nil {
		t.Errorf("HandleLeaderCall() on the leader = %v, %v; want a reply", reply, err)
	}
	if _, err := l.HandleLeaderCall(t.Context(), []byte("no CBOR")); err == nil {
		t.Error("HandleLeaderCall() with invalid CBOR succeeded, want error")
	}
	l.term.Store(nil)
	if _, err := l.HandleLeaderCall(t.Context(), []byte{0xa1, 2, byte(requestSecondaryStates)}); err == nil {
		t.Error("HandleLeaderCall() outside a term succeeded, want error")
	}
}

// Only the leader sees the issues with name servers, certificates and DNS checks.
func TestLeaderReportsItsIssues(t *testing.T) {
	l, n := newTestLeader(t, func(*Config) {})
	tm, now := l.term.Load(), time.Now()
	apex := parseName(t, "p-dns.test.")
	tm.certRenewer.lastErr = errors.New("the CA does not answer")
	tm.dnsChecker.lag = time.Hour
	want := "dns_checks_failing, credential_expiring"
	if got := issueKinds(l.Issues()); got != want {
		t.Errorf("issue codes = %s, want %s", got, want)
	}

	// A machine was lost and its node removed, but a name server still has its address. Behind NAT,
	// where no name server has a node's address, that cannot be detected.
	checker := tm.parentChecker
	checker.historyByZone = map[dnsdata.Name]*parentCheckHistory{
		apex: {
			lastAnsweredCheck: ParentCheck{
				UnreachableServers: []unreachableServer{{Address: netip.MustParseAddr("192.0.2.53")}},
			},
		},
	}
	if got := issueKinds(checker.issues(now)); got != "" {
		t.Errorf("issues behind NAT = %s, want none", got)
	}
	n.peerAddress = "192.0.2.54:7301"
	if got := issueKinds(checker.issues(now)); got != "delegation_wrong p-dns.test" {
		t.Errorf("issues after losing a machine = %s, want delegation_wrong p-dns.test", got)
	} else if cause := checker.issues(now)[0].Cause; cause != cluster.CauseDeadAddress {
		t.Errorf("cause after losing a machine = %s, want %s", cause, cluster.CauseDeadAddress)
	}

	// A firewall may keep all nodes from the public addresses. If the delegation is correct, the
	// zone's status is then unknown.
	view := zone.ParentView{
		Hosts: []zone.ParentHost{{Address: netip.MustParseAddr("192.0.2.53"), QueryProblem: "no reply"}},
	}
	unreached := ParentCheck{Zone: apex, Status: ParentStatusSame}
	unreached.checkResolvable(n.State(), []zone.ParentServer{parentServerWith(t, "ns1=192.0.2.53")}, &view, now)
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
		if got := issueKinds(checker.issues(now)); got != want {
			t.Errorf("issues for a zone that was never reached = %q, want %q", got, want)
		}
	}

	// If a check on request has reached the addresses before, the state must record that.
	if changes := checker.parentStatusChanges(n.State()); len(changes) != 0 {
		t.Errorf("parentStatusChanges() for a zone that was never reached = %+v, want none", changes)
	}
	checker.resolvedZones.Store(apex, true)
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
		n.apply(platform.RecordParentStatus{Apex: apex, Resolvable: c.resolvedBefore})
		down.resolvableFromOtherNode = c.elsewhere
		checker.recordCheck(down, now)
		checker.recordCheck(down, now)
		got := checker.issues(now)
		if issueKinds(got) != "delegation_wrong p-dns.test" || got[0].BreaksMail != c.breaksMail {
			t.Errorf("%+v: issues = %+v, want delegation_wrong with BreaksMail = %t", c, got, c.breaksMail)
		}
	}
}

func issueKinds(list []cluster.Issue) string {
	var parts []string
	for _, issue := range list {
		parts = append(parts, strings.TrimSpace(string(issue.Kind)+" "+issue.Subject))
	}
	return strings.Join(parts, ", ")
}
