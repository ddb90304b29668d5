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
	minDispatchInterval   = 100 * time.Millisecond
	minCheckpointInterval = time.Second
	// manyFlying is how many events are on their way until each tenant's receiver gets one at a time. Each takes a socket,
	// and anybody may have hundreds of slow receivers.
	inFlightThrottleLimit = 1000
	// keptAttempts is how many deliveries to each webhook the leader remembers.
	maxRecentAttempts = 20
)

// webhooks sends events to all webhooks. One goroutine decides what is sent, and each delivery has its
// own. So no receiver waits for another.
type webhookDispatcher struct {
	term             *term
	endpoints        map[string]*webhookEndpoint
	wakeAt           map[string]time.Time // when an endpoint has something to do; absent: when something happens
	completions      chan completion
	inFlight         int       // events on their way
	checkpointing    bool      // a note is on its way
	lastCheckpointAt time.Time // when the last one left

	mu       sync.Mutex
	attempts map[string][]DeliveryAttempt // the last ones, by webhook; mu guards it
}

// answered is a delivery that ended.
type completion struct {
	endpoint *webhookEndpoint // nil: it was a note
	delivery Delivery
	result   DeliveryResult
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

func newWebhookDispatcher(t *term) *webhookDispatcher {
	return &webhookDispatcher{
		term: t, endpoints: map[string]*webhookEndpoint{}, wakeAt: map[string]time.Time{},
		completions: make(chan completion), attempts: map[string][]DeliveryAttempt{},
	}
}

// run is the goroutine of webhooks.
func (w *webhookDispatcher) run() {
	changed := w.sendDue()
	var throttled <-chan time.Time
	for {
		var timer <-chan time.Time
		if at := w.checkpointIfDue(); !at.IsZero() {
			timer = time.After(at.Sub(w.term.Now()))
		}
		select {
		case c := <-w.completions:
			if c.endpoint == nil {
				w.checkpointing = false
				changed = w.sendDue()
				continue
			}
			w.finishDelivery(c)
		case <-changed:
			changed, throttled = nil, time.After(minDispatchInterval)
			w.sendDue()
		case <-throttled: // there may have been more changes meanwhile
			changed, throttled = w.sendDue(), nil
		case <-timer:
			w.sendDue()
		case <-w.term.ctx.Done():
			return
		}
	}
}

// sendDue sends what is due. The channel is closed when there is more to see.
func (w *webhookDispatcher) sendDue() <-chan struct{} {
	changed := w.term.Node.Changed()
	st := w.term.Node.State()
	old := w.endpoints
	w.endpoints = make(map[string]*webhookEndpoint, len(old))
	clear(w.wakeAt)
	for _, h := range st.Accounts().Webhooks() {
		if h.DisabledReason != "" {
			continue
		}
		e := old[h.ID]
		if e == nil || e.hook.Revision != h.Revision || e.hook.CreatedAt != h.CreatedAt {
			e = newWebhookEndpoint(h)
		}
		e.hook = h
		w.endpoints[h.ID] = e
		w.startDeliveries(e, st)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for id := range w.attempts {
		if _, ok := st.Accounts().Webhook(id); !ok {
			delete(w.attempts, id)
		}
	}
	return changed
}

// send begins the deliveries to an endpoint that are due.
func (w *webhookDispatcher) startDeliveries(e *webhookEndpoint, st state.State) {
	e.maxInFlight = maxEndpointInFlight
	if w.inFlight >= inFlightThrottleLimit && e.hook.Tenant != "" {
		e.maxInFlight = 1
	}
	list, wakeAt := e.dueDeliveries(st, w.term.Now())
	w.inFlight += len(list)
	if delete(w.wakeAt, e.hook.ID); !wakeAt.IsZero() {
		w.wakeAt[e.hook.ID] = wakeAt
	}
	for _, d := range list {
		w.term.wg.Go(func() { w.signalCompletion(completion{e, d, w.term.DeliverWebhook(w.term.ctx, d)}) })
	}
}

func (w *webhookDispatcher) signalCompletion(c completion) {
	select {
	case w.completions <- c:
	case <-w.term.ctx.Done():
	}
}

// take goes on after a delivery.
func (w *webhookDispatcher) finishDelivery(c completion) {
	w.recordAttempt(c)
	w.inFlight--
	e := c.endpoint
	if w.endpoints[e.hook.ID] != e {
		return // it was removed, or somebody had it go on elsewhere
	}
	e.applyResult(&c.delivery, c.result, w.term.Now(), w.term.Node.ClockTrusted())
	if c.delivery.skipped {
		w.term.Logger.Warn("a receiver refused an event for five days, and takes others: the event is skipped", "webhook", e.hook.ID, "event", c.delivery.Event.Seq, "answer", c.result.describe())
	}
	if e.disableReason != "" {
		w.term.Logger.Warn("a webhook is disabled", "webhook", e.hook.ID, "reason", e.disableReason)
	}
	w.startDeliveries(e, w.term.Node.State())
}

// wake is when there is something to do though nothing happens; zero: never. It notes what is due to be noted.
func (w *webhookDispatcher) checkpointIfDue() (at time.Time) {
	for _, t := range w.wakeAt {
		at = earlierNonZero(at, t)
	}
	if w.checkpointing {
		return at
	}
	var record accounts.RecordDeliveries
	var commands []state.Command
	for _, e := range w.endpoints {
		if p, ok := e.cursorToCommit(); ok {
			record.Cursors = append(record.Cursors, p)
		}
		if e.disableReason != "" {
			commands = append(commands, accounts.SetWebhook{ID: e.hook.ID, DisableReason: e.disableReason, Revision: e.hook.Revision})
		}
	}
	if len(record.Cursors) > 0 {
		slices.SortFunc(record.Cursors, func(a, b accounts.WebhookCursor) int { return strings.Compare(a.ID, b.ID) })
		commands = slices.Insert(commands, 0, state.Command(record))
	}
	if len(commands) == 0 {
		return at
	}
	now := w.term.Now()
	if next := w.lastCheckpointAt.Add(minCheckpointInterval); now.Before(next) {
		return earlierNonZero(at, next)
	}
	w.checkpointing, w.lastCheckpointAt = true, now
	w.term.wg.Go(func() {
		w.commitCheckpoint(commands)
		w.signalCompletion(completion{})
	})
	return at
}

// note tells the next leader where to go on. If that fails, it happens again.
func (w *webhookDispatcher) commitCheckpoint(commands []state.Command) {
	for batch := range slices.Chunk(commands, state.MaxBatchCommands) {
		ctx, cancel := context.WithTimeout(w.term.ctx, proposeTimeout)
		_, _, err := w.term.Node.Propose(ctx, cluster.Actor{ID: "webhooks"}, batch...)
		cancel()
		if err != nil && w.term.ctx.Err() == nil {
			w.term.Logger.Info("the places of webhooks are not committed: a next leader would repeat deliveries", "error", err)
		}
	}
}

// remember keeps a delivery for those who look for a mistake.
func (w *webhookDispatcher) recordAttempt(c completion) {
	d := &c.delivery
	attempt := DeliveryAttempt{At: w.term.Now().Unix(), ID: d.ID, Seq: d.To, Result: c.result}
	if d.Event != nil {
		attempt.Seq, attempt.Type, attempt.Domain = d.Event.Seq, d.Event.Type, d.Event.Domain
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	list := w.attempts[d.Webhook.ID]
	if len(list) == maxRecentAttempts {
		list = slices.Clone(list[1:])
	}
	w.attempts[d.Webhook.ID] = append(list, attempt)
}

// last are the last deliveries to a webhook, the newest first.
func (w *webhookDispatcher) recentAttempts(id string) []DeliveryAttempt {
	w.mu.Lock()
	defer w.mu.Unlock()
	list := slices.Clone(w.attempts[id])
	slices.Reverse(list)
	return list
}

// Attempts asks the leader for its last deliveries to a webhook, the newest first. It returns false if there
// is no leader to ask.
func (l *Leader) RecentDeliveryAttempts(ctx context.Context, webhook string) (list []DeliveryAttempt, ok bool) {
	return callLeader[[]DeliveryAttempt](ctx, l, leaderRequest{Webhook: webhook, Kind: requestWebhookAttempts})
}
