package leader

import (
	"time"

	"authd/cluster/state"
	"authd/keys"
)

// A planned key switch is not urgent, and the domain's last check may be a day old. The leader
// therefore first checks that the customer's DNS still has the record of the next key, which costs
// one extra check per switch.
//
// At MaxSwitchChecksPerSecond, a planned rotation of a million domains takes six hours. It takes
// longer if a few DNS providers host most of the domains, because each of their addresses gets only
// ten queries a second. No switch waits forever: if the check gets no answer, the previous one
// counts. That one is at most a day old, unless it got no answer either.
//
// An emergency rotation does not wait. It relies on the last check, and the leader checks again
// right afterwards.

const (
	// MaxSwitchChecksPerSecond is the highest rate of the DNS checks that precede planned key
	// switches.
	MaxSwitchChecksPerSecond = maxChecksPerRound
	// switchCheckTTL is how long a check remains valid for the key switch that waited for it.
	switchCheckTTL = 10 * time.Minute
	// maxBlockedSwitches limits the key switches that wait for a check at one time. The others are
	// retried later, so that a new customer's check does not queue behind those of a large
	// rotation.
	maxBlockedSwitches = 4 * maxChecksPerRound
)

// ensureRecentCheck reports whether d has been checked recently enough for a key switch. If not, it
// schedules a check now. It also returns false while d has a pending failure, whether that awaits
// confirmation or is held by self-preservation. A check that got no answer counts as done.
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
		e = c.addEntry(d.ID, d.Tenant)
		if e == nil {
			return true // the scheduler is full, so go ahead without a check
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

// unblockSwitch lets a key switch proceed if it was waiting for the check that has just finished.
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

// hasSwitchBacklog reports whether so many key switches are waiting for checks that bulk rotations
// should not add more.
func (c *dnsChecker) hasSwitchBacklog() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.numBlockedSwitches >= maxBlockedSwitches/2
}

// recheck schedules an extra check of the domains, for example after an emergency rotation has
// relied on their last checks.
func (c *dnsChecker) recheck(domains []state.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rechecks = append(c.rechecks, domains...)
}

// expireSwitchChecks forgets the checks that are too old to allow a key switch.
func (s *checkScheduler) expireSwitchChecks(now int64) {
	for id, at := range s.switchCheckedAt {
		if now-at >= int64(switchCheckTTL/time.Second) {
			delete(s.switchCheckedAt, id)
		}
	}
}

// dnsChecksEnabled reports whether customers' DNS is being checked.
func (t *term) dnsChecksEnabled(st state.State) bool {
	return t.Prober != nil && !st.Settings().VerificationDisabled
}

// isReadyForStep reports whether the task may proceed with the current knowledge of the customer's
// DNS. Only two kinds wait for a new check: a planned key switch, and the expiry of a pending
// domain, whose customer may have just added the records.
func (r *rotator) isReadyForStep(t state.DueTask) bool {
	st := r.term.Node.State()
	if !r.term.dnsChecksEnabled(st) {
		return true
	}
	d, ok := st.Domain(t.Domain)
	if !ok {
		return true
	}
	reason := waitFinalCheck
	needsCheck := d.State == state.DomainPending
	if !t.Expire {
		reason = waitAgreedCheck
		needsCheck = t.Step.Kind == keys.StepActivate && st.CanSign(d) && d.Ring().SwitchCanWait(t.Step.Algorithm)
	}
	return !needsCheck || r.term.dnsChecker.ensureRecentCheck(d) || r.term.waitExpired(d.Name.Host(), reason, 0)
}
