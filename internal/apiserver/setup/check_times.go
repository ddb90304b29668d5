package setup

import (
	"context"
	"sync"
	"time"

	"authd/state"
)

// A setup page shows when its domain's DNS was last checked. A check that changed nothing is not
// stored, so a node must ask the leader for that time. Anyone who has a setup link can reload the
// page at will, so the node asks only once in checkTimeTTL for each domain, and waits at most
// checkTimeTimeout.
const (
	checkTimeTTL     = 4 * time.Second
	checkTimeTimeout = time.Second
)

// checkedAt returns when the findings about d were last confirmed, or nil before the first check.
func (a *API) checkedAt(ctx context.Context, d *state.Domain) *time.Time {
	if d.Health().AwaitsCheck() {
		return nil
	}
	if a.pageTracker.allow(pageAction{domain: d.ID, kind: actionAskLeader}, checkTimeTTL, a.now()) {
		ctx, cancel := context.WithTimeout(ctx, checkTimeTimeout)
		defer cancel()
		a.checkTimes.set(d.ID, a.dnsChecker.KnownAsOf(ctx, d))
	}
	return a.checkTimes.get(d.ID)
}

// checkTimes holds the latest known time of each domain's last check.
type checkTimes struct {
	mu       sync.Mutex // guards byDomain
	byDomain map[state.ID]*time.Time
}

func (c *checkTimes) get(id state.ID) *time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byDomain[id]
}

// set records at as the time of the last DNS check of the domain id. It ignores nil, and a time
// before the one that it has, because a new leader may know only of an earlier check.
func (c *checkTimes) set(id state.ID, at *time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	known := c.byDomain[id]
	if at == nil || (known != nil && at.Before(*known)) {
		return
	}
	if c.byDomain == nil {
		c.byDomain = map[state.ID]*time.Time{}
	}
	if known == nil {
		evictIfFull(c.byDomain, func(t *time.Time) bool { return at.Sub(*t) >= time.Hour })
	}
	c.byDomain[id] = at
}
