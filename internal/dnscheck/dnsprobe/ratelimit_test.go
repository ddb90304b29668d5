package dnsprobe

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

var busyServerAddr = netip.MustParseAddr("192.0.2.1")

// A recordingLimiter is a rateLimiter that records the tenant and time of each query that it
// releases.
type recordingLimiter struct {
	rateLimiter
	mu              sync.Mutex // guards the fields below
	releasedTenants []string
	releaseTimes    []time.Time
}

func (q *recordingLimiter) enqueue(ctx context.Context, tenant string, n int) {
	q.enqueueWithPriority(ctx, PriorityProven, tenant, n)
}

func (q *recordingLimiter) enqueueWithPriority(ctx context.Context, priority Priority, tenant string, n int) {
	for range n {
		q.enqueueForCheck(ctx, &QueryBudget{priority: priority}, Requester{Tenant: tenant}, 1)
	}
}

// enqueueForCheck starts n concurrent queries that belong to one check.
func (q *recordingLimiter) enqueueForCheck(ctx context.Context, budget *QueryBudget, p Requester, n int) {
	for range n {
		go func() {
			if q.wait(ctx, busyServerAddr, p, budget) != nil {
				return
			}
			q.mu.Lock()
			defer q.mu.Unlock()
			q.releasedTenants = append(q.releasedTenants, p.Tenant)
			q.releaseTimes = append(q.releaseTimes, time.Now())
		}()
	}
	synctest.Wait()
}

func (q *recordingLimiter) tenants() []string {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.releasedTenants
}

func (q *recordingLimiter) times() []time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.releaseTimes
}

// advanceTime advances the fake clock by d and waits until all goroutines are blocked.
func advanceTime(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestRateLimiterAllowsTenPerSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q recordingLimiter
		start := time.Now()
		for _, delay := range []time.Duration{0, 950 * time.Millisecond,
			100 * time.Millisecond, 300 * time.Millisecond, 5 * time.Second} {
			advanceTime(delay)
			q.enqueue(t.Context(), "a", 7)
			q.enqueue(t.Context(), "b", 6)
		}
		advanceTime(time.Minute)
		if len(q.times()) != 5*13 {
			t.Fatalf("released %d queries, want %d", len(q.times()), 5*13)
		}
		for i := maxQueriesPerSecond; i < len(q.times()); i++ {
			if d := q.times()[i].Sub(q.times()[i-maxQueriesPerSecond]); d < time.Second {
				t.Errorf("queries %d to %d were released within %s, want at least 1s", i-maxQueriesPerSecond, i, d)
			}
		}
		if elapsed := q.times()[4*13-1].Sub(start); elapsed > 5*time.Second+time.Second/maxQueriesPerSecond {
			t.Errorf("52 queries took %s, want at most 5.1s", elapsed)
		}
		if len(q.queuesByServer) != 0 {
			t.Error("idle queue was not removed")
		}
	})
}

func TestRateLimiterIsFairAmongTenants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q recordingLimiter
		q.enqueue(t.Context(), "big", 100)
		q.enqueue(t.Context(), "small", 3)
		q.enqueue(t.Context(), "other", 1)
		advanceTime(2 * time.Second)
		count := map[string]int{}
		for _, tenant := range q.tenants()[maxQueriesPerSecond : 2*maxQueriesPerSecond] {
			count[tenant]++
		}
		if count["small"] != 3 || count["other"] != 1 || count["big"] != maxQueriesPerSecond-4 {
			t.Errorf("slots per tenant in the second 10 queries = %v, want big:6 other:1 small:3", count)
		}
		advanceTime(time.Minute)
	})
}

// A DNS provider offers free subdomains. An attacker has verified one in each of 200 accounts, and
// each account runs a check with several queries. A customer with its own registered domain at that
// provider must not be starved.
func TestFreeSubdomainsShareOneQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q recordingLimiter
		check := func(p Requester, questions int) {
			budget := &QueryBudget{priority: PriorityProven}
			q.enqueueForCheck(t.Context(), budget, p, 1)
			q.enqueueForCheck(t.Context(), budget, p, questions-1)
		}
		for n := range 200 {
			check(Requester{Tenant: fmt.Sprint("stranger", n), RegisteredDomain: "host"}, 8)
		}
		check(Requester{Tenant: "customer", RegisteredDomain: "customer"}, 20)
		check(Requester{Tenant: "neighbour", RegisteredDomain: "host"}, 2)
		numGranted := func(tenant string) (count int) {
			for _, granted := range q.tenants() {
				if granted == tenant {
					count++
				}
			}
			return count
		}
		advanceTime(6 * time.Second)
		if n := numGranted("customer"); n != 20 {
			t.Errorf("released %d of the customer's queries within 6s, want 20", n)
		}
		advanceTime(time.Minute)
		if numGranted("neighbour") == 0 {
			t.Error("released no query of another account with a free subdomain, want at least 1")
		}
		advanceTime(time.Hour)
	})
}

func TestCanceledWaiterLeavesQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q recordingLimiter
		q.enqueue(t.Context(), "a", maxQueriesPerSecond)
		ctx, cancel := context.WithCancel(t.Context())
		q.enqueue(ctx, "gone", 50)
		q.enqueue(t.Context(), "a", 1)
		cancel()
		synctest.Wait()
		err := q.wait(ctx, busyServerAddr, Requester{Tenant: "gone"}, &QueryBudget{})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("wait() with a canceled context = %v, want context.Canceled", err)
		}
		advanceTime(time.Second)
		if len(q.tenants()) != maxQueriesPerSecond+1 || q.tenants()[maxQueriesPerSecond] != "a" {
			t.Errorf("released tenants = %v, want 11 queries of tenant a", q.tenants())
		}
		advanceTime(2 * time.Second)
		if len(q.queuesByServer) != 0 {
			t.Error("idle queue was not removed")
		}
	})
}

// When the queue is full, a tenant with no waiting query may still start a check, and a check that
// was admitted earlier continues.
func TestFullQueueRejectsOnlyNewChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var q recordingLimiter
		q.enqueue(ctx, "a", maxQueriesPerSecond+maxWaitersPerPriority)
		late := &QueryBudget{priority: PriorityProven}
		admitted := &QueryBudget{priority: PriorityProven}
		err := q.wait(ctx, busyServerAddr, Requester{Tenant: "a"}, late)
		if !errors.Is(err, errServerBusy) || !late.ServerBusy() {
			t.Errorf("wait() on a full queue = %v, want errServerBusy and a budget marked busy", err)
		}
		admitted.admittedByRateLimiter.Store(true)
		granted := 0
		for tenant, budget := range map[string]*QueryBudget{"a": admitted, "b": {priority: PriorityProven}} {
			go func() {
				if err := q.wait(ctx, busyServerAddr, Requester{Tenant: tenant}, budget); err != nil {
					t.Errorf("wait() for tenant %s = %v, want nil", tenant, err)
				}
				granted++
			}()
		}
		advanceTime(time.Minute)
		if granted != 2 {
			t.Errorf("released %d queries, want 2", granted)
		}
		cancel()
		advanceTime(2 * time.Second)
	})
}

// An attacker has unverified domains in a hundred accounts at one DNS provider. Verified domains,
// interactive checks and low-priority checks must all still make progress.
func TestEachPriorityGetsMinimumRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q recordingLimiter
		for n := range 100 {
			q.enqueueWithPriority(t.Context(), PriorityUnproven, fmt.Sprint("stranger", n), 2)
		}
		advanceTime(time.Second)
		start, before := time.Now(), len(q.times())
		q.enqueueWithPriority(t.Context(), PriorityProven, "customer", 30)
		q.enqueueWithPriority(t.Context(), PriorityUnprovenInteractive, "newcomer", 6)
		q.enqueueWithPriority(t.Context(), PriorityLow, "patient", 3)
		elapsed := func(tenant string) time.Duration {
			last := time.Duration(0)
			for i, granted := range q.tenants()[before:] {
				if granted == tenant {
					last = q.times()[before+i].Sub(start)
				}
			}
			return last
		}
		advanceTime(time.Minute)
		c := elapsed("customer")
		n := elapsed("newcomer")
		p := elapsed("patient")
		if c > 8*time.Second || n > 2*time.Second || p > 4*time.Second {
			t.Errorf("30 proven queries took %s, 6 interactive %s and 3 low-priority %s, want at most 8s, 2s and 4s",
				c, n, p)
		}
		if claimQueries := len(q.times()) - 39; claimQueries != 200 {
			t.Errorf("released %d queries of unverified domains, want 200", claimQueries)
		}
	})
}

// An interactive query fails quickly when too many others are waiting.
func TestInteractiveWaitTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q recordingLimiter
		q.enqueueWithPriority(t.Context(), PriorityUnprovenInteractive, "a", 200)
		start := time.Now()
		budget := &QueryBudget{priority: PriorityUnprovenInteractive}
		if err := q.wait(t.Context(), busyServerAddr, Requester{Tenant: "a"}, budget); !errors.Is(err, errServerBusy) ||
			!budget.ServerBusy() {
			t.Errorf("wait() = %v, ServerBusy() = %t; want errServerBusy, true", err, budget.ServerBusy())
		}
		if time.Since(start) > interactiveWaitTimeout {
			t.Errorf("wait() took %s, want at most %s", time.Since(start), interactiveWaitTimeout)
		}
		advanceTime(time.Minute)
		if len(q.queuesByServer) != 0 {
			t.Error("idle queue was not removed")
		}
	})
}

// The timer can fire again after the queue was removed, which must not panic.
func TestDispatchAfterQueueRemovalDoesNotPanic(t *testing.T) {
	new(rateLimiter).dispatch(netip.MustParseAddr("192.0.2.1"))
}

func TestProberLimitsQueryRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var sentAt []time.Time
		c := Config{Resolvers: []netip.AddrPort{netip.AddrPortFrom(busyServerAddr, 53)}}
		c.Exchange = func(_ context.Context, _ string, q *dns.Msg, _ netip.AddrPort) (*dns.Msg, error) {
			mu.Lock()
			defer mu.Unlock()
			sentAt = append(sentAt, time.Now())
			return new(dns.Msg).SetReply(q), nil
		}
		p, err := New(c)
		if err != nil {
			t.Fatal(err)
		}
		for range 4 * maxQueriesPerSecond {
			go func() {
				_, _ = p.exchange(t.Context(),
					query{serverAddr: netip.AddrPortFrom(busyServerAddr, 53), name: "customer.example."})
			}()
		}
		advanceTime(time.Minute)
		if len(sentAt) != 4*maxQueriesPerSecond || sentAt[maxQueriesPerSecond].Sub(sentAt[0]) < time.Second {
			t.Errorf("sent %d queries, the first %d within %s, want 40 queries and at least 1s",
				len(sentAt), maxQueriesPerSecond+1, sentAt[min(maxQueriesPerSecond, len(sentAt)-1)].Sub(sentAt[0]))
		}
	})
}

// An attacker floods the server at the highest priority from hundreds of accounts in one bucket.
// Another bucket must still get half of the slots, whatever its priority.
func TestRateLimiterIsFairAmongBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q recordingLimiter
		for n := range 200 {
			q.enqueueForCheck(t.Context(), &QueryBudget{priority: PriorityProvenInteractive},
				Requester{FairnessBucket: "greedy", Tenant: fmt.Sprint("stranger", n), RegisteredDomain: "greedy"}, 1)
		}
		q.enqueueForCheck(t.Context(), &QueryBudget{priority: PriorityUnproven},
			Requester{FairnessBucket: "customer", Tenant: "customer"}, 20)
		advanceTime(4500 * time.Millisecond)
		count := map[string]int{}
		for _, granted := range q.tenants() {
			count[granted]++
		}
		if count["customer"] < 17 {
			t.Errorf("customer got %d of %d slots, want at least 17", count["customer"], len(q.tenants()))
		}
	})
}
