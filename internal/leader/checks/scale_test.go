package checks

import (
	"cmp"
	"flag"
	"slices"
	"testing"
	"time"

	"authd/internal/leader/leadertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/health"
)

// A customer who is gone costs less than one who sends mail, and is still checked every day.
func TestCostOfEachKindOfCustomer(t *testing.T) {
	const days = 2
	measure := func(kind string) (queries, checks int) {
		withTestCluster(t, func(t *testing.T, tc *testCluster) {
			in := leadertest.NewOldInternet(tc.Cluster, 1)
			in.Age(map[string]int{kind: 1})
			tc.termConfig.MinRoundInterval = 20 * time.Second
			tc.startTerm()
			time.Sleep(days * day)
			_, queries = in.TakeCounts()
			checks = tc.numChecks("unchanged") + tc.numChecks("changed")
		})
		t.Logf("%s: %d queries in %d checks", kind, queries, checks)
		return queries, checks
	}
	okQueries, okChecks := measure("ok")
	if queries, checks := measure("nobounce"); queries > okQueries*11/10 || checks != okChecks {
		t.Errorf("nobounce: %d queries in %d checks, want about %d in %d", queries, checks, okQueries, okChecks)
	}
	for _, kind := range []string{"left", "expired", "lame", "silent", "pending", "import"} {
		if queries, checks := measure(kind); queries > okQueries/4 || checks < days {
			t.Errorf("%s: %d queries in %d checks, want at most %d in at least %d",
				kind, queries, checks, okQueries/4, days)
		}
	}
}

var million = flag.Bool("million", false, "run TestOldCustomerBase at full size, for two simulated hours")

// A platform has a million domains, 30% of which cannot send. In the long size, each domain stands
// for 50. Some customers remove their records, and every ten minutes one signs up, and adds the
// records five minutes later. None of them asks for a check.
func TestOldCustomerBase(t *testing.T) {
	testenv.MarkSlow(t)
	domains, scale, hours := testenv.Size(200, 20_000), 50, 8
	if *million {
		domains, scale, hours = 1_000_000, 1, 2
	}
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		tc.cfg.scale = scale
		in := leadertest.NewOldInternet(tc.Cluster, 500/scale)
		mix := map[string]int{"ok": 60, "nobounce": 10, "left": 12, "expired": 6, "lame": 4, "silent": 3, "pending": 5}
		for kind := range mix {
			mix[kind] *= domains / 100
		}
		byKind := in.Age(mix)
		t.Logf("%d domains, %d of them verified", tc.State().DomainCount(),
			tc.State().Lists().DomainCountInState(state.DomainVerified))
		unnoticed := slices.Concat(byKind["ok"][:20], byKind["nobounce"][:10])
		for _, id := range unnoticed {
			tc.RemoveCustomerRecords(id)
		}
		tc.startTerm()
		start := time.Now()
		var signUp state.ID
		var slowestSignUp, slowestNotice, lag, slowLag time.Duration
		var toResolver, toServers, peak int
		for minute := 1; minute <= hours*60; minute++ {
			time.Sleep(time.Until(start.Add(time.Duration(minute) * time.Minute)))
			if issues := tc.checker.Issues(); len(issues) > 0 {
				t.Fatalf("minute %d: issues = %v, want none", minute, issues)
			}
			stats := tc.checker.Stats()
			lag, slowLag = max(lag, stats.Lag), max(slowLag, stats.SlowLag)
			unnoticed = slices.DeleteFunc(unnoticed, func(id state.ID) bool {
				_, isNoticed := tc.Domain(id).Problems().About(health.KeyRecord(0))
				if isNoticed {
					slowestNotice = time.Since(start)
					tc.AddCustomerRecords(id) // to keep the mix
				}
				return isNoticed
			})
			resolver, servers := in.TakeCounts()
			toResolver += resolver * scale
			toServers += servers * scale
			peak = max(peak, servers*scale)
			switch minute % 10 {
			case 1:
				signUp = in.Add("pending", 1)[0]
			case 6:
				tc.AddCustomerRecords(signUp)
				isVerified := func() bool { return tc.StateOf(signUp) == state.DomainVerified }
				slowestSignUp = max(slowestSignUp, tc.WaitFor(2*time.Minute, "a sign-up", isVerified))
			}
			if minute%60 == 0 {
				t.Logf("hour %d: queries a second: %d to name servers (busiest minute %d), %d to the resolver; %v",
					minute/60, toServers/3600, peak/60, toResolver/3600, stats.Results)
				if toServers > 300*3600 {
					t.Error("want at most 300 queries a second to name servers")
				}
				toResolver, toServers, peak = 0, 0, 0
			}
		}
		t.Logf("at most: sign-up verified after %s, removal noticed after %s (%d not yet), lag %s, slow lag %s",
			slowestSignUp, slowestNotice, len(unnoticed), lag, slowLag)
		if hours >= 8 && len(unnoticed) > 0 {
			t.Errorf("%d removals were not noticed within eight hours", len(unnoticed))
		}
	})
}

// The slow lane is more than a day behind. That is no issue, and delays no check that is awaited.
func TestSlowLaneDelaysNobody(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		const round = 10 * time.Minute // each lane starts one check per round
		tc.cfg.scale = maxChecksPerSecond
		tc.termConfig.MinRoundInterval = round
		in := leadertest.NewOldInternet(tc.Cluster, 1)
		byKind := in.Age(map[string]int{"import": 150, "left": 150, "lame": 150})
		tc.startTerm()
		time.Sleep(2*day + round/2)
		c := tc.checker
		for _, kind := range []string{"import", "left", "lame"} {
			c.mu.Lock()
			ids := slices.DeleteFunc(byKind[kind], func(id state.ID) bool {
				e := c.entries[id]
				return !e.isQueued || time.Since(time.Unix(int64(e.dueAt), 0)) < day
			})
			slices.SortFunc(ids, func(a, b state.ID) int {
				return cmp.Compare(c.entries[b].dueAt, c.entries[a].dueAt)
			})
			c.mu.Unlock()
			if len(ids) < 2 {
				t.Fatalf("%s: %d checks are a day late, want at least 2", kind, len(ids))
			}
			if c.CheckedRecently(tc.Domain(ids[0])) {
				t.Errorf("%s: a key step does not wait for a check", kind)
			}
			time.Sleep(round)
			if !c.CheckedRecently(tc.Domain(ids[0])) {
				t.Errorf("%s: the check for a key step did not go first", kind)
			}
			tc.checker.CheckSoon(ids[1])
			time.Sleep(round)
			if !c.CheckedRecently(tc.Domain(ids[1])) {
				t.Errorf("%s: the check for the setup page did not go first", kind)
			}
			tc.wantIssues("")
		}
		if stats := tc.checker.Stats(); stats.SlowLag < day || stats.Lag != 0 {
			t.Errorf("Stats() = %+v, want a day of lag, and only in the slow lane", stats)
		}
	})
}
