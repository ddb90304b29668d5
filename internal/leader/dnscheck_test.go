package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/cluster"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/health"
)

// withTestCluster runs test in virtual time.
func withTestCluster(t *testing.T, test func(t *testing.T, tc *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, newFakeCustomerDNS(1))
		defer func() {
			if tc.cancelTerm != nil {
				tc.endTerm()
			}
		}()
		test(t, tc)
	})
}

// numScaledDomains returns the size of the tests with many domains.
func numScaledDomains() int {
	quick := 3000
	if !testenv.Integration {
		quick = 1000
	}
	return testenv.Size(quick, 100_000)
}

func (tc *testCluster) checker() *dnsChecker { return tc.leader.term.Load().dnsChecker }

func (tc *testCluster) numChecks(result string) int {
	return int(tc.leader.DNSCheckStats().Results[result])
}

func (tc *testCluster) canSend(id state.ID) bool { return tc.domain(id).Problems().CanSend() }

func (tc *testCluster) stopped(ids []state.ID) []state.ID {
	return slices.DeleteFunc(slices.Clone(ids), tc.canSend)
}

func (tc *testCluster) wantCause(want cluster.Cause) {
	tc.t.Helper()
	if got := tc.checker().issues(); len(got) != 1 || got[0].Cause != want {
		tc.t.Errorf("issues = %+v, want one with the cause %s", got, want)
	}
}

func (tc *testCluster) wantIssues(want string) {
	tc.t.Helper()
	if got := issueKinds(tc.checker().issues()); got != want {
		tc.t.Errorf("issues = %q, want %q", got, want)
	}
}

// waitFor fails the test unless done reports true within the limit.
func (tc *testCluster) waitFor(limit time.Duration, what string, done func() bool) time.Duration {
	tc.t.Helper()
	start := time.Now()
	for !done() {
		if time.Since(start) > limit {
			tc.t.Fatalf("waited more than %s for %s", limit, what)
		}
		time.Sleep(time.Second)
	}
	return time.Since(start)
}

// Each domain is checked hourly, although no leader stays for an hour.
func TestHealthyDomainsCauseNoLogEntries(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		n := len(tc.addDomains("acme", numScaledDomains(), true))
		time.Sleep(day)
		for range 4 {
			tc.startTerm()
			time.Sleep(30*time.Minute + time.Second/2)
			tc.endTerm()
		}
		checks, entries, zones := tc.numChecks("unchanged"), tc.proposedCommandCount(), len(tc.customerDNS.queried)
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
		tc.customerDNS.timeoutPercent = 5
		tc.customerDNS.behaviorOfServer = func(server int) serverBehavior {
			return map[int]serverBehavior{3: serverRefusing, 12: serverOutdated}[server%20]
		}
		ids := tc.addDomains("acme", 60, true)
		removed := ids[:20]
		if !testenv.Integration {
			removed = ids[:5]
		}
		tc.startTerm()
		for i, id := range removed {
			tc.removeCustomerRecords(id)
			for range 9 {
				time.Sleep(10 * time.Minute)
				if stopped := tc.stopped(ids[i+1:]); len(stopped) > 0 {
					t.Fatalf("a domain with all its records has the problems %v", tc.domain(stopped[0]).Problems())
				}
			}
			if tc.canSend(id) {
				t.Errorf("90m after its records were removed, a domain has the problems %v", tc.domain(id).Problems())
			}
		}
	})
}

func TestNewDomainIsCheckedLessAndLessOften(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		tc.startTerm()
		time.Sleep(time.Minute)
		id := tc.addDomains("acme", 1, false)[0]
		tc.waitFor(2*time.Second, "the first check", func() bool { return tc.proposedCommandCount() == 1 })
		time.Sleep(3 * time.Hour)
		before := tc.numChecks("unchanged")
		if before < 40 || before > 50 || tc.proposedCommandCount() != 1 {
			t.Errorf("%d checks wrote %d entries, want 40 to 50 and 1", before, tc.proposedCommandCount())
		}
		for range 600 { // the setup page is open
			tc.leader.CheckDNSSoon(t.Context(), id)
			time.Sleep(time.Second)
		}
		if n := tc.numChecks("unchanged") - before; n < 9 || n > 11 {
			t.Errorf("CheckDNSSoon caused %d checks in 10m, want one a minute", n)
		}
	})
}

func TestFailureIsConfirmedAndEndsOwnership(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.addDomains("acme", 1, true)[0]
		tc.removeCustomerRecords(id)
		tc.startTerm()
		tc.waitFor(hour, "a warning", func() bool { return tc.domain(id).Status() == health.Waiting })
		tc.endTerm() // the next leader confirms it
		tc.startTerm()
		if d := tc.waitFor(7*time.Minute, "mail to stop", func() bool { return !tc.canSend(id) }); d < 5*time.Minute {
			t.Errorf("mail stopped after %s, want at least 5m", d)
		}
		tc.endTerm()
		tc.leader.cfg.MinRoundInterval = time.Minute
		tc.startTerm()
		time.Sleep(71 * hour)
		if d := tc.waitFor(2*hour, "the loss", func() bool { return tc.stateOf(id) == state.DomainLost }); d == 0 {
			t.Error("the domain was lost within 71h, want 72h")
		}
		tc.addCustomerRecords(id)
		tc.waitFor(4*hour, "verification", func() bool { return tc.stateOf(id) == state.DomainVerified })
	})
}

func TestMassFailureStopsOldestDomainsFirst(t *testing.T) {
	testenv.MarkSlow(t)
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.addDomains("acme", 100, true)
		time.Sleep(day)
		tc.customerDNS.hideAllRecords = true
		tc.startTerm()
		time.Sleep(62 * time.Minute)
		if n := len(tc.stopped(ids)); n != minFailuresPerWindow {
			t.Errorf("%d domains stopped in the first hour, want %d", n, minFailuresPerWindow)
		}
		slices.SortFunc(ids, func(a, b state.ID) int {
			return cmp.Compare(tc.domain(a).Health().ChangedAt(), tc.domain(b).Health().ChangedAt())
		})
		time.Sleep(2 * hour)
		if got := tc.stopped(ids); !slices.Equal(got, ids[:3*minFailuresPerWindow]) {
			t.Errorf("%d domains stopped in three hours, want the oldest %d", len(got), 3*minFailuresPerWindow)
		}
		tc.wantIssues("dns_checks_failing")
		tc.wantCause(cluster.CauseManyRecordsBroken)
		newest := ids[len(ids)-1]
		if _, err := tc.leader.VerifyDomain(t.Context(), newest); err != nil || tc.canSend(newest) {
			t.Errorf("VerifyDomain() = %v with %v, want the failure confirmed", err, tc.domain(newest).Problems())
		}
		tc.customerDNS.locked(func() { tc.customerDNS.hideAllRecords = false })
		time.Sleep(hour)
		tc.wantIssues("")
	})
}

// An attacker breaks many names below one registered domain.
func TestFailureBudgetCountsRegisteredDomains(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.addNamedDomains("flood", 50, true, func(i int) string { return fmt.Sprintf("n%d.flood.test.", i) })
		ids = append(ids, tc.addDomains("acme", minFailuresPerWindow-1, true)...)
		tc.customerDNS.hideAllRecords = true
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
					tc.addNamedDomains(fmt.Sprint("slow", b), 4*maxChecksPerLane/groups, verified, name)
				}
				tc.startTerm()
				time.Sleep(15 * time.Second)
				if n := tc.checker().numRunningChecks(); n != maxChecksPerLane {
					t.Errorf("%d checks are running, want a full lane", n)
				}
				tc.addDomains("other-lane", 1, !verified)
				tc.waitFor(2*time.Second, "a check in another lane", tc.wasQueried("other-lane0.test."))
				tc.addDomains("same-lane", 1, verified)
				took := tc.waitFor(slowCheckTime, "a check in the same lane", tc.wasQueried("same-lane0.test."))
				t.Logf("verified = %t, %d hostile groups: a check waits %s", verified, groups, took)
			})
		}
	}
}

func (c *dnsChecker) numRunningChecks() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Max(c.numRunning[:])
}

func (tc *testCluster) wasQueried(apex string) func() bool {
	return func() (ok bool) {
		tc.customerDNS.locked(func() { ok = tc.customerDNS.queried[parseName(tc.t, apex)] })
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
			id := tc.addDomains("acme", 1, verified)[0]
			bounce := tc.domain(id).CustomerRecords()[3]
			tc.startTerm()
			for i := range hours * 60 {
				target := parseName(t, fmt.Sprintf("n%d.p-dns.test.", i))
				if verified && i%2 == 0 {
					target = bounce.Target
				}
				tc.customerDNS.locked(func() { tc.customerDNS.cnameTargetByName[bounce.Owner] = target })
				tc.leader.CheckDNSSoon(t.Context(), id)
				time.Sleep(time.Minute)
			}
			if n := tc.proposedCommandCount(); n < hours || n > 2*writeBurst+hours {
				t.Errorf("verified = %t: %d entries in %dh, want the burst and one an hour", verified, n, hours)
			}
			tc.addCustomerRecords(id)
			tc.leader.CheckDNSSoon(t.Context(), id)
			tc.waitFor(time.Minute, "verification", func() bool { return tc.stateOf(id) == state.DomainVerified })
		})
	}
}

func TestOwnFirewallIsTheOperatorsProblem(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.addDomains("acme", 30, true)
		claim := tc.addDomains("new", 1, false)[0]
		time.Sleep(time.Until(time.Unix(tc.domain(claim).DeleteAt, 0)))
		tc.customerDNS.isFirewalled = true
		tc.startTerm()
		for _, wait := range []time.Duration{time.Minute, 25 * hour} {
			time.Sleep(wait)
			if got := tc.checker().checkedRecently(tc.domain(claim)); got != (wait > day) {
				t.Errorf("checkedRecently() = %t after %s, want true only after a day", got, wait)
			}
		}
		tc.wantIssues("dns_checks_failing")
		status, entries := tc.domain(claim).Status(), tc.proposedCommandCount()
		if status != health.NeedsOperator || entries != 1 || len(tc.stopped(ids)) > 0 {
			t.Errorf("the claim is %s after %d entries, want needs_operator and no other change", status, entries)
		}
		tc.customerDNS.locked(func() { tc.customerDNS.isFirewalled = false })
		time.Sleep(hour)
		tc.wantIssues("")
	})
}

// Only a check can show that the firewall is open again. Without a domain, none ever would.
func TestFirewallIssueEndsWithLastDomain(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.addDomains("acme", 1, false)[0]
		tc.customerDNS.isFirewalled = true
		tc.startTerm()
		time.Sleep(time.Minute)
		tc.wantIssues("dns_checks_failing")
		tc.apply(state.DeleteDomain{ID: id})
		time.Sleep(hour)
		tc.wantIssues("")
	})
}

func TestOnlyALastingLackOfValidationIsAnIssue(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		var probes int
		tc.leader.cfg.ProbeResolvers = func(context.Context) (bool, error) {
			probes++
			return probes == 1, errors.New("192.0.2.77: query timed out")
		}
		tc.startTerm()
		term := tc.leader.term.Load()
		term.wg.Go(term.dnsChecker.monitorResolvers)
		time.Sleep(time.Second)
		for _, want := range []string{"", "", "dns_checks_failing"} { // a dead spare, one failure, two
			tc.wantIssues(want)
			time.Sleep(resolverCheckInterval)
		}
		if got := fmt.Sprint(tc.checker().issues()); !strings.Contains(got, "192.0.2.77") {
			t.Errorf("issues = %s, want them to name the resolver that fails", got)
		}
	})
}

func TestLastDNSCheckIgnoresBlindChecks(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.addDomains("acme", 1, true)[0]
		tc.customerDNS.isFirewalled = true // before the leader's first check
		tc.startTerm()
		var want int64
		for _, isFirewalled := range []bool{true, false, true, false} {
			tc.customerDNS.locked(func() { tc.customerDNS.isFirewalled = isFirewalled })
			time.Sleep(hour)
			if _, err := tc.leader.VerifyDomain(t.Context(), id); err != nil {
				t.Fatal(err)
			}
			if !isFirewalled {
				want = time.Now().Unix()
			}
			if got := tc.leader.LastDNSCheck(t.Context(), id); got != want {
				t.Errorf("LastDNSCheck() = %d with firewalled = %t, want %d", got, isFirewalled, want)
			}
		}
	})
}

func TestKeyStepWaitsForCommittedCheck(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.addDomains("acme", 1, true)[0]
		isChecked := func() bool { return tc.checker().checkedRecently(tc.domain(id)) }
		setQuorum := func(ok bool) {
			tc.mu.Lock()
			defer tc.mu.Unlock()
			tc.noQuorum = !ok
		}
		tc.startTerm()
		time.Sleep(30 * time.Minute)
		if tc.waitFor(2*time.Second, "a check", isChecked) == 0 {
			t.Error("a check counts as recent after 30m")
		}
		time.Sleep(11 * time.Minute)
		tc.removeCustomerRecords(id)
		setQuorum(false)
		for range 25 {
			if isChecked() {
				t.Fatal("a result that was not committed counts")
			}
			time.Sleep(hour)
		}
		tc.wantIssues("dns_checks_failing")
		setQuorum(true)
		tc.waitFor(time.Minute, "another attempt", func() bool { return tc.domain(id).Status() != health.Ready })
	})
}

// A followerNode forwards calls to the leader, and records the index that it was asked to wait for.
type followerNode struct {
	*testCluster
	awaitedIndex uint64
}

func (n *followerNode) CallLeader(ctx context.Context, req, reply any) bool {
	body, _ := cbor.Marshal(req)
	resp, err := n.leader.HandleLeaderCall(ctx, body)
	body, _ = cbor.Marshal(resp)
	return err == nil && cbor.Unmarshal(body, reply) == nil
}

func (n *followerNode) WaitApplied(_ context.Context, index uint64) error {
	n.awaitedIndex = index
	return nil
}

func TestVerifyFromFollowerCountsAtOnce(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.addDomains("slow", 1, true)[0]
		node := &followerNode{testCluster: tc}
		follower := &Leader{cfg: Config{Node: node}}
		if _, err := follower.VerifyDomain(t.Context(), id); err == nil {
			t.Error("VerifyDomain() without a leader succeeded")
		}
		tc.startTerm()
		time.Sleep(time.Second) // a scheduled check is running, and would take too long
		tc.removeCustomerRecords(id)
		_, err := follower.VerifyDomain(t.Context(), id)
		if err != nil || tc.canSend(id) || node.awaitedIndex != tc.State().Index() {
			t.Errorf("VerifyDomain() = %v at index %d with %v", err, node.awaitedIndex, tc.domain(id).Problems())
		}
	})
}

func TestRequestedChecksAreBoundedAndDoNotOverlap(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		slow := tc.addDomains("slow", 1, false)[0]
		other := tc.addDomains("acme", 1, false)[0]
		tc.startTerm()
		var wg sync.WaitGroup
		for range 2 * maxRequestedChecks {
			wg.Go(func() { tc.leader.VerifyDomain(t.Context(), slow) })
		}
		time.Sleep(time.Second)
		if _, err := tc.leader.VerifyDomain(t.Context(), other); err != nil {
			t.Errorf("VerifyDomain() during another tenant's flood: %v", err)
		}
		if n := tc.customerDNS.numSlowChecks.Load(); n != 1 {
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
			tc.leader.cfg.MinRoundInterval = time.Minute
			ids := tc.addDomains("acme", 10, true)
			tc.startTerm()
			for _, id := range ids {
				tc.removeCustomerRecords(id)
			}
			time.Sleep(c.age)
			for _, id := range ids {
				if _, err := tc.leader.VerifyDomain(t.Context(), id); err != nil || tc.stateOf(id) != state.DomainLost {
					t.Fatalf("VerifyDomain() = %v, and the domain is %s; want nil, and lost", err, tc.stateOf(id))
				}
				tc.addCustomerRecords(id)
			}
			time.Sleep(c.interval - 10*time.Minute)
			tc.endTerm()
			tc.startTerm()
			time.Sleep(20 * time.Minute)
			for _, id := range ids {
				if got := tc.stateOf(id); got != state.DomainVerified {
					t.Errorf("over %s after its repair, a domain is %s, want verified", c.interval, got)
				}
			}
		})
	}
}
