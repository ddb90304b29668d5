package leader

import (
	"cmp"
	"fmt"
	"strings"
	"time"
	"unicode"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

const (
	// maxInFlightPerWebhook limits the concurrent deliveries to one receiver. Events of the same
	// domain are never delivered concurrently.
	maxInFlightPerWebhook = 8
	// maxWebhookEventsPerRead limits the events that are scanned for one receiver before the others
	// are served, including events that it does not subscribe to. A webhook's owner can rewind it
	// to the oldest event at any time.
	maxWebhookEventsPerRead = 5000
	// maxQueuedEventsPerWebhook limits the events that are queued in memory for one receiver,
	// behind one that it does not accept. If the leader dies, at most this many are delivered
	// again.
	maxQueuedEventsPerWebhook = 1000
	// webhookEventGiveUpTimeout is how long the delivery of an event is retried.
	webhookEventGiveUpTimeout = 5 * 24 * time.Hour
	// minFailingBeforeWebhookDisable is how long the current leader must have seen failures before
	// it disables a webhook. A new leader does not yet know which events the receiver accepts.
	minFailingBeforeWebhookDisable = time.Hour
	// maxWebhookRetryAfterPerDomain caps a receiver's Retry-After for the event's domain, and
	// maxWholeWebhookRetryAfter caps it for all other domains. The reply to one event must not stop
	// those for long.
	maxWebhookRetryAfterPerDomain = 24 * time.Hour
	maxWholeWebhookRetryAfter     = time.Minute
	// minWebhookEarlyRetryInterval is the shortest time between two attempts when a new event
	// triggers an early retry.
	minWebhookEarlyRetryInterval = 5 * time.Second
)

// webhookRetryDelays holds the delays between attempts when there is no new event. The last one
// repeats, because a receiver may recover at any time and one request an hour costs nothing.
var webhookRetryDelays = [...]time.Duration{5 * time.Second, 30 * time.Second, 2 * time.Minute, 10 * time.Minute, 30 * time.Minute, time.Hour}

// A webhookBackoff determines when a failed delivery is retried. The delay grows with each failure,
// and a new event cuts it short.
type webhookBackoff struct {
	numFailures   int       // index into webhookRetryDelays
	retryAt       time.Time // next regular attempt; zero means now
	lastFailureAt time.Time
	hasNewEvent   bool // an event has arrived since the last attempt
}

// nextAttemptAt returns the earliest time for the next attempt.
func (b *webhookBackoff) nextAttemptAt() time.Time {
	if soon := b.lastFailureAt.Add(minWebhookEarlyRetryInterval); b.hasNewEvent && soon.Before(b.retryAt) {
		return soon
	}
	return b.retryAt
}

// recordFailure starts the next delay. The failure of an early retry for a new event neither
// restarts nor lengthens the current delay.
func (b *webhookBackoff) recordFailure(now time.Time) {
	b.lastFailureAt = now
	if !now.Before(b.retryAt) {
		b.retryAt = now.Add(webhookRetryDelays[min(b.numFailures, len(webhookRetryDelays)-1)])
		b.numFailures++
	}
}

// A webhookEndpoint holds the delivery state of one webhook. Only the dispatcher's goroutine uses
// it.
//
// Each domain's events have their own queue, so that they arrive in order and an event that the
// receiver rejects blocks only its domain. A receiver that accepts nothing is considered down. It
// then gets one event at a time, and after the first success all others are sent at once.
type webhookEndpoint struct {
	hook             accounts.Webhook               // copy from the replicated state
	queuedThroughSeq uint64                         // matching events up to here are queued or delivered
	queuesByDomain   map[state.ID]*domainEventQueue // by domain; the zero ID holds events without one
	// numQueued counts the events in queuesByDomain, and inFlight those that are being delivered.
	numQueued, inFlight int

	numFailingDomains    int       // domains that began to fail since the last success
	webhookBackoff                 // applies while the receiver is down
	pausedUntil          time.Time // the receiver asked for a pause until then
	peekedThroughSeq     uint64    // peekForNewEvents has looked up to here
	firstFailureThisTerm time.Time // first failure in this term
	lastSuccessAt        time.Time // last success in this term

	deliveredSeq            uint64 // latest event that was accepted or skipped
	oldestEventFailingSince int64  // first failure of the oldest queued event, or 0
	backupRestoreAnnounced  bool   // the receiver has been told of the restore
	disableReason           string // set if the webhook is to be disabled
}

// A domainEventQueue holds the sequence numbers of one domain's undelivered events, oldest first.
type domainEventQueue struct {
	eventSeqs []uint64
	inFlight  bool
	webhookBackoff
	// numEarlyRetries counts how often the backoff was cut short because the receiver accepted
	// another event. If it rejects this event every time, the event itself is the cause.
	numEarlyRetries int
	// notBefore is the end of the receiver's Retry-After. Unlike the backoff, it is cut short only
	// while the webhook is at maxQueuedEventsPerWebhook.
	notBefore time.Time
}

// A WebhookDelivery is one message to a webhook: an event, or a notice that events are missing.
type WebhookDelivery struct {
	Webhook accounts.Webhook
	ID      string      // the same for all attempts and leaders
	State   state.State // the current state
	// Event is nil for a notice that the events FirstMissingSeq through LastMissingSeq are no
	// longer available. FirstMissingSeq is 0 if a restored backup replaced all events.
	Event                           *audit.Event
	FirstMissingSeq, LastMissingSeq uint64

	domain  state.ID
	queue   *domainEventQueue
	givenUp bool // given up after being rejected for too long
}

// A WebhookDeliveryResult is the outcome of one attempt to deliver a webhook. It is sent between
// nodes with its field names as CBOR keys.
type WebhookDeliveryResult struct {
	Status     int    // HTTP status code, or 0 if there was no response
	Failure    string // why there was no response
	Body       string // first kilobyte of the response
	Duration   time.Duration
	RetryAfter time.Duration // delay that the receiver asked for, or 0
}

// OK reports whether the receiver accepted the delivery.
func (r *WebhookDeliveryResult) OK() bool { return r.Status >= 200 && r.Status < 300 }

func (r *WebhookDeliveryResult) describe() string {
	if r.Status == 0 {
		return r.Failure
	}
	return fmt.Sprintf("HTTP status %d", r.Status)
}

func newWebhookEndpoint(h accounts.Webhook) *webhookEndpoint {
	return &webhookEndpoint{hook: h, queuedThroughSeq: h.LastDeliveredSeq, queuesByDomain: map[state.ID]*domainEventQueue{}, oldestEventFailingSince: h.FailingSince}
}

// isDown reports whether the receiver appears to accept no events at all.
func (e *webhookEndpoint) isDown() bool { return e.numFailingDomains >= maxInFlightPerWebhook }

// oldestQueuedSeq returns the sequence number of the oldest queued event, or 0 if there is none.
func (e *webhookEndpoint) oldestQueuedSeq() (seq uint64) {
	for _, q := range e.queuesByDomain {
		if seq == 0 || q.eventSeqs[0] < seq {
			seq = q.eventSeqs[0]
		}
	}
	return seq
}

// deliveredThroughSeq returns the sequence number up to which all events have been delivered.
func (e *webhookEndpoint) deliveredThroughSeq() uint64 {
	if seq := e.oldestQueuedSeq(); seq != 0 {
		return seq - 1
	}
	return e.queuedThroughSeq
}

// dueDeliveries returns the deliveries to start now, and counts them as in flight. The wakeAt
// result is when more may be due, or zero if that takes a new event or a finished delivery.
func (e *webhookEndpoint) dueDeliveries(st state.State, now time.Time) (list []WebhookDelivery, wakeAt time.Time) {
	if e.disableReason != "" {
		return nil, wakeAt
	}
	e.peekForNewEvents(st)
	if wait := laterTime(e.pausedUntil, e.nextAttemptAt()); now.Before(wait) {
		return nil, wait
	}
	if dropped, _ := st.AuditLog().LastEvicted(); e.deliveredThroughSeq() < dropped || e.hook.RestoreNoticePending && !e.backupRestoreAnnounced {
		return e.missingEventsNotice(st, dropped), wakeAt
	}
	e.fillQueues(st)
	for {
		id, q, wakeAt := e.nextQueue(now)
		if q == nil {
			if head, _ := st.AuditLog().Head(); e.queuedThroughSeq < head && e.numQueued < maxQueuedEventsPerWebhook {
				wakeAt = now // more events remain to be read
			}
			return list, wakeAt
		}
		event, ok := st.AuditLog().Event(q.eventSeqs[0])
		if !ok {
			panic(fmt.Sprintf("queued event %d of domain %s is missing from the audit log", q.eventSeqs[0], id))
		}
		q.inFlight, q.hasNewEvent, e.hasNewEvent = true, false, false
		e.inFlight++
		list = append(list, WebhookDelivery{
			Webhook: e.hook, ID: fmt.Sprintf("%s_%d_%s", e.hook.ID, event.Seq, event.Hash[:8]), State: st, Event: event, domain: id, queue: q,
		})
	}
}

// peekForNewEvents sets hasNewEvent if an event has arrived for a receiver that is backing off.
func (e *webhookEndpoint) peekForNewEvents(st state.State) {
	if e.hasNewEvent || e.retryAt.IsZero() {
		return
	}
	from := max(e.queuedThroughSeq, e.peekedThroughSeq)
	e.peekedThroughSeq = lastWebhookSeqToRead(st, from)
	for range st.AuditLog().EventsMatching(e.hook.SubscribesToType, from, e.peekedThroughSeq) {
		e.hasNewEvent = true
		break
	}
}

// missingEventsNotice returns the delivery that tells the receiver which events it will not get. It
// returns nil while another delivery is in flight, because the notice must be sent alone.
func (e *webhookEndpoint) missingEventsNotice(st state.State, dropped uint64) []WebhookDelivery {
	if e.inFlight > 0 {
		return nil
	}
	e.inFlight++
	e.hasNewEvent = false
	d := WebhookDelivery{Webhook: e.hook, State: st, FirstMissingSeq: e.deliveredThroughSeq() + 1, LastMissingSeq: max(dropped, e.deliveredThroughSeq())}
	if e.hook.RestoreNoticePending && !e.backupRestoreAnnounced {
		d.FirstMissingSeq = 0
	}
	d.ID = fmt.Sprintf("%s_missing_%d_%d", e.hook.ID, e.hook.CursorRevision, d.LastMissingSeq)
	return []WebhookDelivery{d}
}

// lastWebhookSeqToRead returns the last sequence number that one read starting after the given one
// may cover.
func lastWebhookSeqToRead(st state.State, after uint64) uint64 {
	head, _ := st.AuditLog().Head()
	return max(after, min(head, after+maxWebhookEventsPerRead))
}

// fillQueues reads new events into the queues.
func (e *webhookEndpoint) fillQueues(st state.State) {
	if e.numQueued >= maxQueuedEventsPerWebhook {
		return
	}
	last := lastWebhookSeqToRead(st, e.queuedThroughSeq)
	for event := range st.AuditLog().EventsMatching(e.hook.SubscribesToType, e.queuedThroughSeq, last) {
		id, _ := state.ParseID(event.DomainID) // zero for an event without a domain
		q := e.queuesByDomain[id]
		if q == nil {
			q = &domainEventQueue{}
			e.queuesByDomain[id] = q
		}
		q.eventSeqs = append(q.eventSeqs, event.Seq)
		e.queuedThroughSeq = event.Seq
		q.hasNewEvent, e.hasNewEvent = true, true
		e.numQueued++
		if e.numQueued == maxQueuedEventsPerWebhook {
			return
		}
	}
	e.queuedThroughSeq = last
}

// nextQueue returns the queue to deliver from next. If none is ready, it returns nil and the time
// at which one will be. While the receiver is down, it picks the queue that failed least recently,
// so that an event that is always rejected cannot hide that others are accepted.
func (e *webhookEndpoint) nextQueue(now time.Time) (id state.ID, best *domainEventQueue, wakeAt time.Time) {
	if e.inFlight >= maxInFlightPerWebhook || e.isDown() && e.inFlight > 0 {
		return id, nil, wakeAt
	}
	for domain, q := range e.queuesByDomain {
		notBefore := q.notBefore
		if limit := q.lastFailureAt.Add(maxWholeWebhookRetryAfter); e.numQueued >= maxQueuedEventsPerWebhook && limit.Before(notBefore) {
			// No more events are read until some are delivered, so this queue delays all domains.
			notBefore = limit
		}
		switch {
		case q.inFlight:
		case now.Before(notBefore):
			wakeAt = earlierNonZero(wakeAt, notBefore)
		case !e.isDown() && now.Before(q.nextAttemptAt()):
			wakeAt = earlierNonZero(wakeAt, q.nextAttemptAt())
		case best == nil, e.isDown() && q.lastFailureAt.Before(best.lastFailureAt), (!e.isDown() || q.lastFailureAt.Equal(best.lastFailureAt)) && q.eventSeqs[0] < best.eventSeqs[0]:
			id, best = domain, q
		}
	}
	return id, best, wakeAt
}

// earlierNonZero returns the earlier of two times, where the zero time means never.
func earlierNonZero(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func laterTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// applyResult updates e with the result of a delivery.
func (e *webhookEndpoint) applyResult(d *WebhookDelivery, res WebhookDeliveryResult, now time.Time) {
	e.inFlight--
	if d.queue != nil {
		d.queue.inFlight = false
	}
	switch {
	case res.OK():
		e.handleSuccess(d, now)
	case res.Status == 410:
		e.disableReason = "the endpoint responded with 410 Gone"
	default:
		e.handleFailure(d, res, now)
	}
}

// handleSuccess dequeues an accepted delivery, and resets or shortens the backoffs.
func (e *webhookEndpoint) handleSuccess(d *WebhookDelivery, now time.Time) {
	for _, q := range e.queuesByDomain {
		// The receiver works, so it may now accept events that it rejected before.
		if soon := q.lastFailureAt.Add(minWebhookEarlyRetryInterval << min(q.numEarlyRetries, len(webhookRetryDelays)*2)); soon.Before(q.retryAt) {
			q.retryAt = soon
			q.numEarlyRetries++
		}
	}
	e.numFailingDomains = 0
	e.webhookBackoff = webhookBackoff{}
	e.pausedUntil = time.Time{}
	e.lastSuccessAt = now
	if d.Event == nil {
		e.queuesByDomain = map[state.ID]*domainEventQueue{}
		e.numQueued = 0
		e.queuedThroughSeq = d.LastMissingSeq
		e.oldestEventFailingSince = 0
		e.backupRestoreAnnounced = true
		e.deliveredSeq = d.LastMissingSeq
		return
	}
	e.deliveredSeq = max(e.deliveredSeq, d.Event.Seq)
	d.queue.notBefore = time.Time{}
	e.dequeue(d)
}

// dequeue removes a finished event from its queue, which lets the domain's next event be delivered.
func (e *webhookEndpoint) dequeue(d *WebhookDelivery) {
	if e.oldestQueuedSeq() == d.Event.Seq {
		e.oldestEventFailingSince = 0
	}
	e.numQueued--
	d.queue.webhookBackoff = webhookBackoff{}
	d.queue.numEarlyRetries = 0
	d.queue.eventSeqs = d.queue.eventSeqs[1:]
	if len(d.queue.eventSeqs) == 0 {
		delete(e.queuesByDomain, d.domain)
	}
}

// handleFailure backs off after a failed delivery. After webhookEventGiveUpTimeout it skips the
// event if the receiver accepts others, and otherwise disables the webhook.
func (e *webhookEndpoint) handleFailure(d *WebhookDelivery, res WebhookDeliveryResult, now time.Time) {
	if e.firstFailureThisTerm.IsZero() {
		e.firstFailureThisTerm = now
	}
	if q := d.queue; q != nil {
		if q.numFailures == 0 {
			e.numFailingDomains++
		}
		q.recordFailure(now)
		if res.RetryAfter > 0 {
			q.notBefore = now.Add(min(res.RetryAfter, maxWebhookRetryAfterPerDomain))
		}
	}
	if e.inFlight == 0 && (d.queue == nil || e.isDown()) {
		e.recordFailure(now)
	}
	if res.RetryAfter > 0 {
		e.pausedUntil = laterTime(e.pausedUntil, now.Add(min(res.RetryAfter, maxWholeWebhookRetryAfter)))
	}
	if d.Event != nil && e.oldestQueuedSeq() != d.Event.Seq && !e.isDown() {
		return
	}
	if e.oldestEventFailingSince == 0 {
		e.oldestEventFailingSince = now.Unix()
	}
	since := time.Unix(e.oldestEventFailingSince, 0)
	switch {
	case now.Sub(since) < webhookEventGiveUpTimeout:
	case e.lastSuccessAt.After(since):
		// The receiver accepts other events, so this one is the cause.
		if d.Event != nil && e.oldestQueuedSeq() == d.Event.Seq {
			d.givenUp = true
			e.deliveredSeq = max(e.deliveredSeq, d.Event.Seq)
			e.dequeue(d)
		}
	case now.Sub(e.firstFailureThisTerm) >= minFailingBeforeWebhookDisable:
		e.disableReason = sanitizeWebhookDisableReason(fmt.Sprintf("the endpoint has not accepted event %d for five days: %s", cmp.Or(e.oldestQueuedSeq(), d.LastMissingSeq), res.describe()))
	}
}

// sanitizeWebhookDisableReason turns text into a reason that the state machine accepts: valid UTF-8
// of limited length, without control characters. A receiver controls parts of some errors, such as
// the names in its certificate.
func sanitizeWebhookDisableReason(text string) string {
	text = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(text, "?"))
	return strings.ToValidUTF8(text[:min(len(text), apply.MaxDisplayTextLen)], "")
}

// maxWebhookCursorLag is how far a committed cursor may fall behind while only unsubscribed events
// occur. It is far below the number of retained events, so that the next leader does not report
// them as missing.
const maxWebhookCursorLag = audit.MaxEvents / 10

// cursorToCommit returns the webhook's current cursor, and reports whether it has changed enough to
// be committed.
func (e *webhookEndpoint) cursorToCommit() (cursor accounts.WebhookCursor, ok bool) {
	cursor = accounts.WebhookCursor{ID: e.hook.ID, Revision: e.hook.CursorRevision, LastDeliveredSeq: e.deliveredThroughSeq(), FailingSince: e.oldestEventFailingSince, RestoreAnnounced: e.backupRestoreAnnounced}
	moved := cursor.LastDeliveredSeq > e.hook.LastDeliveredSeq && (e.deliveredSeq > e.hook.LastDeliveredSeq || cursor.LastDeliveredSeq-e.hook.LastDeliveredSeq > maxWebhookCursorLag)
	return cursor, moved || cursor.FailingSince != e.hook.FailingSince || e.hook.RestoreNoticePending && e.backupRestoreAnnounced
}
