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
	// minWebhookDispatchInterval is the shortest time between two rounds of deliveries, and
	// minWebhookCheckpointInterval the shortest time between two commits of the webhooks' cursors.
	// If the leader dies, the deliveries since the last commit are repeated.
	minWebhookDispatchInterval   = 100 * time.Millisecond
	minWebhookCheckpointInterval = time.Second
	// maxRememberedWebhookAttempts is how many delivery attempts the leader remembers per webhook.
	maxRememberedWebhookAttempts = 20
)

// A webhookDispatcher delivers events to all webhooks. One goroutine decides what to send, and each
// delivery runs in its own, so that no receiver waits for another.
type webhookDispatcher struct {
	term              *term
	endpoints         map[string]*webhookEndpoint
	wakeTimeByWebhook map[string]time.Time // when each endpoint next has work; absent if it waits for an event
	completions       chan webhookCompletion
	committingCursors bool      // a commit of the cursors is in progress
	lastCheckpointAt  time.Time // when the last commit started

	mu                      sync.Mutex
	recentAttemptsByWebhook map[string][]WebhookAttempt // recent attempts, by webhook; guarded by mu
}

// A webhookCompletion reports that a delivery or a checkpoint has finished.
type webhookCompletion struct {
	endpoint *webhookEndpoint // nil for a checkpoint
	delivery WebhookDelivery
	result   WebhookDeliveryResult
}

// A WebhookAttempt records one recent attempt to deliver an event to a webhook.
type WebhookAttempt struct {
	FinishedAt int64                 `cbor:"1,keyasint"` // when the attempt finished, in Unix seconds
	DeliveryID string                `cbor:"2,keyasint"`
	EventSeq   uint64                `cbor:"3,keyasint"` // of the event, or of the last missing event
	EventType  string                `cbor:"4,keyasint,omitempty"`
	Domain     string                `cbor:"5,keyasint,omitempty"`
	Result     WebhookDeliveryResult `cbor:"6,keyasint"`
}

func newWebhookDispatcher(t *term) *webhookDispatcher {
	return &webhookDispatcher{
		term: t, endpoints: map[string]*webhookEndpoint{}, wakeTimeByWebhook: map[string]time.Time{},
		completions: make(chan webhookCompletion), recentAttemptsByWebhook: map[string][]WebhookAttempt{},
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
				w.committingCursors = false
				changed = w.sendDue()
				continue
			}
			w.finishDelivery(c)
		case <-changed:
			changed = nil
			throttled = time.After(minWebhookDispatchInterval)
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
	changed := w.term.Node.StateChanged()
	st := w.term.Node.State()
	old := w.endpoints
	w.endpoints = make(map[string]*webhookEndpoint, len(old))
	clear(w.wakeTimeByWebhook)
	for _, h := range st.Accounts().Webhooks() {
		if h.DisabledReason != "" {
			continue
		}
		e := old[h.ID]
		if e == nil || e.hook.CursorRevision != h.CursorRevision || e.hook.CreatedAt != h.CreatedAt {
			e = newWebhookEndpoint(h)
		}
		e.hook = h
		w.endpoints[h.ID] = e
		w.startDeliveries(e, st)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for id := range w.recentAttemptsByWebhook {
		if _, ok := st.Accounts().Webhook(id); !ok {
			delete(w.recentAttemptsByWebhook, id)
		}
	}
	return changed
}

// startDeliveries starts the deliveries to e that are due.
func (w *webhookDispatcher) startDeliveries(e *webhookEndpoint, st state.State) {
	list, wakeAt := e.dueDeliveries(st, w.term.Now())
	delete(w.wakeTimeByWebhook, e.hook.ID)
	if !wakeAt.IsZero() {
		w.wakeTimeByWebhook[e.hook.ID] = wakeAt
	}
	for _, d := range list {
		w.term.wg.Go(func() { w.signalCompletion(webhookCompletion{e, d, w.term.DeliverWebhook(w.term.ctx, d)}) })
	}
}

func (w *webhookDispatcher) signalCompletion(c webhookCompletion) {
	select {
	case w.completions <- c:
	case <-w.term.ctx.Done():
	}
}

// finishDelivery records the result of a delivery and starts the endpoint's next ones.
func (w *webhookDispatcher) finishDelivery(c webhookCompletion) {
	w.recordAttempt(c)
	e := c.endpoint
	if w.endpoints[e.hook.ID] != e {
		return // the webhook was removed or reconfigured
	}
	e.applyResult(&c.delivery, c.result, w.term.Now())
	if c.delivery.givenUp {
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
	for _, t := range w.wakeTimeByWebhook {
		at = earlierNonZero(at, t)
	}
	if w.committingCursors {
		return at
	}
	var record accounts.RecordDeliveries
	var commands []state.Command
	for _, e := range w.endpoints {
		if p, ok := e.cursorToCommit(); ok {
			record.Cursors = append(record.Cursors, p)
		}
		if e.disableReason != "" {
			commands = append(commands, accounts.SetWebhook{ID: e.hook.ID, DisableReason: e.disableReason, Revision: e.hook.CursorRevision})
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
	if next := w.lastCheckpointAt.Add(minWebhookCheckpointInterval); now.Before(next) {
		return earlierNonZero(at, next)
	}
	w.committingCursors, w.lastCheckpointAt = true, now
	w.term.wg.Go(func() {
		w.commitCheckpoint(commands)
		w.signalCompletion(webhookCompletion{})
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
func (w *webhookDispatcher) recordAttempt(c webhookCompletion) {
	d := &c.delivery
	attempt := WebhookAttempt{FinishedAt: w.term.Now().Unix(), DeliveryID: d.ID, EventSeq: d.LastMissingSeq, Result: c.result}
	if d.Event != nil {
		attempt.EventSeq = d.Event.Seq
		attempt.EventType = d.Event.Type
		attempt.Domain = d.Event.Domain
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	list := w.recentAttemptsByWebhook[d.Webhook.ID]
	if len(list) == maxRememberedWebhookAttempts {
		list = slices.Clone(list[1:])
	}
	w.recentAttemptsByWebhook[d.Webhook.ID] = append(list, attempt)
}

// recentAttempts returns the last delivery attempts of a webhook, newest first.
func (w *webhookDispatcher) recentAttempts(id string) []WebhookAttempt {
	w.mu.Lock()
	defer w.mu.Unlock()
	list := slices.Clone(w.recentAttemptsByWebhook[id])
	slices.Reverse(list)
	return list
}

// RecentWebhookAttempts asks the leader for the last delivery attempts of a webhook, newest first.
// It returns false if no leader answers.
func (l *Leader) RecentWebhookAttempts(ctx context.Context, webhook string) (list []WebhookAttempt, ok bool) {
	return callLeader[[]WebhookAttempt](ctx, l, leaderRequest{Webhook: webhook, Kind: requestWebhookAttempts})
}
