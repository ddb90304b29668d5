package leader

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/cluster"
)

// DNSCheckStats describes the DNS checks of one node.
type DNSCheckStats struct {
	// Results counts the checks since the node started, by result.
	Results map[string]uint64
	// Lag is how long the oldest check has been overdue, other than those of SlowLag.
	Lag time.Duration
	// SlowLag is the same for imports and abandoned domains. It raises no issue.
	SlowLag time.Duration
}

// DNSCheckStats returns the statistics of this node.
func (l *Leader) DNSCheckStats() DNSCheckStats {
	stats := DNSCheckStats{Results: map[string]uint64{}}
	for result, name := range [numCheckResults]string{"unchanged", "changed", "blocked", "throttled", "postponed"} {
		stats.Results[name] = l.checkCounts[result].Load()
	}
	if t := l.term.Load(); t != nil {
		t.dnsChecker.mu.Lock()
		defer t.dnsChecker.mu.Unlock()
		stats.Lag = t.dnsChecker.lag
		stats.SlowLag = t.dnsChecker.slowLag
	}
	return stats
}

// summarize updates the figures that need a scan of all entries, once a minute.
func (c *dnsChecker) summarize(now int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now-c.summarizedAt < minCheckInterval {
		return
	}
	c.summarizedAt = now
	maps.DeleteFunc(c.innerPaidAt, func(_ string, at int64) bool { return at <= now })
	if len(c.entries) == 0 {
		c.firewalledSince = 0 // no check is left that could notice a repair
	}
	c.lag, c.slowLag, c.numHeld = 0, 0, 0
	for _, e := range c.entries {
		switch {
		case e.wasBlind: // it is not late
		case e.lane == laneSlow && e.slowSince != 0:
			c.slowLag = max(c.slowLag, time.Duration(now-e.slowSince)*time.Second)
		case e.lane != laneSlow && e.overdueSince != 0:
			c.lag = max(c.lag, time.Duration(now-e.overdueSince)*time.Second)
		}
		if e.heldSince != 0 {
			c.numHeld++
		}
	}
}

// issues returns what keeps the checks from working.
func (c *dnsChecker) issues() (list []cluster.Issue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	add := func(cause cluster.Cause, since int64, message string) {
		list = append(list, cluster.Issue{Kind: api.IssueDNSChecksFailing, Cause: cause, Since: since, Message: message})
	}
	if c.firewalledSince != 0 {
		const message = "the leader cannot check customers' DNS: not even the servers of a top-level domain " +
			"answer it. If its resolvers work, a firewall blocks or redirects its outbound queries"
		add(cluster.CauseQueriesBlocked, c.firewalledSince, message)
	}
	if c.numHeld > 0 {
		message := "the DNS records of many customers appear to be broken. In case its own checks are at fault, " +
			"authd still sends the mail of " + english.Count(c.numHeld, "such domain")
		add(cluster.CauseManyRecordsBroken, 0, message)
	}
	if c.lag > maxDNSCheckLag {
		add(cluster.CauseChecksDelayed, 0, fmt.Sprintf("DNS checks are delayed by up to %s", c.lag.Round(time.Minute)))
	}
	isDevelopment := c.Node.State().Settings().VerificationDisabled
	if err := c.resolverErr.Load(); err != nil && *err != nil && !isDevelopment {
		add("", 0, (*err).Error())
	}
	return list
}

const (
	// resolverCheckInterval is the time between checks of the resolvers, and so the longest that a
	// silent one hinders DNS checks. resolverCheckTimeout limits one check.
	resolverCheckInterval = 30 * time.Second
	resolverCheckTimeout  = 20 * time.Second
)

// monitorResolvers probes the resolvers periodically, and reports an issue while none validates DNSSEC
// signatures.
func (c *dnsChecker) monitorResolvers() {
	validatedBefore := false
	for {
		ctx, cancel := context.WithTimeout(c.ctx, resolverCheckTimeout)
		validates, err := c.ProbeResolvers(ctx)
		cancel()
		switch {
		case validates || validatedBefore:
			err = nil // neither a dead spare nor one lost packet is worth a warning
		case err != nil:
			err = errors.New("the leader has no working resolver that validates DNSSEC: " + oneLine(err.Error()))
		default:
			err = errors.New("none of this node's resolvers validates DNSSEC, so a customer's zone with " +
				"invalid signatures passes DNS checks although validating receivers reject it")
		}
		validatedBefore = validates
		c.resolverErr.Store(&err)
		if !c.sleep(resolverCheckInterval) {
			return
		}
	}
}
