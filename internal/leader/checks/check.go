package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"authd/cluster"
	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader/job"
	"authd/state"
	"authd/state/health"
)

// A checkTask describes one running check.
type checkTask struct {
	entry        *checkEntry
	st           state.State
	domain       *state.Domain
	successor    state.ID // see [checkEntry]
	isQuick      bool     // cleared when the check becomes a full one
	countsAtOnce bool
	heldSince    unixTime // set by the check; see [checkEntry]
	isFirewalled bool     // set by the check
	delaysSwitch bool     // set by a check that does not show whether a planned switch is safe
}

// check observes the customer's DNS and commits any change. The error says why it was postponed.
func (c *Checker) check(ctx context.Context, budget *dnsprobe.QueryBudget, task *checkTask) (checkResult, error) {
	if task.isQuick && dnscheck.CheckQuick(ctx, c.cfg.Prober, task.st, task.domain) && !budget.ServerBusy() {
		return checkUnchanged, nil
	}
	if errors.Is(context.Cause(ctx), dnsprobe.ErrBudgetExhausted) {
		// The quick check has used up the queries that this check may send. A full check could not even
		// reach the top-level domain now, and would wrongly blame a firewall. So the retry starts as a
		// full check.
		c.mu.Lock()
		defer c.mu.Unlock()
		task.entry.wantsFull = true
		return checkPostponed, dnsprobe.ErrBudgetExhausted
	}
	task.isQuick = false
	seen, err := dnscheck.Check(ctx, c.cfg.Prober, task.st, task.domain, task.successor)
	switch {
	case budget.ServerBusy():
		return checkPostponed, errors.New("too many queries are waiting for the domain's name servers")
	case ctx.Err() != nil && !errors.Is(context.Cause(ctx), dnsprobe.ErrBudgetExhausted):
		return checkPostponed, errors.New("the check did not finish in time")
	case err != nil:
		return checkPostponed, err
	}
	// Without answers, the leader cannot tell whether the next key's record still exists, so a planned
	// switch must wait. Asking a resolver does not help, because the leader's last check may have
	// filled its cache. There is one exception. A domain whose servers have been silent for a day has
	// no approved mail to lose, and must not hold up a bulk rotation.
	hasMailToLose := task.domain.State == state.DomainVerified && task.domain.Health().HasProof()
	isRiskySilence := hasMailToLose && slices.ContainsFunc(seen.Findings, isSilence)
	task.delaysSwitch = seen.Blind || isRiskySilence
	seen.CountsAtOnce = seen.CountsAtOnce || task.countsAtOnce
	command, result := c.admit(task, seen)
	if result == checkChanged {
		// A requested check may have canceled ctx, but the proposal does not use it. This check waits for
		// its log entry, so that its older result cannot be applied after that of the next check.
		results, _, err := c.term.Submit(cluster.Actor{ID: job.ActorDNSChecks}, command)
		if err != nil {
			c.mu.Lock()
			task.entry.writesPaidAt = task.entry.writesPaidAt.add(-writeInterval) // refund the unused entry
			c.mu.Unlock()
			return checkPostponed, fmt.Errorf("store the result: %w", err)
		}
		if r := results[0].Rejection; r != nil {
			return checkPostponed, r
		}
	}
	if seen.Blind {
		task.isFirewalled = len(seen.Findings) == 0
		return checkBlind, nil
	}
	return result, nil
}

func isSilence(f health.Finding) bool { return f.Subject == health.Servers && f.Result == health.Bad }

// admit returns the command that records what a check has seen, after applying two limits. If too
// many domains have failed this hour, the command leaves the failure unconfirmed, so that the
// domain keeps sending. If the domain has caused too many log entries, the result is
// checkThrottled, and the caller drops the command. The caller must propose the command if the
// result is checkChanged.
//
// Checks whose result needs no second check to confirm it are exempt from both limits, because
// their rate is already limited for each tenant: by the API for requested checks, and by
// [checkSchedule.allowInnerCheck] for checks of the zones below a delegation that has changed.
func (c *Checker) admit(task *checkTask, seen health.Check) (state.RecordDNSCheck, checkResult) {
	st, now := c.term.State(), c.now()
	d := task.domain
	seen.MayConfirm = true
	command := st.RebaseDNSCheck(d, seen)
	changes, confirmsFailure := st.PreviewDNSCheck(command, int64(now))

	c.mu.Lock()
	defer c.mu.Unlock()
	isExempt := seen.CountsAtOnce || seen.PointsToOtherTenant
	if confirmsFailure && !isExempt && !c.allowFailure(task.entry, now) {
		task.heldSince = cmp.Or(unixTime(d.Health().UnconfirmedSince()), task.entry.heldSince, now)
		command.Check.MayConfirm = false
		changes, confirmsFailure = st.PreviewDNSCheck(command, int64(now))
	}
	if !changes {
		return command, checkUnchanged
	}
	if seen.CountsAtOnce {
		return command, checkChanged
	}
	isUrgent := confirmsFailure || changesProblems(task, seen)
	if !task.entry.allowWrite(isUrgent, now) {
		return command, checkThrottled
	}
	return command, checkChanged
}

// changesProblems reports whether a check found that the customer has repaired a record, or made a
// new mistake. Name servers that do not answer count as neither.
func changesProblems(task *checkTask, seen health.Check) bool {
	return slices.ContainsFunc(seen.Findings, func(f health.Finding) bool {
		p, _ := task.domain.Problems().About(f.Subject)
		return !isSilence(f) && f.CopyOf == 0 && f.Advice.Code != p.Code
	})
}

// finish ends a DNS check, and schedules the domain's next one. The caller must hold c.mu.
func (c *Checker) finish(task *checkTask, result checkResult) {
	st, now := c.term.State(), c.now()
	c.counters.byResult[result].Add(1)
	e := task.entry
	close(e.running.done)
	e.running = nil
	e.attemptedAt = now
	e.wasBlind = result == checkBlind
	// A switch that waits for a check that got no answers normally asks for no earlier one, to spare
	// the customer's DNS provider. But behind a firewall no query reaches the provider, so the switch
	// may keep asking.
	e.delaysSwitch = task.delaysSwitch && !task.isFirewalled
	switch result {
	case checkBlind:
		if task.isFirewalled {
			c.firewalledSince = cmp.Or(c.firewalledSince, now)
		} else {
			c.firewalledSince = 0
		}
	case checkUnchanged, checkChanged:
		c.firewalledSince = 0
		e.seenAt = now
		if task.isQuick || task.delaysSwitch {
			break
		}
		e.checkedAt = now
		after, ok := st.Domain(e.id)
		e.stayedPending = ok && after.State == state.DomainPending && task.domain.State == state.DomainPending
	}
	d, ok := st.Domain(e.id)
	if !ok || !c.isScheduled(st, d) {
		delete(c.entries, e.id)
		return
	}
	c.update(st, d, now)
	if result == checkPostponed {
		// The domain's random ID spreads the retries over time. If they came in waves, the busy name
		// server would be idle between the waves.
		spread := (time.Duration(e.id[0]) * time.Second) % (minCheckInterval * 3 / 4)
		delay := minCheckInterval - spread
		isAwaited := e.wantsFull || e.countsAtOnce || e.successor != state.ID{} // by a key step, or by mail
		l := e.lane
		if isAwaited {
			l = e.awaitedLane()
		} else if l == laneRoutine {
			delay = routineRetryDelay
		}
		c.schedule(e, l, now.add(delay))
		return
	}
	// A successor or a change of the outer delegation may have appeared while this check ran. The
	// check may have seen the answers from before, so another must follow.
	if e.successor == task.successor && !e.countsAtOnce {
		e.successor = state.ID{}
	} else {
		c.schedule(e, laneRecheck, now)
	}
	if !task.isQuick {
		e.wantsFull = result == checkThrottled || result == checkBlind
	} else if e.wantsFull {
		c.expedite(e) // the request came during the quick check
	}
	// Behind the leader's firewall, the check stays overdue, so that a pending domain can still expire
	// after maxExpiryDelay.
	if !task.isFirewalled {
		e.overdueSince = 0
		e.slowSince = 0
		e.heldSince = task.heldSince
	}
}
