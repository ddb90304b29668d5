package checks

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/leader/job"
	"authd/internal/leader/leadertest"
	"authd/state"
	"authd/zone/dnsdata"
)

const (
	hour = time.Hour
	day  = 24 * hour
)

// A testCluster is a cluster whose leader runs only the DNS checks.
type testCluster struct {
	*leadertest.Cluster
	cfg        Config // startTerm sets its Prober
	termConfig job.Config
	counters   Counters
	checker    *Checker // of the latest term
	endTerm    func()
}

// withTestCluster runs test in virtual time.
func withTestCluster(t *testing.T, test func(t *testing.T, tc *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		tc := &testCluster{Cluster: leadertest.NewCluster(t), termConfig: leadertest.TermConfig(), endTerm: func() {}}
		defer func() { tc.endTerm() }()
		test(t, tc)
	})
}

// startTerm starts a term with the current settings.
func (tc *testCluster) startTerm() {
	term, end := leadertest.NewTerm(tc.Node, tc.termConfig)
	tc.endTerm = end
	tc.HasTerm = true
	tc.cfg.Prober = tc.Prober
	tc.checker = New(term, tc.cfg, &tc.counters)
	tc.checker.Start()
}

// verify requests a check of a domain, and waits for it as long as the API does.
func (tc *testCluster) verify(id state.ID) error {
	ctx, cancel := context.WithTimeout(tc.T.Context(), VerifyTimeout+time.Second)
	defer cancel()
	if reply := tc.checker.Verify(ctx, id); reply.Error != "" {
		return errors.New(reply.Error)
	}
	return nil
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
