package checks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/cluster"
)

// Stats describes the DNS checks of one node.
type Stats struct {
	// Results counts the checks since the node started, by result.
	Results map[string]uint64
	// Lag is how long the oldest check has been overdue. It leaves out imports and abandoned domains.
	Lag time.Duration
	// SlowLag is the same for imports and abandoned domains. It raises no issue.
	SlowLag time.Duration
}

// Counters counts the checks of all terms of one node. The zero value is ready to use.
type Counters struct {
	byResult [numCheckResults]atomic.Uint64
}

// Stats returns the statistics of a node that is not the leader, and so has no DNS checks that
// could be overdue.
func (c *Counters) Stats() Stats {
	stats := Stats{Results: map[string]uint64{}}
	for result, name := range [numCheckResults]string{"unchanged", "changed", "blocked", "throttled", "postponed"} {
		stats.Results[name] = c.byResult[result].Load()
	}
	return stats
}

// Stats returns how many DNS checks this node has run, and how far the checks are behind schedule.
func (c *Checker) Stats() Stats {
	stats := c.counters.Stats()
	c.mu.Lock()
	defer c.mu.Unlock()
	stats.Lag = c.lag
	stats.SlowLag = c.slowLag
	return stats
}

// summarize updates the statistics of how far the DNS checks are behind schedule, and of how many
// failures stay unconfirmed because of the hourly limit. That takes a scan of all domains, so it
// does nothing if it has run within the last minute.
func (c *Checker) summarize(now unixTime) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.sub(c.summarizedAt) < minCheckInterval {
		return
	}
	c.summarizedAt = now
	maps.DeleteFunc(c.innerPaidAt, func(_ string, at unixTime) bool { return at <= now })
	if len(c.entries) == 0 {
		c.firewalledSince = 0 // no check is left that could notice a repair
	}
	c.lag = 0
	c.slowLag = 0
	c.numHeld = 0
	for _, e := range c.entries {
		switch {
		case e.wasBlind: // its check ran, although it got no answers
		case e.lane == laneSlow && e.slowSince != 0:
			c.slowLag = max(c.slowLag, now.sub(e.slowSince))
		case e.lane != laneSlow && e.overdueSince != 0:
			c.lag = max(c.lag, now.sub(e.overdueSince))
		}
		if e.heldSince != 0 {
			c.numHeld++
		}
	}
}

// Issues returns an issue for each thing that keeps the checks from working: a firewall, too many
// failures at once, a backlog, or resolvers that do not validate DNSSEC.
func (c *Checker) Issues() (list []cluster.Issue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	add := func(cause cluster.Cause, since unixTime, message string) {
		list = append(list, cluster.Issue{
			Kind:    api.IssueDNSChecksFailing,
			Cause:   cause,
			Since:   int64(since),
			Message: message,
		})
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
	isDevelopment := c.term.State().Settings().VerificationDisabled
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
func (c *Checker) monitorResolvers() {
	validatedBefore := false
	for {
		ctx, cancel := context.WithTimeout(c.term.Context(), resolverCheckTimeout)
		validates, err := c.cfg.ProbeResolvers(ctx)
		cancel()
		switch {
		case validates || validatedBefore:
			err = nil // neither a dead spare nor one lost packet is worth a warning
		case err != nil:
			reasons := strings.ReplaceAll(err.Error(), "\n", ", ")
			err = errors.New("the leader has no working resolver that validates DNSSEC: " + reasons)
		default:
			err = errors.New("none of this node's resolvers validates DNSSEC, so a customer's zone with " +
				"invalid signatures passes DNS checks although validating receivers reject it")
		}
		validatedBefore = validates
		c.resolverErr.Store(&err)
		if !c.term.Sleep(resolverCheckInterval) {
			return
		}
	}
}
