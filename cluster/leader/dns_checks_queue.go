package leader

import (
	"slices"
	"time"

	"authd/cluster/state"
	"authd/zone/probe"
)

const (
	// waitFirst is how long after a domain was added the first check comes, and the
	// least time between two checks. Each pause is longer by waitShare-th of the time waited, up to
	// waitMost: as Cloudflare asks for custom host names. In its 14 days a domain is checked some 190
	// times, most often at the end: see waitPause.
	waitFirst = time.Minute
	waitShare = 20
	waitMost  = 4 * time.Hour
	// silentFirst is the pause after a check that got no answer. It doubles up to troubleEvery, the
	// pause between checks of domains where something is wrong for long.
	silentFirst  = 2 * time.Minute
	troubleEvery = time.Hour
	// openFor is how long a domain is checked every minute after somebody asked for that.
	openFor = 5 * time.Minute
	// openAtOnce is how many domains that never proved anything begin with that within openFor, and openTenant how many of them
	// are one tenant's. Nobody is charged for these checks. The others wait for their usual checks.
	openAtOnce = 500
	openTenant = 20
	// restAfter is the pause after a first check that verified a domain. busyPause is the pause after a check for
	// which a DNS host had no time. By then, those that wait there have had their turns. Checks that can wait come
	// back after busyRest.
	restAfter = 10 * time.Second
	busyPause = 30 * time.Second
	busyRest  = 5 * time.Minute
	// queueRound is how many checks of the queue a round begins, and queueFlight how many are under
	// way, some 30 kB each: a customer's servers decide how long each takes. Those of one DNS host fill no
	// more than a third, because then it is busy.
	// A round goes through queueSearch domains at most to find them.
	queueRound  = 50
	queueSearch = 20 * queueRound
	queueFlight = 1024
	// flightUnproven is how many of them are at domains that never proved anything.
	flightUnproven = queueFlight * 3 / 4
	// queueTenant is how many of a round are one tenant's while others wait.
	queueTenant = queueRound / 2
	// maxWatched bounds the domains in the queue, some 300 bytes each. At most maxWaiting of them wait
	// for their first records. If there are more, the tenants with most wait for room.
	maxWatched = 300_000
	maxWaiting = 150_000
	// waitingAnew is the time after which all waiting domains are gone through again: a restore may
	// bring older ones, and there may be room now.
	waitingAnew = 10 * time.Minute
	// maxTold bounds the reports that are kept for those who ask, some 2 kB each.
	maxTold = 10_000
)

// watch has the domains that are checked by a schedule of their own. mu of dnsChecks guards it.
type watch struct {
	known    map[state.ID]*watched
	queue    lines
	tenants  map[string]int // how many of known are each one's
	largest  string         // a tenant that had most of them
	waiting  int            // how many wait for their records
	results  map[state.ID]*DNSCheckState
	checked  map[state.ID]int64 // when a check ended for which a planned switch waited
	awaited  int                // how many planned switches wait for checks
	flight   int                // checks under way
	flights  map[string]int     // how many of them are each tenant's
	unproven int                // how many of them are at domains that never proved anything
	from     int64              // of the waiting domain that was taken in last: since when it waits
	anew     time.Time          // when all waiting domains are gone through again
	counts   DNSCheckCounts
	opened   map[string]int // domains that were opened since openedAt, by tenant; empty: of all
	openedAt int64
}

// watched is a domain in the queue, or being checked.
type watched struct {
	id     state.ID
	tenant string
	next   int64 // when to check, in seconds since 1970
	due    int64 // when the check was due, if it was put off; 0: it was not
	place  int   // in the tenant's line; -1: a check is under way
	since  int64 // since when it waits for its customer's records; 0: it does not
	open   int64 // until when it is checked every minute
	// awaited: a planned switch to another key waits for the next check.
	awaited bool
	checks  int  // how many have ended
	rest    bool // only the first check has found something
	turn    int  // which member does the next second check
	bad     *badNews
	// silent is since when nobody answers, and tries how many checks in a row did not settle anything.
	silent int64
	tries  int
}

// takeIn adds the domains that began to wait since the last round.
func (q *watch) takeIn(m state.Machine, now time.Time) {
	if !now.Before(q.anew) {
		q.from, q.anew = 0, now.Add(waitingAnew)
		q.forgetFresh(now.Unix())
	}
	for waiting := range m.Waiting(state.Waiting{Since: q.from}) {
		if w := q.known[waiting.Domain]; w != nil {
			q.waits(w, waiting.Since) // it may wait anew
		} else if d, ok := m.Domain(waiting.Domain); ok && (q.waiting < maxWaiting || q.makeWay(d.Tenant)) {
			if w := q.add(d.ID, d.Tenant); w != nil {
				q.waits(w, waiting.Since)
				q.queue.put(w, firstCheck(waiting, d.GoneAt, now))
			}
		}
		q.from = waiting.Since
	}
}

// makeWay drops a waiting domain of the tenant that has most in the queue, if a tenant with fewer needs the place.
// Anybody may have hundreds of accounts, so a bound for each is not enough.
func (q *watch) makeWay(tenant string) bool {
	if q.largest == "" || q.tenants[q.largest] <= q.tenants[tenant]+1 {
		for other, n := range q.tenants {
			if n > q.tenants[q.largest] {
				q.largest = other
			}
		}
	}
	l := q.queue.of[q.largest]
	if l == nil || q.tenants[q.largest] <= q.tenants[tenant]+1 {
		return false
	}
	for _, w := range slices.Backward(l.checks) { // the last ones are the least urgent
		if w.since != 0 && w.bad == nil && !w.awaited {
			q.queue.remove(w)
			q.drop(w)
			return true
		}
	}
	return false
}

// waits notes since when a domain waits for its records; 0: it does not.
func (q *watch) waits(w *watched, since int64) {
	if w.since == 0 && since != 0 {
		q.waiting++
	} else if w.since != 0 && since == 0 {
		q.waiting--
	}
	w.since = since
}

// add makes room for a domain; nil: there is none.
func (q *watch) add(id state.ID, tenant string) *watched {
	if q.tenants[tenant] >= maxWatched-len(q.known) {
		return nil
	}
	if q.known == nil {
		q.known, q.tenants, q.flights = make(map[state.ID]*watched), make(map[string]int), make(map[string]int)
	}
	w := &watched{id: id, tenant: tenant, place: -1, turn: int(id[0])}
	q.known[id] = w
	q.tenants[tenant]++
	return w
}

func (q *watch) drop(w *watched) {
	q.waits(w, 0)
	if w.awaited {
		q.awaited--
	}
	if w.bad != nil && w.bad.preserved {
		q.counts.preserved--
	}
	if last := q.results[w.id]; last != nil && !last.wrong() {
		delete(q.results, w.id)
	}
	delete(q.known, w.id)
	if q.tenants[w.tenant]--; q.tenants[w.tenant] == 0 {
		delete(q.tenants, w.tenant)
	}
}

// mayOpen says whether a domain may be checked every minute.
func (q *watch) mayOpen(d *state.Domain, now int64) bool {
	if d.ProvenAt != 0 {
		return true
	}
	if q.opened == nil || now-q.openedAt >= int64(openFor/time.Second) {
		q.opened, q.openedAt = make(map[string]int), now
	}
	if q.opened[""] >= openAtOnce || q.opened[d.Tenant] >= openTenant {
		return false
	}
	q.opened[""]++
	q.opened[d.Tenant]++
	return true
}

// putOff has a domain checked later than was due.
func (q *watch) putOff(w *watched, next int64) {
	if w.due == 0 {
		w.due = w.next
	}
	q.queue.put(w, next)
}

// late is for how long the oldest waiting check has been overdue.
func (q *watch) late(now int64) time.Duration {
	first := now
	for _, w := range q.known {
		if w.due != 0 {
			first = min(first, w.due)
		}
		first = min(first, w.next)
	}
	return time.Duration(now-first) * time.Second
}

// queued gives the domains of the queue whose turn it is. Tenants share a round.
func (q *watch) queued(m state.Machine, now time.Time) (due []visit) {
	own := map[string]int{} // domains of this round and those that were put off, by tenant
	var spare []visit       // more of tenants that have their part
	for range queueSearch {
		if len(due) == queueRound || q.flight >= queueFlight {
			break
		}
		w := q.queue.take(now.Unix())
		if w == nil {
			break
		}
		d, ok := m.Domain(w.id)
		if !ok || d.State == state.Leaving {
			q.drop(w)
			continue
		}
		v := q.visit(w, d, now)
		switch own[w.tenant]++; {
		case own[w.tenant] <= queueTenant && q.mayFly(v):
			due = append(due, v)
			q.fly(v, 1)
		case len(spare) < queueRound:
			spare = append(spare, v)
		default: // to when it would have its turn, so that no round goes through it again
			q.putOff(w, now.Unix()+1+int64(own[w.tenant]/queueRound))
		}
	}
	for _, v := range spare {
		if len(due) < queueRound && q.mayFly(v) {
			due = append(due, v)
			q.fly(v, 1)
		} else {
			q.queue.put(v.watched, v.watched.next)
		}
	}
	return due
}

// mayFly says whether there is room for one more check. A tenant gets no more than is left for others: its servers may
// let each check take a minute, and anybody may have hundreds of accounts.
func (q *watch) mayFly(v visit) bool {
	free := queueFlight - q.flight
	if v.rank != probe.Proven {
		free = min(free, flightUnproven-q.unproven)
	}
	return q.flights[v.watched.tenant] < free
}

// fly counts the checks under way.
func (q *watch) fly(v visit, by int) {
	q.flight += by
	if v.rank != probe.Proven {
		q.unproven += by
	}
	tenant := v.watched.tenant
	if q.flights[tenant] += by; q.flights[tenant] == 0 {
		delete(q.flights, tenant)
	}
}

func (q *watch) visit(w *watched, d *state.Domain, now time.Time) visit {
	v := visit{domain: d, watched: w, bad: w.bad, turn: w.turn, silent: w.silent, number: w.checks + 1, rank: probe.Proven}
	open := w.open >= now.Unix() // somebody wants to know about all records
	v.first = d.State == state.Pending && w.checks == 0 && !open
	v.quick = !v.first && !w.rest && w.tries == 0 && !open && (w.awaited || q.results[w.id] != nil)
	switch {
	case w.rest, d.ProvenAt == 0 && w.checks > 0 && !open:
		v.rank = probe.Rest
	case d.ProvenAt == 0:
		v.rank = probe.Claim
	}
	return v
}

// waitPause is the time until the next check of a domain that waits for its records. If the domain ends without them (0: it
// does not), the pauses become shorter again, so that the last check comes a moment before the end.
func waitPause(since, ends int64, now time.Time) time.Duration {
	waited, left := now.Sub(time.Unix(since, 0)), time.Unix(ends, 0).Sub(now)
	pause := min(waitFirst+max(0, waited)/waitShare, waitMost)
	if left > 0 {
		pause = min(pause, max(left/2, waitFirst))
	}
	return pause
}

// firstCheck is when a new leader first checks a domain. It does not know when its predecessor did, so it waits
// a part of the pause, a different one for each domain's ID.
func firstCheck(w state.Waiting, ends int64, now time.Time) int64 {
	rest := waitPause(w.Since, ends, now) * time.Duration(w.Domain[0]) / 256
	return max(now.Add(rest).Unix(), w.Since+int64(waitFirst/time.Second))
}

// settle notes what a check found, and when to check again.
func (c *dnsChecks) settle(v visit, f finding) {
	now := c.term.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts.add(f.result)
	busy := f.result == resultBusy
	if !busy && f.bad == nil && f.result != resultWorse {
		c.selfPreservation.forget(v.domain.ID)
		if f.state == state.Verified && f.result != resultUnknown {
			c.selfPreservation.found(v.domain.Tenant, now.Unix())
		}
	}
	c.record(v.domain.ID, f.found)
	w := v.watched
	if w == nil {
		delete(c.walking, v.domain.ID)
		if f.bad == nil && !busy && f.result != resultUnknown && f.state != state.Degraded || c.known[v.domain.ID] != nil {
			return
		}
		if w = c.add(v.domain.ID, v.domain.Tenant); w == nil {
			return
		}
	} else {
		c.fly(v, -1)
	}
	if busy { // that says nothing of the domain
		pause := busyPause
		if v.rank == probe.Rest {
			pause = busyRest
		}
		c.putOff(w, now.Add(pause).Unix())
		return
	}
	c.note(w, f, now.Unix())
	c.tellAwaited(w, now.Unix())
	if pause, again := w.pause(f.state, v.domain.GoneAt, now); again {
		c.queue.put(w, now.Add(pause).Unix())
	} else {
		c.drop(w)
	}
}

// record keeps a report in which something is wrong. Whoever has the set-up page open also wants to read the notes when all
// records are there.
func (q *watch) record(id state.ID, found *DNSCheckState) {
	w := q.known[id]
	switch {
	case found == nil:
		return
	case !found.wrong() && (len(found.Notes) == 0 || w == nil || w.open < found.At):
		delete(q.results, id)
		return
	case q.results == nil:
		q.results = make(map[state.ID]*DNSCheckState)
	}
	if q.results[id] == nil && len(q.results) >= maxTold {
		for other := range q.results { // any
			delete(q.results, other)
			break
		}
	}
	q.results[id] = found
}

// note takes a finding in.
func (q *watch) note(w *watched, f finding, now int64) {
	if preserved := f.bad != nil && f.bad.preserved; preserved != (w.bad != nil && w.bad.preserved) {
		q.counts.preserved += map[bool]int{true: 1, false: -1}[preserved]
	}
	if w.bad != nil {
		w.turn++ // so that one member that is wrong is not asked again and again
	}
	w.bad, w.rest, w.checks, w.due = f.bad, f.rest, w.checks+1, 0
	if f.state != state.Pending && f.state != state.Lost {
		q.waits(w, 0)
	}
	switch {
	case !f.silent:
		w.silent = 0
	case w.silent == 0:
		w.silent = now
	}
	if f.result == resultUnknown || f.result == resultRefuted {
		w.tries++
	} else if f.bad == nil {
		w.tries = 0
	}
}

// pause is the time until the next check of a domain in a state; false: it is as it should be. ends is as in waitPause.
func (w *watched) pause(s state.DomainState, ends int64, now time.Time) (pause time.Duration, again bool) {
	back := func(first, most time.Duration) time.Duration { return min(first<<min(max(w.tries-1, 0), 10), most) }
	switch {
	case w.rest:
		return restAfter, true
	case w.since != 0:
		pause = waitPause(w.since, ends, now)
	case w.bad != nil && w.bad.preserved:
		pause = troubleEvery
	case w.silent != 0:
		pause = back(silentFirst, troubleEvery)
	case w.bad != nil:
		return confirmAfter, true
	case w.tries > 0: // the customer's servers disagree, or the second check found nothing wrong
		pause = back(confirmAfter, troubleEvery)
	case s == state.Degraded || s == state.Lost:
		pause = troubleEvery
	case w.open > now.Unix():
		pause = waitFirst
	default:
		return 0, false
	}
	if w.open > now.Unix() {
		pause = min(pause, waitFirst)
	}
	return pause, true
}
