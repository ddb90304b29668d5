package leader

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
)

// A customer's DNS determines which key may sign, and for which tenant, so the leader checks it
// continuously:
//
//   - A [domainScanner] checks every domain once a day, and once an hour if a mail server has
//     fetched its key within the last day. Most of these checks query one server and find no
//     change.
//   - A [checkScheduler] queues the domains that wait for their customer's records or have a
//     problem. The first check of a new domain sends at most three queries, and verifies the domain
//     if the record of its first key exists. A full check follows at low priority.
//
// Records that are found count at once. Missing records count only after another node has confirmed
// them ten minutes later, and not while too many domains are losing theirs (see
// [selfPreservation]). A false alarm must not stop a customer's mail.
//
// Only changes are committed, so a million unchanged domains add nothing to the Raft log. A new
// leader needs only the replicated state and the time of day.

const (
	// checkRoundInterval is the time between two rounds of starting DNS checks.
	checkRoundInterval = time.Second
	// helperCheckTimeout limits a check that another node runs for the leader. The leader's own
	// checks are limited by their query budget in package dnsprobe.
	helperCheckTimeout = time.Minute
	// confirmDelay is the time between a check that finds a failure and the check that confirms it.
	confirmDelay = 10 * time.Minute
	// unreachableGracePeriod is how long a domain's name servers may be unreachable before that
	// counts as a failure.
	unreachableGracePeriod = time.Hour
	// maxHelperAttempts is how many other nodes are asked to confirm a failure before the leader
	// repeats the check itself.
	maxHelperAttempts = 2
	// One in checksPerHelperCheck checks of an unverified domain is repeated by another node.
	checksPerHelperCheck = 4
	// finalCheckWindow is the period before a pending domain's deletion in which all other nodes
	// repeat its checks. It must cover the check that the deletion waits for, which may be as old
	// as switchCheckTTL.
	finalCheckWindow = switchCheckTTL
	// maxConcurrentHelperChecks limits the checks that a node runs for the leader at one time.
	maxConcurrentHelperChecks = 64
)

// DNSCheckCounts counts the DNS checks since this node started, by result.
type DNSCheckCounts struct {
	Unchanged uint64 // found no change
	Improved  uint64 // found records that were missing before
	Regressed uint64 // confirmed that records are missing or wrong
	Refuted   uint64 // did not confirm an earlier failure
	Unknown   uint64 // got no answer
	Busy      uint64 // postponed because too many queries were waiting for the name servers
	// preserved is the number of domains whose confirmed failure is held back by self-preservation.
	preserved int
	// Lag is how long the oldest unfinished check has been overdue.
	Lag time.Duration
}

// A checkResult selects the field of [DNSCheckCounts] in which a check is counted.
type checkResult uint8

const (
	resultUnchanged checkResult = iota
	resultImproved
	resultRegressed
	resultRefuted
	resultUnknown
	resultBusy
)

func (c *DNSCheckCounts) add(r checkResult) {
	*[...]*uint64{&c.Unchanged, &c.Improved, &c.Regressed, &c.Refuted, &c.Unknown, &c.Busy}[r]++
}

// A checkOutcome is the outcome of one DNS check.
type checkOutcome struct {
	result      checkResult
	state       state.DomainState // the domain's state after the check
	report      *DNSCheckStatus   // nil if there is nothing new to cache
	failure     *pendingFailure   // a failure that still needs confirmation
	unreachable bool              // no name server answered
	partial     bool              // only the first key's record was checked
}

// A pendingFailure is an observation that is worse than the committed one and has not been
// committed yet.
type pendingFailure struct {
	obs       state.RecordDNSCheck
	since     int64 // time of the check that first observed it
	preserved bool  // held back by self-preservation
	// confirmer is nonzero if the leader reached no name server and a helper observed the failure.
	// A third node must then confirm it, and confirmer is that node's index for [Node.CallHelper].
	// If it is zero, any other node may confirm.
	confirmer int
}

// A dnsChecker checks the DNS records of all customers during one term.
type dnsChecker struct {
	term             *term
	prober           trackingProber
	selfPreservation selfPreservation
	// resolverErr holds the result of the last check of this node's resolvers. It is nil until they
	// have been checked.
	resolverErr atomic.Pointer[error]

	mu sync.Mutex // guards the fields below
	checkScheduler
	domainScanner
}

func newDNSChecker(t *term) *dnsChecker {
	c := &dnsChecker{term: t, prober: trackingProber{Prober: t.Prober, now: t.Now}}
	c.selfPreservation.logger = t.Logger
	return c
}

// run starts the checks that are due, once per round, until the term ends.
func (c *dnsChecker) run() {
	for round := 0; ; round++ {
		st, now := c.term.Node.State(), c.term.Now()
		switch s := st.Settings(); {
		case !s.VerificationDisabled:
			c.selfPreservation.evaluate(st, now.Unix())
			c.fetchActiveDomains(now)
			for _, job := range c.dueChecks(st, now) {
				c.term.wg.Go(func() { c.runCheck(job) })
			}
		default:
			c.checkDemoDomains(st, round)
		}
		if !c.term.sleep(max(checkRoundInterval, c.term.minRoundInterval)) {
			return
		}
	}
}

// dueChecks returns the checks to start now, from both the queue and the scans.
func (c *dnsChecker) dueChecks(st state.State, now time.Time) []checkJob {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.enqueueWaiting(st, now)
	return append(c.popDue(st, now), c.scanDue(st, now, func(id state.ID) bool { return c.entries[id] != nil })...)
}

// A checkJob describes one DNS check to run.
type checkJob struct {
	domain *state.Domain
	// entry is nil if the check was started by a scan.
	entry *scheduleEntry
	// isFirst limits the check to the record that verifies the domain. isQuick lets it stop after
	// one server if that server shows no change.
	isFirst, isQuick bool
	priority         dnsprobe.Priority
	budget           *dnsprobe.QueryBudget
	// failure, if not nil, is the failure to confirm. helperIndex selects the node that is asked.
	failure          *pendingFailure
	helperIndex      int
	unreachableSince int64 // 0 if the last check got an answer
	checkNumber      int   // starts at 1 for a queued domain; 0 in a scan
}

// runCheck runs one DNS check, commits its observation if appropriate, and schedules the next one.
func (c *dnsChecker) runCheck(job checkJob) {
	ctx, budget := dnsprobe.WithQueryBudget(c.term.ctx, job.priority)
	defer budget.Release()
	job.budget = budget
	var out checkOutcome
	switch {
	case job.failure != nil:
		out = c.confirmFailure(ctx, job)
	case job.isFirst:
		out = c.runFirstCheck(ctx, job)
	case job.isQuick:
		out = c.runQuickCheck(ctx, job)
	default:
		out = c.runFullCheck(ctx, job)
	}
	if out.state != state.DomainVerified && out.result != resultBusy && c.verifyViaHelpers(job) {
		out = checkOutcome{result: resultImproved, state: state.DomainVerified}
	}
	if out.state == state.DomainVerified {
		c.sendRecordReminder(job.domain.ID)
	}
	if c.term.ctx.Err() == nil {
		c.finishCheck(job, out)
	}
}

// verifyViaHelpers verifies a domain if other nodes find its records, and reports whether it did.
// The leader's own resolver may be returning the wrong name servers.
//
// For a pending domain one node is enough. The leader asks one occasionally, and all of them just
// before the domain is deleted. A domain whose records two nodes have found missing needs two,
// because one node's resolver may still return the customer's previous DNS provider.
func (c *dnsChecker) verifyViaHelpers(job checkJob) bool {
	numHelpers, needed := 0, 1
	switch d := job.domain; {
	case d.State == state.DomainPending && time.Unix(d.DeleteAt, 0).Sub(c.term.Now()) <= finalCheckWindow:
		numHelpers = len(c.term.Serving.List())
	case d.State == state.DomainVerified || job.checkNumber == 0 || job.checkNumber%checksPerHelperCheck != 0:
	case d.State == state.DomainPending:
		numHelpers = 1
	default:
		numHelpers, needed = 2, 2
	}
	for i := 0; numHelpers-i >= needed; i++ {
		obs, answered := c.checkViaHelper(c.term.ctx, job, job.checkNumber/checksPerHelperCheck+i)
		d, ok := c.term.Node.State().Domain(job.domain.ID)
		if !ok || !answered {
			continue
		}
		if improvement, improved := dnscheck.KeepOnlyImprovements(d, obs); improved && d.StateAfterCheck(improvement, c.term.Now().Unix()) == state.DomainVerified {
			needed--
			if needed == 0 {
				return c.commitObservation(c.term.ctx, improvement) == nil
			}
		}
	}
	return false
}

// sendRecordReminder triggers a reminder event if the domain's next key is due soon and the
// customer has yet to add its record.
func (c *dnsChecker) sendRecordReminder(id state.ID) {
	st := c.term.Node.State()
	if d, ok := st.Domain(id); ok && st.NeedsRecordReminder(d, c.term.Now().Unix()) {
		_ = c.commitObservation(c.term.ctx, dnscheck.EmptyResult(d)) // the next check tries again
	}
}

// runFirstCheck looks up only the record of a new domain's first key, and verifies the domain if
// the record exists.
func (c *dnsChecker) runFirstCheck(ctx context.Context, job checkJob) checkOutcome {
	st := c.term.Node.State()
	d, ok := st.Domain(job.domain.ID)
	if !ok {
		return checkOutcome{}
	}
	obs, found, err := dnscheck.CheckInitial(ctx, &c.prober, st, d)
	out := checkOutcome{state: d.State}
	switch {
	case job.budget.ServerBusy():
		out.result = resultBusy
	case err != nil:
		return c.runFullCheck(ctx, job) // another node may get an answer
	case found:
		err := c.commitObservation(ctx, obs)
		if _, rejected := errors.AsType[*apply.Rejection](err); rejected {
			return out // the next check reports the reason
		}
		out.result = resultUnknown
		if err == nil {
			out.result, out.partial = resultImproved, true
		}
		if d, ok = c.term.Node.State().Domain(d.ID); ok {
			out.state = d.State
		}
	}
	return out
}

// runQuickCheck queries one name server, and falls back to a full check if the answer shows a
// change.
func (c *dnsChecker) runQuickCheck(ctx context.Context, job checkJob) checkOutcome {
	st := c.term.Node.State()
	d, ok := st.Domain(job.domain.ID)
	if !ok {
		return checkOutcome{}
	}
	unchanged, err := dnscheck.CheckQuick(ctx, &c.prober, st, d)
	switch {
	case job.budget.ServerBusy():
		return checkOutcome{result: resultBusy, state: d.State}
	case err != nil:
		return checkOutcome{result: resultUnknown, state: d.State, unreachable: true}
	case unchanged && d.UnreachableSince == 0 && !d.IsChangedByCheck(dnscheck.EmptyResult(d), c.term.Now().Unix()):
		return checkOutcome{state: d.State}
	}
	return c.runFullCheck(ctx, job)
}

// runFullCheck checks all of a domain's records. It commits improvements, and returns anything
// worse as a pending failure.
func (c *dnsChecker) runFullCheck(ctx context.Context, job checkJob) checkOutcome {
	st := c.term.Node.State()
	d, ok := st.Domain(job.domain.ID)
	if !ok {
		return checkOutcome{}
	}
	report, err := dnscheck.CheckFull(ctx, &c.prober, st, d)
	if job.budget.ServerBusy() {
		return checkOutcome{result: resultBusy, state: d.State}
	}
	now := c.term.Now().Unix()
	out := checkOutcome{state: d.State, report: NewDNSCheckStatus(report, err, now)}
	obs := report.Command()
	if err != nil && len(report.Servers) > 0 {
		out.result = resultUnknown
		return out
	}
	if err != nil {
		// Perhaps only this node cannot reach the name servers. An improvement seen by one other
		// node counts, and a failure counts if two others see it.
		helperObs, helperIndex, answered := c.checkViaAnyHelper(ctx, job)
		if answered {
			c.prober.markIsolated()
		}
		helperImprovement, improved := dnscheck.KeepOnlyImprovements(d, helperObs)
		if !improved {
			out.result = resultUnknown
			out.unreachable = true
			out.failure = c.unreachableFailure(d, report, job.unreachableSince, now)
			if answered && len(c.term.Serving.List()) > 2 && !awaitsRecords(d) && d.IsChangedByCheck(helperObs, now) {
				// A third node can confirm the failure.
				out.failure = c.newPendingFailure(d, helperObs, now)
				out.failure.confirmer = helperIndex + 1
			}
			return out
		}
		obs = helperImprovement
	}
	improvement, improved := dnscheck.KeepOnlyImprovements(d, obs)
	if awaitsRecords(d) {
		improvement = obs // a waiting domain has nothing to lose
	}
	if (improved || awaitsRecords(d)) && d.IsChangedByCheck(improvement, now) {
		if err := c.commitObservation(ctx, improvement); err != nil {
			if rejection, ok := errors.AsType[*apply.Rejection](err); ok {
				out.report.Notes = append(out.report.Notes, i18n.Message{Text: rejection.Message})
			} else {
				out.result = resultUnknown // makes the leader check again
			}
			return out
		}
		if improved {
			out.result = resultImproved
		}
		st = c.term.Node.State()
		if d, ok = st.Domain(d.ID); !ok {
			return out
		}
		out.state, out.report.CheckedAt = d.State, max(now, st.Time()) // the report must not look older than the state
	}
	if !awaitsRecords(d) && d.IsChangedByCheck(obs, now) {
		out.failure = c.newPendingFailure(d, obs, now)
	}
	return out
}

// awaitsRecords reports whether d is waiting for its customer to add records.
func awaitsRecords(d *state.Domain) bool {
	return d.State == state.DomainPending || d.State == state.DomainLost
}

// ActorDNSChecks is the actor in the audit log for changes that result from a DNS check, regardless
// of who triggered the check.
const ActorDNSChecks = "dns-checks"

// commitObservation proposes the observation of a check. If the state machine rejects it, the error
// is an [*apply.Rejection].
func (c *dnsChecker) commitObservation(ctx context.Context, obs state.RecordDNSCheck) error {
	results, _, err := c.term.Node.Propose(ctx, cluster.Actor{ID: ActorDNSChecks}, obs)
	switch {
	case err != nil:
		if c.term.ctx.Err() == nil {
			c.term.Logger.Info("DNS check result was not committed; the leader will check again", "id", obs.ID, "error", err)
		}
		return err
	case results[0].Rejection != nil:
		return results[0].Rejection
	}
	return nil
}
