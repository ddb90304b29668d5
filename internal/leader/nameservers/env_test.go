package nameservers

import (
	"cmp"
	"crypto/rand"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/leader/leadertest"
	"authd/state"
	"authd/zone/dnsdata"
)

// A testConfig holds the settings of a [testJobs].
type testConfig struct {
	Config
	Now    func() time.Time
	Random io.Reader // nil means real randomness
}

// testJobs holds what this package contributes to a leader.
type testJobs struct {
	*Checker
	parents     *ParentMonitor
	secondaries *SecondaryMonitor
	endTerm     func()
}

// newTestJobs returns the jobs of a new term of n. They are not running.
func newTestJobs(n *leadertest.Node, cfg testConfig) *testJobs {
	termConfig := leadertest.TermConfig()
	termConfig.Now = cfg.Now
	term, end := leadertest.NewTerm(n, termConfig)
	checker := NewChecker(cfg.Config, n, n, cfg.Now)
	parents := NewParentMonitor(term, checker, cmp.Or(cfg.Random, rand.Reader))
	return &testJobs{checker, parents, NewSecondaryMonitor(term, cfg.Config, n, parents), end}
}

// newJobsAndNode is like newTestJobs, on a new node.
func newJobsAndNode(t testing.TB, configure func(*testConfig)) (*testJobs, *leadertest.Node) {
	t.Helper()
	n := leadertest.NewNode(t, state.MaxStorageVersion)
	cfg := testConfig{Now: time.Now}
	configure(&cfg)
	return newTestJobs(n, cfg), n
}

// withSecondary runs test in virtual time, with a leader that monitors one newly added secondary.
func withSecondary(t *testing.T, test func(l *testJobs, n *leadertest.Node, s *leadertest.Secondary)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := leadertest.NewNode(t, state.MaxStorageVersion)
		n.SetChangeSignalInterval(time.Second)
		n.Apply(leadertest.PutSecondary())
		s := leadertest.NewSecondary(n)
		s.ErrNoAnswer = ErrNoAnswer
		s.ErrUnsignedReply = ErrUnsignedReply
		l := newTestJobs(n, testConfig{Now: time.Now, Config: Config{
			SendNotify:      s.SendNotify,
			QuerySerial:     s.QuerySerial,
			QueryZoneHost:   s.QueryHost,
			QueryParentZone: s.QueryParentZone,
		}})
		defer l.endTerm()
		l.secondaries.Start()
		l.parents.Start()
		test(l, n, s)
	})
}

// A testCluster is a cluster with customers, whose leader runs only the parent checks.
type testCluster struct {
	*leadertest.Cluster
	cfg     testConfig
	endTerm func()
}

// withTestCluster runs test in virtual time.
func withTestCluster(t *testing.T, test func(t *testing.T, tc *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		tc := &testCluster{Cluster: leadertest.NewCluster(t), cfg: testConfig{Now: time.Now}, endTerm: func() {}}
		defer func() { tc.endTerm() }()
		test(t, tc)
	})
}

// startTerm starts a term with the current settings.
func (tc *testCluster) startTerm() {
	l := newTestJobs(tc.Node, tc.cfg)
	tc.endTerm = l.endTerm
	tc.HasTerm = true
	l.parents.Start()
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
