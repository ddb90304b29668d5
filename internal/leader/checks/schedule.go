package checks

import (
	"cmp"
	"container/heap"
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"authd/internal/fairqueue"
	"authd/state"
	"authd/state/health"
)

// This file decides when each domain's DNS is checked.
//
// A customer who is adding records wants them found in a minute, but the leader cannot check a
// million domains that often. So a working domain is checked hourly, or less often on a large
// platform. One with a problem is checked often at first. If shop.example signs up and adds no
// records, its interval is one minute at first, 4 minutes after an hour, and 73 after a day.
//
// A large import, or a tenant with slow name servers, must not delay everyone else. So a check
// waits in a heap until it is due, and then joins one of four lanes, each with its own capacity.
// Within a lane, groups of domains take turns.

const (
	// A domain with a problem is checked after minCheckInterval plus the time since its last change
	// divided by checkBackoffDivisor. Each lane has its own upper limit for that interval.
	minCheckInterval         = time.Minute
	checkBackoffDivisor      = 20
	maxRecheckInterval       = time.Hour
	maxUnprovenCheckInterval = 4 * time.Hour
	maxSlowCheckInterval     = 24 * time.Hour
	// The more working domains there are, the longer their interval, so that they need at most
	// routineChecksPerSecond. The interval grows by routineIntervalStep at a time. The step is large,
	// so that a new leader almost always computes the same interval, and thus the same turns, as the
	// last.
	routineIntervalStep    = time.Hour
	routineChecksPerSecond = 40
	// Only a full check updates the advice to the customer. So a pending domain gets one every
	// fullCheckInterval, and for a working domain, one in routineChecksPerFull is full.
	fullCheckInterval    = 24 * time.Hour
	routineChecksPerFull = 24
	// The customer is probably not working on a warning that has not changed for oldWarningAfter, or
	// on any problem after abandonedAfter.
	oldWarningAfter = 24 * time.Hour
	abandonedAfter  = 7 * 24 * time.Hour

	// maxChecksPerSecond limits the checks that each lane starts, and maxChecksPerLane those that
	// it runs at one time.
	maxChecksPerSecond = 50
	maxChecksPerLane   = 512

	// Scheduled checks of a domain may write writeBurst log entries, and then one per writeInterval.
	writeBurst    = 10
	writeInterval = time.Hour

	// Changes of a tenant's delegations may cause innerCheckBurst checks of the zones inside them, and
	// then one per innerCheckInterval. The burst covers one removal and its repair.
	innerCheckBurst    = 2 * maxChecksPerLane
	innerCheckInterval = time.Minute

	// In each failureWindow, scheduled checks confirm failures for one in failureShareDivisor of the
	// registered domains, or for minFailuresPerWindow if that is more.
	failureWindow        = time.Hour
	failureShareDivisor  = 100
	minFailuresPerWindow = 20
)

// A lane is a class of scheduled DNS checks, such as those of working domains or those of domains
// that are not verified. Each has its own queue, workers and rate. If two lanes apply to a check,
// it takes the one with the lower number.
type lane uint8

const (
	laneUnproven lane = iota // pending and lost domains
	laneRecheck              // verified domains for which mail or a key step awaits the result
	laneRoutine              // other verified domains
	laneSlow                 // imports and abandoned domains, whose checks may be late
	numLanes
)

// nextCheck returns the queue (lane) in which the DNS checks of d wait, and the time between them.
// It derives both from the replicated state, so a new leader computes the same schedule.
func (s *checkSchedule) nextCheck(d *state.Domain, now unixTime) (lane, time.Duration) {
	interval := minCheckInterval + (unchangedFor(d, now) / checkBackoffDivisor).Truncate(time.Second)
	isPendingImport := d.Imported && d.State == state.DomainPending
	isImport := isPendingImport || d.Health().IsAssumed()
	switch {
	case isImport, isAbandoned(d, now):
		return laneSlow, min(interval, maxSlowCheckInterval)
	case d.State != state.DomainVerified:
		return laneUnproven, min(interval, maxUnprovenCheckInterval)
	case isSettled(d):
		return laneRoutine, s.routineInterval()
	case awaitsResult(d, now):
		return laneRecheck, min(interval, maxRecheckInterval)
	}
	return laneRoutine, min(interval, s.routineInterval())
}

// routineInterval returns the time between the checks of a working domain.
func (s *checkSchedule) routineInterval() time.Duration {
	const checksPerStep = routineChecksPerSecond * int(routineIntervalStep/time.Second)
	return routineIntervalStep * time.Duration(1+s.numVerified/checksPerStep)
}

func unchangedFor(d *state.Domain, now unixTime) time.Duration {
	return max(0, now.sub(unixTime(d.Health().ChangedAt())))
}

// isAbandoned reports whether the customer has probably abandoned d. A domain that may still send
// from some of its names is not abandoned, because the removal of its records must be noticed.
func isAbandoned(d *state.Domain, now unixTime) bool {
	needsRepair := !d.SignaturesVerifiable() && !isSettled(d)
	isBroken := d.State != state.DomainVerified || needsRepair
	return isBroken && unchangedFor(d, now) > abandonedAfter
}

// isSettled reports whether d has no problem that a check could change. It ignores problems that
// are not about the customer's DNS, such as an outage of the platform or an emergency. Those affect
// all domains at once, and would multiply the checks.
func isSettled(d *state.Domain) bool {
	return d.Health().UnconfirmedSince() == 0 && !slices.ContainsFunc(d.Problems(), func(p health.Problem) bool {
		isAboutDNS := p.Subject != 0 || p.Code == health.CodeOutboundDNSBlocked
		return isAboutDNS && p.Severity != health.Tip
	})
}

// awaitsResult reports whether the next check of d is likely to start or stop its mail.
func awaitsResult(d *state.Domain, now unixTime) bool {
	awaitsRepair := !d.Problems().CanSend() && unchangedFor(d, now) <= abandonedAfter
	return awaitsRepair || d.Health().UnconfirmedSince() != 0 || d.Health().AwaitsCheck()
}

// checkGroup returns the name of the group to which d belongs. Groups take turns in the queues of
// DNS checks, so that one customer's many domains do not delay the others. A verified domain's
// group is its registered domain, such as shop.example for news.shop.example, because an attacker
// would have to pay for each further group. But anyone can add a pending domain of any name, so the
// group of any other domain is its tenant.
func checkGroup(d *state.Domain) string {
	if d.State != state.DomainVerified {
		return d.Tenant
	}
	return string(cmp.Or(d.PurchasedDomain, d.RegisteredDomain, d.Name))
}

// A checkEntry is what the leader remembers about the checks of one domain. It is either waiting in
// the heap, queued in a lane, or running.
type checkEntry struct {
	id         state.ID
	group      string
	lane       lane
	isQueued   bool
	isVerified bool
	wantsFull  bool // a quick check will not do
	wasBlind   bool // the last check could not see the customer's DNS
	heapIndex  int  // -1 unless it is waiting
	running    *runningCheck
	// successor is a domain that was verified for one of the same names since the last check, if any.
	successor state.ID
	// countsAtOnce makes the next check count like a requested one.
	countsAtOnce bool
	// hasNewFromName is set if the domain has gained a From name since its last check began. Mail from
	// that name is not approved before the next check, which is therefore due at once.
	hasNewFromName bool
	// delaysSwitch is set if the customer's servers did not answer the last check, and the leader is
	// not firewalled. A planned switch then waits for the next check, which comes at its usual time.
	delaysSwitch bool

	dueAt         unixTime
	attemptedAt   unixTime // end of the last check
	seenAt        unixTime // end of the last check, quick or full, whose result is in the state
	checkedAt     unixTime // the same for a full check that did not delay a switch
	stayedPending bool     // the domain was pending before and after that check
	overdueSince  unixTime // when the first check since then was due outside the slow lane, or 0
	slowSince     unixTime // the same for the slow lane
	heldSince     unixTime // start of a failure that the budget kept from being confirmed, or 0
	writesPaidAt  unixTime // when the domain has its whole writeBurst again
}

// A runningCheck represents the DNS check of a domain that is in progress, so that a check that a
// user has requested can wait for it to end.
type runningCheck struct {
	preempt context.CancelFunc // nil for a requested check
	done    chan struct{}
}

// mayBeQuick reports whether a scheduled check of d may use [dnscheck.CheckQuick], which asks only
// one name server for each record, and skip the full check if those answers match the state.
func (e *checkEntry) mayBeQuick(d *state.Domain, now unixTime, routineInterval time.Duration) bool {
	reportsBlindCheck := func(p health.Problem) bool { return p.Code == health.CodeOutboundDNSBlocked }
	switch {
	case e.wantsFull, e.countsAtOnce, e.successor != state.ID{}:
		return false
	case slices.ContainsFunc(d.Problems(), reportsBlindCheck):
		return false // only a full check ends that problem
	case d.State == state.DomainVerified:
		// The domain's random ID decides in which round the full check comes. A new leader thus knows
		// that too, and need not start with a full check of every domain.
		round := int64(now) / int64(routineInterval/time.Second)
		isFullDue := (round+int64(e.id[4]))%routineChecksPerFull == 0
		hasOldWarning := d.SignaturesVerifiable() && !awaitsResult(d, now) && unchangedFor(d, now) > oldWarningAfter
		expectsNoChange := isSettled(d) || hasOldWarning
		return expectsNoChange && !isFullDue
	case isAbandoned(d, now):
		return true // opening the setup page updates the advice
	}
	return d.State == state.DomainPending && now.sub(e.checkedAt) < fullCheckInterval
}

// awaitedLane returns the queue (lane) for a DNS check of the domain e if a person or a step of a
// key rotation waits for the result. That is the domain's usual lane, except that it is never the
// slow lane of imported and abandoned domains.
func (e *checkEntry) awaitedLane() lane {
	if !e.isVerified {
		return laneUnproven
	}
	return min(e.lane, laneRoutine)
}

// allowWrite reports whether a scheduled check may write a log entry, and if so, counts the entry.
// Each entry adds writeInterval to a debt, which time pays off at writesPaidAt. The debt is limited
// to writeBurst entries, so a domain can write ten at once, and then one an hour.
//
// A domain whose answers keep varying could use all of those, and so delay the news of a repair or
// of a confirmed failure. Such an urgent result therefore has twice the limit.
func (e *checkEntry) allowWrite(isUrgent bool, now unixTime) bool {
	limit := writeBurst * writeInterval
	if isUrgent {
		limit *= 2
	}
	paidAt := max(e.writesPaidAt, now).add(writeInterval)
	if paidAt > now.add(limit) {
		return false
	}
	e.writesPaidAt = paidAt
	return true
}

// hasSpareWrites reports whether the domain's DNS checks may still write at least half of the
// writeBurst log entries that they are allowed at once. If not, a From domain that is newly added
// to it gets no immediate check. An application that adds From domains one by one would otherwise
// use up the allowance, and the last ones would wait for hours.
func (e *checkEntry) hasSpareWrites(now unixTime) bool {
	return e.writesPaidAt <= now.add(writeBurst/2*writeInterval)
}

// A checkSchedule decides which domain's DNS is checked next. It does no I/O, and has no lock.
type checkSchedule struct {
	entries map[state.ID]*checkEntry
	waiting checkHeap
	queues  [numLanes]fairqueue.RoundRobin[*checkEntry]

	numVerified int // the verified domains in the state
	// innerPaidAt holds when each tenant has its whole innerCheckBurst again.
	innerPaidAt map[string]unixTime

	// mayFail holds the groups whose failures may be confirmed until windowEnd. It has at most
	// maxFailures entries. See [checkSchedule.allowFailure].
	mayFail     map[string]bool
	maxFailures int
	windowEnd   unixTime
}

// update schedules the next DNS check of d, or brings it forward if a change requires that. A new
// domain is due at once.
func (s *checkSchedule) update(st state.State, d *state.Domain, now unixTime) *checkEntry {
	l, interval := s.nextCheck(d, now)
	e := s.entries[d.ID]
	if e == nil {
		e = &checkEntry{id: d.ID, heapIndex: -1}
		s.entries[d.ID] = e
		if unchangedFor(d, now) > minCheckInterval {
			// A new leader does not know when the domain was last checked. It assumes that this was
			// at the domain's last turn, so that an election does not make all checks due at once.
			e.attemptedAt = nextTurn(d.ID, interval, now).add(-interval)
		}
	}
	e.group = checkGroup(d)
	e.isVerified = d.State == state.DomainVerified
	dueAt := max(now, e.attemptedAt.add(interval))
	if e.hasNewFromName {
		dueAt = now
	}
	if d.State == state.DomainLost {
		// If the customer has repaired a lost domain, its mail waits for this check. A new leader only
		// guesses when the last check was, so it also checks at fixed turns, which no election moves.
		limit := maxUnprovenCheckInterval
		if l == laneSlow {
			limit = maxSlowCheckInterval
		}
		dueAt = min(dueAt, nextTurn(d.ID, limit, now))
	}
	s.schedule(e, l, dueAt)
	return e
}

// nextTurn divides time into periods of the given interval, in each of which a domain has one turn.
// It returns the domain's first turn after now. The random ID decides where in the period the turn
// is, so the turns are spread evenly, and every leader computes the same ones.
func nextTurn(id state.ID, interval time.Duration, now unixTime) unixTime {
	period := unixTime(interval / time.Second)
	offset := unixTime(binary.BigEndian.Uint32(id[:]))
	return now + period - (now+offset)%period
}

// schedule makes a DNS check of the domain e due in the queue l, no later than the given time. If
// one is already scheduled, it keeps the earlier time, and the queue with the lower number. While a
// check of e runs, schedule does nothing.
func (s *checkSchedule) schedule(e *checkEntry, l lane, at unixTime) {
	switch {
	case e.running != nil:
	case e.isQueued && l < e.lane:
		// The entry reaches its new lane through the heap. It also stays in the old lane's queue,
		// where next skips it.
		e.lane = l
		e.isQueued = false
		heap.Push(&s.waiting, e) // it is still due
	case e.isQueued:
	case e.heapIndex >= 0:
		e.lane = min(e.lane, l)
		e.dueAt = min(e.dueAt, at)
		heap.Fix(&s.waiting, e.heapIndex)
	default:
		e.lane = l
		e.dueAt = at
		heap.Push(&s.waiting, e)
	}
}

// unschedule cancels the scheduled DNS check of the domain e, whether that still waits for its time
// in the heap, or is due and waits in a queue.
func (s *checkSchedule) unschedule(e *checkEntry) {
	e.isQueued = false
	if e.heapIndex >= 0 {
		heap.Remove(&s.waiting, e.heapIndex)
	}
}

// next returns the domain whose DNS check is next in the queue l, or nil if none is due.
func (s *checkSchedule) next(l lane, now unixTime) *checkEntry {
	for len(s.waiting) > 0 && s.waiting[0].dueAt <= now {
		e := heap.Pop(&s.waiting).(*checkEntry)
		e.isQueued = true
		if e.lane == laneSlow {
			e.slowSince = cmp.Or(e.slowSince, now)
		} else {
			e.overdueSince = cmp.Or(e.overdueSince, now)
		}
		s.queues[e.lane].Push(e.group, e)
	}
	for s.queues[l].NumBuckets() > 0 {
		if e := s.queues[l].Pop(); e.isQueued && e.lane == l { // otherwise it has left this lane
			e.isQueued = false
			return e
		}
	}
	return nil
}

// allowInnerCheck reports whether a change of one of the tenant's delegations may cause an
// immediate DNS check of one more zone below that delegation, and if so, counts the check. Such
// checks are exempt from the domain's limit on log entries. So the tenant has a limit instead:
// innerCheckBurst checks at once, and then one per innerCheckInterval.
func (s *checkSchedule) allowInnerCheck(tenant string, now unixTime) bool {
	paidAt := max(s.innerPaidAt[tenant], now).add(innerCheckInterval)
	if paidAt > now.add(innerCheckBurst*innerCheckInterval) {
		return false
	}
	s.innerPaidAt[tenant] = paidAt
	return true
}

// allowFailure reports whether a scheduled check may confirm a failure of the domain e, which stops
// its mail. If many domains fail at once, the fault may be the leader's, so each hour has a budget.
// The other failures are held: they stay unconfirmed, and their domains keep sending. If all of 100
// registered domains seem to lose their records, 20 stop in each hour. The budget counts registered
// domains, so an attacker cannot use it up with many names below one registered domain.
func (s *checkSchedule) allowFailure(e *checkEntry, now unixTime) bool {
	if now >= s.windowEnd {
		s.startFailureWindow(now)
	}
	if len(s.mayFail) < s.maxFailures {
		s.mayFail[e.group] = true
	}
	return s.mayFail[e.group]
}

// startFailureWindow begins a new hour for [checkSchedule.allowFailure], which limits how many
// registered domains may have their mail stopped by scheduled checks in each hour. It gives the new
// hour's allowance first to those whose failures the limit has kept unconfirmed the longest.
func (s *checkSchedule) startFailureWindow(now unixTime) {
	registered := map[string]bool{}
	heldSince := map[string]unixTime{}
	for _, e := range s.entries {
		if e.isVerified {
			registered[e.group] = true
		}
		if e.heldSince != 0 {
			heldSince[e.group] = min(e.heldSince, cmp.Or(heldSince[e.group], now))
		}
	}
	s.windowEnd = now.add(failureWindow)
	s.maxFailures = max(minFailuresPerWindow, len(registered)/failureShareDivisor)
	s.mayFail = map[string]bool{}
	byAge := func(a, b string) int { return cmp.Compare(heldSince[a], heldSince[b]) }
	held := slices.SortedFunc(maps.Keys(heldSince), byAge)
	for _, group := range held[:min(len(held), s.maxFailures)] {
		s.mayFail[group] = true
	}
}

// A checkHeap orders entries by their due times.
type checkHeap []*checkEntry

func (h checkHeap) Len() int { return len(h) }

// Less implements [heap.Interface].
func (h checkHeap) Less(i, j int) bool { return h[i].dueAt < h[j].dueAt }

func (h checkHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapIndex, h[j].heapIndex = i, j
}

func (h *checkHeap) Push(x any) {
	e := x.(*checkEntry)
	e.heapIndex = len(*h)
	*h = append(*h, e)
}

func (h *checkHeap) Pop() any {
	e := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	e.heapIndex = -1
	return e
}
