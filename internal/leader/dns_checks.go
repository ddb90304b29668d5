package leader

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/dnscheck"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
)

// The customers' DNS decides which key signs, and for whom. So the leader does DNS checks all the time:
//
//   - of each domain once a day, and once an hour of those whose key a mail server asked for within a
//     day (dns_checks_walk.go). Most of these checks ask one server and find what was known;
//   - of each domain that waits for its customer's records, and of each where something is wrong, in a
//     queue (dns_checks_queue.go). The first check of a new domain asks three questions at most, and verifies it if its
//     first key is there. The rest follows once no first check waits.
//
// Records that are found count at once. Records that are gone count after a second check by another
// node, ten minutes later, and not while too many domains lose theirs (self_preservation.go): one false
// alarm must not stop a customer's mail.
//
// Nothing is written down that changes nothing, so a million quiet domains cost no log. A new leader
// begins with the replicated state and the time of day.

const (
	// checkTick is the time between two rounds.
	checkRoundInterval = time.Second
	// checkTime bounds another node's check for the leader. For the leader's own checks see dnsprobe.Effort.
	helperCheckTimeout = time.Minute
	// confirmAfter is the time between bad news and the check that confirms it.
	confirmDelay = 10 * time.Minute
	// silentAfter is how long nobody can be asked about a domain until that is bad news.
	unreachableGracePeriod = time.Hour
	// helpers is how many members are tried for a second check, until this node takes it.
	maxHelperAttempts = 2
	// elsewhereEvery says that another node repeats every fourth check of a domain that is not verified.
	checksPerHelperCheck = 4
	// maxHelps is how many checks a node takes for the leader at a time.
	maxConcurrentHelperChecks = 64
)

// DNSCheckCounts count the DNS checks since this node started, by what they found.
type DNSCheckCounts struct {
	Unchanged uint64 // what was known
	Improved  uint64 // records that were not there before
	Regressed uint64 // records that are gone, confirmed by a second check
	Refuted   uint64 // bad news that the second check did not confirm
	Unknown   uint64 // nothing: nobody answered
	Busy      uint64 // nothing: too many questions waited for the customer's name servers, so it is taken later
	// preserved is how many domains keep their state in spite of bad news, because too many had some at once.
	preserved int
	// Late is for how long the oldest waiting check has been overdue.
	Lag time.Duration
}

// result is what a check is counted as.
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

// finding is what one check came to.
type checkOutcome struct {
	result      checkResult
	state       state.DomainState // of the domain, afterwards
	report      *DNSCheckStatus   // nil: nothing new to tell
	failure     *pendingFailure   // bad news that has to be confirmed
	unreachable bool              // nobody answered
	partial     bool              // only the first key's record was checked
}

// badNews is what one check found worse than before.
type pendingFailure struct {
	obs       state.RecordDNSCheck
	since     int64 // of the first check
	preserved bool  // it waits, because too many domains have some
	// confirmer is set if this node reaches nobody, and another one saw the bad news. Then a third node has to confirm it, and this is its
	// turn in AskHelper. 0: any other node may.
	confirmer int
}

// dnsChecks is how the leader watches all customers' DNS.
type dnsChecker struct {
	term             *term
	prober           trackingProber
	selfPreservation selfPreservation
	// resolvers is what is wrong with this node's resolvers; nil: not known yet.
	resolverProblem atomic.Pointer[string]

	mu sync.Mutex // guards what follows
	checkScheduler
	domainScanner
}

func newDNSChecker(t *term) *dnsChecker {
	c := &dnsChecker{term: t, prober: trackingProber{Prober: t.Prober, now: t.Now}}
	c.selfPreservation.logger = t.Logger
	return c
}

// run is the goroutine that starts the checks.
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
		if !c.term.sleep(max(checkRoundInterval, c.term.MinRoundInterval)) {
			return
		}
	}
}

// round says which domains to check now.
func (c *dnsChecker) dueChecks(st state.State, now time.Time) []checkJob {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.enqueueWaiting(st, now)
	return append(c.popDue(st, now), c.scanDue(st, now, func(id state.ID) bool { return c.entries[id] != nil })...)
}

// visit is one check to be done.
type checkJob struct {
	domain *state.Domain
	// watched is nil where the domain is visited on a walk.
	entry *scheduleEntry
	// first: only what proves the domain is asked. quick: one server is enough, if it says what is known.
	isFirst, isQuick bool
	priority         dnsprobe.Priority
	budget           *dnsprobe.QueryBudget
	// bad is the news to be confirmed, and turn chooses the member that does.
	failure          *pendingFailure
	helperIndex      int
	unreachableSince int64 // since when nobody answers; 0: somebody did
	checkNumber      int   // counts the checks of a domain in the queue, from 1
}

// check does one DNS check, and has what it found committed where that counts.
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

// verifiedElsewhere has a domain verified if other nodes find its records: this node's resolver may name the wrong servers. For a pending
// domain, one node is enough. It asks one now and then, and all in the domain's last minutes. For a domain whose records two nodes found
// gone, it takes two: one node's resolver may still name the customer's old DNS host.
func (c *dnsChecker) verifyViaHelpers(job checkJob) bool {
	numHelpers, needed := 0, 1
	switch d := job.domain; {
	case d.State == state.DomainPending && time.Unix(d.DeleteAt, 0).Sub(c.term.Now()) <= switchCheckTTL:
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
			if needed--; needed == 0 {
				_, committed := c.commitObservation(c.term.ctx, improvement)
				return committed
			}
		}
	}
	return false
}

// remind has the platform told if the next key is due soon and its customer has to add a record before.
func (c *dnsChecker) sendRecordReminder(id state.ID) {
	st := c.term.Node.State()
	if d, ok := st.Domain(id); ok && st.NeedsRecordReminder(d, c.term.Now().Unix()) {
		c.commitObservation(c.term.ctx, dnscheck.EmptyResult(d))
	}
}

// first asks only for the record of a new domain's first key. If it is there, the domain is verified.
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
		return c.runFullCheck(ctx, job) // another node may have an answer
	case found:
		rejection, committed := c.commitObservation(ctx, obs)
		if rejection != "" {
			return out // the next check tells why
		}
		if out.result = resultUnknown; committed {
			out.result, out.partial = resultImproved, true
		}
		if d, ok = c.term.Node.State().Domain(d.ID); ok {
			out.state = d.State
		}
	}
	return out
}

// quick asks one server. If that says something new, it does a full check.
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

// full checks all of a domain's records. Good news is committed.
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
	if err != nil { // perhaps only this node reaches nobody. Then another one's good news counts, and two others' bad news
		helperObs, helperIndex, answered := c.checkViaAnyHelper(ctx, job)
		if answered {
			c.prober.markIsolated()
		}
		helperImprovement, improved := dnscheck.KeepOnlyImprovements(d, helperObs)
		if !improved {
			out.result, out.unreachable, out.failure = resultUnknown, true, c.unreachableFailure(d, report, job.unreachableSince, now)
			if answered && len(c.term.Serving.List()) > 2 && !awaitsRecords(d) && d.IsChangedByCheck(helperObs, now) { // a third node can confirm it
				out.failure = c.newPendingFailure(d, helperObs, now)
				out.failure.confirmer = helperIndex + 1
			}
			return out
		}
		obs = helperImprovement
	}
	improvement, improved := dnscheck.KeepOnlyImprovements(d, obs)
	if awaitsRecords(d) {
		improvement = obs // there is nothing to lose
	}
	if (improved || awaitsRecords(d)) && d.IsChangedByCheck(improvement, now) {
		rejection, committed := c.commitObservation(ctx, improvement)
		if rejection != "" {
			out.report.Notes = append(out.report.Notes, i18n.Message{Text: rejection})
		}
		if !committed {
			if rejection == "" {
				out.result = resultUnknown // so that the leader checks again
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
		out.state, out.report.CheckedAt = d.State, max(now, st.Time()) // what it saw is no older than the domain's state
	}
	if !awaitsRecords(d) && d.IsChangedByCheck(obs, now) {
		out.failure = c.newPendingFailure(d, obs, now)
	}
	return out
}

// waits says whether a domain waits for its customer's records.
func awaitsRecords(d *state.Domain) bool {
	return d.State == state.DomainPending || d.State == state.DomainLost
}

// ActorDNSChecks stands in the audit for what customers' DNS shows, whoever had authd check it.
const ActorDNSChecks = "dns-checks"

// propose commits what a check found. done is false if that was not possible; refusal is why the domain
// does not get what its records ask for.
func (c *dnsChecker) commitObservation(ctx context.Context, obs state.RecordDNSCheck) (rejection string, committed bool) {
	results, _, err := c.term.Node.Propose(ctx, cluster.Actor{ID: ActorDNSChecks}, obs)
	switch {
	case err != nil:
		if c.term.ctx.Err() == nil {
			c.term.Logger.Info("what a customer's DNS holds is not committed; the leader will check again", "id", obs.ID, "error", err)
		}
		return "", false
	case results[0].Rejection != nil:
		return results[0].Rejection.Message, false
	}
	return "", true
}
