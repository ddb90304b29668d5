package leader

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

const (
	// hookPause is the time between two rounds at least, and notePause between two notes of
	// how far the webhooks are. If the leader dies, what it delivered since is delivered again.
	hookPause = 100 * time.Millisecond
	notePause = time.Second
	// manyFlying is how many events are on their way until each tenant's receiver gets one at a time. Each takes a socket,
	// and anybody may have hundreds of slow receivers.
	manyFlying = 1000
	// keptAttempts is how many deliveries to each webhook the leader remembers.
	keptAttempts = 20
)

// webhooks sends events to all webhooks. One goroutine decides what is sent, and each delivery has its
// own. So no receiver waits for another.
type webhooks struct {
	term    *term
	all     map[string]*endpoint
	wakes   map[string]time.Time // when an endpoint has something to do; absent: when something happens
	answers chan answered
	flying  int       // events on their way
	noting  bool      // a note is on its way
	noted   time.Time // when the last one left

	mu    sync.Mutex
	tried map[string][]DeliveryAttempt // the last ones, by webhook; mu guards it
}

// answered is a delivery that ended.
type answered struct {
	endpoint *endpoint // nil: it was a note
	delivery Delivery
	answer   DeliveryResult
}

// Attempt is a delivery as the leader remembers it.
type DeliveryAttempt struct {
	At     int64          `cbor:"1,keyasint"` // when it ended
	ID     string         `cbor:"2,keyasint"`
	Seq    uint64         `cbor:"3,keyasint"` // of the event; of missing events the last one
	Type   string         `cbor:"4,keyasint,omitempty"`
	Domain string         `cbor:"5,keyasint,omitempty"`
	Result DeliveryResult `cbor:"6,keyasint"`
}

func newWebhooks(t *term) *webhooks {
	return &webhooks{
		term: t, all: map[string]*endpoint{}, wakes: map[string]time.Time{},
		answers: make(chan answered), tried: map[string][]DeliveryAttempt{},
	}
}

// run is the goroutine of webhooks.
func (w *webhooks) run() {
	changed := w.sendDue()
	var rested <-chan time.Time
	for {
		var alarm <-chan time.Time
		if at := w.wake(); !at.IsZero() {
			alarm = time.After(at.Sub(w.term.Now()))
		}
		select {
		case a := <-w.answers:
			if a.endpoint == nil {
				w.noting = false
				changed = w.sendDue()
				continue
			}
			w.take(a)
		case <-changed:
			changed, rested = nil, time.After(hookPause)
			w.sendDue()
		case <-rested: // there may have been more changes meanwhile
			changed, rested = w.sendDue(), nil
		case <-alarm:
			w.sendDue()
		case <-w.term.ctx.Done():
			return
		}
	}
}

// sendDue sends what is due. The channel is closed when there is more to see.
func (w *webhooks) sendDue() <-chan struct{} {
	changed := w.term.Node.Changed()
	m := w.term.Node.State()
	before := w.all
	w.all = make(map[string]*endpoint, len(before))
	clear(w.wakes)
	for _, h := range m.Accounts().Webhooks() {
		if h.DisabledReason != "" {
			continue
		}
		e := before[h.ID]
		if e == nil || e.hook.Revision != h.Revision || e.hook.CreatedAt != h.CreatedAt {
			e = newEndpoint(h)
		}
		e.hook = h
		w.all[h.ID] = e
		w.send(e, m)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for id := range w.tried {
		if _, ok := m.Accounts().Webhook(id); !ok {
			delete(w.tried, id)
		}
	}
	return changed
}

// send begins the deliveries to an endpoint that are due.
func (w *webhooks) send(e *endpoint, m state.State) {
	e.most = flight
	if w.flying >= manyFlying && e.hook.Tenant != "" {
		e.most = 1
	}
	list, wake := e.due(m, w.term.Now())
	w.flying += len(list)
	if delete(w.wakes, e.hook.ID); !wake.IsZero() {
		w.wakes[e.hook.ID] = wake
	}
	for _, d := range list {
		w.term.wg.Go(func() { w.report(answered{e, d, w.term.DeliverWebhook(w.term.ctx, d)}) })
	}
}

func (w *webhooks) report(a answered) {
	select {
	case w.answers <- a:
	case <-w.term.ctx.Done():
	}
}

// take goes on after a delivery.
func (w *webhooks) take(a answered) {
	w.remember(a)
	w.flying--
	e := a.endpoint
	if w.all[e.hook.ID] != e {
		return // it was removed, or somebody had it go on elsewhere
	}
	e.answered(&a.delivery, a.answer, w.term.Now(), w.term.Node.ClockTrusted())
	if a.delivery.skipped {
		w.term.Logger.Warn("a receiver refused an event for five days, and takes others: the event is skipped", "webhook", e.hook.ID, "event", a.delivery.Event.Seq, "answer", a.answer.text())
	}
	if e.disable != "" {
		w.term.Logger.Warn("a webhook is disabled", "webhook", e.hook.ID, "reason", e.disable)
	}
	w.send(e, w.term.Node.State())
}

// wake is when there is something to do though nothing happens; zero: never. It notes what is due to be noted.
func (w *webhooks) wake() (at time.Time) {
	for _, t := range w.wakes {
		at = sooner(at, t)
	}
	if w.noting {
		return at
	}
	var places accounts.RecordDeliveries
	var commands []state.Command
	for _, e := range w.all {
		if p, ok := e.worth(); ok {
			places.Cursors = append(places.Cursors, p)
		}
		if e.disable != "" {
			commands = append(commands, accounts.SetWebhook{ID: e.hook.ID, DisableReason: e.disable, Revision: e.hook.Revision})
		}
	}
	if len(places.Cursors) > 0 {
		slices.SortFunc(places.Cursors, func(a, b accounts.WebhookCursor) int { return strings.Compare(a.ID, b.ID) })
		commands = slices.Insert(commands, 0, state.Command(places))
	}
	if len(commands) == 0 {
		return at
	}
	now := w.term.Now()
	if next := w.noted.Add(notePause); now.Before(next) {
		return sooner(at, next)
	}
	w.noting, w.noted = true, now
	w.term.wg.Go(func() {
		w.note(commands)
		w.report(answered{})
	})
	return at
}

// note tells the next leader where to go on. If that fails, it happens again.
func (w *webhooks) note(commands []state.Command) {
	for batch := range slices.Chunk(commands, state.MaxBatchCommands) {
		ctx, cancel := context.WithTimeout(w.term.ctx, writeTime)
		_, _, err := w.term.Node.Propose(ctx, cluster.Actor{ID: "webhooks"}, batch...)
		cancel()
		if err != nil && w.term.ctx.Err() == nil {
			w.term.Logger.Info("the places of webhooks are not committed: a next leader would repeat deliveries", "error", err)
		}
	}
}

// remember keeps a delivery for those who look for a mistake.
func (w *webhooks) remember(a answered) {
	d := &a.delivery
	t := DeliveryAttempt{At: w.term.Now().Unix(), ID: d.ID, Seq: d.To, Result: a.answer}
	if d.Event != nil {
		t.Seq, t.Type, t.Domain = d.Event.Seq, d.Event.Type, d.Event.Domain
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	list := w.tried[d.Webhook.ID]
	if len(list) == keptAttempts {
		list = slices.Clone(list[1:])
	}
	w.tried[d.Webhook.ID] = append(list, t)
}

// last are the last deliveries to a webhook, the newest first.
func (w *webhooks) last(id string) []DeliveryAttempt {
	w.mu.Lock()
	defer w.mu.Unlock()
	list := slices.Clone(w.tried[id])
	slices.Reverse(list)
	return list
}

// Attempts asks the leader for its last deliveries to a webhook, the newest first. It returns false if there
// is no leader to ask.
func (l *Leader) RecentDeliveryAttempts(ctx context.Context, webhook string) (list []DeliveryAttempt, ok bool) {
	return askLeader[[]DeliveryAttempt](ctx, l, question{Webhook: webhook, Kind: subjectAttempts})
}
