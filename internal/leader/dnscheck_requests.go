package leader

import (
	"context"
	"errors"
	"time"

	"authd/cluster/state"
	"authd/internal/dnscheck"
)

// This file serves requests about DNS checks. The exported methods work on any node.

// LastDNSCheck asks the leader for its last check of a domain. It returns false if no leader
// answers.
func (l *Leader) LastDNSCheck(ctx context.Context, id state.ID) (s DNSCheckStatus, ok bool) {
	return callLeader[DNSCheckStatus](ctx, l, leaderRequest{Domain: id, Kind: requestLastDNSCheck})
}

// CheckDNSSoon asks the leader to check a domain now, and then every minute for five minutes. A
// caller that waits longer must call it again. It does nothing if there is no leader.
func (l *Leader) CheckDNSSoon(ctx context.Context, id state.ID) {
	callLeader[struct{}](ctx, l, leaderRequest{Domain: id, Kind: requestDNSCheckSoon})
}

// ShareDNSCheck sends the leader the report of a check that this node has just run, so that all
// nodes show it until the leader's next check. It does nothing if there is no leader.
func (l *Leader) ShareDNSCheck(ctx context.Context, report *dnscheck.Report, at int64) {
	callLeader[struct{}](ctx, l, leaderRequest{Domain: report.Domain.ID, Kind: requestStoreDNSCheck, Result: NewDNSCheckStatus(report, nil, at)})
}

// ConfirmMissingRecords tells the leader that an operator has confirmed the failures that are held
// back because many domains failed at once. It returns the number of affected domains, and false if
// no leader answers.
func (l *Leader) ConfirmMissingRecords(ctx context.Context) (domains int, ok bool) {
	return callLeader[int](ctx, l, leaderRequest{Kind: requestConfirmMissingRecords})
}

// DNSCheckCounts returns the counts of the DNS checks since this node started.
func (l *Leader) DNSCheckCounts() DNSCheckCounts {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := l.pastTermsCheckCounts
	if t := l.term.Load(); t != nil {
		current := total.plus(t.dnsChecker.currentCounts())
		current.Lag = t.dnsChecker.currentLag()
		return current
	}
	total.numHeldFailures = 0
	return total
}

// plus returns the sum of c and the counts of a later term.
func (c DNSCheckCounts) plus(later DNSCheckCounts) DNSCheckCounts {
	return DNSCheckCounts{c.Unchanged + later.Unchanged, c.Improved + later.Improved, c.Regressed + later.Regressed, c.Refuted + later.Refuted, c.Unknown + later.Unknown, c.Busy + later.Busy, later.numHeldFailures, 0}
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

// checkStatus returns the cached result of a domain's last check, with the time of its next one.
func (c *dnsChecker) checkStatus(id state.ID) (s DNSCheckStatus) {
	now, st := c.term.Now(), c.term.Node.State()
	c.mu.Lock()
	defer c.mu.Unlock()
	if last := c.cachedResultByDomain[id]; last != nil {
		s = *last
	}
	d, ok := st.Domain(id)
	if ok && awaitsCustomerRecords(d) && c.entries[id] == nil && !st.Settings().VerificationDisabled {
		// The domain was added after the last round.
		c.enqueueDomainsAwaitingRecords(st, now)
	}
	if ok && !st.Settings().RequiresVerification(d) {
		s.NextCheckAt = 0 // the domain is never checked
	} else if ok && st.Settings().VerificationDisabled {
		s.NextCheckAt = now.Add(roundsPerDemoDNSCheck * dnsCheckRoundInterval).Unix()
		if s.CheckedAt != 0 && len(s.Records) == 0 {
			s.NameServersDownSince = s.CheckedAt
		}
	} else if e := c.entries[id]; e != nil {
		s.NextCheckAt = e.nextCheckAt
		if s.CheckedAt != 0 && len(s.Records) == 0 {
			// If there are records, another node has had an answer since.
			s.NameServersDownSince = e.nameServersDownSince
		}
		if ok && s.NameServersDownSince != 0 && d.NameServersDownSince != 0 {
			// A previous leader may have recorded an earlier start.
			s.NameServersDownSince = min(s.NameServersDownSince, d.NameServersDownSince)
		}
	} else {
		s.NextCheckAt = nextFullScanVisit(id, now).Unix()
	}
	return s
}

// cacheOtherNodesCheck caches a check by another node, unless a later one is already cached.
func (c *dnsChecker) cacheOtherNodesCheck(id state.ID, report *DNSCheckStatus) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.cachedResultByDomain[id]; old == nil || report != nil && old.CheckedAt <= report.CheckedAt {
		c.storeResult(id, report)
	}
}

// startFrequentChecks schedules a check of the domain now, and one every minute for
// frequentChecksDuration. It does nothing if the domain is already boosted.
func (c *dnsChecker) startFrequentChecks(id state.ID) {
	d, ok := c.term.Node.State().Domain(id)
	if !ok || d.State == state.DomainDeleting || c.term.Prober == nil {
		return
	}
	now := c.term.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[id]
	if e != nil && e.frequentChecksUntil > now.Unix() || !c.allowFrequentChecks(d, now.Unix()) {
		// The domain is already boosted, or the limit is reached.
		return
	}
	if e == nil {
		e = c.addEntry(id, d.Tenant)
		if e == nil {
			return
		}
		c.queue.schedule(e, now.Unix())
	}
	e.frequentChecksUntil = now.Add(frequentChecksDuration).Unix()
	if e.heapIndex >= 0 && e.unconfirmedFailure == nil {
		c.queue.schedule(e, min(e.nextCheckAt, now.Unix()))
	}
}

// releaseHeldFailures lets the failures that self-preservation holds back take effect at their next
// check, which it schedules now. It returns the number of affected domains.
func (c *dnsChecker) releaseHeldFailures() (domains int) {
	now := c.term.Now().Unix()
	c.selfPreservation.releaseAllFailures(now)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.entries {
		if e.unconfirmedFailure != nil && e.unconfirmedFailure.heldBySelfPreservation {
			domains++
			if e.heapIndex >= 0 {
				c.queue.schedule(e, now)
			}
		}
	}
	return domains
}

// selfPreservationError returns an error while self-preservation holds back confirmed failures.
func (c *dnsChecker) selfPreservationError() error {
	return c.selfPreservation.heldError(c.currentCounts().numHeldFailures)
}

// resolverError returns the error from the last check of this node's resolvers.
func (c *dnsChecker) resolverError() error {
	if err := c.resolverErr.Load(); err != nil && !c.term.Node.State().Settings().VerificationDisabled {
		return *err
	}
	return nil
}

const (
	// resolverCheckInterval is the time between checks that the resolvers validate DNSSEC, and
	// resolverRetryInterval applies instead after a failure. resolverCheckTimeout limits one check.
	resolverCheckInterval = time.Hour
	resolverRetryInterval = time.Minute
	resolverCheckTimeout  = 20 * time.Second
)

// monitorResolvers periodically checks that at least one resolver validates DNSSEC signatures.
func (c *dnsChecker) monitorResolvers() {
	for {
		ctx, cancel := context.WithTimeout(c.term.ctx, resolverCheckTimeout)
		validates, err := c.term.ResolverValidatesDNSSEC(ctx)
		cancel()
		delay := resolverRetryInterval
		switch {
		case err != nil:
			err = errors.New("no resolver is responding, so customers' name servers cannot be looked up: " + oneLine(err.Error()))
		case !validates:
			err = errors.New("none of this node's resolvers validates DNSSEC, so a customer's zone with invalid signatures passes DNS checks although validating receivers reject it")
		default:
			delay = resolverCheckInterval
		}
		c.resolverErr.Store(&err)
		if !c.term.sleep(delay) {
			return
		}
	}
}
