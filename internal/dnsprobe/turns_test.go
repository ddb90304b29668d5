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

var busy = netip.MustParseAddr("192.0.2.1")

// asking has a tenant wait for so many turns, and notes whose each one was and when.
type asking struct {
	RateLimiter
	mu    sync.Mutex // guards what follows
	whose []string
	when  []time.Time
}

func (q *asking) ask(ctx context.Context, tenant string, times int) {
	q.askAs(ctx, PriorityProven, tenant, times)
}

func (q *asking) askAs(ctx context.Context, rank Priority, tenant string, times int) {
	for range times {
		q.askIn(ctx, &QueryBudget{rank: rank}, Requester{Tenant: tenant}, 1)
	}
}

// askIn has a check ask some questions at once.
func (q *asking) askIn(ctx context.Context, e *QueryBudget, p Requester, times int) {
	for range times {
		go func() {
			if q.wait(ctx, busy, p, e) != nil {
				return
			}
			q.mu.Lock()
			defer q.mu.Unlock()
			q.whose, q.when = append(q.whose, p.Tenant), append(q.when, time.Now())
		}()
	}
	synctest.Wait()
}

// pass lets time pass, and everything happen that is due then.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestServerGetsAtMostTenQuestionsWithinAnySecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q asking
		began := time.Now()
		for _, pause := range []time.Duration{0, 950 * time.Millisecond, 100 * time.Millisecond, 300 * time.Millisecond, 5 * time.Second} {
			pass(pause)
			q.ask(t.Context(), "a", 7)
			q.ask(t.Context(), "b", 6)
		}
		pass(time.Minute)
		if len(q.when) != 5*13 {
			t.Fatalf("%d questions went, want %d", len(q.when), 5*13)
		}
		for i := perSecond; i < len(q.when); i++ {
			if d := q.when[i].Sub(q.when[i-perSecond]); d < time.Second {
				t.Errorf("questions %d to %d went within %s", i-perSecond, i, d)
			}
		}
		if took := q.when[4*13-1].Sub(began); took > 5*time.Second+time.Second/perSecond {
			t.Errorf("52 questions took %s: turns were left out", took)
		}
		if len(q.lines) != 0 {
			t.Error("a line is kept after everybody has gone")
		}
	})
}

func TestTenantsTakeTurnsAtABusyServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q asking
		q.ask(t.Context(), "big", 100)
		q.ask(t.Context(), "small", 3)
		q.ask(t.Context(), "other", 1)
		pass(2 * time.Second)
		count := map[string]int{}
		for _, tenant := range q.whose[perSecond : 2*perSecond] {
			count[tenant]++
		}
		if count["small"] != 3 || count["other"] != 1 || count["big"] != perSecond-4 {
			t.Errorf("the second ten turns: %v", count)
		}
		pass(time.Minute)
	})
}

// A DNS host gives names away. Somebody proved one of them in each of 200 accounts, and each has a check there that asks
// several questions. Customers of the host have names of their own.
func TestNamesGivenAwayTakeTheTurnsOfOneDomain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q asking
		check := func(p Requester, questions int) {
			e := &QueryBudget{rank: PriorityProven}
			q.askIn(t.Context(), e, p, 1)
			q.askIn(t.Context(), e, p, questions-1)
		}
		for n := range 200 {
			check(Requester{Tenant: fmt.Sprint("stranger", n), RegisteredDomain: "host"}, 8)
		}
		check(Requester{Tenant: "customer", RegisteredDomain: "customer"}, 20)
		check(Requester{Tenant: "neighbour", RegisteredDomain: "host"}, 2)
		went := func(tenant string) (count int) {
			q.mu.Lock()
			defer q.mu.Unlock()
			for _, one := range q.whose {
				if one == tenant {
					count++
				}
			}
			return count
		}
		pass(6 * time.Second)
		if n := went("customer"); n != 20 {
			t.Errorf("%d of a customer's 20 questions went within six seconds", n)
		}
		pass(time.Minute)
		if went("neighbour") == 0 {
			t.Error("another account with a name of the host had no turn")
		}
		pass(time.Hour)
	})
}

func TestWhoGivesUpLeavesTheLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q asking
		q.ask(t.Context(), "a", perSecond)
		ctx, cancel := context.WithCancel(t.Context())
		q.ask(ctx, "gone", 50)
		q.ask(t.Context(), "a", 1)
		cancel()
		synctest.Wait()
		if err := q.wait(ctx, busy, Requester{Tenant: "gone"}, &QueryBudget{}); !errors.Is(err, context.Canceled) {
			t.Errorf("waiting with an ended context: %v", err)
		}
		pass(time.Second)
		if len(q.whose) != perSecond+1 || q.whose[perSecond] != "a" {
			t.Errorf("turns: %v", q.whose)
		}
		pass(2 * time.Second)
		if len(q.lines) != 0 {
			t.Error("a line is kept after everybody has gone")
		}
	})
}

// When many questions wait, a tenant with none there may still begin a check, and a check that has begun goes on.
func TestLineIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var q asking
		q.ask(ctx, "a", perSecond+maxWaiting)
		late, begun := &QueryBudget{rank: PriorityProven}, &QueryBudget{rank: PriorityProven}
		if err := q.wait(ctx, busy, Requester{Tenant: "a"}, late); !errors.Is(err, errBusy) || !late.ServerBusy() {
			t.Errorf("one too many: %v", err)
		}
		begun.joined.Store(true)
		went := 0
		for tenant, e := range map[string]*QueryBudget{"a": begun, "b": {rank: PriorityProven}} {
			go func() {
				if err := q.wait(ctx, busy, Requester{Tenant: tenant}, e); err != nil {
					t.Errorf("tenant %s: %v", tenant, err)
				}
				went++
			}()
		}
		pass(time.Minute)
		if went != 2 {
			t.Errorf("%d of two questions went", went)
		}
		cancel()
		pass(2 * time.Second)
	})
}

// Strangers have a hundred accounts with claims at one DNS host. Domains whose records were found come first, and a
// person who waits gets an answer.
func TestProofGoesFirstAndEachRankHasItsPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q asking
		for n := range 100 {
			q.askAs(t.Context(), PriorityUnproven, fmt.Sprint("stranger", n), 2)
		}
		pass(time.Second)
		began, before := time.Now(), len(q.when)
		q.askAs(t.Context(), PriorityProven, "customer", 30)
		q.askAs(t.Context(), PriorityUnprovenInteractive, "newcomer", 6)
		q.askAs(t.Context(), PriorityLow, "patient", 3)
		took := func(tenant string) time.Duration {
			last := time.Duration(0)
			for i, whose := range q.whose[before:] {
				if whose == tenant {
					last = q.when[before+i].Sub(began)
				}
			}
			return last
		}
		pass(time.Minute)
		if c, n, p := took("customer"), took("newcomer"), took("patient"); c > 8*time.Second || n > 2*time.Second || p > 4*time.Second {
			t.Errorf("30 questions of a proven domain took %s, 6 of a person %s, 3 without hurry %s", c, n, p)
		}
		if strangers := len(q.when) - 39; strangers != 200 {
			t.Errorf("%d questions of claims went, want 200", strangers)
		}
	})
}

// A person gets an answer soon, also where too many others wait.
func TestNobodyWaitsLongForATurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q asking
		q.askAs(t.Context(), PriorityUnprovenInteractive, "a", 200)
		began, e := time.Now(), &QueryBudget{rank: PriorityUnprovenInteractive}
		if err := q.wait(t.Context(), busy, Requester{Tenant: "a"}, e); !errors.Is(err, errBusy) || !e.ServerBusy() || time.Since(began) > maxPatience {
			t.Errorf("after %s: %v", time.Since(began), err)
		}
		pass(time.Minute)
		if len(q.lines) != 0 {
			t.Error("a line is kept after everybody has gone")
		}
	})
}

// The timer may come again behind the call that removed the line.
func TestServingALineThatIsGone(t *testing.T) {
	new(RateLimiter).serve(netip.MustParseAddr("192.0.2.1"))
}

func TestProbersThatShareTurnsAskAServerNoMoreOftenThanOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared := new(RateLimiter)
		var mu sync.Mutex
		var asked []time.Time
		c := Config{Resolvers: []netip.AddrPort{netip.AddrPortFrom(busy, 53)}, RateLimiter: shared}
		c.Exchange = func(_ context.Context, _ string, q *dns.Msg, _ netip.AddrPort) (*dns.Msg, error) {
			mu.Lock()
			defer mu.Unlock()
			asked = append(asked, time.Now())
			return new(dns.Msg).SetReply(q), nil
		}
		for range 4 {
			p, err := New(c)
			if err != nil {
				t.Fatal(err)
			}
			for range perSecond {
				go func() {
					_, _ = p.exchange(t.Context(), call{to: netip.AddrPortFrom(busy, 53), name: "customer.example."})
				}()
			}
		}
		pass(time.Minute)
		if len(asked) != 4*perSecond || asked[perSecond].Sub(asked[0]) < time.Second {
			t.Errorf("%d questions, the first %d within %s", len(asked), perSecond+1, asked[min(perSecond, len(asked)-1)].Sub(asked[0]))
		}
	})
}

// Strangers with hundreds of accounts behind one registered domain ask all day, also for domains that they proved. Somebody else has half of the
// turns, whatever the rank.
func TestOneShareHasNoMoreTurnsThanAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q asking
		for n := range 200 {
			q.askIn(t.Context(), &QueryBudget{rank: PriorityProvenInteractive}, Requester{Bucket: "greedy", Tenant: fmt.Sprint("stranger", n), RegisteredDomain: "greedy"}, 1)
		}
		q.askIn(t.Context(), &QueryBudget{rank: PriorityUnproven}, Requester{Bucket: "customer", Tenant: "customer"}, 20)
		pass(4500 * time.Millisecond)
		q.mu.Lock()
		defer q.mu.Unlock()
		count := map[string]int{}
		for _, one := range q.whose {
			count[one]++
		}
		if count["customer"] < 17 {
			t.Errorf("the customer had %d of %d turns", count["customer"], len(q.whose))
		}
	})
}
