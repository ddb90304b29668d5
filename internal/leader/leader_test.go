package leader

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/internal/leader/leadertest"
	"authd/keys/keystest"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Package cluster tests the leader's jobs on complete nodes. The tests here need no cluster.

// testConfig returns the settings of a leader on n that has none of the optional jobs.
func testConfig(n *leadertest.Node) Config {
	return Config{
		Node:    n,
		Serving: n,
		Keyring: n,
		KEKs:    keystest.NewKEKs([32]byte{1}),
		Logger:  slog.New(slog.DiscardHandler),
		Now:     time.Now,
		Random:  rand.Reader,
	}
}

// beginTerm gives l a term whose jobs are not running, so that a test can start just some of them.
func beginTerm(l *Leader) (tm *term, end func()) {
	ctx, cancel := context.WithCancel(context.Background())
	tm = l.newTerm(ctx)
	l.term.Store(tm)
	return tm, func() {
		cancel()
		tm.Wait()
		l.term.Store(nil)
	}
}

// A testCluster is a leader with customers, in virtual time.
type testCluster struct {
	*leadertest.Cluster
	leader  *Leader
	endTerm func()
}

func withTestCluster(t *testing.T, test func(t *testing.T, tc *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := leadertest.NewCluster(t)
		tc := &testCluster{Cluster: c, leader: New(testConfig(c.Node)), endTerm: func() {}}
		defer func() { tc.endTerm() }()
		test(t, tc)
	})
}

// startTerm starts a term with the current settings, in which only the DNS checks run, and the parent
// checks if they are configured.
func (tc *testCluster) startTerm() {
	cfg := tc.leader.cfg
	cfg.Checks.Prober = tc.Prober
	tc.leader = New(cfg)
	tc.HasTerm = true
	var tm *term
	tm, tc.endTerm = beginTerm(tc.leader)
	tm.dnsChecker.Start()
	tm.parents.Start()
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
	l := New(testConfig(leadertest.NewNode(t, state.MaxStorageVersion)))
	_, endTerm := beginTerm(l)
	reply, err := l.HandleLeaderCall(t.Context(), []byte{0xa1, 2, byte(requestSecondaryStates)})
	if err != nil || reply == nil {
		t.Errorf("HandleLeaderCall() on the leader = %v, %v; want a reply", reply, err)
	}
	if _, err := l.HandleLeaderCall(t.Context(), []byte("no CBOR")); err == nil {
		t.Error("HandleLeaderCall() with invalid CBOR succeeded, want error")
	}
	endTerm()
	if _, err := l.HandleLeaderCall(t.Context(), []byte{0xa1, 2, byte(requestSecondaryStates)}); err == nil {
		t.Error("HandleLeaderCall() outside a term succeeded, want error")
	}
}

// Only the leader sees the issues with name servers, certificates and DNS checks.
func TestLeaderReportsItsIssues(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		parents := &leadertest.ParentZones{DownZones: map[dnsdata.Name]bool{parseName(t, "p-dns.test."): true}}
		tc.leader.cfg.NameServers.QueryParentZone = parents.QueryParent
		tc.leader.cfg.Checks.ProbeResolvers = func(context.Context) (bool, error) { return false, nil }
		tc.startTerm()
		tc.leader.term.Load().certRenewer.lastErr = errors.New("the CA does not answer")
		time.Sleep(5 * time.Minute)
		want := "delegation_wrong p-dns.test, dns_checks_failing, credential_expiring"
		got := leadertest.IssueKinds(tc.leader.Issues())
		// The fake parent of the other zone lacks ns2, which is an issue too.
		if got = strings.Replace(got, "delegation_wrong p-dns.example, ", "", 1); got != want {
			t.Errorf("issue codes = %s, want %s", got, want)
		}
	})
}

// Behind NAT, a zone with a correct delegation counts as resolvable although no server answers. A node
// must not pass that assumption to the leader as evidence.
func TestHelperVouchesOnlyAfterAnswer(t *testing.T) {
	for _, isAnswered := range []bool{false, true} {
		cfg := testConfig(leadertest.NewNode(t, state.MaxStorageVersion))
		cfg.NameServers.IsHiddenByNAT = func(netip.Addr) bool { return true }
		cfg.NameServers.QueryParentZone = func(ctx context.Context, apex dnsdata.Name) (zone.ParentView, error) {
			view, err := new(leadertest.ParentZones).QueryParent(ctx, apex)
			if !isAnswered {
				view.Hosts[0] = zone.ParentHost{Address: view.Hosts[0].Address, QueryProblem: "no reply"}
			}
			return view, err
		}
		body, _ := cbor.Marshal("p-dns.test.")
		if vouches, err := New(cfg).HandleHelperCall(t.Context(), body); vouches != isAnswered || err != nil {
			t.Errorf("HandleHelperCall() = %v, %v; want %t", vouches, err, isAnswered)
		}
	}
}
