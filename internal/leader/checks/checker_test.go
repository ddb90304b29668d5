package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/cluster"
	"authd/internal/leader/leadertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/health"
)

func (tc *testCluster) numChecks(result string) int {
	return int(tc.counters.Stats().Results[result])
}

func (tc *testCluster) stopped(ids []state.ID) []state.ID {
	return slices.DeleteFunc(slices.Clone(ids), tc.CanSend)
}

func (tc *testCluster) wantCause(want cluster.Cause) {
	tc.T.Helper()
	if got := tc.checker.Issues(); len(got) != 1 || got[0].Cause != want {
		tc.T.Errorf("issues = %+v, want one with the cause %s", got, want)
	}
}

func (tc *testCluster) wantIssues(want string) {
	tc.T.Helper()
	if got := leadertest.IssueKinds(tc.checker.Issues()); got != want {
		tc.T.Errorf("issues = %q, want %q", got, want)
	}
}

// Each domain is checked hourly, although no leader stays for an hour.
func TestHealthyDomainsCauseNoLogEntries(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		n := len(tc.AddDomains("acme", leadertest.NumScaledDomains(), true))
		time.Sleep(day)
		for range 4 {
			tc.startTerm()
			time.Sleep(30*time.Minute + time.Second/2)
			tc.endTerm()
		}
		checks, entries, zones := tc.numChecks("unchanged"), tc.ProposedCommandCount(), len(tc.CustomerDNS.Queried)
		t.Logf("%d domains, two hours: %d checks of %d zones, %d log entries", n, checks, zones, entries)
		if entries != 0 {
			t.Errorf("%d log entries, want none", entries)
		}
		if zones < n*99/100 || checks < 2*n*99/100 || checks > 2*n*101/100 {
			t.Errorf("%d checks of %d zones, want two of each of %d", checks, zones, n)
		}
	})
}

// One call in twenty gets no answer, and one server in ten is broken.
func TestFlakyDNSCausesNoFalseOrMissedRemovals(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		tc.CustomerDNS.TimeoutPercent = 5
		tc.CustomerDNS.BehaviorOfServer = func(server int) leadertest.ServerBehavior {
			return map[int]leadertest.ServerBehavior{3: leadertest.ServerRefusing, 12: leadertest.ServerOutdated}[server%20]
		}
		ids := tc.AddDomains("acme", 60, true)
		removed := ids[:20]
		if !testenv.Integration {
			removed = ids[:5]
		}
		tc.startTerm()
		for i, id := range removed {
			tc.RemoveCustomerRecords(id)
			for range 9 {
				time.Sleep(10 * time.Minute)
				if stopped := tc.stopped(ids[i+1:]); len(stopped) > 0 {
					t.Fatalf("a domain with all its records has the problems %v", tc.Domain(stopped[0]).Problems())
				}
			}
			if tc.CanSend(id) {
				t.Errorf("90m after its records were removed, a domain has the problems %v", tc.Domain(id).Problems())
			}
		}
	})
}

func TestNewDomainIsCheckedLessAndLessOften(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		tc.startTerm()
		time.Sleep(time.Minute)
		id := tc.AddDomains("acme", 1, false)[0]
		tc.WaitFor(2*time.Second, "the first check", func() bool { return tc.ProposedCommandCount() == 1 })
		time.Sleep(3 * time.Hour)
		before := tc.numChecks("unchanged")
		if before < 40 || before > 50 || tc.ProposedCommandCount() != 1 {
			t.Errorf("%d checks wrote %d entries, want 40 to 50 and 1", before, tc.ProposedCommandCount())
		}
		for range 600 { // the setup page is open
			tc.checker.CheckSoon(id)
			time.Sleep(time.Second)
		}
		if n := tc.numChecks("unchanged") - before; n < 9 || n > 11 {
			t.Errorf("CheckSoon caused %d checks in 10m, want one a minute", n)
		}
	})
}

func TestFailureIsConfirmedAndEndsOwnership(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.AddDomains("acme", 1, true)[0]
		tc.RemoveCustomerRecords(id)
		tc.startTerm()
		tc.WaitFor(hour, "a warning", func() bool { return tc.Domain(id).Status() == health.Waiting })
		tc.endTerm() // the next leader confirms it
		tc.startTerm()
		if d := tc.WaitFor(7*time.Minute, "mail to stop", func() bool { return !tc.CanSend(id) }); d < 5*time.Minute {
			t.Errorf("mail stopped after %s, want at least 5m", d)
		}
		tc.endTerm()
		tc.termConfig.MinRoundInterval = time.Minute
		tc.startTerm()
		time.Sleep(71 * hour)
		if d := tc.WaitFor(2*hour, "the loss", func() bool { return tc.StateOf(id) == state.DomainLost }); d == 0 {
			t.Error("the domain was lost within 71h, want 72h")
		}
		tc.AddCustomerRecords(id)
		tc.WaitFor(4*hour, "verification", func() bool { return tc.StateOf(id) == state.DomainVerified })
	})
}

func TestMassFailureStopsOldestDomainsFirst(t *testing.T) {
	testenv.MarkSlow(t)
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.AddDomains("acme", 100, true)
		time.Sleep(day)
		tc.CustomerDNS.HideAllRecords = true
		tc.startTerm()
		time.Sleep(62 * time.Minute)
		if n := len(tc.stopped(ids)); n != minFailuresPerWindow {
			t.Errorf("%d domains stopped in the first hour, want %d", n, minFailuresPerWindow)
		}
		slices.SortFunc(ids, func(a, b state.ID) int {
			return cmp.Compare(tc.Domain(a).Health().ChangedAt(), tc.Domain(b).Health().ChangedAt())
		})
		time.Sleep(2 * hour)
		if got := tc.stopped(ids); !slices.Equal(got, ids[:3*minFailuresPerWindow]) {
			t.Errorf("%d domains stopped in three hours, want the oldest %d", len(got), 3*minFailuresPerWindow)
		}
		tc.wantIssues("dns_checks_failing")
		tc.wantCause(cluster.CauseManyRecordsBroken)
		newest := ids[len(ids)-1]
		if err := tc.verify(newest); err != nil || tc.CanSend(newest) {
			t.Errorf("verify() = %v with %v, want the failure confirmed", err, tc.Domain(newest).Problems())
		}
		tc.CustomerDNS.Locked(func() { tc.CustomerDNS.HideAllRecords = false })
		time.Sleep(hour)
		tc.wantIssues("")
	})
}

// An attacker breaks many names below one registered domain.
func TestFailureBudgetCountsRegisteredDomains(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.AddNamedDomains("flood", 50, true, func(i int) string { return fmt.Sprintf("n%d.flood.test.", i) })
		ids = append(ids, tc.AddDomains("acme", minFailuresPerWindow-1, true)...)
		tc.CustomerDNS.HideAllRecords = true
		tc.startTerm()
		time.Sleep(10 * time.Minute)
		if n := len(tc.stopped(ids)); n != len(ids) {
			t.Errorf("%d of %d domains stopped, want all", n, len(ids))
		}
	})
}

// Hostile domains fill every worker of their lane, with one group or many.
func TestSlowNameServersDoNotStarveOthers(t *testing.T) {
	testenv.MarkSlow(t)
	for _, verified := range []bool{false, true} {
		for _, groups := range []int{1, 100} {
			withTestCluster(t, func(t *testing.T, tc *testCluster) {
				for b := range groups {
					name := func(i int) string { return fmt.Sprintf("n%d.z%d.slow%d.test.", i, i, b) }
					tc.AddNamedDomains(fmt.Sprint("slow", b), 4*maxChecksPerLane/groups, verified, name)
				}
				tc.startTerm()
				time.Sleep(15 * time.Second)
				if n := tc.checker.numRunningChecks(); n != maxChecksPerLane {
					t.Errorf("%d checks are running, want a full lane", n)
				}
				tc.AddDomains("other-lane", 1, !verified)
				tc.WaitFor(2*time.Second, "a check in another lane", tc.wasQueried("other-lane0.test."))
				tc.AddDomains("same-lane", 1, verified)
				took := tc.WaitFor(leadertest.SlowCheckTime, "a check in the same lane", tc.wasQueried("same-lane0.test."))
				t.Logf("verified = %t, %d hostile groups: a check waits %s", verified, groups, took)
			})
		}
	}
}

func (c *Checker) numRunningChecks() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Max(c.numRunning[:])
}

func (tc *testCluster) wasQueried(apex string) func() bool {
	return func() (ok bool) {
		tc.CustomerDNS.Locked(func() { ok = tc.CustomerDNS.Queried[parseName(tc.T, apex)] })
		return ok
	}
}

func TestChangingAnswersCauseFewLogEntries(t *testing.T) {
	hours := 24
	if !testenv.Integration {
		hours = 6
	}
	for _, verified := range []bool{false, true} {
		withTestCluster(t, func(t *testing.T, tc *testCluster) {
			id := tc.AddDomains("acme", 1, verified)[0]
			bounce := tc.Domain(id).CustomerRecords()[3]
			tc.startTerm()
			for i := range hours * 60 {
				target := parseName(t, fmt.Sprintf("n%d.p-dns.test.", i))
				if verified && i%2 == 0 {
					target = bounce.Target
				}
				tc.CustomerDNS.Locked(func() { tc.CustomerDNS.CnameTargetByName[bounce.Owner] = target })
				tc.checker.CheckSoon(id)
				time.Sleep(time.Minute)
			}
			if n := tc.ProposedCommandCount(); n < hours || n > 2*writeBurst+hours {
				t.Errorf("verified = %t: %d entries in %dh, want the burst and one an hour", verified, n, hours)
			}
			tc.AddCustomerRecords(id)
			tc.checker.CheckSoon(id)
			tc.WaitFor(time.Minute, "verification", func() bool { return tc.StateOf(id) == state.DomainVerified })
		})
	}
}

func TestOwnFirewallIsTheOperatorsProblem(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.AddDomains("acme", 30, true)
		pending := tc.AddDomains("new", 1, false)[0]
		time.Sleep(time.Until(time.Unix(tc.Domain(pending).DeleteAt, 0)))
		tc.CustomerDNS.IsFirewalled = true
		tc.startTerm()
		for _, wait := range []time.Duration{time.Minute, 25 * hour} {
			time.Sleep(wait)
			if got := tc.checker.CheckedRecently(tc.Domain(pending)); got != (wait > day) {
				t.Errorf("CheckedRecently() = %t after %s, want true only after a day", got, wait)
			}
		}
		tc.wantIssues("dns_checks_failing")
		status, entries := tc.Domain(pending).Status(), tc.ProposedCommandCount()
		if status != health.NeedsOperator || entries != 1 || len(tc.stopped(ids)) > 0 {
			t.Errorf("the pending domain is %s after %d entries, want needs_operator and no other change", status, entries)
		}
		tc.CustomerDNS.Locked(func() { tc.CustomerDNS.IsFirewalled = false })
		time.Sleep(hour)
		tc.wantIssues("")
	})
}

// Only a check can show that the firewall is open again. Without a domain, none ever would.
func TestFirewallIssueEndsWithLastDomain(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.AddDomains("acme", 1, false)[0]
		tc.CustomerDNS.IsFirewalled = true
		tc.startTerm()
		time.Sleep(time.Minute)
		tc.wantIssues("dns_checks_failing")
		tc.Apply(state.DeleteDomain{ID: id})
		time.Sleep(hour)
		tc.wantIssues("")
	})
}

func TestOnlyALastingLackOfValidationIsAnIssue(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		var probes int
		tc.cfg.ProbeResolvers = func(context.Context) (bool, error) {
			probes++
			return probes == 1, errors.New("192.0.2.77: query timed out")
		}
		tc.startTerm()
		time.Sleep(time.Second)
		for _, want := range []string{"", "", "dns_checks_failing"} { // a dead spare, one failure, two
			tc.wantIssues(want)
			time.Sleep(resolverCheckInterval)
		}
		if got := fmt.Sprint(tc.checker.Issues()); !strings.Contains(got, "192.0.2.77") {
			t.Errorf("issues = %s, want them to name the resolver that fails", got)
		}
	})
}

func TestLastDNSCheckIgnoresBlindChecks(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.AddDomains("acme", 1, true)[0]
		tc.CustomerDNS.IsFirewalled = true // before the leader's first check
		tc.startTerm()
		var want int64
		for _, isFirewalled := range []bool{true, false, true, false} {
			tc.CustomerDNS.Locked(func() { tc.CustomerDNS.IsFirewalled = isFirewalled })
			time.Sleep(hour)
			if err := tc.verify(id); err != nil {
				t.Fatal(err)
			}
			if !isFirewalled {
				want = time.Now().Unix()
			}
			if got := tc.checker.LastSeen(id); got != want {
				t.Errorf("LastSeen() = %d with firewalled = %t, want %d", got, isFirewalled, want)
			}
		}
	})
}

func TestKeyStepWaitsForCommittedCheck(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.AddDomains("acme", 1, true)[0]
		isChecked := func() bool { return tc.checker.CheckedRecently(tc.Domain(id)) }
		tc.startTerm()
		time.Sleep(30 * time.Minute)
		if tc.WaitFor(2*time.Second, "a check", isChecked) == 0 {
			t.Error("a check counts as recent after 30m")
		}
		time.Sleep(11 * time.Minute)
		tc.RemoveCustomerRecords(id)
		tc.SetQuorum(false)
		for range 25 {
			if isChecked() {
				t.Fatal("a result that was not committed counts")
			}
			time.Sleep(hour)
		}
		tc.wantIssues("dns_checks_failing")
		tc.SetQuorum(true)
		tc.WaitFor(time.Minute, "another attempt", func() bool { return tc.Domain(id).Status() != health.Ready })
	})
}

func TestRequestedChecksAreBoundedAndDoNotOverlap(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		slow := tc.AddDomains("slow", 1, false)[0]
		other := tc.AddDomains("acme", 1, false)[0]
		tc.startTerm()
		var wg sync.WaitGroup
		for range 2 * maxRequestedChecks {
			wg.Go(func() { tc.verify(slow) })
		}
		time.Sleep(time.Second)
		if err := tc.verify(other); err != nil {
			t.Errorf("verify() during another tenant's flood: %v", err)
		}
		if n := tc.CustomerDNS.NumSlowChecks.Load(); n != 1 {
			t.Errorf("%d checks of one domain are running, want 1", n)
		}
		wg.Wait()
	})
}

// A new leader does not know when a domain was last checked. That must not double the time for which
// the mail of a repaired domain stays stopped.
func TestElectionDoesNotPostponeCheckOfLostDomain(t *testing.T) {
	for _, c := range []struct{ age, interval time.Duration }{{6 * day, 4 * time.Hour}, {30 * day, day}} {
		withTestCluster(t, func(t *testing.T, tc *testCluster) {
			tc.termConfig.MinRoundInterval = time.Minute
			ids := tc.AddDomains("acme", 10, true)
			tc.startTerm()
			for _, id := range ids {
				tc.RemoveCustomerRecords(id)
			}
			time.Sleep(c.age)
			for _, id := range ids {
				if err := tc.verify(id); err != nil || tc.StateOf(id) != state.DomainLost {
					t.Fatalf("verify() = %v, and the domain is %s; want nil, and lost", err, tc.StateOf(id))
				}
				tc.AddCustomerRecords(id)
			}
			time.Sleep(c.interval - 10*time.Minute)
			tc.endTerm()
			tc.startTerm()
			time.Sleep(20 * time.Minute)
			for _, id := range ids {
				if got := tc.StateOf(id); got != state.DomainVerified {
					t.Errorf("over %s after its repair, a domain is %s, want verified", c.interval, got)
				}
			}
		})
	}
}
