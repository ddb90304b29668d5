package leader

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/internal/leader/webhook"
)

const (
	// webhookCommitInterval is the shortest time between two commits of a webhook's progress. The
	// next leader repeats the deliveries since the last commit.
	webhookCommitInterval = time.Second
	// maxWebhookCursorLag is how many unsubscribed events may pass without a commit. The next
	// leader would report them as missed once the audit log has evicted them.
	maxWebhookCursorLag = audit.MaxEvents / 10

	maxWebhookQueueLen  = 1000 // undelivered events in memory
	maxWebhookBatchSize = 8    // concurrent requests to one receiver
	maxWebhookAttempts  = 20   // attempts that the leader remembers

	// The delay before a message is retried doubles from minWebhookBackoff to maxWebhookBackoff.
	minWebhookBackoff = 5 * time.Second
	maxWebhookBackoff = 5 * time.Minute
	// maxWebhookPause limits how long the Retry-After for one message delays the others.
	maxWebhookPause = time.Minute
	// webhookGiveUpTimeout is how long an event is retried before it is reported as missed.
	webhookGiveUpTimeout = 5 * 24 * time.Hour
)

// A WebhookDelivery is one message to a webhook. Either Event or Missed is set.
type WebhookDelivery struct {
	Webhook accounts.Webhook
	ID      string      // the same for all attempts and leaders
	State   state.State // the current state
	Event   *audit.Event
	Missed  *api.MissedEvents
}

// A webhookDispatcher runs a [webhookSender] for each webhook, so that no receiver waits for
// another.
type webhookDispatcher struct {
	term *term

	mu      sync.Mutex
	senders map[string]*webhookSender // by webhook ID; guarded by mu
}

func newWebhookDispatcher(t *term) *webhookDispatcher {
	return &webhookDispatcher{term: t, senders: map[string]*webhookSender{}}
}

func (w *webhookDispatcher) run() {
	for w.term.ctx.Err() == nil {
		changed := w.term.Node.StateChanged()
		w.updateSenders(w.term.Node.State().Accounts())
		waitForChange(w.term.ctx, changed, nil)
	}
}

// updateSenders starts and stops senders. A replay or a restore gives a webhook a new one.
func (w *webhookDispatcher) updateSenders(a *accounts.Accounts) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, s := range w.senders {
		if h, ok := a.Webhook(id); !ok || h.CursorRevision != s.hook.CursorRevision {
			s.stop()
			delete(w.senders, id)
		}
	}
	for _, h := range a.Webhooks() {
		if w.senders[h.ID] == nil && h.DisabledReason == "" {
			s := newWebhookSender(w.term, h)
			w.senders[h.ID] = s
			w.term.wg.Go(s.run)
		}
	}
}

func (w *webhookDispatcher) recentAttempts(id string) []api.WebhookAttempt {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.senders[id]
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.attempts)
}

// RecentWebhookAttempts asks the leader for the last delivery attempts of a webhook, newest first.
// It returns false if no leader answers.
func (l *Leader) RecentWebhookAttempts(ctx context.Context, id string) ([]api.WebhookAttempt, bool) {
	return callLeader[[]api.WebhookAttempt](ctx, l, leaderRequest{Webhook: id, Kind: requestWebhookAttempts})
}

// A webhookSender delivers the events of one webhook in batches. It sends only the oldest event of
// each domain or tenant, so that they arrive in order, and a rejected event blocks no other one.
type webhookSender struct {
	term *term
	hook accounts.Webhook // as it was when the sender started
	ctx  context.Context
	stop context.CancelFunc

	// queue holds the undelivered events up to lastRead, oldest first, or else one notice.
	queue       []*webhookMessage
	lastRead    uint64
	pausedUntil time.Time

	progress, committed accounts.RecordDeliveries
	nextCommit          time.Time

	mu       sync.Mutex
	attempts []api.WebhookAttempt // newest first; guarded by mu
}

// A webhookMessage is a queued event, or a notice of missed events.
type webhookMessage struct {
	id      string
	event   *audit.Event
	missed  *api.MissedEvents
	backoff time.Duration
	retryAt time.Time
}

func newWebhookSender(t *term, h accounts.Webhook) *webhookSender {
	s := &webhookSender{term: t, hook: h, lastRead: h.LastDeliveredSeq}
	s.ctx, s.stop = context.WithCancel(t.ctx)
	s.progress = accounts.RecordDeliveries{
		ID:               h.ID,
		Revision:         h.CursorRevision,
		LastDeliveredSeq: h.LastDeliveredSeq,
		FailingSince:     h.FailingSince,
	}
	s.committed = s.progress
	if h.RestoreNoticePending {
		s.replaceQueue(api.MissedEvents{LastSeq: s.lastRead, CausedByRestore: true})
	}
	return s
}

func (s *webhookSender) run() {
	for s.ctx.Err() == nil {
		changed := s.term.Node.StateChanged()
		sent := s.sendBatch(s.term.Node.State())
		s.commit()
		switch {
		case sent:
		case s.progress != s.committed:
			waitForChange(s.ctx, changed, time.After(webhookCommitInterval))
		case s.progress.Gone:
			return
		case len(s.queue) > 0:
			waitForChange(s.ctx, changed, time.After(minWebhookBackoff))
		default:
			waitForChange(s.ctx, changed, nil)
		}
	}
}

// replaceQueue drops the queued events in favor of a notice that covers them.
func (s *webhookSender) replaceQueue(missed api.MissedEvents) {
	id := fmt.Sprintf("%s_missed_%d_%d", s.hook.ID, s.hook.CursorRevision, missed.LastSeq)
	s.queue = []*webhookMessage{{id: id, missed: &missed}}
	s.lastRead = missed.LastSeq
}

// fillQueue reads new events, unless a notice must precede them.
func (s *webhookSender) fillQueue(log *audit.Log) {
	if len(s.queue) > 0 && s.queue[0].missed != nil {
		return
	}
	if evicted, _ := log.LastEvicted(); s.lastRead < evicted {
		s.replaceQueue(api.MissedEvents{FirstSeq: s.progress.LastDeliveredSeq + 1, LastSeq: evicted})
		return
	}
	for e := range log.EventsAfter(s.lastRead) {
		if len(s.queue) == maxWebhookQueueLen {
			break
		}
		s.lastRead = e.Seq
		if s.hook.SubscribesToType(e.Type) {
			id := fmt.Sprintf("%s_%d_%s", s.hook.ID, e.Seq, e.Hash[:8])
			s.queue = append(s.queue, &webhookMessage{id: id, event: e})
		}
	}
	if len(s.queue) == 0 && s.lastRead > s.progress.LastDeliveredSeq+maxWebhookCursorLag {
		s.progress.LastDeliveredSeq = s.lastRead
	}
}

// due returns the next batch. Messages that have not failed come first.
func (s *webhookSender) due(now time.Time) (batch []*webhookMessage) {
	seen := map[string]bool{}
	for _, m := range s.queue {
		var subject string
		if m.event != nil {
			subject = cmp.Or(m.event.DomainID, m.event.Tenant)
		}
		if !seen[subject] && !now.Before(m.retryAt) {
			batch = append(batch, m)
		}
		seen[subject] = true
	}
	slices.SortStableFunc(batch, func(a, b *webhookMessage) int { return a.retryAt.Compare(b.retryAt) })
	return batch[:min(len(batch), maxWebhookBatchSize)]
}

// sendBatch sends the messages that are due, and reports whether there were any.
func (s *webhookSender) sendBatch(st state.State) bool {
	h, exists := st.Accounts().Webhook(s.hook.ID)
	isCurrent := exists && h.CursorRevision == s.hook.CursorRevision
	if !isCurrent || s.progress.Gone || s.term.Now().Before(s.pausedUntil) {
		return false
	}
	s.fillQueue(st.AuditLog())
	batch := s.due(s.term.Now())
	if len(batch) == 0 {
		return false
	}
	results := make([]webhook.Result, len(batch))
	var wg sync.WaitGroup
	for i, m := range batch {
		d := WebhookDelivery{Webhook: h, ID: m.id, State: st, Event: m.event, Missed: m.missed}
		wg.Go(func() { results[i] = s.term.DeliverWebhook(s.ctx, d) })
	}
	wg.Wait()

	now := s.term.Now()
	var pause time.Duration
	if !slices.ContainsFunc(results, webhook.Result.OK) {
		pause = minWebhookBackoff // The receiver may be down.
	}
	for i, m := range batch {
		r := results[i]
		s.remember(m, r, now)
		if r.OK() {
			s.dequeue(m)
			continue
		}
		m.backoff = min(max(2*m.backoff, r.RetryAfter, minWebhookBackoff), maxWebhookBackoff)
		m.retryAt = now.Add(m.backoff)
		pause = max(pause, min(r.RetryAfter, maxWebhookPause))
		s.progress.Gone = s.progress.Gone || r.Status == http.StatusGone
	}
	s.pausedUntil = now.Add(pause)
	if len(s.queue) > 0 && s.queue[0].backoff > 0 {
		s.noteOldestFails(now)
	}
	return true
}

// dequeue removes a delivered message, and advances the cursor if it was the oldest.
func (s *webhookSender) dequeue(m *webhookMessage) {
	i := slices.Index(s.queue, m)
	s.queue = slices.Delete(s.queue, i, i+1)
	if i > 0 {
		return
	}
	s.progress.FailingSince = 0
	s.progress.RestoreAnnounced = true // That notice precedes all other messages.
	s.progress.LastDeliveredSeq = s.lastRead
	if len(s.queue) > 0 {
		s.progress.LastDeliveredSeq = s.queue[0].event.Seq - 1
	}
}

// noteOldestFails marks the webhook as failing, and gives up on the queue after too long.
func (s *webhookSender) noteOldestFails(now time.Time) {
	s.progress.FailingSince = cmp.Or(s.progress.FailingSince, now.Unix())
	isOverdue := now.Sub(time.Unix(s.progress.FailingSince, 0)) >= webhookGiveUpTimeout
	if e := s.queue[0].event; e != nil && isOverdue {
		s.term.Logger.Warn("skipping webhook events after five days of failures", "webhook", s.hook.ID, "event", e.Seq)
		s.replaceQueue(api.MissedEvents{FirstSeq: e.Seq, LastSeq: s.lastRead})
	}
}

// remember keeps an attempt, to help operators debug the receiver.
func (s *webhookSender) remember(m *webhookMessage, r webhook.Result, now time.Time) {
	a := r.Attempt(m.id, api.EventsMissed, now)
	if m.event != nil {
		a.MessageType = m.event.Type
		a.EventSeq = m.event.Seq
		a.Domain = m.event.Domain
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts = slices.Insert(s.attempts[:min(len(s.attempts), maxWebhookAttempts-1)], 0, a)
}

// commit tells the next leader where to resume, if that is due.
func (s *webhookSender) commit() {
	if s.ctx.Err() != nil || s.progress == s.committed || s.term.Now().Before(s.nextCommit) {
		return
	}
	s.nextCommit = s.term.Now().Add(webhookCommitInterval)
	if len(s.term.propose("webhooks", s.progress)) > 0 {
		s.committed = s.progress
	}
}
