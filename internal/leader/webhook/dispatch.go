package webhook

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"time"

	"authd/api"
	"authd/internal/fairqueue"
	"authd/internal/leader/job"
	"authd/state"
	"authd/state/accounts"
	"authd/state/audit"
)

const (
	// webhookCommitInterval is how long a webhook's progress waits to be committed. The next
	// leader repeats the deliveries since the last commit.
	webhookCommitInterval = time.Second
	// maxWebhookCursorLag is how many unsubscribed events may pass without a commit. The next
	// leader would report them as missed once the audit log has evicted them.
	maxWebhookCursorLag = audit.MaxEvents / 10

	maxWebhookAttempts = 20 // attempts that the leader remembers

	// webhookSlots is the number of concurrent requests in a [webhookLane].
	webhookSlots = 8
	// webhookStallTimeout is when a first attempt that has no answer stops counting as one of them.
	// Requests time out after 15 seconds, so at most 240 hang at once.
	webhookStallTimeout = 500 * time.Millisecond

	// The delay before a message is retried doubles from minWebhookBackoff to maxWebhookBackoff.
	minWebhookBackoff = 5 * time.Second
	maxWebhookBackoff = 5 * time.Minute
	// webhookGiveUpTimeout is how long an event is retried before it is reported as missed.
	webhookGiveUpTimeout = 5 * 24 * time.Hour
)

// Config configures a [Dispatcher].
type Config struct {
	// Deliver makes one attempt to send a message to a webhook. It must return soon after ctx is
	// done. If it is nil, nothing is delivered.
	Deliver func(ctx context.Context, d Delivery) Result
}

// A Delivery is one message to a webhook. Either Event or Missed is set.
type Delivery struct {
	Webhook accounts.Webhook
	ID      string      // the same for all attempts, and for an event also for all leaders
	State   state.State // the current state
	Event   *audit.Event
	Missed  *api.MissedEvents
}

// A Dispatcher runs a [webhookSender] for each webhook, so that no receiver waits for
// another.
type Dispatcher struct {
	term *job.Term
	cfg  Config

	mu      sync.Mutex
	senders map[string]*webhookSender // by webhook ID; guarded by mu
}

// NewDispatcher returns a Dispatcher for the term t.
func NewDispatcher(t *job.Term, cfg Config) *Dispatcher {
	return &Dispatcher{term: t, cfg: cfg, senders: map[string]*webhookSender{}}
}

// Start starts the deliveries, which run until the term ends. Without [Config.Deliver], it does
// nothing.
func (w *Dispatcher) Start() {
	if w.cfg.Deliver != nil {
		w.term.Go(w.run)
	}
}

func (w *Dispatcher) run() {
	for w.term.Context().Err() == nil {
		changed := w.term.StateChanged()
		w.updateSenders(w.term.State().Accounts())
		w.term.WaitForChange(changed, nil)
	}
}

// updateSenders starts and stops senders. A replay gives a webhook a new one.
func (w *Dispatcher) updateSenders(a *accounts.Accounts) {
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
			s := newWebhookSender(w.term, w.cfg, h)
			w.senders[h.ID] = s
			w.term.Go(s.run)
		}
	}
}

// RecentAttempts returns the last delivery attempts of a webhook in this term, newest first.
func (w *Dispatcher) RecentAttempts(id string) []api.WebhookAttempt {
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

// A webhookSender sends each event of one webhook at once, whatever became of earlier ones, and
// retries the failures on the side. Events may thus arrive in any order.
//
// Only the goroutine of run uses its fields, unless they say otherwise.
type webhookSender struct {
	term  *job.Term
	cfg   Config
	hook  accounts.Webhook // as it was when the sender started
	ctx   context.Context
	stop  context.CancelFunc
	calls chan func() // see call

	lastRead uint64
	// pending holds the unaccepted events up to lastRead, oldest first, among some that are done.
	// The audit log limits its length.
	pending        []*webhookMessage
	notice         *webhookMessage // or nil
	first, retries webhookLane

	progress, committed accounts.RecordDeliveries
	needsCommit         bool

	mu       sync.Mutex
	attempts []api.WebhookAttempt // newest first; guarded by mu
}

// A webhookMessage is an event, or a notice of missed events.
type webhookMessage struct {
	id     string
	seq    uint64
	tenant string
	at     time.Time // of the event
	missed *api.MissedEvents

	backoff      time.Duration
	failingSince int64 // in Unix seconds, or 0
	isDone       bool  // it was accepted, or a notice has replaced it
}

// A webhookLane holds the messages that wait for one of [webhookSlots]. Tenants take turns, so that
// one's backlog does not delay the others.
type webhookLane struct {
	fairqueue.RoundRobin[*webhookMessage]
	numBusy int
}

func newWebhookSender(t *job.Term, cfg Config, h accounts.Webhook) *webhookSender {
	s := &webhookSender{term: t, cfg: cfg, hook: h, lastRead: h.LastDeliveredSeq, calls: make(chan func())}
	s.ctx, s.stop = context.WithCancel(t.Context())
	s.progress = accounts.RecordDeliveries{
		ID:               h.ID,
		Revision:         h.CursorRevision,
		LastDeliveredSeq: h.LastDeliveredSeq,
		Pending:          h.Pending,
		FailingSince:     h.FailingSince,
	}
	s.committed = s.progress
	return s
}

func (s *webhookSender) run() {
	defer s.stop()
	s.resume(s.term.State())
	var commitDue <-chan time.Time
	for {
		changed := s.term.StateChanged()
		st := s.term.State()
		h, ok := st.Accounts().Webhook(s.hook.ID)
		if !ok || h.CursorRevision != s.hook.CursorRevision || h.DisabledReason != "" {
			return
		}
		s.readNewEvents(st)
		s.expire(st)
		s.send(st, &s.first, webhookStallTimeout)
		s.send(st, &s.retries, minWebhookBackoff)
		if s.needsCommit && commitDue == nil {
			commitDue = time.After(webhookCommitInterval)
		}
		select {
		case <-changed:
		case f := <-s.calls:
			f()
		case <-commitDue:
			commitDue = nil
			s.commit()
		case <-s.ctx.Done():
			return
		}
	}
}

// call makes the goroutine of run call f, unless the sender stops first.
func (s *webhookSender) call(f func()) {
	select {
	case s.calls <- f:
	case <-s.ctx.Done():
	}
}

// resume queues what the previous sender left.
func (s *webhookSender) resume(st state.State) {
	if s.hook.RestoreNoticePending {
		s.announce(st, api.MissedEvents{LastSeq: s.lastRead, CausedByRestore: true})
	}
	for _, r := range s.hook.Pending {
		s.enqueue(st, r, s.hook.FailingSince)
	}
}

func (s *webhookSender) readNewEvents(st state.State) {
	head, _ := st.AuditLog().Head()
	if head <= s.lastRead {
		return
	}
	s.enqueue(st, accounts.SeqRange{First: s.lastRead + 1, Last: head}, 0)
	s.lastRead = head
	s.needsCommit = s.needsCommit || head > s.committed.LastDeliveredSeq+maxWebhookCursorLag
}

// enqueue queues the first attempts of the subscribed events in r.
func (s *webhookSender) enqueue(st state.State, r accounts.SeqRange, failingSince int64) {
	if evicted := st.AuditLog().LastEvicted(); r.First <= evicted {
		s.announce(st, api.MissedEvents{FirstSeq: r.First, LastSeq: min(r.Last, evicted)})
	}
	for e := range st.AuditLog().EventsAfter(r.First - 1) {
		if e.Seq > r.Last {
			break
		}
		if s.hook.SubscribesToType(e.Type) {
			id := fmt.Sprintf("%s_%d_%s", s.hook.ID, e.Seq, e.Hash[:8])
			m := &webhookMessage{id: id, seq: e.Seq, tenant: e.Tenant, at: e.Time, failingSince: failingSince}
			s.pending = append(s.pending, m)
			s.first.Push(m.tenant, m)
		}
	}
}

// expire gives up on the oldest event if it has left the audit log, or has failed for too long. It
// includes those that would soon follow, because each notice makes the receiver read everything.
func (s *webhookSender) expire(st state.State) {
	for len(s.pending) > 0 && s.pending[0].isDone {
		s.pending = s.pending[1:]
	}
	if len(s.pending) == 0 {
		return
	}
	oldest := s.pending[0]
	cutoff := s.term.Now().Add(-webhookGiveUpTimeout)
	missed := api.MissedEvents{FirstSeq: oldest.seq}
	switch evicted := st.AuditLog().LastEvicted(); {
	case oldest.seq <= evicted:
		missed.LastSeq = evicted + maxWebhookCursorLag
	case oldest.backoff > 0 && oldest.at.Before(cutoff):
		missed.LastSeq = st.AuditLog().LastSeqBefore(cutoff.Add(24 * time.Hour))
	default:
		return
	}
	for _, m := range s.pending {
		m.isDone = m.isDone || m.seq <= missed.LastSeq
	}
	s.term.Logger.Warn("giving up on webhook events", "webhook", s.hook.ID, "first", oldest.seq, "last", missed.LastSeq)
	s.announce(st, missed)
}

// announce queues a notice of missed events. It includes any that the receiver has yet to accept.
func (s *webhookSender) announce(st state.State, missed api.MissedEvents) {
	if old := s.notice; old != nil {
		old.isDone = true
		missed.FirstSeq = min(missed.FirstSeq, cmp.Or(old.missed.FirstSeq, missed.FirstSeq))
		missed.LastSeq = max(missed.LastSeq, old.missed.LastSeq)
		missed.CausedByRestore = old.missed.CausedByRestore
	}
	s.notice = &webhookMessage{id: s.hook.ID + "_missed_" + st.Version(), missed: &missed}
	s.first.Push("", s.notice)
}

// send starts a request for each free slot of lane. A request keeps its slot for at most timeout. A
// failed retry keeps it that long, which spares a receiver that is down.
func (s *webhookSender) send(st state.State, lane *webhookLane, timeout time.Duration) {
	for lane.numBusy < webhookSlots && lane.NumBuckets() > 0 && !s.progress.Gone {
		m := lane.Pop()
		if m.isDone {
			continue
		}
		d := Delivery{Webhook: s.hook, ID: m.id, State: st, Missed: m.missed}
		if m.missed == nil {
			d.Event, _ = st.AuditLog().Event(m.seq)
		}
		lane.numBusy++
		release := sync.OnceFunc(func() { s.call(func() { lane.numBusy-- }) })
		time.AfterFunc(timeout, release)
		s.term.Go(func() {
			r := s.cfg.Deliver(s.ctx, d)
			s.remember(d, r)
			s.call(func() { s.finish(m, r) })
			if r.OK() || lane == &s.first {
				release()
			}
		})
	}
}

// finish handles the result of an attempt to deliver m.
func (s *webhookSender) finish(m *webhookMessage, r Result) {
	s.needsCommit = true
	if r.OK() {
		m.isDone = true
		if m == s.notice {
			s.notice = nil
			s.progress.RestoreAnnounced = true
		}
		return
	}
	s.progress.Gone = s.progress.Gone || r.Status == http.StatusGone
	m.failingSince = cmp.Or(m.failingSince, s.term.Now().Unix())
	m.backoff = min(max(2*m.backoff, r.RetryAfter, minWebhookBackoff), maxWebhookBackoff)
	// An early retry goes first: it probably met a restart of the receiver, whereas each turn of an
	// event that always fails takes seconds.
	push := s.retries.Push
	if m.backoff < time.Minute {
		push = s.retries.PushFirst
	}
	time.AfterFunc(m.backoff, func() { s.call(func() { push(m.tenant, m) }) })
}

// remember keeps an attempt, to help operators debug the receiver.
func (s *webhookSender) remember(d Delivery, r Result) {
	a := r.Attempt(d.ID, api.EventsMissed, s.term.Now())
	if d.Event != nil {
		a.MessageType = d.Event.Type
		a.EventSeq = d.Event.Seq
		a.Domain = d.Event.Domain
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts = slices.Insert(s.attempts[:min(len(s.attempts), maxWebhookAttempts-1)], 0, a)
}

// commit tells the next leader where to resume.
func (s *webhookSender) commit() {
	s.pending = slices.DeleteFunc(s.pending, func(m *webhookMessage) bool { return m.isDone })
	var ranges []accounts.SeqRange
	var failingSince int64
	if s.notice != nil {
		failingSince = s.notice.failingSince
		if missed := s.notice.missed; missed.FirstSeq != 0 {
			ranges = append(ranges, accounts.SeqRange{First: missed.FirstSeq, Last: missed.LastSeq})
		}
	}
	for _, m := range s.pending {
		ranges = append(ranges, accounts.SeqRange{First: m.seq, Last: m.seq})
		if m.failingSince != 0 {
			failingSince = min(m.failingSince, cmp.Or(failingSince, m.failingSince))
		}
	}
	s.progress.LastDeliveredSeq = s.lastRead
	s.progress.Pending = mergeRanges(ranges)
	s.progress.FailingSince = failingSince
	if reflect.DeepEqual(s.progress, s.committed) || len(s.term.Propose("webhooks", s.progress)) > 0 {
		s.committed = s.progress
		s.needsCommit = false
	}
}

// mergeRanges returns at most [accounts.MaxPendingRanges] ranges that cover the given ones, which
// are sorted by their start. The next leader repeats the accepted events in the gaps that it closes.
func mergeRanges(ranges []accounts.SeqRange) []accounts.SeqRange {
	for gap := uint64(1); ; gap *= 2 {
		var merged []accounts.SeqRange
		for _, r := range ranges {
			if n := len(merged); n > 0 && r.First <= merged[n-1].Last+gap {
				merged[n-1].Last = max(merged[n-1].Last, r.Last)
			} else {
				merged = append(merged, r)
			}
		}
		if len(merged) <= accounts.MaxPendingRanges {
			return merged
		}
	}
}
