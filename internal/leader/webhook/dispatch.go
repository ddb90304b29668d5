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
	// commitInterval is how long a webhook's progress waits to be committed. The next
	// leader repeats the deliveries since the last commit.
	commitInterval = time.Second
	// Events to which a webhook does not subscribe cause no commit, until maxCursorLag of them have
	// passed. Without that limit, the audit log would evict events after the committed position, and
	// the next leader would report them as missed.
	maxCursorLag = audit.MaxEvents / 10

	maxRememberedAttempts = 20 // attempts that the leader remembers

	// slotsPerLane is the number of concurrent requests in a [requestLane].
	slotsPerLane = 8
	// A first attempt that has no answer after stallTimeout gives up its slot, although its request
	// goes on. Requests time out after 15 seconds, so at most 240 hang at once.
	stallTimeout = 500 * time.Millisecond

	// The delay before a message is retried doubles from minBackoff to maxBackoff.
	minBackoff = 5 * time.Second
	maxBackoff = 5 * time.Minute
	// giveUpTimeout is how long an event is retried before it is reported as missed.
	giveUpTimeout = 5 * 24 * time.Hour
)

// Config configures a [Dispatcher].
type Config struct {
	// Deliver makes one attempt to send a message to a webhook. It must return soon after ctx is
	// done. If it is nil, nothing is delivered.
	Deliver func(ctx context.Context, d Delivery) Result
}

// A Delivery is one message to a webhook. It holds either an Event, or in Missed a notice that
// names the events on which the leader has given up.
type Delivery struct {
	Webhook accounts.Webhook
	ID      string      // the same for all attempts, and for an event also for all leaders
	State   state.State // the current state
	Event   *audit.Event
	Missed  *api.MissedEvents
}

// A Dispatcher runs a [worker] for each webhook, so that no receiver waits for
// another.
type Dispatcher struct {
	term *job.Term
	cfg  Config

	mu      sync.Mutex
	workers map[string]*worker // by webhook ID; guarded by mu
}

// NewDispatcher returns a Dispatcher for the term t.
func NewDispatcher(t *job.Term, cfg Config) *Dispatcher {
	return &Dispatcher{term: t, cfg: cfg, workers: map[string]*worker{}}
}

// Start starts the deliveries, which run until the term ends. Without [Config.Deliver], it does
// nothing.
func (d *Dispatcher) Start() {
	if d.cfg.Deliver != nil {
		d.term.Go(d.run)
	}
}

func (d *Dispatcher) run() {
	for d.term.Context().Err() == nil {
		changed := d.term.StateChanged()
		d.updateWorkers(d.term.State().Accounts())
		d.term.WaitForChange(changed, nil)
	}
}

// updateWorkers starts a worker for each enabled webhook that has none, and stops those of deleted
// webhooks. If an operator replays a webhook's events, its CursorRevision changes, and it gets a
// new worker that starts at the new position.
func (d *Dispatcher) updateWorkers(a *accounts.Accounts) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, w := range d.workers {
		if h, ok := a.Webhook(id); !ok || h.CursorRevision != w.hook.CursorRevision {
			w.stop()
			delete(d.workers, id)
		}
	}
	for _, h := range a.Webhooks() {
		if d.workers[h.ID] == nil && h.DisabledReason == "" {
			w := newWorker(d.term, d.cfg, h)
			d.workers[h.ID] = w
			d.term.Go(w.run)
		}
	}
}

// RecentAttempts returns the last delivery attempts of a webhook in this term, newest first.
func (d *Dispatcher) RecentAttempts(id string) []api.WebhookAttempt {
	d.mu.Lock()
	defer d.mu.Unlock()
	w := d.workers[id]
	if w == nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.attempts)
}

// A worker delivers the events of one webhook. It sends each event at once, even if earlier ones
// have failed, and retries the failures separately. Events may thus arrive in any order.
//
// Only the goroutine of run uses its fields, unless they say otherwise.
type worker struct {
	term  *job.Term
	cfg   Config
	hook  accounts.Webhook // as it was when the worker started
	ctx   context.Context
	stop  context.CancelFunc
	calls chan func() // see call

	lastRead uint64
	// pending holds the events up to lastRead that the receiver has not accepted, oldest first. Those
	// that are done stay in it until the next commit. The size of the audit log limits its length.
	pending        []*queuedMessage
	notice         *queuedMessage // or nil
	first, retries requestLane

	progress, committed accounts.RecordDeliveries
	needsCommit         bool

	mu       sync.Mutex
	attempts []api.WebhookAttempt // newest first; guarded by mu
}

// A queuedMessage is a webhook message that awaits delivery: an event, or a notice that the leader
// has given up on some events.
type queuedMessage struct {
	id     string
	seq    uint64
	tenant string
	at     time.Time // of the event
	missed *api.MissedEvents

	backoff          time.Duration
	failingSinceUnix int64 // in Unix seconds, or 0
	isDone           bool  // it was accepted, or a notice has replaced it
}

// A requestLane is a queue of webhook messages, with a count of its requests in progress, which
// [slotsPerLane] limits. Tenants take turns, so that one tenant's backlog does not delay the
// others.
type requestLane struct {
	fairqueue.RoundRobin[*queuedMessage]
	numBusy int
}

func newWorker(t *job.Term, cfg Config, h accounts.Webhook) *worker {
	w := &worker{term: t, cfg: cfg, hook: h, lastRead: h.LastDeliveredSeq, calls: make(chan func())}
	w.ctx, w.stop = context.WithCancel(t.Context())
	w.progress = accounts.RecordDeliveries{
		ID:               h.ID,
		Revision:         h.CursorRevision,
		LastDeliveredSeq: h.LastDeliveredSeq,
		Pending:          h.Pending,
		FailingSince:     h.FailingSince,
	}
	w.committed = w.progress
	return w
}

func (w *worker) run() {
	defer w.stop()
	w.resume(w.term.State())
	var commitDue <-chan time.Time
	for {
		changed := w.term.StateChanged()
		st := w.term.State()
		h, ok := st.Accounts().Webhook(w.hook.ID)
		if !ok || h.CursorRevision != w.hook.CursorRevision || h.DisabledReason != "" {
			return
		}
		w.readNewEvents(st)
		w.expire(st)
		w.send(st, &w.first, stallTimeout)
		w.send(st, &w.retries, minBackoff)
		if w.needsCommit && commitDue == nil {
			commitDue = time.After(commitInterval)
		}
		select {
		case <-changed:
		case f := <-w.calls:
			f()
		case <-commitDue:
			commitDue = nil
			w.commit()
		case <-w.ctx.Done():
			return
		}
	}
}

// call runs f on the worker's own goroutine, which alone may use the worker's fields, unless the
// worker stops first.
func (w *worker) call(f func()) {
	select {
	case w.calls <- f:
	case <-w.ctx.Done():
	}
}

// resume queues the messages that were still undelivered at the last commit, which an earlier
// leader may have made. After a restore, it also tells the receiver that events may be missing.
func (w *worker) resume(st state.State) {
	if w.hook.RestoreNoticePending {
		w.announce(st, api.MissedEvents{LastSeq: w.lastRead, CausedByRestore: true})
	}
	for _, r := range w.hook.Pending {
		w.enqueue(st, r, w.hook.FailingSince)
	}
}

func (w *worker) readNewEvents(st state.State) {
	head, _ := st.AuditLog().Head()
	if head <= w.lastRead {
		return
	}
	w.enqueue(st, accounts.SeqRange{First: w.lastRead + 1, Last: head}, 0)
	w.lastRead = head
	w.needsCommit = w.needsCommit || head > w.committed.LastDeliveredSeq+maxCursorLag
}

// enqueue queues a first delivery attempt for each audit event in the range r to which the webhook
// subscribes. If some events of r have already left the audit log, it queues a notice that the
// receiver has missed them.
func (w *worker) enqueue(st state.State, r accounts.SeqRange, failingSinceUnix int64) {
	if evicted := st.AuditLog().LastEvicted(); r.First <= evicted {
		w.announce(st, api.MissedEvents{FirstSeq: r.First, LastSeq: min(r.Last, evicted)})
	}
	for e := range st.AuditLog().EventsAfter(r.First - 1) {
		if e.Seq > r.Last {
			break
		}
		if w.hook.SubscribesToType(e.Type) {
			id := fmt.Sprintf("%s_%d_%s", w.hook.ID, e.Seq, e.Hash[:8])
			m := &queuedMessage{id: id, seq: e.Seq, tenant: e.Tenant, at: e.Time, failingSinceUnix: failingSinceUnix}
			w.pending = append(w.pending, m)
			w.first.Push(m.tenant, m)
		}
	}
}

// expire gives up on the oldest event if it has left the audit log, or has failed for
// giveUpTimeout. It tells the receiver in a notice, after which the receiver must read all data
// again through the API. That is expensive, so the same notice also gives up on the events that
// would expire soon after.
func (w *worker) expire(st state.State) {
	for len(w.pending) > 0 && w.pending[0].isDone {
		w.pending = w.pending[1:]
	}
	if len(w.pending) == 0 {
		return
	}
	oldest := w.pending[0]
	cutoff := w.term.Now().Add(-giveUpTimeout)
	missed := api.MissedEvents{FirstSeq: oldest.seq}
	switch evicted := st.AuditLog().LastEvicted(); {
	case oldest.seq <= evicted:
		missed.LastSeq = evicted + maxCursorLag
	case oldest.backoff > 0 && oldest.at.Before(cutoff):
		missed.LastSeq = st.AuditLog().LastSeqBefore(cutoff.Add(24 * time.Hour))
	default:
		return
	}
	for _, m := range w.pending {
		m.isDone = m.isDone || m.seq <= missed.LastSeq
	}
	w.term.Logger.Warn("giving up on webhook events", "webhook", w.hook.ID, "first", oldest.seq, "last", missed.LastSeq)
	w.announce(st, missed)
}

// announce queues a message that tells the webhook's receiver which events it will never get. If
// the receiver has yet to accept an earlier notice, the new one replaces it, and covers its events
// too.
func (w *worker) announce(st state.State, missed api.MissedEvents) {
	if old := w.notice; old != nil {
		old.isDone = true
		missed.FirstSeq = min(missed.FirstSeq, cmp.Or(old.missed.FirstSeq, missed.FirstSeq))
		missed.LastSeq = max(missed.LastSeq, old.missed.LastSeq)
		missed.CausedByRestore = old.missed.CausedByRestore
	}
	w.notice = &queuedMessage{id: w.hook.ID + "_missed_" + st.Version(), missed: &missed}
	w.first.Push("", w.notice)
}

// send starts requests for the webhook messages that wait in lane, which has slotsPerLane slots for
// concurrent requests. A request frees its slot when it ends, or after timeout if that is sooner.
// But a retry that fails keeps its slot for the whole timeout, so that a receiver that is down gets
// few requests.
func (w *worker) send(st state.State, lane *requestLane, timeout time.Duration) {
	for lane.numBusy < slotsPerLane && lane.NumBuckets() > 0 && !w.progress.Gone {
		m := lane.Pop()
		if m.isDone {
			continue
		}
		d := Delivery{Webhook: w.hook, ID: m.id, State: st, Missed: m.missed}
		if m.missed == nil {
			d.Event, _ = st.AuditLog().Event(m.seq)
		}
		lane.numBusy++
		release := sync.OnceFunc(func() { w.call(func() { lane.numBusy-- }) })
		time.AfterFunc(timeout, release)
		w.term.Go(func() {
			r := w.cfg.Deliver(w.ctx, d)
			w.remember(d, r)
			w.call(func() { w.finish(m, r) })
			if r.OK() || lane == &w.first {
				release()
			}
		})
	}
}

// finish handles the result of an attempt to deliver m.
func (w *worker) finish(m *queuedMessage, r Result) {
	w.needsCommit = true
	if r.OK() {
		m.isDone = true
		if m == w.notice {
			w.notice = nil
			w.progress.RestoreAnnounced = true
		}
		return
	}
	w.progress.Gone = w.progress.Gone || r.Status == http.StatusGone
	m.failingSinceUnix = cmp.Or(m.failingSinceUnix, w.term.Now().Unix())
	m.backoff = min(max(2*m.backoff, r.RetryAfter, minBackoff), maxBackoff)
	// A message that has failed only a few times goes to the front of the queue, because the receiver
	// was probably just restarting. Otherwise it would wait behind the events that always fail, each
	// of which holds a slot for seconds.
	push := w.retries.Push
	if m.backoff < time.Minute {
		push = w.retries.PushFirst
	}
	time.AfterFunc(m.backoff, func() { w.call(func() { push(m.tenant, m) }) })
}

// remember keeps an attempt, to help operators debug the receiver.
func (w *worker) remember(d Delivery, r Result) {
	a := r.Attempt(d.ID, api.EventsMissed, w.term.Now())
	if d.Event != nil {
		a.MessageType = d.Event.Type
		a.EventSeq = d.Event.Seq
		a.Domain = d.Event.Domain
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.attempts = slices.Insert(w.attempts[:min(len(w.attempts), maxRememberedAttempts-1)], 0, a)
}

// commit proposes the worker's progress, so that the next leader knows where to resume and which
// events to retry. If the proposal fails, needsCommit stays set, and run tries again.
func (w *worker) commit() {
	w.pending = slices.DeleteFunc(w.pending, func(m *queuedMessage) bool { return m.isDone })
	var ranges []accounts.SeqRange
	var failingSinceUnix int64
	if w.notice != nil {
		failingSinceUnix = w.notice.failingSinceUnix
		if missed := w.notice.missed; missed.FirstSeq != 0 {
			ranges = append(ranges, accounts.SeqRange{First: missed.FirstSeq, Last: missed.LastSeq})
		}
	}
	for _, m := range w.pending {
		ranges = append(ranges, accounts.SeqRange{First: m.seq, Last: m.seq})
		if m.failingSinceUnix != 0 {
			failingSinceUnix = min(m.failingSinceUnix, cmp.Or(failingSinceUnix, m.failingSinceUnix))
		}
	}
	w.progress.LastDeliveredSeq = w.lastRead
	w.progress.Pending = mergeRanges(ranges)
	w.progress.FailingSince = failingSinceUnix
	if reflect.DeepEqual(w.progress, w.committed) || len(w.term.Propose("webhooks", w.progress)) > 0 {
		w.committed = w.progress
		w.needsCommit = false
	}
}

// mergeRanges returns at most [accounts.MaxPendingRanges] ranges that cover the given ones, which
// are sorted by their start. If there are too many, it joins the closest ones. The events in those
// gaps were accepted, but the next leader will deliver them again.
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
