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
	// minDispatchInterval is the shortest time between two rounds of deliveries, and
	// minCheckpointInterval the shortest time between two commits of the webhooks' cursors. If the
	// leader dies, the deliveries since the last commit are repeated.
	minDispatchInterval   = 100 * time.Millisecond
	minCheckpointInterval = time.Second
	// inFlightThrottleLimit is the total number of deliveries in flight at which each tenant's
	// webhook is limited to one at a time. Every delivery uses a socket, and an attacker can
	// register hundreds of slow receivers.
	inFlightThrottleLimit = 1000
	// maxRecentAttempts is how many delivery attempts the leader remembers per webhook.
	maxRecentAttempts = 20
)

// A webhookDispatcher delivers events to all webhooks. One goroutine decides what to send, and each
// delivery runs in its own, so that no receiver waits for another.
type webhookDispatcher struct {
	term             *term
	endpoints        map[string]*webhookEndpoint
	wakeAt           map[string]time.Time // when each endpoint next has work; absent if it waits for an event
	completions      chan completion
	inFlight         int       // running deliveries
	checkpointing    bool      // a commit of the cursors is in progress
	lastCheckpointAt time.Time // when the last commit started

	mu       sync.Mutex
	attempts map[string][]DeliveryAttempt // recent attempts, by webhook; guarded by mu
}

// A completion reports that a delivery or a checkpoint has finished.
type completion struct {
	endpoint *webhookEndpoint // nil for a checkpoint
	delivery Delivery
	result   DeliveryResult
}

// A DeliveryAttempt records one recent attempt to deliver an event to a webhook.
type DeliveryAttempt struct {
	At     int64          `cbor:"1,keyasint"` // when the attempt finished, in Unix seconds
	ID     string         `cbor:"2,keyasint"`
	Seq    uint64         `cbor:"3,keyasint"` // of the event, or of the last missing event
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

// run dispatches deliveries until the term ends.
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
			changed = nil
			throttled = time.After(minDispatchInterval)
			w.sendDue()
		case <-throttled:
			// The state may have changed again during the pause.
			changed, throttled = w.sendDue(), nil
		case <-timer:
			w.sendDue()
		case <-w.term.ctx.Done():
			return
		}
	}
}

// sendDue refreshes the endpoints from the state and starts the deliveries that are due. It returns
// a channel that is closed at the next state change.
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

// startDeliveries starts the deliveries to e that are due.
func (w *webhookDispatcher) startDeliveries(e *webhookEndpoint, st state.State) {
	e.maxInFlight = maxEndpointInFlight
	if w.inFlight >= inFlightThrottleLimit && e.hook.Tenant != "" {
		e.maxInFlight = 1
	}
	list, wakeAt := e.dueDeliveries(st, w.term.Now())
	w.inFlight += len(list)
	delete(w.wakeAt, e.hook.ID)
	if !wakeAt.IsZero() {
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

// finishDelivery records the result of a delivery and starts the endpoint's next ones.
func (w *webhookDispatcher) finishDelivery(c completion) {
	w.recordAttempt(c)
	w.inFlight--
	e := c.endpoint
	if w.endpoints[e.hook.ID] != e {
		return // the webhook was removed or reconfigured
	}
	e.applyResult(&c.delivery, c.result, w.term.Now(), w.term.Node.ClockTrusted())
	if c.delivery.skipped {
		w.term.Logger.Warn("skipping an event that the receiver has rejected for five days while accepting others", "webhook", e.hook.ID, "event", c.delivery.Event.Seq, "answer", c.result.describe())
	}
	if e.disableReason != "" {
		w.term.Logger.Warn("disabling webhook", "webhook", e.hook.ID, "reason", e.disableReason)
	}
	w.startDeliveries(e, w.term.Node.State())
}

// checkpointIfDue starts to commit changed cursors and disabled webhooks, if that is due. It
// returns the time at which the dispatcher next has work without a new event, or the zero time if
// there is none.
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

// commitCheckpoint proposes the commands that tell the next leader where to resume. If that fails,
// a later checkpoint repeats them.
func (w *webhookDispatcher) commitCheckpoint(commands []state.Command) {
	for batch := range slices.Chunk(commands, state.MaxBatchCommands) {
		ctx, cancel := context.WithTimeout(w.term.ctx, proposeTimeout)
		_, _, err := w.term.Node.Propose(ctx, cluster.Actor{ID: "webhooks"}, batch...)
		cancel()
		if err != nil && w.term.ctx.Err() == nil {
			w.term.Logger.Info("webhook cursors were not committed; a new leader would repeat deliveries", "error", err)
		}
	}
}

// recordAttempt remembers a delivery attempt, to help users debug their receivers.
func (w *webhookDispatcher) recordAttempt(c completion) {
	d := &c.delivery
	attempt := DeliveryAttempt{At: w.term.Now().Unix(), ID: d.ID, Seq: d.To, Result: c.result}
	if d.Event != nil {
		attempt.Seq = d.Event.Seq
		attempt.Type = d.Event.Type
		attempt.Domain = d.Event.Domain
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	list := w.attempts[d.Webhook.ID]
	if len(list) == maxRecentAttempts {
		list = slices.Clone(list[1:])
	}
	w.attempts[d.Webhook.ID] = append(list, attempt)
}

// recentAttempts returns the last delivery attempts of a webhook, newest first.
func (w *webhookDispatcher) recentAttempts(id string) []DeliveryAttempt {
	w.mu.Lock()
	defer w.mu.Unlock()
	list := slices.Clone(w.attempts[id])
	slices.Reverse(list)
	return list
}

// RecentDeliveryAttempts asks the leader for the last delivery attempts of a webhook, newest first.
// It returns false if no leader answers.
func (l *Leader) RecentDeliveryAttempts(ctx context.Context, webhook string) (list []DeliveryAttempt, ok bool) {
	return callLeader[[]DeliveryAttempt](ctx, l, leaderRequest{Webhook: webhook, Kind: requestWebhookAttempts})
}
