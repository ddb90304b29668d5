package checks

import (
	"context"
	"errors"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/state/health"
)

// LastSeen returns the Unix time of the last check in this term that saw the DNS of a domain, or 0.
func (c *Checker) LastSeen(id state.ID) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.entries[id]; ok {
		return int64(e.seenAt)
	}
	return 0
}

// CheckSoon schedules a full check of a domain, a minute after its last check.
func (c *Checker) CheckSoon(id state.ID) {
	st, now := c.term.State(), c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if d, ok := st.Domain(id); ok && c.isScheduled(st, d) {
		c.expedite(c.update(st, d, now))
	}
}

// expedite schedules a full DNS check of the domain e for a minute after its last check. If the
// check would wait in the queue of routine checks, expedite moves it to the queue of rechecks,
// whose results are likely to start or stop mail. It does not do so while that queue is crowded,
// because a bulk rotation expedites every domain, and must not delay those rechecks. The caller
// must hold c.mu.
func (c *Checker) expedite(e *checkEntry) {
	e.wantsFull = true
	l := e.awaitedLane()
	if l == laneRoutine && c.numExpedited+c.queues[laneRecheck].NumBuckets() < maxExpeditedGroups {
		l = laneRecheck
		c.numExpedited++
	}
	c.schedule(e, l, e.attemptedAt.add(minCheckInterval))
}

// CheckedRecently reports whether the state has the result of a recent full DNS check of d. The
// leader needs that before a planned switch to the next key, and before it deletes an expired
// pending domain. If there is none, CheckedRecently schedules one. It also returns true if d gets
// no checks.
//
// For a pending domain, it returns true anyway once the check has been postponed, or blocked by a
// firewall, for a day. A switch has no such timeout, because the customer may have deleted the next
// key's record, and their mail would then fail.
func (c *Checker) CheckedRecently(d *state.Domain) bool {
	st, now := c.term.State(), c.now()
	if !c.isScheduled(st, d) {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.update(st, d, now)
	if e.delaysSwitch {
		return false // a provider that blocks authd must not get a check every minute
	}
	isChecked := now.sub(e.checkedAt) < recentCheckAge
	if d.State == state.DomainPending {
		expiresAt := unixTime(d.DeleteAt)
		// The customer may add the records in the last second, so the check must come after the expiry.
		// And the domain must have been pending before and after that check. Otherwise the check verified
		// it, and a restore has since undone that.
		isChecked = isChecked && e.checkedAt >= expiresAt && e.stayedPending
		// A check that met the firewall stays overdue until the next one, which may come a day after the
		// firewall was repaired. So the timeout counts only the time since the expiry, in which the
		// leader repeats the check every minute.
		hasTimedOut := e.overdueSince != 0 && now.sub(max(e.overdueSince, expiresAt)) >= maxExpiryDelay
		isChecked = isChecked || hasTimedOut
	}
	if !isChecked {
		c.expedite(e)
	}
	return isChecked
}

// A VerifyReply is the outcome of [Checker.Verify]. The leader sends it to the node that asked.
type VerifyReply struct {
	Index   uint64 `cbor:"1,keyasint"` // of a state that has the result
	Queries int    `cbor:"2,keyasint"`
	Error   string `cbor:"3,keyasint,omitempty"`
}

// Verify runs a requested check of a domain, commits the result, and returns the outcome. If ctx
// ends first, Verify returns an error in the reply, and the check continues. If too many requested
// checks are in progress, it schedules a check instead, and also returns an error.
func (c *Checker) Verify(ctx context.Context, id state.ID) VerifyReply {
	st := c.term.State()
	d, ok := st.Domain(id)
	if !ok || c.cfg.Prober == nil {
		return VerifyReply{Error: "the leader cannot check this domain"}
	}
	if c.isPaused(d) {
		return VerifyReply{Index: st.Index()} // the domain's problem says that its tenant is suspended
	}
	// Anyone can add pending domains, so their checks must leave a reserve of the capacity to verified
	// domains. A check that is unlikely to succeed must leave a larger reserve, which other pending
	// domains can use. That is so if the domain's servers were silent, or if another tenant has the
	// same name.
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
		c.CheckSoon(id)
		return VerifyReply{Error: "too many checks are in progress"}
	}
	done := make(chan VerifyReply, 1)
	go func() {
		defer c.requests.Release(checkGroup(d), 1)
		ctx, cancel := context.WithTimeout(c.term.Context(), VerifyTimeout)
		defer cancel()
		ctx, budget := dnsprobe.WithQueryBudget(ctx, priority)
		defer budget.Release()
		err := c.runRequestedCheck(ctx, budget, id)
		reply := VerifyReply{Index: c.term.State().Index(), Queries: budget.QueriesUsed()}
		if err != nil {
			reply.Error = err.Error()
		}
		done <- reply
	}()
	select {
	case reply := <-done:
		return reply
	case <-ctx.Done():
		return VerifyReply{Error: "the check is still running"}
	}
}

// runRequestedCheck checks a domain. If another check of it is running, that check may have answers
// from before the customer's last edit, so runRequestedCheck does not share its result. It cancels
// a scheduled check, waits for either kind to end, and then starts its own.
func (c *Checker) runRequestedCheck(ctx context.Context, budget *dnsprobe.QueryBudget, id state.ID) error {
	for ctx.Err() == nil {
		c.mu.Lock()
		st := c.term.State()
		d, ok := st.Domain(id)
		if !ok {
			c.mu.Unlock()
			return errors.New("the domain was deleted")
		}
		e := c.update(st, d, c.now())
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

		task := &checkTask{entry: e, st: st, domain: d, countsAtOnce: true}
		result, err := c.check(ctx, budget, task)
		c.mu.Lock()
		c.finish(task, result)
		c.mu.Unlock()
		return err
	}
	return errors.New("other checks of this domain are in progress")
}
