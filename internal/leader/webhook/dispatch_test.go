package webhook

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/leader/job"
	"authd/internal/leader/leadertest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/audit"
)

// A webhookFixture runs the worker of one webhook in simulated time, with a fake receiver.
type webhookFixture struct {
	*leadertest.Node
	term   *job.Term
	worker *worker

	mu       sync.Mutex // guards the fields below
	changed  chan struct{}
	refusals map[string]Result // by tenant, which is "" for a notice; all else is accepted
	attempts []webhookAttempt
}

type webhookAttempt struct {
	Delivery
	at         time.Time
	isAccepted bool
}

// hang is the result of a request that gets no answer.
var hang = Result{Duration: 15 * time.Second}

func testWebhook(t *testing.T, test func(*testing.T, *webhookFixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &webhookFixture{changed: make(chan struct{}), refusals: map[string]Result{}}
		n := leadertest.NewNode(t, state.MaxStorageVersion)
		n.Apply(accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/"}})
		f.Node = n
		f.term = job.NewTerm(t.Context(), f, leadertest.TermConfig())
		f.changeLeader()
		defer func() {
			f.worker.stop()
			f.term.Wait()
		}()
		test(t, f)
	})
}

func (f *webhookFixture) StateChanged() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.changed
}

func (f *webhookFixture) receive(ctx context.Context, d Delivery) Result {
	var tenant string
	if d.Event != nil {
		tenant = d.Event.Tenant
	}
	f.mu.Lock()
	r, isRefused := f.refusals[tenant]
	f.attempts = append(f.attempts, webhookAttempt{d, time.Now(), !isRefused})
	f.mu.Unlock()
	if !isRefused {
		return Result{Status: http.StatusNoContent}
	}
	select {
	case <-time.After(r.Duration):
	case <-ctx.Done():
	}
	return r
}

// refuse makes the receiver answer r for the given tenants, and accept all else.
func (f *webhookFixture) refuse(r Result, tenants ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.refusals)
	for _, tenant := range tenants {
		f.refusals[tenant] = r
	}
}

func (f *webhookFixture) hook() accounts.Webhook {
	h, _ := f.State().Accounts().Webhook("h1")
	return h
}

// changeLeader replaces the worker with one that knows only what was stored.
func (f *webhookFixture) changeLeader() {
	if f.worker != nil {
		f.worker.stop()
		f.term.Wait()
	}
	f.worker = newWorker(f.term, Config{Deliver: f.receive}, f.hook())
	f.term.Go(f.worker.run)
}

// emit appends an event to the audit log, and returns its number. The worker sees it in runFor.
func (f *webhookFixture) emit(eventType, tenant string) uint64 {
	synctest.Wait()
	e := &audit.Event{Type: eventType, Tenant: tenant, Time: time.Now(), Data: []byte("{}")}
	f.EditState(func(st *state.State) { st.AuditLog().Add(e) })
	return e.Seq
}

// runFor lets d pass, and returns the attempts since the last call.
func (f *webhookFixture) runFor(d time.Duration) (attempts []webhookAttempt) {
	f.mu.Lock()
	close(f.changed)
	f.changed = make(chan struct{})
	f.mu.Unlock()
	synctest.Sleep(d)
	f.mu.Lock()
	defer f.mu.Unlock()
	attempts, f.attempts = f.attempts, nil
	return attempts
}

func countAccepted(attempts []webhookAttempt) map[uint64]int {
	counts := map[uint64]int{}
	for _, a := range attempts {
		if a.isAccepted && a.Event != nil {
			counts[a.Event.Seq]++
		}
	}
	return counts
}

func notices(attempts []webhookAttempt) (list []api.MissedEvents) {
	for _, a := range attempts {
		if a.isAccepted && a.Missed != nil {
			list = append(list, *a.Missed)
		}
	}
	return list
}

func TestFailingEventsDelayNoOther(t *testing.T) {
	for _, tt := range []struct {
		name       string
		result     Result
		numTenants int
		maxWait    time.Duration
	}{
		{"refused", Result{Status: http.StatusNotFound}, 1000, 0},
		{"asked to wait", Result{Status: http.StatusTooManyRequests, RetryAfter: time.Hour}, 1, 0},
		{"one tenant hangs", hang, 1, stallTimeout},
		{"200 tenants hang", hang, 200, 15 * time.Second},
	} {
		testWebhook(t, func(t *testing.T, f *webhookFixture) {
			var tenants []string
			for i := range 1000 {
				tenants = append(tenants, fmt.Sprint(i%tt.numTenants))
				f.emit(api.EventDomainAdded, tenants[i])
			}
			f.refuse(tt.result, tenants...)
			for _, when := range []string{"at first", "during the retries"} {
				seq := f.emit(api.EventDomainAdded, "bystander")
				if countAccepted(f.runFor(tt.maxWait))[seq] != 1 {
					t.Errorf("%s: %s, another event has not arrived after %s", tt.name, when, tt.maxWait)
				}
				f.runFor(2 * time.Minute)
			}
		})
	}
}

// A receiver that restarts also fails events that it would accept.
func TestFailingEventsDelayNoEarlyRetry(t *testing.T) {
	testWebhook(t, func(t *testing.T, f *webhookFixture) {
		var tenants []string
		for i := range 1000 {
			tenants = append(tenants, fmt.Sprint(i%200))
			f.emit(api.EventDomainAdded, tenants[i])
		}
		refused := Result{Status: http.StatusBadGateway}
		for _, outage := range []time.Duration{time.Second, 30 * time.Second} {
			f.refuse(refused, append(tenants, "bystander")...)
			f.runFor(2 * time.Minute)
			seq := f.emit(api.EventDomainAdded, "bystander")
			f.runFor(outage)
			f.refuse(refused, tenants...)
			if countAccepted(f.runFor(outage + 2*minBackoff))[seq] != 1 {
				t.Errorf("an event that failed for %s waits behind those that always fail", outage)
			}
		}
	})
}

func TestWebhookLosesNothingInOutage(t *testing.T) {
	testWebhook(t, func(t *testing.T, f *webhookFixture) {
		const rounds, perRound, round = 6, 200, 10 * time.Minute
		f.refuse(Result{Status: http.StatusBadGateway}, "acme")
		start := time.Now().Unix()
		var last uint64
		for i := range rounds {
			for range perRound {
				f.emit(string(api.ObjectKey), "acme")
				last = f.emit(api.EventDomainUpdated, "acme")
			}
			limit := perRound + slotsPerLane*int(round/minBackoff+1)
			if i == 3 {
				f.changeLeader()
				limit += i * perRound
			}
			if n := len(f.runFor(round)); n > limit {
				t.Errorf("a dead receiver got %d requests in %s, want at most %d", n, round, limit)
			}
		}
		if got := f.hook().FailingSince; got != start {
			t.Errorf("FailingSince = %d, want %d", got, start)
		}
		f.refuse(Result{})
		got := f.runFor(maxBackoff + 2*minBackoff)
		h := f.hook()
		if n := rounds * perRound; len(got) != n || len(countAccepted(got)) != n {
			t.Errorf("got %d deliveries of %d events, want %d of each", len(got), len(countAccepted(got)), n)
		}
		if h.DeliveredThrough() != last || h.FailingSince != 0 {
			t.Errorf("webhook = %+v, want all events through %d delivered", h, last)
		}
		if a := f.worker.attempts; len(a) != maxRememberedAttempts || !a[0].Accepted {
			t.Errorf("attempts = %+v, want the last %d", a, maxRememberedAttempts)
		}
	})
}

func TestNewLeaderRepeatsFewAcceptedEvents(t *testing.T) {
	for _, tt := range []struct{ refused, between, maxRepeats int }{{1, 500, 0}, {30, 20, 0}, {500, 0, 0}, {500, 1, 499}} {
		testWebhook(t, func(t *testing.T, f *webhookFixture) {
			f.refuse(Result{Status: http.StatusNotFound}, "unknown")
			for range tt.refused {
				f.emit(api.EventDomainUpdated, "unknown")
				for range tt.between {
					f.emit(api.EventDomainUpdated, "acme")
				}
			}
			got := f.runFor(2 * commitInterval)
			f.refuse(Result{})
			f.changeLeader()
			got = append(got, f.runFor(time.Minute)...)
			want := tt.refused * (1 + tt.between)
			repeats := len(got) - tt.refused - want
			if n := len(countAccepted(got)); n != want || repeats > tt.maxRepeats {
				t.Errorf("%+v: %d of %d events arrived, with %d repeats", tt, n, want, repeats)
			}
		})
	}
}

func TestWebhookRetriesBackOffAndKeepTheirID(t *testing.T) {
	for retryAfter, want := range map[time.Duration]string{
		0:               "5s 10s 20s 40s 1m20s 2m40s 5m0s 5m0s",
		2 * time.Minute: "2m0s 4m0s 5m0s 5m0s",
		time.Hour:       "5m0s 5m0s 5m0s",
	} {
		testWebhook(t, func(t *testing.T, f *webhookFixture) {
			f.refuse(Result{Status: http.StatusServiceUnavailable, RetryAfter: retryAfter}, "acme")
			f.emit(api.EventDomainAdded, "acme")
			got := f.runFor(17 * time.Minute)
			var gaps []string
			for i, a := range got[1:] {
				gaps = append(gaps, a.at.Sub(got[i].at).String())
			}
			if strings.Join(gaps, " ") != want {
				t.Errorf("with Retry-After %s, the delays are %v, want %s", retryAfter, gaps, want)
			}
			f.changeLeader()
			got = append(got, f.runFor(0)[0])
			if slices.ContainsFunc(got, func(a webhookAttempt) bool { return a.ID != got[0].ID }) {
				t.Error("the attempts have different IDs")
			}
		})
	}
}

func TestStatusGoneDisablesWebhook(t *testing.T) {
	testWebhook(t, func(t *testing.T, f *webhookFixture) {
		f.refuse(Result{Status: http.StatusGone}, "acme")
		seq := f.emit(api.EventDomainAdded, "acme")
		n := len(f.runFor(time.Hour))
		if h := f.hook(); n != 1 || h.DisabledReason == "" || h.DeliveredThrough() >= seq {
			t.Errorf("got %d deliveries, webhook = %+v; want 1, and the event kept", n, h)
		}
	})
}

func TestWebhookAnnouncesWhatItGivesUp(t *testing.T) {
	testWebhook(t, func(t *testing.T, f *webhookFixture) {
		notFound := Result{Status: http.StatusNotFound}
		f.refuse(notFound, "unknown")
		want := api.MissedEvents{FirstSeq: f.emit(api.EventDomainAdded, "unknown")}
		f.runFor(time.Hour)
		want.LastSeq = f.emit(api.EventDomainAdded, "unknown")
		if got := notices(f.runFor(giveUpTimeout - 2*time.Hour)); got != nil {
			t.Fatalf("notices before five days have passed = %+v, want none", got)
		}
		f.refuse(notFound, "unknown", "")
		f.runFor(2 * time.Hour)
		f.refuse(notFound, "unknown")
		f.changeLeader()
		if got := notices(f.runFor(time.Hour)); len(got) != 1 || got[0] != want || f.hook().FailingSince != 0 {
			t.Errorf("notices = %+v, webhook = %+v; want only %+v", got, f.hook(), want)
		}
	})
}

func TestWebhookAnnouncesEvictedEvents(t *testing.T) {
	testWebhook(t, func(t *testing.T, f *webhookFixture) {
		f.refuse(Result{Status: http.StatusNotFound}, "unknown")
		refused := f.emit(api.EventDomainAdded, "unknown")
		f.runFor(time.Minute)
		var last uint64
		for range audit.MaxEvents + 1 {
			last = f.emit(string(api.ObjectKey), "acme")
		}
		got := notices(f.runFor(time.Minute))
		if len(got) != 1 || got[0].FirstSeq != refused || got[0].LastSeq <= refused {
			t.Errorf("notices = %+v, want one for event %d and the unread one after it", got, refused)
		}
		for range maxCursorLag + 1 {
			last = f.emit(string(api.ObjectKey), "acme")
		}
		n := len(f.runFor(time.Minute))
		if h := f.hook(); n != 0 || h.DeliveredThrough() != last {
			t.Errorf("got %d deliveries, webhook = %+v; want it to pass the unsubscribed events through %d", n, h, last)
		}
	})
}
