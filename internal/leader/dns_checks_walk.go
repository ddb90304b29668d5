package leader

import (
	"context"
	"encoding/binary"
	"math/bits"
	"time"

	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/dnsprobe"
)

const (
	// dailyWalk is how long a walk over all domains takes, and hourlyWalk one over those that send
	// mail. Domains have random IDs, and are visited in order of these. So the time of day says where
	// the walk is, and no leader has to remember it.
	fullScanPeriod   = 24 * time.Hour
	activeScanPeriod = time.Hour
	// walkBack is how far a new leader goes back. Its predecessor may have been late. It may also have seen that
	// records are gone, and nobody but it knew that until a second check, confirmAfter later.
	scanRewindDuration = confirmDelay + 5*time.Minute
	// walkRound is how many visits of walks a round begins, and walkFlight how many are under way.
	// Where a DNS host is slow, visits take long, and the walk comes later.
	maxScanChecksPerRound = 400
	maxScanChecksInFlight = 1024
	// activeWithin is how long after a mail server asked for its key a domain is visited hourly, in
	// seconds.
	activeDomainSeconds = 24 * 3600
	// activeTime bounds asking the members for these domains.
	activeQueryTimeout = 10 * time.Second
)

// walks are the leader's ways through all domains. mu of dnsChecks guards them.
type domainScanner struct {
	lastRoundAt int64             // when a round was last here, in nanoseconds since 1970; 0: never
	cursor      state.ID          // where the daily walk goes on
	scanning    map[state.ID]bool // domains whose visits are under way
	// active are domains of the present share that send mail, and are to be visited; share is its
	// number plus one.
	active      []state.ID
	activeShard int
	// visits are domains to be visited once more: those whose keys an emergency replaced, and those that send mail
	// and that the leader before visited last.
	rechecks []state.ID
}

// placeAt is the ID that a walk has reached at a time.
func scanPositionAt(now time.Time, period time.Duration) (id state.ID) {
	fraction, _ := bits.Div64(uint64(now.UnixNano()%int64(period)), 0, uint64(period))
	binary.BigEndian.PutUint64(id[:8], fraction)
	return id
}

// nextVisit is when the daily walk comes to an ID.
func nextScanAt(id state.ID, now time.Time) time.Time {
	fraction, _ := bits.Mul64(binary.BigEndian.Uint64(id[:8]), uint64(fullScanPeriod))
	at := now.Truncate(fullScanPeriod).Add(time.Duration(fraction))
	if at.Before(now) {
		at = at.Add(fullScanPeriod)
	}
	return at
}

// walked gives the domains that the walks have come to, without those that are being checked anyway.
func (s *domainScanner) scanDue(st state.State, now time.Time, isScheduled func(state.ID) bool) (jobs []checkJob) {
	until := scanPositionAt(now, fullScanPeriod)
	switch {
	case s.lastRoundAt == 0:
		s.scanning = make(map[state.ID]bool)
		s.cursor = scanPositionAt(now.Add(-scanRewindDuration), fullScanPeriod)
	case now.UnixNano() < s.lastRoundAt: // the clock was set back; otherwise this would look like midnight
		s.cursor = until
	}
	s.lastRoundAt = now.UnixNano()
	hasCapacity := func() bool { return len(jobs) < maxScanChecksPerRound && len(s.scanning) < maxScanChecksInFlight }
	addJob := func(d *state.Domain) {
		if (d.State == state.DomainVerified || d.State == state.DomainDegraded) && !isScheduled(d.ID) && !s.scanning[d.ID] {
			jobs = append(jobs, checkJob{domain: d, isQuick: true, priority: dnsprobe.PriorityProven})
			s.scanning[d.ID] = true
		}
	}
	if string(until[:]) < string(s.cursor[:]) && s.scanTo(st, state.ID{}, hasCapacity, addJob) { // past midnight
		s.cursor = state.ID{}
	}
	if string(s.cursor[:]) < string(until[:]) {
		s.scanTo(st, until, hasCapacity, addJob)
	}
	for _, list := range []*[]state.ID{&s.rechecks, &s.active} {
		for len(*list) > 0 && hasCapacity() {
			last := len(*list) - 1
			if d, ok := st.Domain((*list)[last]); ok {
				addJob(d)
			}
			*list = (*list)[:last]
		}
	}
	return jobs
}

// walkTo goes on to an ID, or to the end if it is zero, and says whether there was room for all.
func (s *domainScanner) scanTo(st state.State, until state.ID, hasCapacity func() bool, visit func(*state.Domain)) bool {
	for d := range st.Domains(s.cursor) {
		if until != (state.ID{}) && string(d.ID[:]) >= string(until[:]) {
			break
		}
		if !hasCapacity() {
			s.cursor = d.ID
			return false
		}
		visit(d)
	}
	s.cursor = until
	return true
}

// askActive asks the members which domains send mail, of the share of IDs whose turn it is. Those of
// the share before that had no visit yet are left to the next hour. A new leader also asks for the shares that its
// predecessor visited last.
func (c *dnsChecker) fetchActiveDomains(now time.Time) {
	shard := shardAt(now)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.activeShard == shard+1 {
		return
	}
	isFirst := c.activeShard == 0
	c.activeShard = shard + 1
	c.term.wg.Go(func() {
		ctx, cancel := context.WithTimeout(c.term.ctx, activeQueryTimeout)
		defer cancel()
		since := now.Unix() - activeDomainSeconds
		ids := c.term.KeyUsage.FetchedDomains(ctx, shard, shard+1, since)
		if isFirst {
			if first := shardAt(now.Add(-scanRewindDuration)); first <= shard {
				c.recheck(c.term.KeyUsage.FetchedDomains(ctx, first, shard, since))
			} else { // past the hour
				c.recheck(c.term.KeyUsage.FetchedDomains(ctx, first, keyusage.NumShards, since))
				c.recheck(c.term.KeyUsage.FetchedDomains(ctx, 0, shard, since))
			}
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.active = ids
	})
}

// shareAt is the share of IDs that the hourly walk has reached at a time.
func shardAt(now time.Time) int {
	return int(scanPositionAt(now, activeScanPeriod)[0]) * keyusage.NumShards / 256
}
