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
	// flight is how many events are on their way to one receiver at once. Those of one domain never are.
	maxEndpointInFlight = 8
	// readAtOnce is how many events are read for one receiver before the others have their turn, also those that
	// it does not get. Whoever has webhooks may have them begin anew with the oldest event at any time.
	maxEventsPerRead = 5000
	// ahead is how many events wait for one receiver in memory, behind one that it does not take. If the
	// leader dies, at most as many are sent again.
	maxBufferedEvents = 1000
	// giveUp is for how long an event is tried.
	deliveryGiveUpTimeout = 5 * 24 * time.Hour
	// ownTries is for how long a leader tries by itself before it disables a webhook: a new one does not know
	// yet what the receiver takes.
	minTryDuration = time.Hour
	// longestPause bounds what a receiver asks for with Retry-After, for the domain of the event, and
	// longestHold for all others: the reply to one event must not stop them for long.
	maxDomainRetryAfter   = 24 * time.Hour
	maxEndpointRetryAfter = time.Minute
	// newsPause is the time between two attempts at least, if a new event is the reason to try.
	minRetryInterval = 5 * time.Second
)

// pauses are those between attempts if nothing new happens. The last one repeats: a receiver may be back at
// any time, and one message an hour costs nothing.
var retryDelays = [...]time.Duration{5 * time.Second, 30 * time.Second, 2 * time.Minute, 10 * time.Minute, 30 * time.Minute, time.Hour}

// pause is the time until the next attempt. It grows with each failure, and a new event cuts it short.
type retryBackoff struct {
	numFailures   int       // how often it has grown
	retryAt       time.Time // the next attempt; zero: now
	lastFailureAt time.Time // the last failure
	hasNewEvent   bool      // there is a new event since the last attempt
}

// end is when the next attempt may begin.
func (b *retryBackoff) nextAttemptAt() time.Time {
	if soon := b.lastFailureAt.Add(minRetryInterval); b.hasNewEvent && soon.Before(b.retryAt) {
		return soon
	}
	return b.retryAt
}

// fail begins the next pause. An attempt for a new event comes between two others, and does not make
// their pause longer.
func (b *retryBackoff) recordFailure(now time.Time) {
	b.lastFailureAt = now
	if !now.Before(b.retryAt) {
		b.retryAt = now.Add(retryDelays[min(b.numFailures, len(retryDelays)-1)])
		b.numFailures++
	}
}

// endpoint is what the leader knows of one webhook. Only the goroutine of webhooks touches it.
//
// Each domain's events wait in a queue of their own, so that they arrive in order, and an event that the
// receiver does not take stops its own domain alone. A receiver that takes nothing at all is down: it gets
// one event at a time, and after the first that it takes, all others at once.
type webhookEndpoint struct {
	hook    accounts.Webhook               // as the machine has it
	readSeq uint64                         // up to this event, all that it gets are in queues, or delivered
	queues  map[state.ID]*domainEventQueue // by domain; the zero ID: events of no domain
	// waiting counts the events in queues, flying those on their way.
	numQueued, inFlight int
	maxInFlight         int // how many may be on their way

	numFailingDomains int       // domains that have begun to fail since the receiver last took something
	retryBackoff                // of a receiver that is down
	holdUntil         time.Time // nothing is sent before, because the receiver asked for it
	peekedSeq         uint64    // up to this event, it is known whether there is a new one
	firstFailureAt    time.Time // the first failure that this leader saw
	lastSuccessAt     time.Time // when the receiver last took something from this leader

	deliveredSeq     uint64 // the latest event that the receiver took
	failingSince     int64  // since when it does not take the oldest one that waits; 0: it was not tried
	restoreAnnounced bool   // it knows of the restore
	disableReason    string // why it gets nothing more
}

// hookQueue has the events of one domain, oldest first, by number.
type domainEventQueue struct {
	events   []uint64
	inFlight bool
	retryBackoff
	// ended is how often the pause was cut short because the receiver took something else. If it refuses this
	// event each time, the event is the reason.
	numEarlyRetries int
}

// Delivery is what a receiver is sent.
type Delivery struct {
	Webhook accounts.Webhook
	ID      string      // the same for each attempt, and from each leader
	State   state.State // what is so now
	// Event is nil if events from From to To are missing: nobody remembers them. From is 0 if a backup
	// took the place of all.
	Event    *audit.Event
	From, To uint64

	domain  state.ID // the domain
	queue   *domainEventQueue
	skipped bool // the receiver has refused it for too long
}

// Answer is what came of a delivery.
type DeliveryResult struct {
	Status     int    // of HTTP; 0: there was no answer
	Failure    string // why there was none
	Body       string // its first kilobyte
	Duration   time.Duration
	RetryAfter time.Duration // what the receiver asks for; 0: nothing
	Throttled  bool          // it was not sent, because others had their turn: try after RetryAfter
}

// OK says whether the receiver took it.
func (r *DeliveryResult) OK() bool { return r.Status >= 200 && r.Status < 300 }

func (r *DeliveryResult) describe() string {
	if r.Status == 0 {
		return r.Failure
	}
	return fmt.Sprintf("HTTP status %d", r.Status)
}

func newWebhookEndpoint(h accounts.Webhook) *webhookEndpoint {
	return &webhookEndpoint{hook: h, readSeq: h.After, queues: map[state.ID]*domainEventQueue{}, failingSince: h.FailingSince, maxInFlight: maxEndpointInFlight}
}

// down says whether the receiver seems to take nothing.
func (e *webhookEndpoint) isDown() bool { return e.numFailingDomains >= maxEndpointInFlight }

// oldest is the number of the oldest event that waits; 0: none does.
func (e *webhookEndpoint) oldestQueuedSeq() (seq uint64) {
	for _, q := range e.queues {
		if seq == 0 || q.events[0] < seq {
			seq = q.events[0]
		}
	}
	return seq
}

// place is the last event up to which the receiver has all.
func (e *webhookEndpoint) cursor() uint64 {
	if seq := e.oldestQueuedSeq(); seq != 0 {
		return seq - 1
	}
	return e.readSeq
}

// due is what to send now. wake is when there may be more; zero: when something happens.
func (e *webhookEndpoint) dueDeliveries(st state.State, now time.Time) (list []Delivery, wakeAt time.Time) {
	if e.disableReason != "" {
		return nil, wakeAt
	}
	e.peekForNewEvents(st)
	if wait := laterTime(e.holdUntil, e.nextAttemptAt()); now.Before(wait) {
		return nil, wait
	}
	if dropped, _ := st.AuditLog().Base(); e.cursor() < dropped || e.hook.RestoreNoticePending && !e.restoreAnnounced {
		return e.gapNotice(st, dropped), wakeAt
	}
	e.fillQueues(st)
	for {
		id, q, wakeAt := e.nextQueue(now)
		if q == nil {
			if head, _ := st.AuditLog().Head(); e.readSeq < head && e.numQueued < maxBufferedEvents {
				wakeAt = now // there is more to read
			}
			return list, wakeAt
		}
		event, ok := st.AuditLog().Event(q.events[0])
		if !ok {
			panic(fmt.Sprintf("event %d of domain %s is forgotten, and was not a moment ago", q.events[0], id))
		}
		q.inFlight, q.hasNewEvent, e.hasNewEvent = true, false, false
		e.inFlight++
		list = append(list, Delivery{
			Webhook: e.hook, ID: fmt.Sprintf("%s_%d_%s", e.hook.ID, event.Seq, event.Hash[:8]), State: st, Event: event, domain: id, queue: q,
		})
	}
}

// findNews finds out whether a receiver that is down has a new event.
func (e *webhookEndpoint) peekForNewEvents(st state.State) {
	if e.hasNewEvent || e.retryAt.IsZero() {
		return
	}
	from := max(e.readSeq, e.peekedSeq)
	e.peekedSeq = readLimit(st, from)
	for range st.AuditLog().EventsMatching(e.hook.Tenant, e.hook.SubscribesToType, from, e.peekedSeq) {
		e.hasNewEvent = true
		break
	}
}

// missing tells the receiver first that it will not get some events. Nothing else is sent meanwhile.
func (e *webhookEndpoint) gapNotice(st state.State, dropped uint64) []Delivery {
	if e.inFlight > 0 {
		return nil
	}
	e.inFlight++
	e.hasNewEvent = false
	d := Delivery{Webhook: e.hook, State: st, From: e.cursor() + 1, To: max(dropped, e.cursor())}
	if e.hook.RestoreNoticePending && !e.restoreAnnounced {
		d.From = 0
	}
	d.ID = fmt.Sprintf("%s_missing_%d_%d", e.hook.ID, e.hook.Revision, d.To)
	return []Delivery{d}
}

// readable is the last event that may be read at once after a number.
func readLimit(st state.State, after uint64) uint64 {
	head, _ := st.AuditLog().Head()
	return max(after, min(head, after+maxEventsPerRead))
}

// fill reads events into the queues.
func (e *webhookEndpoint) fillQueues(st state.State) {
	if e.numQueued >= maxBufferedEvents {
		return
	}
	last := readLimit(st, e.readSeq)
	for event := range st.AuditLog().EventsMatching(e.hook.Tenant, e.hook.SubscribesToType, e.readSeq, last) {
		id, _ := state.ParseID(event.DomainID) // the zero ID where there is none
		q := e.queues[id]
		if q == nil {
			q = &domainEventQueue{}
			e.queues[id] = q
		}
		q.events, e.readSeq = append(q.events, event.Seq), event.Seq
		q.hasNewEvent, e.hasNewEvent = true, true
		if e.numQueued++; e.numQueued == maxBufferedEvents {
			return
		}
	}
	e.readSeq = last
}

// choose is the queue whose turn it is; nil: none, before wake. If the receiver is down, it is the one whose last
// attempt is the longest ago: one event that is always refused must not hide that others are taken.
func (e *webhookEndpoint) nextQueue(now time.Time) (id state.ID, best *domainEventQueue, wakeAt time.Time) {
	if e.inFlight >= e.maxInFlight || e.isDown() && e.inFlight > 0 {
		return id, nil, wakeAt
	}
	for domain, q := range e.queues {
		switch {
		case q.inFlight:
		case !e.isDown() && now.Before(q.nextAttemptAt()):
			wakeAt = earlierNonZero(wakeAt, q.nextAttemptAt())
		case best == nil, e.isDown() && q.lastFailureAt.Before(best.lastFailureAt), (!e.isDown() || q.lastFailureAt.Equal(best.lastFailureAt)) && q.events[0] < best.events[0]:
			id, best = domain, q
		}
	}
	return id, best, wakeAt
}

// sooner is the earlier time of two, of which zero is never.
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

// answered takes in what came of a delivery. sure says whether the clock may end a webhook.
func (e *webhookEndpoint) applyResult(d *Delivery, res DeliveryResult, now time.Time, clockTrusted bool) {
	e.inFlight--
	if d.queue != nil {
		d.queue.inFlight = false
	}
	switch {
	case res.OK():
		e.handleSuccess(d, now)
	case res.Status == 410:
		e.disableReason = "the receiver says that it is gone (410)"
	case res.Throttled: // which is no fault of the receiver
		e.holdUntil = laterTime(e.holdUntil, now.Add(res.RetryAfter))
	default:
		e.handleFailure(d, res, now, clockTrusted)
	}
}

func (e *webhookEndpoint) handleSuccess(d *Delivery, now time.Time) {
	for _, q := range e.queues { // the receiver works, so it may take what it refused before
		if soon := q.lastFailureAt.Add(minRetryInterval << min(q.numEarlyRetries, len(retryDelays)*2)); soon.Before(q.retryAt) {
			q.retryAt = soon
			q.numEarlyRetries++
		}
	}
	e.numFailingDomains, e.retryBackoff, e.holdUntil, e.lastSuccessAt = 0, retryBackoff{}, time.Time{}, now
	if d.Event == nil {
		e.queues, e.numQueued, e.readSeq, e.failingSince, e.restoreAnnounced = map[state.ID]*domainEventQueue{}, 0, d.To, 0, true
		e.deliveredSeq = d.To
		return
	}
	e.deliveredSeq = max(e.deliveredSeq, d.Event.Seq)
	e.dequeue(d)
}

// forget takes an event out of its queue. The next one of its domain has its turn.
func (e *webhookEndpoint) dequeue(d *Delivery) {
	if e.oldestQueuedSeq() == d.Event.Seq {
		e.failingSince = 0
	}
	e.numQueued--
	d.queue.retryBackoff, d.queue.numEarlyRetries = retryBackoff{}, 0
	if d.queue.events = d.queue.events[1:]; len(d.queue.events) == 0 {
		delete(e.queues, d.domain)
	}
}

func (e *webhookEndpoint) handleFailure(d *Delivery, res DeliveryResult, now time.Time, clockTrusted bool) {
	if e.firstFailureAt.IsZero() {
		e.firstFailureAt = now
	}
	if q := d.queue; q != nil {
		if q.numFailures == 0 {
			e.numFailingDomains++
		}
		q.recordFailure(now)
		q.retryAt = laterTime(q.retryAt, now.Add(min(res.RetryAfter, maxDomainRetryAfter)))
	}
	if e.inFlight == 0 && (d.queue == nil || e.isDown()) {
		e.recordFailure(now)
	}
	if res.RetryAfter > 0 {
		e.holdUntil = laterTime(e.holdUntil, now.Add(min(res.RetryAfter, maxEndpointRetryAfter)))
	}
	if d.Event != nil && e.oldestQueuedSeq() != d.Event.Seq && !e.isDown() {
		return
	}
	if e.failingSince == 0 {
		e.failingSince = now.Unix()
	}
	since := time.Unix(e.failingSince, 0)
	switch {
	case !clockTrusted || now.Sub(since) < deliveryGiveUpTimeout:
	case e.lastSuccessAt.After(since): // it takes others, so this event is the reason
		if d.Event != nil && e.oldestQueuedSeq() == d.Event.Seq {
			d.skipped = true
			e.deliveredSeq = max(e.deliveredSeq, d.Event.Seq)
			e.dequeue(d)
		}
	case now.Sub(e.firstFailureAt) >= minTryDuration:
		e.disableReason = sanitizeReason(fmt.Sprintf("the receiver has not taken event %d for five days: %s", cmp.Or(e.oldestQueuedSeq(), d.To), res.describe()))
	}
}

// title makes a text one that the machine takes as a reason. A receiver chooses the words of some errors, such as the names in its certificate.
func sanitizeReason(text string) string {
	text = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(text, "?"))
	return strings.ToValidUTF8(text[:min(len(text), apply.MaxDisplayTextLen)], "")
}

// noteLag is how far a webhook's place may be behind where only events passed that it does not get: far
// fewer than are remembered, so that the next leader does not take them for missing.
const maxCursorLag = audit.MaxEvents / 10

// worth is the webhook's place, if the next leader should know it.
func (e *webhookEndpoint) cursorToCommit() (cursor accounts.WebhookCursor, ok bool) {
	cursor = accounts.WebhookCursor{ID: e.hook.ID, Revision: e.hook.Revision, After: e.cursor(), FailingSince: e.failingSince, RestoreAnnounced: e.restoreAnnounced}
	moved := cursor.After > e.hook.After && (e.deliveredSeq > e.hook.After || cursor.After-e.hook.After > maxCursorLag)
	return cursor, moved || cursor.FailingSince != e.hook.FailingSince || e.hook.RestoreNoticePending && e.restoreAnnounced
}
