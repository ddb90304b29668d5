package leader

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"authd/cluster"
	"authd/internal/leader/leadertest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/zone/dnsdata"
)

// A slowLog commits one entry at a time, in order of arrival. An entry takes 10 ms, and 0.1 ms for
// each of its events.
type slowLog struct {
	*leadertest.Node
	turn            chan struct{}
	entries, events atomic.Int64 // of the leader's jobs
}

func (l *slowLog) Propose(ctx context.Context, a cluster.Actor, c ...state.Command) ([]state.Result, uint64, error) {
	l.turn <- struct{}{}
	defer func() { <-l.turn }()
	before, _ := l.State().AuditLog().Head()
	results, index, err := l.Node.Propose(ctx, a, c...)
	after, _ := l.State().AuditLog().Head()
	if a.ID != "" {
		l.entries.Add(1)
		l.events.Add(int64(after - before))
	}
	time.Sleep(10*time.Millisecond + time.Duration(after-before)*100*time.Microsecond)
	return results, index, err
}

func TestOutageOfAllPlatformZones(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		n := len(tc.AddDomains("acme", leadertest.NumScaledDomains(), true))
		time.Sleep(hour)
		f := &leadertest.ParentZones{DownZones: map[dnsdata.Name]bool{}}
		log := &slowLog{Node: tc.Node, turn: make(chan struct{}, 1)}
		tc.leader.cfg.NameServers.QueryParentZone = f.QueryParent
		tc.leader.cfg.Node = log
		tc.startTerm()
		tm := tc.leader.term.Load()
		tm.Repeat(tm.keyJob.takeSteps)
		time.Sleep(time.Minute)
		for _, want := range []health.Status{health.NeedsOperator, health.Ready} {
			log.entries.Store(0)
			log.events.Store(0)
			for z := range tc.State().PlatformConfig().AllZones() {
				f.SetDown(z.Apex, want != health.Ready)
			}
			var slowest time.Duration
			for i := range 600 {
				start := time.Now()
				add := accounts.AddTenant{ID: fmt.Sprintf("t%d-%d", want, i)}
				results, _, err := log.Propose(t.Context(), cluster.Actor{}, add)
				if err != nil || !results[0].Changed {
					t.Fatalf("adding a tenant: %+v, %v", results, err)
				}
				slowest = max(slowest, time.Since(start))
				time.Sleep(time.Second / 2)
			}
			got, entries, events := tc.State().Lists().DomainCountWithStatus(want), log.entries.Load(), log.events.Load()
			t.Logf("%d of %d domains became %s: %d log entries, %d webhook events; other writes took up to %s",
				got, n, want, entries, events, slowest)
			if got != n {
				t.Errorf("%d domains became %s, want %d", got, want, n)
			}
			if entries > int64(n/50) || events > int64(n+4) {
				t.Errorf("%d log entries and %d events, want batches, and one event per domain", entries, events)
			}
			if slowest > time.Second/4 {
				t.Errorf("another write took %s, want at most 250ms", slowest)
			}
		}
	})
}
