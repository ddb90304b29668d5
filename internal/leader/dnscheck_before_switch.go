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
// At MaxPreSwitchChecksPerSecond, a planned rotation of a million domains takes six hours. It takes
// longer if a few DNS providers host most of the domains, because each of their addresses gets only
// ten queries a second. No switch waits forever: if the check gets no answer, the previous one
// counts. That one is at most a day old, unless it got no answer either.
//
// An emergency rotation does not wait. It relies on the last check, and the leader checks again
// right afterwards.

const (
	// MaxPreSwitchChecksPerSecond is the highest rate of the DNS checks that precede planned key
	// switches.
	MaxPreSwitchChecksPerSecond = maxDNSChecksPerRound
	// preSwitchCheckValidity is how long a check remains valid for the key switch that waited for
	// it.
	preSwitchCheckValidity = 10 * time.Minute
	// maxKeySwitchesAwaitingCheck limits the key switches that wait for a check at one time. The
	// others are retried later, so that a new customer's check does not queue behind those of a
	// large rotation.
	maxKeySwitchesAwaitingCheck = 4 * maxDNSChecksPerRound
)

// ensureRecentCheck reports whether d has been checked recently enough for a key switch. If not, it
// schedules a check now. It also returns false while d has a pending failure, whether that awaits
// confirmation or is held by self-preservation. A check that got no answer counts as done.
func (c *dnsChecker) ensureRecentCheck(d *state.Domain) bool {
	now := c.term.Now().Unix()
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[d.ID]
	switch at, ok := c.preSwitchCheckTimeByDomain[d.ID]; {
	case e != nil && (e.unconfirmedFailure != nil || e.blocksKeySwitch):
		return false
	case ok && now-at < int64(preSwitchCheckValidity/time.Second):
		return true
	case c.numBlockedKeySwitches >= maxKeySwitchesAwaitingCheck:
		return false
	case e == nil:
		e = c.addEntry(d.ID, d.Tenant)
		if e == nil {
			return true // the scheduler is full, so go ahead without a check
		}
		c.queue.schedule(e, now)
	}
	e.blocksKeySwitch = true
	c.numBlockedKeySwitches++
	if e.heapIndex >= 0 {
		c.queue.schedule(e, min(e.nextCheckAt, now))
	}
	return false
}

// unblockKeySwitch lets a key switch proceed if it was waiting for the check that has just
// finished.
func (c *dnsChecker) unblockKeySwitch(e *checkScheduleEntry, now int64) {
	if !e.blocksKeySwitch {
		return
	}
	e.blocksKeySwitch = false
	c.numBlockedKeySwitches--
	if c.preSwitchCheckTimeByDomain == nil {
		c.preSwitchCheckTimeByDomain = make(map[state.ID]int64)
	}
	c.preSwitchCheckTimeByDomain[e.domainID] = now
	c.term.rotator.wake()
}

// hasKeySwitchBacklog reports whether so many key switches are waiting for checks that bulk
// rotations should not add more.
func (c *dnsChecker) hasKeySwitchBacklog() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.numBlockedKeySwitches >= maxKeySwitchesAwaitingCheck/2
}

// scheduleRechecks schedules an extra check of the domains, for example after an emergency rotation
// has relied on their last checks.
func (c *dnsChecker) scheduleRechecks(domains []state.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.domainsToRecheck = append(c.domainsToRecheck, domains...)
}

// expirePreSwitchChecks forgets the checks that are too old to allow a key switch.
func (s *dnsCheckScheduler) expirePreSwitchChecks(now int64) {
	for id, at := range s.preSwitchCheckTimeByDomain {
		if now-at >= int64(preSwitchCheckValidity/time.Second) {
			delete(s.preSwitchCheckTimeByDomain, id)
		}
	}
}

// dnsChecksEnabled reports whether customers' DNS is being checked.
func (t *term) dnsChecksEnabled(st state.State) bool {
	return t.Prober != nil && !st.Settings().VerificationDisabled
}

// dnsChecksAllowStep reports whether the task may proceed with the current knowledge of the
// customer's DNS. Only two kinds wait for a new check: a planned key switch, and the expiry of a
// pending domain, whose customer may have just added the records.
func (r *rotator) dnsChecksAllowStep(t state.DueTask) bool {
	st := r.term.Node.State()
	if !r.term.dnsChecksEnabled(st) {
		return true
	}
	d, ok := st.Domain(t.Domain)
	if !ok {
		return true
	}
	reason := waitDNSCheckBeforeExpiry
	needsCheck := d.State == state.DomainPending
	if !t.IsDomainExpiry {
		reason = waitTwoNodeDNSAgreement
		needsCheck = t.Step.Kind == keys.StepActivate && st.CanSign(d) && d.Ring().NextSwitchIsRoutine(t.Step.Algorithm)
	}
	return !needsCheck || r.term.dnsChecker.ensureRecentCheck(d) || r.term.waitExpired(d.Name.Host(), reason, 0)
}
