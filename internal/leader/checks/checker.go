package checks

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/fairqueue"
	"authd/internal/leader/job"
	"authd/state"
	"authd/zone/dnsdata"
)

// Config configures a [Checker].
type Config struct {
	// Prober queries customers' DNS. If it is nil, there are no DNS checks.
	Prober dnscheck.Prober
	// ProbeResolvers reports whether any of this node's resolvers validates DNSSEC signatures, and
	// makes Prober avoid the silent ones. Its error names each one that fails, even if another
	// validates. If it is nil, the resolvers are not checked.
	ProbeResolvers func(ctx context.Context) (bool, error)
	// scale, if nonzero, divides the capacity of DNS checks, so that each domain of a test stands for
	// that many.
	scale int
}

const (
	// A planned switch of keys and the expiry of a pending domain each need a check that is at most
	// recentCheckAge old. The expiry waits at most maxExpiryDelay for one. The check for a switch
	// moves from the routine lane to the recheck lane only while fewer than maxExpeditedGroups wait
	// there.
	recentCheckAge     = 10 * time.Minute
	maxExpiryDelay     = 24 * time.Hour
	maxExpeditedGroups = 4 * maxChecksPerSecond
	// If a routine check is postponed because the name servers are busy, it is retried after
	// routineRetryDelay. The delay is long, so that the retries for one busy DNS provider do not fill
	// the lane.
	routineRetryDelay = 5 * time.Minute
	// maxDNSCheckLag is how long checks may be overdue before that is an issue.
	maxDNSCheckLag = 20 * time.Minute

	// VerifyTimeout limits a requested check, including its waits.
	VerifyTimeout = 25 * time.Second
	// maxRequestedChecks limits the requested checks in progress. Other nodes forward such checks to
	// the leader, and may use only half of the calls that a peer connection allows, because forwarded
	// writes need the rest. The limit is no lower because a check of silent name servers takes many
	// seconds.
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

// A Checker checks the DNS of all customers during one term. It commits a result only if that
// changes the domain, and never runs two checks of one domain at a time.
type Checker struct {
	term     *job.Term
	cfg      Config
	counters *Counters
	requests *fairqueue.Semaphore
	// resolverErr holds the result of the last check of this node's resolvers. It is nil until they
	// have been checked.
	resolverErr atomic.Pointer[error]

	mu sync.Mutex // guards the fields below, and all entries
	checkSchedule
	numRunning   [numLanes]int
	numExpedited int // routine checks that have moved to the recheck lane since the last round
	// Issues and Stats report the fields below. numHeld counts the domains whose failures are held;
	// see [checkSchedule.allowFailure].
	firewalledSince unixTime // 0 if the last check reached any name server, or no domain gets checks
	lag, slowLag    time.Duration
	numHeld         int
	summarizedAt    unixTime
}

// New returns a Checker for the term t, which adds its checks to counters.
func New(t *job.Term, cfg Config, counters *Counters) *Checker {
	return &Checker{
		term:          t,
		cfg:           cfg,
		counters:      counters,
		requests:      fairqueue.NewSemaphore(maxRequestedChecks),
		checkSchedule: checkSchedule{entries: map[state.ID]*checkEntry{}, innerPaidAt: map[string]unixTime{}},
	}
}

// Start starts the scheduled checks, which run until the term ends. Without a Prober, it does nothing.
func (c *Checker) Start() {
	if c.cfg.Prober == nil {
		return
	}
	c.term.Go(c.run)
	if c.cfg.ProbeResolvers != nil {
		c.term.Go(c.monitorResolvers)
	}
}

// run starts the checks that are due, once a second, until the term ends.
func (c *Checker) run() {
	prev := state.Empty()
	for {
		st, now := c.term.State(), c.now()
		if st.Settings().VerificationDisabled != prev.Settings().VerificationDisabled {
			prev = state.Empty()
		}
		c.mu.Lock()
		c.numVerified = st.Lists().DomainCountInState(state.DomainVerified) * max(1, c.cfg.scale)
		c.mu.Unlock()
		// A domain that has just been verified may have replaced another's records for the same name. For
		// each name, find the newest such domain, which is called the successor.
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
		if !c.term.Sleep(max(time.Second, c.term.MinRoundInterval)) {
			return
		}
	}
}

// isScheduled reports whether d gets scheduled checks.
func (c *Checker) isScheduled(st state.State, d *state.Domain) bool {
	return c.cfg.Prober != nil && d.State != state.DomainDeleting && st.Settings().RequiresVerification(d) &&
		!c.isPaused(d)
}

// isPaused reports whether d gets no checks at all, because it was never verified and its tenant is
// suspended. By adding domains, a tenant can make the leader query any name server, and the
// operator must be able to stop that. The last check before such a domain expires still runs,
// because the customer may have added the records.
func (c *Checker) isPaused(d *state.Domain) bool {
	// The state copies a tenant's suspension to its domains in batches, so the copy may lag. Read the
	// copy all the same: run schedules a domain only when it changes, and so notices the end of a
	// suspension only when the copy is cleared.
	isExpiring := d.DeleteAt != 0 && unixTime(d.DeleteAt) <= c.now()
	return d.WasNeverVerified() && !isExpiring && d.Health().IsSuspended()
}

// isNewlyVerified reports whether d has become verified since the state prev. A new leader starts
// with an empty prev, and cannot know what the last leader has handled. So it treats every domain
// that was verified within recentCheckAge as new.
func isNewlyVerified(prev state.State, d *state.Domain, now unixTime) bool {
	if d.State != state.DomainVerified {
		return false
	}
	if old, ok := prev.Domain(d.ID); ok {
		return old.State != state.DomainVerified
	}
	return now.sub(unixTime(d.VerifiedAt)) < recentCheckAge
}

// listsNewName reports whether d is verified, and has gained a From name since the state prev. It
// returns true only while a check has yet to approve that name.
func listsNewName(prev state.State, d *state.Domain) bool {
	if d.State != state.DomainVerified || !d.Health().AwaitsCheck() {
		return false
	}
	old, ok := prev.Domain(d.ID)
	return ok && slices.ContainsFunc(d.FromNames, func(n dnsdata.Name) bool { return !slices.Contains(old.FromNames, n) })
}

// checkPredecessors schedules an immediate check of the verified domains, other than successor,
// that list n as a From domain. The customer may have replaced their records with those of the
// domain successor, and their keys must then stop signing.
func (c *Checker) checkPredecessors(st state.State, n dnsdata.Name, successor state.ID, now unixTime) {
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

// checkInnerZones schedules an immediate check of the tenant's zones below d, if the delegation of
// d has gone or returned since the state prev. For example, resolvers reach eu.send.shop.example
// through the delegation of send.shop.example. The outer change is already confirmed, so the
// results for the inner zones need no second check to confirm them.
func (c *Checker) checkInnerZones(prev, st state.State, d *state.Domain, now unixTime) {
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

func (c *Checker) startDueChecks(now unixTime) {
	c.mu.Lock()
	defer c.mu.Unlock()
	st := c.term.State()
	c.numExpedited = 0
	scale := max(1, c.cfg.scale)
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
			isFirstOrAwaited := e.checkedAt == 0 || e.wantsFull
			priority := dnsprobe.PriorityLow
			if l == laneRecheck || l == laneRoutine {
				priority = dnsprobe.PriorityProven
			} else if l == laneUnproven && isFirstOrAwaited {
				priority = dnsprobe.PriorityUnproven
			}
			task := checkTask{entry: e, st: st, domain: d, successor: e.successor, countsAtOnce: e.countsAtOnce}
			task.isQuick = e.mayBeQuick(d, now, c.routineInterval())
			e.countsAtOnce = false
			e.hasNewFromName = false
			ctx, budget := dnsprobe.WithQueryBudget(c.term.Context(), priority)
			budget.MarkScheduled()
			e.running = &runningCheck{preempt: budget.Release, done: make(chan struct{})}
			c.numRunning[l]++
			c.term.Go(func() {
				defer budget.Release()
				result, _ := c.check(ctx, budget, &task) // a postponed check is repeated
				c.mu.Lock()
				defer c.mu.Unlock()
				c.numRunning[l]--
				if task.countsAtOnce && result == checkPostponed {
					e.countsAtOnce = true // the repetition takes the place of this check
				}
				c.finish(&task, result)
			})
		}
	}
}
