package dnsprobe

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

// A busyServer records when the queries of a prober arrive. It needs simulated time.
type busyServer struct {
	*Prober
	wg       sync.WaitGroup
	mu       sync.Mutex // guards arrivals
	arrivals []time.Time
}

// newBusyServer returns a server that calls respond with each response, and with the number of
// queries in the last second.
func newBusyServer(t *testing.T, rate uint16, respond func(m *dns.Msg, load int)) *busyServer {
	s := new(busyServer)
	exchange := func(_ context.Context, _ string, q *dns.Msg, _ netip.AddrPort) (*dns.Msg, error) {
		m := new(dns.Msg).SetReply(q)
		s.mu.Lock()
		s.arrivals = append(s.arrivals, time.Now())
		i, _ := slices.BinarySearchFunc(s.arrivals, time.Now().Add(1-time.Second), time.Time.Compare)
		respond(m, len(s.arrivals)-i)
		s.mu.Unlock()
		if m.Rcode == rcodeNoResponse {
			time.Sleep(defaultTimeout)
			return nil, os.ErrDeadlineExceeded
		}
		time.Sleep(5 * time.Millisecond)
		return m, nil
	}
	var err error
	if s.Prober, err = New(Config{QueriesPerSecond: rate, Exchange: exchange}); err != nil {
		t.Fatal(err)
	}
	return s
}

func answerAll(m *dns.Msg, _ int) { m.Authoritative = true }

// busyQuery returns a query to the address of a busyServer.
func busyQuery(r Requester) query {
	return query{serverAddr: netip.MustParseAddrPort("192.0.2.1:53"), name: mustName("customer.test"), requester: r}
}

// check sends n queries in a row, and returns the first failure.
func (s *busyServer) check(ctx context.Context, p Priority, r Requester, n int) error {
	ctx, budget := WithQueryBudget(ctx, p)
	defer budget.Release()
	for range n {
		m, err := s.send(ctx, "udp", busyQuery(r))
		if err == nil {
			err = checkRcode(m)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// flood keeps 50 checks of five queries running until ctx ends.
func (s *busyServer) flood(ctx context.Context, p Priority, requester func(n int) Requester) {
	for i := range 50 {
		s.wg.Go(func() {
			for n := i; ctx.Err() == nil; n += 50 {
				s.check(ctx, p, requester(n), 5)
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
}

// fillQueue starts enough checks, always of the same accounts, that a later one of PriorityLow is refused.
func (s *busyServer) fillQueue(ctx context.Context) {
	for n := range maxWaitersAhead + 1 {
		s.wg.Go(func() { s.check(ctx, PriorityLow, freeAccount(n), 1) })
	}
	synctest.Wait()
}

func freeAccount(n int) Requester { return Requester{Tenant: fmt.Sprint("stranger", n)} }

// A claimant cannot make authd flood an address.
func TestHighRateNeedsAuthoritativeAnswers(t *testing.T) {
	referral := func(owner string) []dns.RR { return []dns.RR{mustRR(owner + " NS ns.host.test.")} }
	for _, tt := range []struct {
		name    string
		setting uint16
		respond func(m *dns.Msg)
		want    int
	}{
		{"authoritative", 0, func(m *dns.Msg) { m.Authoritative = true }, 100},
		{"higher setting", 250, func(m *dns.Msg) { m.Authoritative = true }, 250},
		{"lower setting", 5, func(m *dns.Msg) { m.Authoritative = true }, 5},
		{"parent", 0, func(m *dns.Msg) { m.Ns = referral("customer.test.") }, 100},
		{"upward referral", 0, func(m *dns.Msg) { m.Ns = referral(".") }, 10},
		{"resolver", 0, func(m *dns.Msg) { m.RecursionAvailable, m.Ns = true, referral("customer.test.") }, 10},
		{"refusing", 0, func(m *dns.Msg) { m.Authoritative, m.Rcode = true, dns.RcodeRefused }, 10},
		{"silent", 0, func(m *dns.Msg) { m.Rcode = rcodeNoResponse }, 10},
	} {
		for _, wasAnswering := range []time.Duration{0, 5 * time.Second} {
			synctest.Test(t, func(t *testing.T) {
				change, peak := time.Now().Add(wasAnswering), 0
				s := newBusyServer(t, tt.setting, func(m *dns.Msg, load int) {
					if time.Now().Before(change) {
						m.Authoritative = true
						return
					}
					tt.respond(m)
					if wasAnswering == 0 || time.Since(change) > 3*time.Second {
						peak = max(peak, load)
					}
				})
				ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
				defer cancel()
				s.flood(ctx, PriorityUnprovenInteractive, freeAccount)
				s.wg.Wait()
				if peak != tt.want {
					t.Errorf("%s, after answering for %s: %d queries in a second, want %d",
						tt.name, wasAnswering, peak, tt.want)
				}
				synctest.Sleep(time.Minute)
				if len(s.limiter.queues) != 0 {
					t.Errorf("%s: the idle queue was not removed", tt.name)
				}
			})
		}
	}
}

// A provider drops or refuses all beyond ten queries a second. That fails no check.
func TestOnlyFailuresAtLowRateCount(t *testing.T) {
	for _, rcode := range []int{rcodeNoResponse, dns.RcodeRefused} {
		synctest.Test(t, func(t *testing.T) {
			excess := 0
			s := newBusyServer(t, 0, func(m *dns.Msg, load int) {
				m.Authoritative = true
				if load > 10 {
					m.Rcode = rcode
					excess++
				}
			})
			for n := range 40 {
				s.wg.Go(func() {
					if err := s.check(t.Context(), Priority(n)%numPriorities, freeAccount(n), 40); err != nil {
						t.Errorf("RCODE %d: check() = %v, want nil", rcode, err)
					}
				})
			}
			s.wg.Wait()
			if excess == 0 || excess > 40*40/10 {
				t.Errorf("RCODE %d: %d queries exceeded the limit, want a few", rcode, excess)
			}
		})
	}
}

// Whatever floods a server, a check of 20 queries gets its share, and a person is served at once.
func TestBystanderGetsItsShare(t *testing.T) {
	floods := map[string]func(int) Requester{
		"free accounts": freeAccount,
		"one tenant":    func(int) Requester { return freeAccount(0) },
		"free subdomains": func(n int) Requester {
			return Requester{Tenant: fmt.Sprint("stranger", n), RegisteredDomain: mustName("host.test")}
		},
	}
	limits := [numPriorities]time.Duration{time.Second, time.Second, 3 * time.Second, 3 * time.Second, 20 * time.Second}
	for name, requester := range floods {
		for i := range numPriorities * numPriorities {
			synctest.Test(t, func(t *testing.T) {
				theirs, own := i/numPriorities, i%numPriorities
				s := newBusyServer(t, 0, answerAll)
				ctx, cancel := context.WithCancel(t.Context())
				s.flood(ctx, theirs, requester)
				time.Sleep(4 * time.Second)
				limit := limits[own]
				if own == theirs && name == "free accounts" {
					limit = 6 * time.Second // it waits for the checks that have started
				}
				if own.isInteractive() && !theirs.isInteractive() {
					limit = 300 * time.Millisecond // it goes first, and needs 200ms alone
				}
				start := time.Now()
				err := s.check(ctx, own, Requester{Tenant: "customer"}, 20)
				if took := time.Since(start); err != nil || took > limit {
					t.Errorf("%s flood priority %d: check(priority %d) = %v after %s, want nil within %s",
						name, theirs, own, err, took, limit)
				}
				cancel()
				s.wg.Wait()
			})
		}
	}
}

func TestLongQueueRefusesOnlyNewBackgroundChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBusyServer(t, 0, answerAll)
		ctx, cancel := context.WithCancel(t.Context())
		for _, p := range []Priority{PriorityProven, PriorityProvenInteractive} {
			for n := range maxWaitersAhead + 1 {
				s.wg.Go(func() { s.check(ctx, p, freeAccount(n), 5) })
			}
			synctest.Wait()
		}
		if err := s.check(ctx, PriorityProven, Requester{Tenant: "late"}, 1); !errors.Is(err, errServerBusy) {
			t.Errorf("check() in the background = %v, want errServerBusy", err)
		}
		if err := s.check(ctx, PriorityProvenInteractive, Requester{Tenant: "late"}, 1); err != nil {
			t.Errorf("interactive check() = %v, want nil", err)
		}
		cancel()
		s.wg.Wait()
		if n := len(s.limiter.queues[netip.MustParseAddr("192.0.2.1")].waiters); n != 0 {
			t.Errorf("%d canceled queries still wait", n)
		}
	})
}

// A crowd asks twice, and a customer is refused in between. If the customer did not ask for those
// checks, their next one goes before the crowd's second.
func TestRefusedScheduledCheckCostsNoTurn(t *testing.T) {
	for refusals := 1; refusals <= 12; refusals++ {
		for _, isScheduled := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				s := newBusyServer(t, 0, answerAll)
				isRefused := func() bool {
					ctx, budget := WithQueryBudget(t.Context(), PriorityLow)
					defer budget.Release()
					if isScheduled {
						budget.MarkScheduled()
					}
					s.send(ctx, "udp", busyQuery(Requester{Tenant: "customer"}))
					return budget.ServerBusy()
				}
				s.fillQueue(t.Context())
				for range refusals {
					if !isRefused() {
						t.Fatal("a check behind the crowd was not refused")
					}
				}
				s.wg.Wait()
				s.fillQueue(t.Context())
				if got := isRefused(); got == isScheduled {
					t.Errorf("after %d refusals, scheduled = %t: refused = %t", refusals, isScheduled, got)
				}
				s.wg.Wait()
			})
		}
	}
}

// A refusal does not excuse the checks that its requester has started meanwhile.
func TestRefusalReturnsNoLaterTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, customer := newBusyServer(t, 0, answerAll), Requester{Tenant: "customer"}
		q := busyQuery(customer)
		ctx, budget := WithQueryBudget(t.Context(), PriorityLow)
		defer budget.Release()
		budget.MarkScheduled()
		s.fillQueue(t.Context())
		budget.admittedByRateLimiter.Store(true) // as at the top-level domain
		s.wg.Go(func() { s.send(ctx, "udp", q) })
		synctest.Wait()
		s.check(t.Context(), PriorityLow, customer, 1)
		budget.admittedByRateLimiter.Store(false)
		if _, err := s.send(ctx, "udp", q); !errors.Is(err, errServerBusy) {
			t.Fatalf("send() behind the crowd = %v, want errServerBusy", err)
		}
		s.wg.Wait()
		s.fillQueue(t.Context())
		if err := s.check(t.Context(), PriorityLow, customer, 1); !errors.Is(err, errServerBusy) {
			t.Errorf("the third check() = %v, want errServerBusy behind the crowd's second", err)
		}
		s.wg.Wait()
	})
}
