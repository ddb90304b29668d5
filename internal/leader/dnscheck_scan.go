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
	// fullScanPeriod is the duration of a scan of all domains, and activeScanPeriod that of a scan
	// of the domains that send mail. Domains are scanned in the order of their random IDs, so the
	// time of day determines the position of a scan, and no leader has to store it.
	fullScanPeriod   = 24 * time.Hour
	activeScanPeriod = time.Hour
	// scanRewindDuration is how much of the scan a new leader repeats. Its predecessor may have
	// been behind, or may have found a failure that was still only in its memory, awaiting
	// confirmation.
	scanRewindDuration = confirmDelay + 5*time.Minute
	// These limit the checks that the scans start in one round and that are running at one time. If
	// a DNS provider is slow, the scans fall behind.
	maxScanChecksPerRound = 400
	maxScanChecksInFlight = 1024
	// activeDomainSeconds is how long a domain is checked hourly after a mail server has fetched
	// its key.
	activeDomainSeconds = 24 * 3600
	// activeQueryTimeout limits the request to the other nodes for the domains that send mail.
	activeQueryTimeout = 10 * time.Second
)

// A domainScanner tracks the progress of the periodic scans of all domains. It is guarded by
// dnsChecker.mu.
type domainScanner struct {
	lastRoundAt int64             // in Unix nanoseconds; 0 before the first round
	cursor      state.ID          // where the full scan continues
	scanning    map[state.ID]bool // domains with a running check that a scan started
	// active holds the domains of the current ID shard that send mail and have yet to be checked.
	// activeShard is the number of that shard plus one.
	active      []state.ID
	activeShard int
	// rechecks holds the domains that need an extra check: those whose keys an emergency rotation
	// replaced, and the active domains that the previous leader checked last.
	rechecks []state.ID
}

// scanPositionAt returns the ID that a scan with the given period has reached at time now.
func scanPositionAt(now time.Time, period time.Duration) (id state.ID) {
	fraction, _ := bits.Div64(uint64(now.UnixNano()%int64(period)), 0, uint64(period))
	binary.BigEndian.PutUint64(id[:8], fraction)
	return id
}

// nextScanAt returns the next time at which the full scan reaches id.
func nextScanAt(id state.ID, now time.Time) time.Time {
	fraction, _ := bits.Mul64(binary.BigEndian.Uint64(id[:8]), uint64(fullScanPeriod))
	at := now.Truncate(fullScanPeriod).Add(time.Duration(fraction))
	if at.Before(now) {
		at = at.Add(fullScanPeriod)
	}
	return at
}

// scanDue advances the scans and returns checks for the domains that they have reached. It skips
// domains that are scheduled or already being checked.
func (s *domainScanner) scanDue(st state.State, now time.Time, isScheduled func(state.ID) bool) (jobs []checkJob) {
	until := scanPositionAt(now, fullScanPeriod)
	switch {
	case s.lastRoundAt == 0:
		s.scanning = make(map[state.ID]bool)
		s.cursor = scanPositionAt(now.Add(-scanRewindDuration), fullScanPeriod)
	case now.UnixNano() < s.lastRoundAt:
		// The clock was set back, which must not be mistaken for passing midnight.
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
	if string(until[:]) < string(s.cursor[:]) && s.scanTo(st, state.ID{}, hasCapacity, addJob) {
		// The scan has wrapped around at midnight.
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

// scanTo visits the domains from the cursor up to until, or to the end if until is zero. It returns
// false if it ran out of capacity first.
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

// fetchActiveDomains asks all nodes, in the background, which domains of the current ID shard send
// mail. It does so once per shard. Unchecked domains of the previous shard wait for the next hour.
// A new leader also fetches the shards that its predecessor scanned last.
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
			} else {
				// The range wraps around at the full hour.
				c.recheck(c.term.KeyUsage.FetchedDomains(ctx, first, keyusage.NumShards, since))
				c.recheck(c.term.KeyUsage.FetchedDomains(ctx, 0, shard, since))
			}
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.active = ids
	})
}

// shardAt returns the ID shard that the hourly scan has reached at time now.
func shardAt(now time.Time) int {
	return int(scanPositionAt(now, activeScanPeriod)[0]) * keyusage.NumShards / 256
}
