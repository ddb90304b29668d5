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
	MaxSwitchChecksPerSecond = queueRound
	// freshFor is how long a check counts for the switch that waited for it.
	freshFor = 10 * time.Minute
	// maxAwaited is how many switches wait for checks at a time. The others come later, so that a new
	// customer's check does not wait behind those of a large rotation.
	maxAwaited = 4 * queueRound
)

// fresh says whether the leader has checked a domain for a switch that is due. If not, it does that now. The
// switch also waits while bad news of the domain does: for the second check, or because too many domains have some. If nobody
// answers, the last answer counts.
func (c *dnsChecks) fresh(d *state.Domain) bool {
	now := c.term.Now().Unix()
	c.mu.Lock()
	defer c.mu.Unlock()
	w := c.known[d.ID]
	switch at, ok := c.checked[d.ID]; {
	case w != nil && (w.bad != nil || w.awaited):
		return false
	case ok && now-at < int64(freshFor/time.Second):
		return true
	case c.awaited >= maxAwaited:
		return false
	case w == nil:
		if w = c.add(d.ID, d.Tenant); w == nil {
			return true // there is no room for another check
		}
		c.queue.put(w, now)
	}
	w.awaited = true
	c.awaited++
	if w.place >= 0 {
		c.queue.put(w, min(w.next, now))
	}
	return false
}

// tellAwaited lets the switch go on that waited for a check.
func (c *dnsChecks) tellAwaited(w *watched, now int64) {
	if !w.awaited {
		return
	}
	w.awaited = false
	c.awaited--
	if c.checked == nil {
		c.checked = make(map[state.ID]int64)
	}
	c.checked[w.id] = now
	c.term.rotator.wake()
}

// crowded says whether so many switches wait for checks that no rotation should add more.
func (c *dnsChecks) crowded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.awaited >= maxAwaited/2
}

// again has domains checked soon, as when an emergency went by their last checks.
func (c *dnsChecks) again(domains []state.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.visits = append(c.visits, domains...)
}

// forgetFresh removes the checks that are too old for a switch.
func (q *watch) forgetFresh(now int64) {
	for id, at := range q.checked {
		if now-at >= int64(freshFor/time.Second) {
			delete(q.checked, id)
		}
	}
}

// checksDNS says whether the customers' DNS counts.
func (t *term) checksDNS(m state.State) bool {
	return t.Prober != nil && !m.Settings().VerificationDisabled
}

// mayStep says whether a step may use what is known of the customer's DNS. Only two wait for a check: a planned switch, and the end of a
// domain whose customer may have added the records in the last hour.
func (r *rotator) mayStep(t state.DueTask) bool {
	m := r.term.Node.State()
	if !r.term.checksDNS(m) {
		return true
	}
	d, ok := m.Domain(t.Domain)
	if !ok {
		return true
	}
	whom, waits := lastCheck, d.State == state.DomainPending
	if !t.Expire {
		whom, waits = agreedCheck, t.Step.Kind == keys.StepActivate && m.CanSign(d) && d.Ring().SwitchCanWait(t.Step.Algorithm)
	}
	return !waits || r.term.dnsChecks.fresh(d) || r.term.over(d.Name.Host(), whom, 0)
}
