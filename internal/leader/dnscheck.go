package leader

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/fairqueue"
	"authd/state"
	"authd/zone/dnsdata"
)

// This file runs the checks of customers' DNS, and decides which results reach the log.
//
// A check can stop a domain's mail, but it may have met only a brief fault. So if shop.example
// deletes a working record, the first scheduled check stores an unconfirmed failure. Another check
// confirms it, at least five minutes later. The state machine applies that rule. The leader adds
// limits, in case its own network is at fault or a domain's answers keep changing.
//
//   - A scheduled check waits for its turn in a lane of the [checkSchedule]. A requested check, as
//     from the setup page's button, bypasses the lanes, and its result counts at once.
//   - A quick check asks only one name server for each record, and stores nothing. If the answers
//     differ from the state, it becomes a full check.
//   - A check is blind if the leader gets no answers, although receivers may. It says nothing about
//     the records. Either the leader is firewalled, and reaches no name server, or the customer's
//     provider blocks it.
//
// A claim is a pending domain. Anyone can add one for any name, so claims must not be able to use
// up the capacity that verified domains need.

// ActorDNSChecks is the actor in the audit log for changes that result from a DNS check, regardless
// of who triggered the check.
const ActorDNSChecks = "dns-checks"

const (
	// A check counts as recent for recentCheckSeconds. The expiry of a claim waits at most
	// maxClaimWaitSeconds for one. A key step jumps the routine lane only while fewer than
	// maxExpeditedGroups are queued.
	recentCheckSeconds  = 600
	maxClaimWaitSeconds = 24 * 3600
	maxExpeditedGroups  = 4 * maxChecksPerSecond
	// A postponed routine check waits routineRetrySeconds, so that the retries for one crowded provider
	// do not fill their lane.
	routineRetrySeconds = 300
	// maxDNSCheckLag is how long checks may be overdue before that is an issue.
	maxDNSCheckLag = 20 * time.Minute

	// verifyTimeout limits a requested check, including its waits.
	verifyTimeout = 25 * time.Second
	// maxRequestedChecks limits the requested checks in progress. They may take only half of the
	// calls that a peer connection allows, because forwarded writes need the rest. It is large
	// because a check of silent name servers takes many seconds.
	maxRequestedChecks = 1024
)

// A checkResult is the outcome of a DNS check.
type checkResult uint8

const (
	checkUnchanged checkResult = iota
	checkChanged
	checkBlind     // the leader could not see the customer's DNS
	checkThrottled // the domain has used up its log entries
	checkPostponed // the name servers were busy, or the result was not committed
	numCheckResults
)

// A dnsChecker checks the DNS of all customers during one term. It commits a result only if that
// changes the domain, and never runs two checks of one domain at a time.
type dnsChecker struct {
	*term
	requests *fairqueue.Semaphore
	// resolverErr holds the result of the last check of this node's resolvers. It is nil until they
	// have been checked.
	resolverErr atomic.Pointer[error]

	mu sync.Mutex // guards the fields below, and all entries
	checkSchedule
	numRunning   [numLanes]int
	numExpedited int // routine checks that have moved to the recheck lane since the last round
	// These describe the checks for issues and metrics.
	firewalledSince int64 // 0 if the last check reached any name server, or no domain gets checks
	lag, slowLag    time.Duration
	numHeld         int
	summarizedAt    int64
}

func newDNSChecker(t *term) *dnsChecker {
	return &dnsChecker{
		term:          t,
		requests:      fairqueue.NewSemaphore(maxRequestedChecks),
		checkSchedule: checkSchedule{entries: map[state.ID]*checkEntry{}, innerPaidAt: map[string]int64{}},
	}
}

// run starts the checks that are due, once a second, until the term ends.
func (c *dnsChecker) run() {
	prev := state.Empty()
	for {
		st, now := c.Node.State(), c.Now().Unix()
		if st.Settings().VerificationDisabled != prev.Settings().VerificationDisabled {
			prev = state.Empty()
		}
		c.mu.Lock()
		c.numVerified = st.Lists().DomainCountInState(state.DomainVerified) * max(1, c.checkScale)
		c.mu.Unlock()
		// For each name, find the newest domain that has just been verified for it.
		successors := map[dnsdata.Name]state.ID{}
		st.ScanChangedDomains(prev, func(d *state.Domain) {
			c.checkInnerZones(prev, st, d, now)
			if isNewlyVerified(prev, d, now) {
				for _, n := range d.ProvenNames() {
					if other, ok := st.Domain(successors[n]); !ok || other.VerifiedAt < d.VerifiedAt {
						successors[n] = d.ID
					}
				}
			}
			c.mu.Lock()
			defer c.mu.Unlock()
			if !c.isScheduled(st, d) {
				return
			}
			if e := c.update(st, d, now); listsNewName(prev, d) && e.hasSpareWrites(now) {
				e.hasNewFromName = true
				c.schedule(e, e.lane, now)
			}
		})
		for n, id := range successors {
			c.checkPredecessors(st, n, id, now)
		}
		prev = st
		c.startDueChecks(now)
		c.summarize(now)
		if !c.sleep(max(time.Second, c.MinRoundInterval)) {
			return
		}
	}
}

// isScheduled reports whether d gets scheduled checks.
func (c *dnsChecker) isScheduled(st state.State, d *state.Domain) bool {
	return c.Prober != nil && d.State != state.DomainDeleting && st.Settings().RequiresVerification(d) &&
		!c.isPaused(d)
}

// isPaused reports whether d gets no checks at all, because it is a suspended tenant's claim. Claims
// direct queries at any name server, and the operator must be able to stop that. The last check
// before a claim expires still runs, because the customer may have added the records.
func (c *dnsChecker) isPaused(d *state.Domain) bool {
	// The domain's copy of the suspension may lag behind the tenant's. We read it all the same,
	// because run schedules only domains that change, and clearing the copy is such a change.
	isExpiring := d.DeleteAt != 0 && d.DeleteAt <= c.Now().Unix()
	return d.WasNeverVerified() && !isExpiring && d.Health().IsSuspended()
}

// isNewlyVerified reports whether d has become verified since the state prev. For a new leader, prev
// is empty, so it repeats the work for recent domains.
func isNewlyVerified(prev state.State, d *state.Domain, now int64) bool {
	if d.State != state.DomainVerified {
		return false
	}
	if old, ok := prev.Domain(d.ID); ok {
		return old.State != state.DomainVerified
	}
	return now-d.VerifiedAt < recentCheckSeconds
}

// listsNewName reports whether d is verified, and has listed a From name since the state prev that
// awaits a check.
func listsNewName(prev state.State, d *state.Domain) bool {
	if d.State != state.DomainVerified || !d.Health().AwaitsCheck() {
		return false
	}
	old, ok := prev.Domain(d.ID)
	return ok && slices.ContainsFunc(d.FromNames, func(n dnsdata.Name) bool { return !slices.Contains(old.FromNames, n) })
}

// checkPredecessors has the other domains that sign for n checked at once. The customer may have
// replaced their records with those of the domain successor, and their keys must then stop signing.
func (c *dnsChecker) checkPredecessors(st state.State, n dnsdata.Name, successor state.ID, now int64) {
	listing := st.Sending().DomainsListing(n)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range listing {
		if d.ID != successor && d.State == state.DomainVerified && c.isScheduled(st, d) {
			e := c.update(st, d, now)
			e.successor = successor
			c.schedule(e, laneRecheck, now)
		}
	}
}

// checkInnerZones has the zones inside that of d checked at once if its delegation has gone or
// returned since the state prev. For example, resolvers reach eu.send.shop.example through the
// delegation of send.shop.example. The outer change is already confirmed, so the results for the
// inner zones count at once.
func (c *dnsChecker) checkInnerZones(prev, st state.State, d *state.Domain, now int64) {
	old, ok := prev.Domain(d.ID)
	if !ok || old.Health().HasProof() == d.Health().HasProof() {
		return
	}
	names := st.ZonesReachedThrough(d, maxChecksPerLane)
	if d.State == state.DomainLost { // It no longer owns its zone.
		names = prev.ZonesReachedThrough(old, maxChecksPerLane)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range names {
		for _, inner := range st.TenantDomainsNamed(d.Tenant, n) {
			isOutdated := inner.Health().HasProof() != d.Health().HasProof()
			if isOutdated && c.isScheduled(st, inner) && c.allowInnerCheck(d.Tenant, now) {
				e := c.update(st, inner, now)
				e.countsAtOnce = true
				c.schedule(e, laneRecheck, now)
			}
		}
	}
}

func (c *dnsChecker) startDueChecks(now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	st := c.Node.State()
	c.numExpedited = 0
	scale := max(1, c.checkScale)
	for l := range numLanes {
		for range min(maxChecksPerSecond/scale, maxChecksPerLane/scale-c.numRunning[l]) {
			e := c.next(l, now)
			if e == nil {
				break
			}
			d, ok := st.Domain(e.id)
			if !ok || !c.isScheduled(st, d) {
				delete(c.entries, e.id)
				continue
			}
			priority := dnsprobe.PriorityLow
			if l == laneRecheck || l == laneRoutine {
				priority = dnsprobe.PriorityProven
			} else if l == laneUnproven && (e.checkedAt == 0 || e.wantsFull) {
				priority = dnsprobe.PriorityUnproven
			}
			job := checkJob{entry: e, st: st, domain: d, successor: e.successor, countsAtOnce: e.countsAtOnce}
			job.isQuick = e.mayBeQuick(d, now, c.routineInterval())
			e.countsAtOnce = false
			e.hasNewFromName = false
			ctx, budget := dnsprobe.WithQueryBudget(c.ctx, priority)
			budget.MarkScheduled()
			e.running = &runningCheck{preempt: budget.Release, done: make(chan struct{})}
			c.numRunning[l]++
			c.wg.Go(func() {
				defer budget.Release()
				result, _ := c.check(ctx, budget, &job) // a postponed check is repeated
				c.mu.Lock()
				defer c.mu.Unlock()
				c.numRunning[l]--
				e.countsAtOnce = e.countsAtOnce || job.countsAtOnce && result == checkPostponed
				c.finish(&job, result)
			})
		}
	}
}
