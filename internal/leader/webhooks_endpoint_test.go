package leader

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
)

// receiver is an endpoint with a machine that has events, and a clock.
type receiver struct {
	*testing.T
	*endpoint
	node *fakeNode
	now  time.Time
}

func newReceiver(t *testing.T, types ...string) *receiver {
	_, n := newLeader(t, func(*Config) {})
	after, _ := n.State().AuditLog().Head()
	n.apply(accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/", Types: types, After: after}})
	h, _ := n.State().Accounts().Webhook("h1")
	return &receiver{t, newEndpoint(h), n, time.Unix(1_800_000_000, 0)}
}

// send gives what is due now, as numbers of events.
func (r *receiver) send() (list []Delivery) {
	list, _ = r.due(r.node.State(), r.now)
	return list
}

func (r *receiver) answer(d Delivery, status int) {
	r.answered(&d, DeliveryResult{Status: status}, r.now, true)
}

// zones makes events that are about no domain.
func (r *receiver) events(n int) {
	for i := range n {
		r.node.apply(accounts.AddTenant{ID: fmt.Sprintf("t%d-%d", r.node.State().Index(), i), Name: "x"})
	}
}

// A receiver begins anew with old events. It reads some, and then others have their turn.
func TestManyEventsAreReadInTurns(t *testing.T) {
	r := newReceiver(t, "webhook.*")
	r.events(readAtOnce)
	r.node.apply(accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h2", URL: "https://hooks.example/"}})
	last, _ := r.node.State().AuditLog().Head()
	list, wake := r.due(r.node.State(), r.now)
	if len(list) != 1 || r.read == last || !wake.Equal(r.now) {
		t.Fatalf("%d deliveries, %d of %d events read, goes on at %s", len(list), r.read, last, wake)
	}
	r.answer(list[0], 204)
	if list = r.send(); len(list) != 1 || list[0].Event.Seq != last {
		t.Errorf("then it gets %+v", list)
	}
}

func TestEventsOfOneDomainGoOneByOne(t *testing.T) {
	r := newReceiver(t, "tenant.*")
	r.events(3)
	var got []uint64
	for range 3 {
		list := r.send()
		if len(list) != 1 || len(r.send()) != 0 {
			t.Fatalf("%d deliveries at once", len(list))
		}
		got = append(got, list[0].Event.Seq)
		r.answer(list[0], 204)
	}
	if got[0]+1 != got[1] || got[1]+1 != got[2] || len(r.send()) != 0 {
		t.Errorf("sent %v", got)
	}
	if p, ok := r.worth(); !ok || p.After != got[2] {
		t.Errorf("to note: %+v %t", p, ok)
	}
}

func TestAnEventIsTriedForFiveDays(t *testing.T) {
	r := newReceiver(t, "tenant.*")
	r.events(1)
	first, began := "", r.now
	for i := 0; r.disable == ""; i++ {
		list := r.send()
		if len(list) != 1 {
			t.Fatalf("%d deliveries", len(list))
		}
		if first == "" {
			first = list[0].ID
		}
		if list[0].ID != first || strings.Contains(first, ".") {
			t.Errorf("an attempt has the id %s, the first %s", list[0].ID, first)
		}
		r.answer(list[0], 500)
		pause := pauses[min(i, len(pauses)-1)]
		r.now = r.now.Add(pause - time.Second)
		if len(r.send()) != 0 {
			t.Errorf("sent again before %s", pause)
		}
		r.now = r.now.Add(time.Second)
	}
	if tried := r.now.Sub(began); !strings.Contains(r.disable, "five days: HTTP status 500") || len(r.send()) != 0 || tried < giveUp || tried > giveUp+3*time.Hour {
		t.Errorf("after %s: %q", tried, r.disable)
	}
}

// The reply to one event holds up its own domain. Others wait for a minute at most.
func TestAReceiverMayAskForMoreTime(t *testing.T) {
	for asked, want := range map[time.Duration]time.Duration{time.Hour: time.Hour, time.Second: 5 * time.Second, 100 * 24 * time.Hour: longestPause} {
		r := newReceiver(t, "none")
		r.queued(2)
		first := r.send()[0]
		r.answered(&first, DeliveryResult{Status: 503, RetryAfter: asked}, r.now, true)
		r.now = r.now.Add(want - time.Second)
		early, _ := r.due(r.node.State(), r.now)
		for _, d := range early {
			if d.from == first.from {
				t.Errorf("asked for %s, and got the event again before %s", asked, want)
			}
		}
		r.now = r.now.Add(time.Second)
		late := r.send()
		if len(late) != 1 || late[0].from != first.from {
			t.Errorf("asked for %s: %d deliveries after %s", asked, len(late), want)
		}
	}
	r := newReceiver(t, "none")
	r.queued(12)
	d := r.send()[0]
	r.answered(&d, DeliveryResult{Status: 503, RetryAfter: time.Hour}, r.now, true)
	if len(r.send()) != 0 {
		t.Error("the receiver asked for time, and got none")
	}
	if r.now = r.now.Add(longestHold); len(r.send()) == 0 {
		t.Error("the reply to one event stops all others for an hour")
	}
}

// Others had their turn first. The receiver did nothing wrong, so the message follows soon, however often that happens.
func TestAMessageThatWasHeldBackIsNoFailure(t *testing.T) {
	r := newReceiver(t, "tenant.*")
	r.events(1)
	for range 10_000 {
		list := r.send()
		if len(list) != 1 {
			t.Fatalf("%d deliveries", len(list))
		}
		r.answered(&list[0], DeliveryResult{Failure: "others", RetryAfter: time.Minute, Throttled: true}, r.now, true)
		r.now = r.now.Add(time.Minute)
	}
	if r.disable != "" || r.since != 0 || r.failing != 0 {
		t.Errorf("it counts as a failure: %q, since %d, %d domains", r.disable, r.since, r.failing)
	}
}

// A receiver is away for a night, and nobody sends anything by hand. The next event finds it working, and all others
// follow at once, also those whose own pauses are long.
func TestANewEventIsAReasonToTry(t *testing.T) {
	for _, waiting := range []int{1, 20} { // with 20 the receiver counts as down, with one it does not
		r := newReceiver(t, "tenant.*")
		r.queued(waiting)
		for end := r.now.Add(10 * time.Hour); r.now.Before(end); r.now = r.now.Add(time.Minute) {
			for _, d := range r.send() {
				r.answer(d, 502)
			}
		}
		for _, d := range r.send() {
			r.answer(d, 502)
		}
		r.now = r.now.Add(newsPause)
		if n := len(r.send()); n != 0 {
			t.Fatalf("%d waiting: %d sent without a reason", waiting, n)
		}
		r.events(1)
		list := r.send()
		if len(list) != 1 {
			t.Fatalf("%d waiting: a new event comes, and %d are sent", waiting, len(list))
		}
		r.answer(list[0], 200)
		for got := 0; got < waiting; {
			list := r.send()
			if len(list) == 0 {
				t.Fatalf("%d waiting: it got %d when it was back", waiting, got)
			}
			for _, d := range list {
				r.answer(d, 200)
				got++
			}
		}
	}
}

// A receiver that is down is asked every five seconds at most, however many events come. These attempts do not
// make the pause longer that begins when no more events come.
func TestNewEventsDoNotHammerAReceiverThatIsDown(t *testing.T) {
	r := newReceiver(t, "tenant.*")
	r.queued(flight)
	for _, d := range r.send() {
		r.answer(d, 502)
	}
	sent := 0
	for range 600 {
		r.now = r.now.Add(time.Second)
		r.events(1)
		for _, d := range r.send() {
			r.answer(d, 502)
			sent++
		}
	}
	if most := 600 / int(newsPause/time.Second); sent > most+1 || sent < most/2 {
		t.Errorf("%d attempts in ten minutes", sent)
	}
	r.now = r.now.Add(newsPause)
	for _, d := range r.send() {
		r.answer(d, 502)
	}
	if _, wake := r.due(r.node.State(), r.now); wake.Sub(r.now) > pauses[4] {
		t.Errorf("after ten minutes, it waits for %s", wake.Sub(r.now))
	}
}

// An event that the receiver refuses while it takes others is skipped after five days. The webhook stays.
func TestARefusedEventDoesNotDisableItsWebhook(t *testing.T) {
	r := newReceiver(t, "none")
	r.queued(3)
	refused, skipped, tries := r.oldest(), false, 0
	for end := r.now.Add(giveUp + 2*time.Hour); r.now.Before(end); r.now = r.now.Add(time.Minute) {
		if n := r.read; r.waiting < 2 { // others go on
			r.events(1)
			r.read = n + 1
			r.queues[state.ID{99}] = &hookQueue{events: []uint64{r.read}}
			r.waiting++
		}
		for _, d := range r.send() {
			status := 200
			if d.Event.Seq == refused {
				status = 400
				tries++
			}
			r.answered(&d, DeliveryResult{Status: status}, r.now, true)
			skipped = skipped || d.skipped
		}
	}
	if r.disable != "" || !skipped || r.oldest() == refused {
		t.Errorf("disabled %q, skipped %v", r.disable, skipped)
	}
	if tries > 200 {
		t.Errorf("an event that is always refused was sent %d times", tries)
	}
}

func TestAReceiverThatIsGoneGetsNoMore(t *testing.T) {
	r := newReceiver(t, "tenant.*")
	r.events(2)
	r.answer(r.send()[0], 410)
	if r.disable == "" || len(r.send()) != 0 {
		t.Errorf("after 410: %q", r.disable)
	}
}

// queued puts an event into the queue of each of n domains.
func (r *receiver) queued(n int) {
	r.events(n)
	r.read, _ = r.node.State().AuditLog().Head()
	for i := range n {
		r.queues[state.ID{byte(i + 1)}] = &hookQueue{events: []uint64{r.read - uint64(n-1-i)}}
	}
	r.waiting = n
}

// One event that a receiver cannot take stops its own domain. A receiver that takes nothing is asked with one
// event at a time, and gets all at once when it is back.
func TestAnEventThatIsNotTakenStopsItsDomainAlone(t *testing.T) {
	r := newReceiver(t, "none")
	r.queued(20)
	for _, d := range r.send() {
		status := 200
		if d.Event.Seq == r.oldest() {
			status = 500
		}
		r.answer(d, status)
	}
	if got := len(r.send()); got != flight {
		t.Errorf("%d deliveries beside the domain that waits, want %d", got, flight)
	}

	r = newReceiver(t, "none")
	r.queued(20)
	for _, d := range r.send() {
		r.answer(d, 502)
	}
	if !r.down() || len(r.send()) != 0 {
		t.Fatal("it is not down")
	}
	for _, pause := range pauses[:3] {
		r.now = r.now.Add(pause)
		list := r.send()
		if len(list) != 1 {
			t.Fatalf("%d deliveries to a receiver that is down", len(list))
		}
		r.answer(list[0], 502)
	}
	r.now = r.now.Add(pauses[3])
	r.answer(r.send()[0], 200)
	if got := len(r.send()); got != flight {
		t.Errorf("%d deliveries when it is back, want %d", got, flight)
	}
}

func TestAReceiverIsToldWhatIsMissing(t *testing.T) {
	r := newReceiver(t, "tenant.*")
	r.hook.RestoreNoticePending = true
	r.events(1)
	d := r.send()[0]
	if d.Event != nil || d.From != 0 || d.To != r.hook.After || len(r.send()) != 0 {
		t.Fatalf("after a restore it gets %+v", d)
	}
	r.answer(d, 500)
	if len(r.send()) != 0 {
		t.Error("an event came before the receiver knew")
	}
	r.now = r.now.Add(pauses[0])
	r.answer(r.send()[0], 200)
	if p, ok := r.worth(); !ok || !p.RestoreAnnounced {
		t.Errorf("to note: %+v %t", p, ok)
	}
	if list := r.send(); len(list) != 1 || list[0].Event == nil {
		t.Errorf("then it gets %+v", list)
	}
}

// Two hundred accounts have slow receivers. Each event that is on its way takes a socket. The platform's own receiver gets
// as many at once as ever.
func TestManySlowReceiversTakeFewSockets(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	l, _ := newLeader(t, func(c *Config) {
		c.DeliverWebhook = func(context.Context, Delivery) DeliveryResult { <-ctx.Done(); return DeliveryResult{} }
	})
	of := l.term.Load()
	of.ctx = ctx
	defer of.wg.Wait()
	defer cancel()
	r := newReceiver(t, "none")
	r.queued(2 * flight)
	send := func(tenant string) int {
		e := newEndpoint(r.hook)
		e.hook.Tenant, e.read, e.waiting = tenant, r.read, r.waiting
		for id, q := range r.queues {
			e.queues[id] = &hookQueue{events: q.events}
		}
		of.hooks.send(e, r.node.State())
		return e.flying
	}
	const receivers = 1000
	for i := range receivers {
		if send(fmt.Sprint("t", i)) == 0 {
			t.Fatalf("receiver %d gets nothing", i)
		}
	}
	if most := manyFlying + receivers; of.hooks.flying > most {
		t.Errorf("%d events are on their way, want %d at most", of.hooks.flying, most)
	}
	if got := send(""); got != flight {
		t.Errorf("the platform's receiver gets %d at once, want %d", got, flight)
	}
}

// A receiver chooses the names in its certificate, and so the words of an error. The machine must take them, or the webhook is never disabled.
func TestReasonsOfReceiversFitIntoTheLog(t *testing.T) {
	r := newReceiver(t, "tenant.*")
	r.events(1)
	wrong := DeliveryResult{Failure: "x509:\ncertificate\x00 is valid for " + strings.Repeat("bücher.example, ", 100) + "\xff"}
	for end := r.now.Add(giveUp + 3*time.Hour); r.disable == "" && r.now.Before(end); r.now = r.now.Add(time.Minute) {
		for _, d := range r.send() {
			r.answered(&d, wrong, r.now, true)
		}
	}
	if refused := apply.CheckDisplayText("disable", r.disable); refused != nil || !strings.Contains(r.disable, "x509: certificate  is valid") {
		t.Errorf("%v: %q", refused, r.disable)
	}
}
