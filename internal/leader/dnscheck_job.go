package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"authd/cluster"
	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/state/health"
)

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
