package leader

import (
	"context"
	"time"

	"authd/cluster/state"
	"authd/internal/dnscheck"
)

// What others ask about DNS checks, on any node.

// LastDNSCheck asks the leader for its last check of a domain. It returns false if there is no leader to ask.
func (l *Leader) LastDNSCheck(ctx context.Context, id state.ID) (s DNSCheckStatus, ok bool) {
	return callLeader[DNSCheckStatus](ctx, l, leaderRequest{Domain: id, Kind: requestLastDNSCheck})
}

// CheckDNSSoon has the leader check a domain now, and then every minute, for five minutes. Whoever waits
// for longer asks again. If there is no leader, nothing happens.
func (l *Leader) CheckDNSSoon(ctx context.Context, id state.ID) {
	callLeader[struct{}](ctx, l, leaderRequest{Domain: id, Kind: requestCheckSoon})
}

// TellDNSCheck tells the leader what this node found in a customer's DNS a moment ago. So all nodes show that, until the leader
// has checked itself. If there is no leader, nothing happens.
func (l *Leader) ShareDNSCheck(ctx context.Context, report *dnscheck.Report, at int64) {
	callLeader[struct{}](ctx, l, leaderRequest{Domain: report.Domain.ID, Kind: requestStoreDNSCheck, Result: NewDNSCheckStatus(report, nil, at)})
}

// ConfirmDNSChecks tells the leader that an operator believes the bad news that waits because too many
// domains had some at once. It returns how many domains that concerns, and false if there is no leader
// to tell.
func (l *Leader) ConfirmMissingRecords(ctx context.Context) (domains int, ok bool) {
	return callLeader[int](ctx, l, leaderRequest{Kind: requestConfirmMissing})
}

// DNSCheckCounts counts the DNS checks since this node started.
func (l *Leader) DNSCheckCounts() DNSCheckCounts {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := l.counts
	if t := l.term.Load(); t != nil {
		current := total.plus(t.dnsChecker.currentCounts())
		current.Lag = t.dnsChecker.currentLag()
		return current
	}
	total.preserved = 0
	return total
}

// plus adds the counts of a later term.
func (c DNSCheckCounts) plus(later DNSCheckCounts) DNSCheckCounts {
	return DNSCheckCounts{c.Unchanged + later.Unchanged, c.Improved + later.Improved, c.Regressed + later.Regressed, c.Refuted + later.Refuted, c.Unknown + later.Unknown, c.Busy + later.Busy, later.preserved, 0}
}

func (c *dnsChecker) currentCounts() DNSCheckCounts {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.counts
}

func (c *dnsChecker) currentLag() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lag(c.term.Now().Unix())
}

// last is what is known of one domain.
func (c *dnsChecker) checkStatus(id state.ID) (s DNSCheckStatus) {
	now, st := c.term.Now(), c.term.Node.State()
	c.mu.Lock()
	defer c.mu.Unlock()
	if last := c.results[id]; last != nil {
		s = *last
	}
	d, ok := st.Domain(id)
	if ok && awaitsRecords(d) && c.entries[id] == nil && !st.Settings().VerificationDisabled { // it was added since the last round
		c.enqueueWaiting(st, now)
	}
	if ok && !st.Settings().RequiresVerification(d) {
		s.NextCheckAt = 0 // nobody checks
	} else if ok && st.Settings().VerificationDisabled {
		s.NextCheckAt = now.Add(demoRoundsPerCheck * checkRoundInterval).Unix()
		if s.CheckedAt != 0 && len(s.Records) == 0 {
			s.UnreachableSince = s.CheckedAt
		}
	} else if e := c.entries[id]; e != nil {
		s.NextCheckAt = e.nextAt
		if s.CheckedAt != 0 && len(s.Records) == 0 { // otherwise another node has got an answer since
			s.UnreachableSince = e.unreachableSince
		}
		if ok && s.UnreachableSince != 0 && d.UnreachableSince != 0 { // a leader before this one knew it
			s.UnreachableSince = min(s.UnreachableSince, d.UnreachableSince)
		}
	} else {
		s.NextCheckAt = nextScanAt(id, now).Unix()
	}
	return s
}

// receive keeps what another node saw at a domain.
func (c *dnsChecker) storeRemoteResult(id state.ID, report *DNSCheckStatus) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.results[id]; old == nil || report != nil && old.CheckedAt <= report.CheckedAt {
		c.storeResult(id, report)
	}
}

// soon has a domain checked now and for a while, unless it was checked a moment ago.
func (c *dnsChecker) boost(id state.ID) {
	d, ok := c.term.Node.State().Domain(id)
	if !ok || d.State == state.DomainDeleting || c.term.Prober == nil {
		return
	}
	now := c.term.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[id]
	if e != nil && e.boostUntil > now.Unix() || !c.allowBoost(d, now.Unix()) { // it has its minutes already, or gets none
		return
	}
	if e == nil {
		if e = c.addEntry(id, d.Tenant); e == nil {
			return
		}
		c.queue.schedule(e, now.Unix())
	}
	e.boostUntil = now.Add(boostDuration).Unix()
	if e.heapIndex >= 0 && e.failure == nil {
		c.queue.schedule(e, min(e.nextAt, now.Unix()))
	}
}

// believe lets the bad news pass that waits.
func (c *dnsChecker) releasePreserved() (domains int) {
	now := c.term.Now().Unix()
	c.selfPreservation.confirmAll(now)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.entries {
		if e.failure != nil && e.failure.preserved {
			domains++
			if e.heapIndex >= 0 {
				c.queue.schedule(e, now)
			}
		}
	}
	return domains
}

// problems are for the checks: of the customers' DNS, and of this node's resolvers.
func (c *dnsChecker) problems() (customers, resolvers string) {
	customers = c.selfPreservation.problem(c.currentCounts().preserved)
	if problem := c.resolverProblem.Load(); problem != nil && !c.term.Node.State().Settings().VerificationDisabled {
		resolvers = *problem
	}
	return customers, resolvers
}

const (
	// validateEvery is the time between two checks whether the resolvers validate, and validateAgain if
	// they did not. validateTime bounds one.
	resolverCheckInterval = time.Hour
	resolverRetryInterval = time.Minute
	resolverCheckTimeout  = 20 * time.Second
)

// runValidate finds out, now and then, whether any resolver checks DNSSEC signatures.
func (c *dnsChecker) monitorResolvers() {
	for {
		ctx, cancel := context.WithTimeout(c.term.ctx, resolverCheckTimeout)
		validates, err := c.term.ResolverValidatesDNSSEC(ctx)
		cancel()
		problem, delay := "", resolverRetryInterval
		switch {
		case err != nil:
			problem = "no resolver answers, so nobody finds the name servers of customers: " + oneLine(err.Error())
		case !validates:
			problem = "no resolver of this node checks DNSSEC signatures: a customer's records count as found although receivers that check them reject the whole zone; configure a resolver that validates"
		default:
			delay = resolverCheckInterval
		}
		c.resolverProblem.Store(&problem)
		if !c.term.sleep(delay) {
			return
		}
	}
}
