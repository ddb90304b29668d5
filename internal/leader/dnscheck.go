package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/cluster"
	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/fairqueue"
	"authd/state"
	"authd/state/health"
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

// DNSCheckStats describes the DNS checks of one node.
type DNSCheckStats struct {
	// Results counts the checks since the node started, by result.
	Results map[string]uint64
	// Lag is how long the oldest check has been overdue, other than those of SlowLag.
	Lag time.Duration
	// SlowLag is the same for imports and abandoned domains. It raises no issue.
	SlowLag time.Duration
}

// DNSCheckStats returns the statistics of this node.
func (l *Leader) DNSCheckStats() DNSCheckStats {
	stats := DNSCheckStats{Results: map[string]uint64{}}
	for result, name := range [numCheckResults]string{"unchanged", "changed", "blocked", "throttled", "postponed"} {
		stats.Results[name] = l.checkCounts[result].Load()
	}
	if t := l.term.Load(); t != nil {
		t.dnsChecker.mu.Lock()
		defer t.dnsChecker.mu.Unlock()
		stats.Lag = t.dnsChecker.lag
		stats.SlowLag = t.dnsChecker.slowLag
	}
	return stats
}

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
			if c.isScheduled(st, d) {
				c.update(st, d, now)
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
	return d.IsClaim() && !isExpiring && d.Health().IsSuspended()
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
			ctx, budget := dnsprobe.WithQueryBudget(c.ctx, priority)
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

// A checkJob describes one running check.
type checkJob struct {
	entry        *checkEntry
	st           state.State
	domain       *state.Domain
	successor    state.ID // see [checkEntry]
	isQuick      bool     // cleared when the check becomes a full one
	countsAtOnce bool
	heldSince    int64 // set by the check; see [checkEntry]
	isFirewalled bool  // set by the check
	delaysSwitch bool  // set by a check that does not show whether a planned switch is safe
}

// check observes the customer's DNS and commits any change. The error says why it was postponed.
func (c *dnsChecker) check(ctx context.Context, budget *dnsprobe.QueryBudget, job *checkJob) (checkResult, error) {
	if job.isQuick && dnscheck.CheckQuick(ctx, c.Prober, job.st, job.domain) && !budget.ServerBusy() {
		return checkUnchanged, nil
	}
	if errors.Is(context.Cause(ctx), dnsprobe.ErrBudgetExhausted) {
		// A full check could not even reach the top-level domain now, and would blame a firewall.
		c.mu.Lock()
		defer c.mu.Unlock()
		job.entry.wantsFull = true
		return checkPostponed, dnsprobe.ErrBudgetExhausted
	}
	job.isQuick = false
	seen, err := dnscheck.Check(ctx, c.Prober, job.st, job.domain, job.successor)
	switch {
	case budget.ServerBusy():
		return checkPostponed, errors.New("too many queries are waiting for the domain's name servers")
	case ctx.Err() != nil && !errors.Is(context.Cause(ctx), dnsprobe.ErrBudgetExhausted):
		return checkPostponed, errors.New("the check did not finish in time")
	case err != nil:
		return checkPostponed, err
	}
	// Without answers, we cannot tell whether the next key's record still exists. A resolver cannot
	// either, because our own last check may have filled its cache. But a domain whose servers have
	// been silent for a day has no approved mail to lose, and must not hold up a bulk rotation.
	hasMailToLose := job.domain.State == state.DomainVerified && job.domain.Health().HasProof()
	job.delaysSwitch = seen.Blind || hasMailToLose && slices.ContainsFunc(seen.Findings, isSilence)
	seen.CountsAtOnce = seen.CountsAtOnce || job.countsAtOnce
	command, result := c.admit(job, seen)
	if result == checkChanged {
		// A preempted check still waits for its entry, so that the next one cannot overtake it.
		ctx, cancel := context.WithTimeout(c.ctx, proposeTimeout)
		defer cancel()
		results, _, err := c.Node.Propose(ctx, cluster.Actor{ID: ActorDNSChecks}, command)
		if err != nil {
			c.mu.Lock()
			job.entry.writesPaidAt -= writeInterval // the cluster's fault costs the domain nothing
			c.mu.Unlock()
			return checkPostponed, fmt.Errorf("store the result: %w", err)
		}
		if r := results[0].Rejection; r != nil {
			return checkPostponed, r
		}
	}
	if seen.Blind {
		job.isFirewalled = len(seen.Findings) == 0
		return checkBlind, nil
	}
	return result, nil
}

func isSilence(f health.Finding) bool { return f.Subject == health.Servers && f.Result == health.Bad }

// admit applies two limits to the observation of a scheduled check. If too many domains have failed
// this hour, it holds the failure, which then stays unconfirmed. If the domain has caused too many
// log entries, it drops the result. The caller must propose the command if the result is
// checkChanged.
//
// Requested checks are exempt, because the API limits their rate for each tenant, as
// [checkSchedule.allowInnerCheck] does for those of inner zones.
func (c *dnsChecker) admit(job *checkJob, seen health.Check) (state.RecordDNSCheck, checkResult) {
	st, now := c.Node.State(), c.Now().Unix()
	d := job.domain
	seen.MayConfirm = true
	command := st.RebaseDNSCheck(d, seen)
	changes, confirmsFailure := st.PreviewDNSCheck(command, now)

	c.mu.Lock()
	defer c.mu.Unlock()
	isExempt := seen.CountsAtOnce || seen.PointsToOtherTenant
	if confirmsFailure && !isExempt && !c.allowFailure(job.entry, now) {
		job.heldSince = cmp.Or(d.Health().UnconfirmedSince(), job.entry.heldSince, now)
		command.Check.MayConfirm = false
		changes, confirmsFailure = st.PreviewDNSCheck(command, now)
	}
	switch {
	case !changes:
		return command, checkUnchanged
	case !seen.CountsAtOnce && !job.entry.allowWrite(confirmsFailure || changesProblems(job, seen), now):
		return command, checkThrottled
	}
	return command, checkChanged
}

// changesProblems reports whether a check found a repair or a new mistake. Silence is neither.
func changesProblems(job *checkJob, seen health.Check) bool {
	return slices.ContainsFunc(seen.Findings, func(f health.Finding) bool {
		p, _ := job.domain.Problems().About(f.Subject)
		return !isSilence(f) && f.CopyOf == 0 && f.Advice.Code != p.Code
	})
}

// finish ends a check, and schedules the domain's next one. The caller must hold c.mu.
func (c *dnsChecker) finish(job *checkJob, result checkResult) {
	st, now := c.Node.State(), c.Now().Unix()
	c.leader.checkCounts[result].Add(1)
	e := job.entry
	close(e.running.done)
	e.running = nil
	e.attemptedAt = now
	e.wasBlind = result == checkBlind
	// A firewalled check reaches no provider, so it may be repeated until the firewall is repaired.
	e.delaysSwitch = job.delaysSwitch && !job.isFirewalled
	switch result {
	case checkBlind:
		if job.isFirewalled {
			c.firewalledSince = cmp.Or(c.firewalledSince, now)
		} else {
			c.firewalledSince = 0
		}
	case checkUnchanged, checkChanged:
		c.firewalledSince = 0
		e.seenAt = now
		if job.isQuick || job.delaysSwitch {
			break
		}
		e.checkedAt = now
		after, ok := st.Domain(e.id)
		e.stayedPending = ok && after.State == state.DomainPending && job.domain.State == state.DomainPending
	}
	d, ok := st.Domain(e.id)
	if !ok || !c.isScheduled(st, d) {
		delete(c.entries, e.id)
		return
	}
	c.update(st, d, now)
	if result == checkPostponed {
		// The ID spreads the retries. If they came in waves, the server would be idle between them.
		delay := minCheckInterval - int64(e.id[0])%(minCheckInterval*3/4)
		isAwaited := e.wantsFull || e.countsAtOnce || e.successor != state.ID{} // by a key step, or by mail
		l := e.lane
		if isAwaited {
			l = e.awaitedLane()
		} else if l == laneRoutine {
			delay = routineRetrySeconds
		}
		c.schedule(e, l, now+delay)
		return
	}
	// A successor or a change of the outer delegation may have appeared while this check ran. The
	// check may have seen the answers from before, so another must follow.
	if e.successor == job.successor && !e.countsAtOnce {
		e.successor = state.ID{}
	} else {
		c.schedule(e, laneRecheck, now)
	}
	if !job.isQuick {
		e.wantsFull = result == checkThrottled || result == checkBlind
	} else if e.wantsFull {
		c.expedite(e) // the request came during the quick check
	}
	// Behind the leader's firewall, the check stays overdue, so that a claim's wait can time out.
	if !job.isFirewalled {
		e.overdueSince, e.slowSince = 0, 0
		e.heldSince = job.heldSince
	}
}

// LastDNSCheck returns the Unix time at which the leader last saw the DNS of a domain's customer. It
// returns 0 if no leader answers, or if the leader has not seen it during its term.
func (l *Leader) LastDNSCheck(ctx context.Context, id state.ID) int64 {
	at, _ := callLeader[int64](ctx, l, leaderRequest{Domain: id, Kind: requestLastDNSCheck})
	return at
}

func (c *dnsChecker) lastSeen(id state.ID) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.entries[id]; ok {
		return e.seenAt
	}
	return 0
}

// CheckDNSSoon asks the leader to schedule a full check of a domain, a minute after its last one. It
// does nothing if there is no leader.
func (l *Leader) CheckDNSSoon(ctx context.Context, id state.ID) {
	callLeader[struct{}](ctx, l, leaderRequest{Domain: id, Kind: requestDNSCheckSoon})
}

func (c *dnsChecker) checkSoon(id state.ID) {
	st, now := c.Node.State(), c.Now().Unix()
	c.mu.Lock()
	defer c.mu.Unlock()
	if d, ok := st.Domain(id); ok && c.isScheduled(st, d) {
		c.expedite(c.update(st, d, now))
	}
}

// expedite brings the next check of e forward, and makes it a full one. A bulk rotation must not
// crowd the recheck lane.
func (c *dnsChecker) expedite(e *checkEntry) {
	e.wantsFull = true
	l := e.awaitedLane()
	if l == laneRoutine && c.numExpedited+c.queues[laneRecheck].NumBuckets() < maxExpeditedGroups {
		l = laneRecheck
		c.numExpedited++
	}
	c.schedule(e, l, e.attemptedAt+minCheckInterval)
}

// checkedRecently reports whether the state has the result of a recent full check of d, which a
// planned switch and the expiry of a claim need. If not, it schedules one. It also returns true if
// d gets no checks.
//
// A claim expires anyway if its last check has been postponed or firewalled for a day. A switch has
// no such timeout, because the customer may have deleted the next key's record, and their mail would
// then fail.
func (c *dnsChecker) checkedRecently(d *state.Domain) bool {
	st, now := c.Node.State(), c.Now().Unix()
	if !c.isScheduled(st, d) {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.update(st, d, now)
	if e.delaysSwitch {
		return false // a provider that blocks authd must not get a check every minute
	}
	isChecked := now-e.checkedAt < recentCheckSeconds
	if d.State == state.DomainPending {
		// The customer has until the last second, and a restore may have undone a verification.
		isChecked = isChecked && e.checkedAt >= d.DeleteAt && e.stayedPending
		// A firewalled check stays overdue until the next one, which may come a day after the repair.
		// So only the time since the expiry counts, in which the check is repeated every minute.
		hasTimedOut := e.overdueSince != 0 && now-max(e.overdueSince, d.DeleteAt) >= maxClaimWaitSeconds
		isChecked = isChecked || hasTimedOut
	}
	if !isChecked {
		c.expedite(e)
	}
	return isChecked
}

// A verifyReply is the leader's reply to requestVerify.
type verifyReply struct {
	Index   uint64 `cbor:"1,keyasint"` // of a state that has the result
	Queries int    `cbor:"2,keyasint"`
	Error   string `cbor:"3,keyasint,omitempty"`
}

// VerifyDomain has the leader check a domain and commit the result, which counts at once. It returns
// when this node has applied it, with the number of queries that the check is known to have sent. If
// ctx ends first, the check continues. The error is [cluster.ErrNoLeader] if no leader answers.
// For a suspended tenant's claim, it succeeds without a check.
func (l *Leader) VerifyDomain(ctx context.Context, id state.ID) (queries int, err error) {
	ctx, cancel := context.WithTimeout(ctx, verifyTimeout+leaderCallTimeout)
	defer cancel()
	var reply verifyReply
	if t := l.term.Load(); t != nil {
		reply = t.dnsChecker.verify(ctx, id)
	} else if !l.cfg.Node.CallLeader(ctx, leaderRequest{Domain: id, Kind: requestVerify}, &reply) {
		return 0, cluster.ErrNoLeader
	}
	if reply.Error != "" {
		return reply.Queries, errors.New(reply.Error)
	}
	return reply.Queries, l.cfg.Node.WaitApplied(ctx, reply.Index)
}

// verify runs a requested check, and waits for it until ctx ends.
func (c *dnsChecker) verify(ctx context.Context, id state.ID) verifyReply {
	st := c.Node.State()
	d, ok := st.Domain(id)
	if !ok || c.Prober == nil {
		return verifyReply{Error: "the leader cannot check this domain"}
	}
	if c.isPaused(d) {
		return verifyReply{Index: st.Index()} // the domain's problem says that its tenant is suspended
	}
	// Claims are free, so they leave part of the capacity to verified domains. Those that are unlikely
	// to succeed leave most of it to other claims.
	var priority dnsprobe.Priority
	var reserve int64
	_, isSilent := d.Problems().About(health.Servers)
	switch {
	case d.State == state.DomainVerified:
		priority = dnsprobe.PriorityProvenInteractive
	case isSilent || st.Sending().SharesNameWithOtherTenant(d):
		priority, reserve = dnsprobe.PriorityLow, maxRequestedChecks*3/4
	default:
		priority, reserve = dnsprobe.PriorityUnprovenInteractive, maxRequestedChecks/4
	}
	if !c.requests.TryAcquireLeavingReserve(reserve, checkGroup(d), 1) {
		c.checkSoon(id)
		return verifyReply{Error: "too many checks are in progress"}
	}
	done := make(chan verifyReply, 1)
	go func() {
		defer c.requests.Release(checkGroup(d), 1)
		ctx, cancel := context.WithTimeout(c.ctx, verifyTimeout)
		defer cancel()
		ctx, budget := dnsprobe.WithQueryBudget(ctx, priority)
		defer budget.Release()
		err := c.runRequestedCheck(ctx, budget, id)
		reply := verifyReply{Index: c.Node.State().Index(), Queries: budget.QueriesUsed()}
		if err != nil {
			reply.Error = err.Error()
		}
		done <- reply
	}()
	select {
	case reply := <-done:
		return reply
	case <-ctx.Done():
		return verifyReply{Error: "the check is still running"}
	}
}

// runRequestedCheck checks a domain once its current check has ended, because that one may have
// older answers. It cuts a scheduled check short.
func (c *dnsChecker) runRequestedCheck(ctx context.Context, budget *dnsprobe.QueryBudget, id state.ID) error {
	for ctx.Err() == nil {
		c.mu.Lock()
		st := c.Node.State()
		d, ok := st.Domain(id)
		if !ok {
			c.mu.Unlock()
			return errors.New("the domain was deleted")
		}
		e := c.update(st, d, c.Now().Unix())
		if current := e.running; current != nil {
			c.mu.Unlock()
			if current.preempt != nil {
				current.preempt()
			}
			<-current.done
			continue
		}
		c.unschedule(e)
		e.running = &runningCheck{done: make(chan struct{})}
		c.mu.Unlock()

		job := &checkJob{entry: e, st: st, domain: d, countsAtOnce: true}
		result, err := c.check(ctx, budget, job)
		c.mu.Lock()
		c.finish(job, result)
		c.mu.Unlock()
		return err
	}
	return errors.New("other checks of this domain are in progress")
}

// summarize updates the figures that need a scan of all entries, once a minute.
func (c *dnsChecker) summarize(now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now-c.summarizedAt < minCheckInterval {
		return
	}
	c.summarizedAt = now
	maps.DeleteFunc(c.innerPaidAt, func(_ string, at int64) bool { return at <= now })
	if len(c.entries) == 0 {
		c.firewalledSince = 0 // no check is left that could notice a repair
	}
	c.lag, c.slowLag, c.numHeld = 0, 0, 0
	for _, e := range c.entries {
		switch {
		case e.wasBlind: // it is not late
		case e.lane == laneSlow && e.slowSince != 0:
			c.slowLag = max(c.slowLag, time.Duration(now-e.slowSince)*time.Second)
		case e.lane != laneSlow && e.overdueSince != 0:
			c.lag = max(c.lag, time.Duration(now-e.overdueSince)*time.Second)
		}
		if e.heldSince != 0 {
			c.numHeld++
		}
	}
}

// issues returns what keeps the checks from working.
func (c *dnsChecker) issues() (list []cluster.Issue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	add := func(cause cluster.Cause, since int64, message string) {
		list = append(list, cluster.Issue{Kind: api.IssueDNSChecksFailing, Cause: cause, Since: since, Message: message})
	}
	if c.firewalledSince != 0 {
		const message = "the leader cannot check customers' DNS: not even the servers of a top-level domain " +
			"answer it. If its resolvers work, a firewall blocks or redirects its outbound queries"
		add(cluster.CauseQueriesBlocked, c.firewalledSince, message)
	}
	if c.numHeld > 0 {
		message := "the DNS records of many customers appear to be broken. In case its own checks are at fault, " +
			"authd still sends the mail of " + english.Count(c.numHeld, "such domain")
		add(cluster.CauseManyRecordsBroken, 0, message)
	}
	if c.lag > maxDNSCheckLag {
		add(cluster.CauseChecksDelayed, 0, fmt.Sprintf("DNS checks are delayed by up to %s", c.lag.Round(time.Minute)))
	}
	isDevelopment := c.Node.State().Settings().VerificationDisabled
	if err := c.resolverErr.Load(); err != nil && *err != nil && !isDevelopment {
		add("", 0, (*err).Error())
	}
	return list
}

const (
	// resolverCheckInterval is the time between checks of the resolvers, and so the longest that a
	// silent one hinders DNS checks. resolverCheckTimeout limits one check.
	resolverCheckInterval = 30 * time.Second
	resolverCheckTimeout  = 20 * time.Second
)

// monitorResolvers probes the resolvers periodically, and reports an issue while none validates DNSSEC
// signatures.
func (c *dnsChecker) monitorResolvers() {
	validatedBefore := false
	for {
		ctx, cancel := context.WithTimeout(c.ctx, resolverCheckTimeout)
		validates, err := c.ProbeResolvers(ctx)
		cancel()
		switch {
		case validates || validatedBefore:
			err = nil // neither a dead spare nor one lost packet is worth a warning
		case err != nil:
			err = errors.New("the leader has no working resolver that validates DNSSEC: " + oneLine(err.Error()))
		default:
			err = errors.New("none of this node's resolvers validates DNSSEC, so a customer's zone with " +
				"invalid signatures passes DNS checks although validating receivers reject it")
		}
		validatedBefore = validates
		c.resolverErr.Store(&err)
		if !c.sleep(resolverCheckInterval) {
			return
		}
	}
}
