package leader

import (
	"time"

	"authd/cluster/state"
	"authd/keys"
)

// A planned switch to another key can wait. So the leader first checks whether the customer's DNS still has
// the next key's record: the last check may be a day old. That is one more check for each switch.
//
// A planned rotation of a million domains is a million switches. At SwitchChecks a second, it takes six hours. It
// takes longer if a few DNS hosts have most of the domains, because each of their addresses gets ten questions
// a second. But no switch waits forever: if a check gets no answer, the one before counts. That
// one is a day old at most, unless the customer's DNS did not answer then either.
//
// An emergency does not wait. It goes by the last check, and the leader checks again right after it.

const (
	// SwitchChecks is how many checks a second there are for planned switches at most.
	MaxSwitchChecksPerSecond = maxChecksPerRound
	// freshFor is how long a check counts for the switch that waited for it.
	switchCheckTTL = 10 * time.Minute
	// maxAwaited is how many switches wait for checks at a time. The others come later, so that a new
	// customer's check does not wait behind those of a large rotation.
	maxBlockedSwitches = 4 * maxChecksPerRound
)

// fresh says whether the leader has checked a domain for a switch that is due. If not, it does that now. The
// switch also waits while bad news of the domain does: for the second check, or because too many domains have some. If nobody
// answers, the last answer counts.
func (c *dnsChecker) ensureRecentCheck(d *state.Domain) bool {
	now := c.term.Now().Unix()
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[d.ID]
	switch at, ok := c.switchCheckedAt[d.ID]; {
	case e != nil && (e.failure != nil || e.blocksSwitch):
		return false
	case ok && now-at < int64(switchCheckTTL/time.Second):
		return true
	case c.numBlockedSwitches >= maxBlockedSwitches:
		return false
	case e == nil:
		if e = c.addEntry(d.ID, d.Tenant); e == nil {
			return true // there is no room for another check
		}
		c.queue.schedule(e, now)
	}
	e.blocksSwitch = true
	c.numBlockedSwitches++
	if e.heapIndex >= 0 {
		c.queue.schedule(e, min(e.nextAt, now))
	}
	return false
}

// tellAwaited lets the switch go on that waited for a check.
func (c *dnsChecker) unblockSwitch(e *scheduleEntry, now int64) {
	if !e.blocksSwitch {
		return
	}
	e.blocksSwitch = false
	c.numBlockedSwitches--
	if c.switchCheckedAt == nil {
		c.switchCheckedAt = make(map[state.ID]int64)
	}
	c.switchCheckedAt[e.id] = now
	c.term.rotator.wake()
}

// crowded says whether so many switches wait for checks that no rotation should add more.
func (c *dnsChecker) hasSwitchBacklog() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.numBlockedSwitches >= maxBlockedSwitches/2
}

// again has domains checked soon, as when an emergency went by their last checks.
func (c *dnsChecker) recheck(domains []state.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rechecks = append(c.rechecks, domains...)
}

// forgetFresh removes the checks that are too old for a switch.
func (s *checkScheduler) expireSwitchChecks(now int64) {
	for id, at := range s.switchCheckedAt {
		if now-at >= int64(switchCheckTTL/time.Second) {
			delete(s.switchCheckedAt, id)
		}
	}
}

// checksDNS says whether the customers' DNS counts.
func (t *term) dnsChecksEnabled(st state.State) bool {
	return t.Prober != nil && !st.Settings().VerificationDisabled
}

// mayStep says whether a step may use what is known of the customer's DNS. Only two wait for a check: a planned switch, and the end of a
// domain whose customer may have added the records in the last hour.
func (r *rotator) isReadyForStep(t state.DueTask) bool {
	st := r.term.Node.State()
	if !r.term.dnsChecksEnabled(st) {
		return true
	}
	d, ok := st.Domain(t.Domain)
	if !ok {
		return true
	}
	reason, needsCheck := waitFinalCheck, d.State == state.DomainPending
	if !t.Expire {
		reason, needsCheck = waitAgreedCheck, t.Step.Kind == keys.StepActivate && st.CanSign(d) && d.Ring().SwitchCanWait(t.Step.Algorithm)
	}
	return !needsCheck || r.term.dnsChecker.ensureRecentCheck(d) || r.term.waitExpired(d.Name.Host(), reason, 0)
}
