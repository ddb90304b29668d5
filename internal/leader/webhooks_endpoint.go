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
	flight = 8
	// readAtOnce is how many events are read for one receiver before the others have their turn, also those that
	// it does not get. Whoever has webhooks may have them begin anew with the oldest event at any time.
	readAtOnce = 5000
	// ahead is how many events wait for one receiver in memory, behind one that it does not take. If the
	// leader dies, at most as many are sent again.
	ahead = 1000
	// giveUp is for how long an event is tried.
	giveUp = 5 * 24 * time.Hour
	// ownTries is for how long a leader tries by itself before it disables a webhook: a new one does not know
	// yet what the receiver takes.
	ownTries = time.Hour
	// longestPause bounds what a receiver asks for with Retry-After, for the domain of the event, and
	// longestHold for all others: the reply to one event must not stop them for long.
	longestPause = 24 * time.Hour
	longestHold  = time.Minute
	// newsPause is the time between two attempts at least, if a new event is the reason to try.
	newsPause = 5 * time.Second
)

// pauses are those between attempts if nothing new happens. The last one repeats: a receiver may be back at
// any time, and one message an hour costs nothing.
var pauses = [...]time.Duration{5 * time.Second, 30 * time.Second, 2 * time.Minute, 10 * time.Minute, 30 * time.Minute, time.Hour}

// pause is the time until the next attempt. It grows with each failure, and a new event cuts it short.
type pause struct {
	failed int       // how often it has grown
	again  time.Time // the next attempt; zero: now
	tried  time.Time // the last failure
	news   bool      // there is a new event since the last attempt
}

// end is when the next attempt may begin.
func (p *pause) end() time.Time {
	if soon := p.tried.Add(newsPause); p.news && soon.Before(p.again) {
		return soon
	}
	return p.again
}

// fail begins the next pause. An attempt for a new event comes between two others, and does not make
// their pause longer.
func (p *pause) fail(now time.Time) {
	p.tried = now
	if !now.Before(p.again) {
		p.again = now.Add(pauses[min(p.failed, len(pauses)-1)])
		p.failed++
	}
}

// endpoint is what the leader knows of one webhook. Only the goroutine of webhooks touches it.
//
// Each domain's events wait in a queue of their own, so that they arrive in order, and an event that the
// receiver does not take stops its own domain alone. A receiver that takes nothing at all is down: it gets
// one event at a time, and after the first that it takes, all others at once.
type endpoint struct {
	hook   accounts.Webhook        // as the machine has it
	read   uint64                  // up to this event, all that it gets are in queues, or delivered
	queues map[state.ID]*hookQueue // by domain; the zero ID: events of no domain
	// waiting counts the events in queues, flying those on their way.
	waiting, flying int
	most            int // how many may be on their way

	failing int       // domains that have begun to fail since the receiver last took something
	pause             // of a receiver that is down
	hold    time.Time // nothing is sent before, because the receiver asked for it
	seen    uint64    // up to this event, it is known whether there is a new one
	begun   time.Time // the first failure that this leader saw
	worked  time.Time // when the receiver last took something from this leader

	delivered    uint64 // the latest event that the receiver took
	since        int64  // since when it does not take the oldest one that waits; 0: it was not tried
	knowsRestore bool   // it knows of the restore
	disable      string // why it gets nothing more
}

// hookQueue has the events of one domain, oldest first, by number.
type hookQueue struct {
	events []uint64
	flying bool
	pause
	// ended is how often the pause was cut short because the receiver took something else. If it refuses this
	// event each time, the event is the reason.
	ended int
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

	from    state.ID // the domain
	queue   *hookQueue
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
func (a *DeliveryResult) OK() bool { return a.Status >= 200 && a.Status < 300 }

func (a *DeliveryResult) text() string {
	if a.Status == 0 {
		return a.Failure
	}
	return fmt.Sprintf("HTTP status %d", a.Status)
}

func newEndpoint(h accounts.Webhook) *endpoint {
	return &endpoint{hook: h, read: h.After, queues: map[state.ID]*hookQueue{}, since: h.FailingSince, most: flight}
}

// down says whether the receiver seems to take nothing.
func (e *endpoint) down() bool { return e.failing >= flight }

// oldest is the number of the oldest event that waits; 0: none does.
func (e *endpoint) oldest() (seq uint64) {
	for _, q := range e.queues {
		if seq == 0 || q.events[0] < seq {
			seq = q.events[0]
		}
	}
	return seq
}

// place is the last event up to which the receiver has all.
func (e *endpoint) place() uint64 {
	if seq := e.oldest(); seq != 0 {
		return seq - 1
	}
	return e.read
}

// due is what to send now. wake is when there may be more; zero: when something happens.
func (e *endpoint) due(m state.State, now time.Time) (list []Delivery, wake time.Time) {
	if e.disable != "" {
		return nil, wake
	}
	e.findNews(m)
	if wait := later(e.hold, e.end()); now.Before(wait) {
		return nil, wait
	}
	if dropped, _ := m.AuditLog().Base(); e.place() < dropped || e.hook.RestoreNoticePending && !e.knowsRestore {
		return e.missing(m, dropped), wake
	}
	e.fill(m)
	for {
		id, q, wake := e.choose(now)
		if q == nil {
			if head, _ := m.AuditLog().Head(); e.read < head && e.waiting < ahead {
				wake = now // there is more to read
			}
			return list, wake
		}
		event, ok := m.AuditLog().Event(q.events[0])
		if !ok {
			panic(fmt.Sprintf("event %d of domain %s is forgotten, and was not a moment ago", q.events[0], id))
		}
		q.flying, q.news, e.news = true, false, false
		e.flying++
		list = append(list, Delivery{
			Webhook: e.hook, ID: fmt.Sprintf("%s_%d_%s", e.hook.ID, event.Seq, event.Hash[:8]), State: m, Event: event, from: id, queue: q,
		})
	}
}

// findNews finds out whether a receiver that is down has a new event.
func (e *endpoint) findNews(m state.State) {
	if e.news || e.again.IsZero() {
		return
	}
	from := max(e.read, e.seen)
	e.seen = readable(m, from)
	for range m.AuditLog().EventsMatching(e.hook.Tenant, e.hook.SubscribesToType, from, e.seen) {
		e.news = true
		break
	}
}

// missing tells the receiver first that it will not get some events. Nothing else is sent meanwhile.
func (e *endpoint) missing(m state.State, dropped uint64) []Delivery {
	if e.flying > 0 {
		return nil
	}
	e.flying++
	e.news = false
	d := Delivery{Webhook: e.hook, State: m, From: e.place() + 1, To: max(dropped, e.place())}
	if e.hook.RestoreNoticePending && !e.knowsRestore {
		d.From = 0
	}
	d.ID = fmt.Sprintf("%s_missing_%d_%d", e.hook.ID, e.hook.Revision, d.To)
	return []Delivery{d}
}

// readable is the last event that may be read at once after a number.
func readable(m state.State, after uint64) uint64 {
	head, _ := m.AuditLog().Head()
	return max(after, min(head, after+readAtOnce))
}

// fill reads events into the queues.
func (e *endpoint) fill(m state.State) {
	if e.waiting >= ahead {
		return
	}
	last := readable(m, e.read)
	for event := range m.AuditLog().EventsMatching(e.hook.Tenant, e.hook.SubscribesToType, e.read, last) {
		id, _ := state.ParseID(event.DomainID) // the zero ID where there is none
		q := e.queues[id]
		if q == nil {
			q = &hookQueue{}
			e.queues[id] = q
		}
		q.events, e.read = append(q.events, event.Seq), event.Seq
		q.news, e.news = true, true
		if e.waiting++; e.waiting == ahead {
			return
		}
	}
	e.read = last
}

// choose is the queue whose turn it is; nil: none, before wake. If the receiver is down, it is the one whose last
// attempt is the longest ago: one event that is always refused must not hide that others are taken.
func (e *endpoint) choose(now time.Time) (id state.ID, best *hookQueue, wake time.Time) {
	if e.flying >= e.most || e.down() && e.flying > 0 {
		return id, nil, wake
	}
	for at, q := range e.queues {
		switch {
		case q.flying:
		case !e.down() && now.Before(q.end()):
			wake = sooner(wake, q.end())
		case best == nil, e.down() && q.tried.Before(best.tried), (!e.down() || q.tried.Equal(best.tried)) && q.events[0] < best.events[0]:
			id, best = at, q
		}
	}
	return id, best, wake
}

// sooner is the earlier time of two, of which zero is never.
func sooner(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// answered takes in what came of a delivery. sure says whether the clock may end a webhook.
func (e *endpoint) answered(d *Delivery, a DeliveryResult, now time.Time, sure bool) {
	e.flying--
	if d.queue != nil {
		d.queue.flying = false
	}
	switch {
	case a.OK():
		e.took(d, now)
	case a.Status == 410:
		e.disable = "the receiver says that it is gone (410)"
	case a.Throttled: // which is no fault of the receiver
		e.hold = later(e.hold, now.Add(a.RetryAfter))
	default:
		e.refused(d, a, now, sure)
	}
}

func (e *endpoint) took(d *Delivery, now time.Time) {
	for _, q := range e.queues { // the receiver works, so it may take what it refused before
		if soon := q.tried.Add(newsPause << min(q.ended, len(pauses)*2)); soon.Before(q.again) {
			q.again = soon
			q.ended++
		}
	}
	e.failing, e.pause, e.hold, e.worked = 0, pause{}, time.Time{}, now
	if d.Event == nil {
		e.queues, e.waiting, e.read, e.since, e.knowsRestore = map[state.ID]*hookQueue{}, 0, d.To, 0, true
		e.delivered = d.To
		return
	}
	e.delivered = max(e.delivered, d.Event.Seq)
	e.forget(d)
}

// forget takes an event out of its queue. The next one of its domain has its turn.
func (e *endpoint) forget(d *Delivery) {
	if e.oldest() == d.Event.Seq {
		e.since = 0
	}
	e.waiting--
	d.queue.pause, d.queue.ended = pause{}, 0
	if d.queue.events = d.queue.events[1:]; len(d.queue.events) == 0 {
		delete(e.queues, d.from)
	}
}

func (e *endpoint) refused(d *Delivery, a DeliveryResult, now time.Time, sure bool) {
	if e.begun.IsZero() {
		e.begun = now
	}
	if q := d.queue; q != nil {
		if q.failed == 0 {
			e.failing++
		}
		q.fail(now)
		q.again = later(q.again, now.Add(min(a.RetryAfter, longestPause)))
	}
	if e.flying == 0 && (d.queue == nil || e.down()) {
		e.fail(now)
	}
	if a.RetryAfter > 0 {
		e.hold = later(e.hold, now.Add(min(a.RetryAfter, longestHold)))
	}
	if d.Event != nil && e.oldest() != d.Event.Seq && !e.down() {
		return
	}
	if e.since == 0 {
		e.since = now.Unix()
	}
	since := time.Unix(e.since, 0)
	switch {
	case !sure || now.Sub(since) < giveUp:
	case e.worked.After(since): // it takes others, so this event is the reason
		if d.Event != nil && e.oldest() == d.Event.Seq {
			d.skipped = true
			e.delivered = max(e.delivered, d.Event.Seq)
			e.forget(d)
		}
	case now.Sub(e.begun) >= ownTries:
		e.disable = title(fmt.Sprintf("the receiver has not taken event %d for five days: %s", cmp.Or(e.oldest(), d.To), a.text()))
	}
}

// title makes a text one that the machine takes as a reason. A receiver chooses the words of some errors, such as the names in its certificate.
func title(text string) string {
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
const noteLag = audit.MaxEvents / 10

// worth is the webhook's place, if the next leader should know it.
func (e *endpoint) worth() (p accounts.WebhookCursor, ok bool) {
	p = accounts.WebhookCursor{ID: e.hook.ID, Revision: e.hook.Revision, After: e.place(), FailingSince: e.since, RestoreAnnounced: e.knowsRestore}
	moved := p.After > e.hook.After && (e.delivered > e.hook.After || p.After-e.hook.After > noteLag)
	return p, moved || p.FailingSince != e.hook.FailingSince || e.hook.RestoreNoticePending && e.knowsRestore
}
