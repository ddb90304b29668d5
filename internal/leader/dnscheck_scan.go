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
	// allDomainsScanPeriod is the duration of a scan of all domains, and sendingDomainsScanPeriod
	// that of a scan of the domains that send mail. Domains are scanned in the order of their
	// random IDs, so the time of day determines the position of a scan, and no leader has to store
	// it.
	allDomainsScanPeriod     = 24 * time.Hour
	sendingDomainsScanPeriod = time.Hour
	// newLeaderScanOverlap is how much of the scan a new leader repeats. Its predecessor may have
	// been behind, or may have found a failure that was still only in its memory, awaiting
	// confirmation.
	newLeaderScanOverlap = dnsFailureConfirmDelay + 5*time.Minute
	// These limit the checks that the scans start in one round and that are running at one time. If
	// a DNS provider is slow, the scans fall behind.
	maxScanChecksPerRound = 400
	maxScanChecksInFlight = 1024
	// sendingDomainWindowSeconds is how long a domain is checked hourly after a mail server has
	// fetched its key.
	sendingDomainWindowSeconds = 24 * 3600
	// sendingDomainsQueryTimeout limits the request to the other nodes for the domains that send
	// mail.
	sendingDomainsQueryTimeout = 10 * time.Second
)

// A domainScanner tracks the progress of the periodic scans of all domains. It is guarded by
// dnsChecker.mu.
type domainScanner struct {
	lastRoundAt    int64             // in Unix nanoseconds; 0 before the first round
	fullScanCursor state.ID          // where the full scan continues
	checksInFlight map[state.ID]bool // domains with a running check that a scan started
	// uncheckedSendingDomains holds the domains of the current ID shard that send mail and have yet
	// to be checked. sendingScanShard is the number of that shard plus one.
	uncheckedSendingDomains []state.ID
	sendingScanShard        int
	// domainsToRecheck holds the domains that need an extra check: those whose keys an emergency
	// rotation replaced, and the active domains that the previous leader checked last.
	domainsToRecheck []state.ID
}

// scanPositionAt returns the ID that a scan with the given period has reached at time now.
func scanPositionAt(now time.Time, period time.Duration) (id state.ID) {
	fraction, _ := bits.Div64(uint64(now.UnixNano()%int64(period)), 0, uint64(period))
	binary.BigEndian.PutUint64(id[:8], fraction)
	return id
}

// nextFullScanVisit returns the next time at which the full scan reaches id.
func nextFullScanVisit(id state.ID, now time.Time) time.Time {
	fraction, _ := bits.Mul64(binary.BigEndian.Uint64(id[:8]), uint64(allDomainsScanPeriod))
	at := now.Truncate(allDomainsScanPeriod).Add(time.Duration(fraction))
	if at.Before(now) {
		at = at.Add(allDomainsScanPeriod)
	}
	return at
}

// scanDue advances the scans and returns checks for the domains that they have reached. It skips
// domains that are scheduled or already being checked.
func (s *domainScanner) scanDue(st state.State, now time.Time, isScheduled func(state.ID) bool) (jobs []dnsCheckJob) {
	until := scanPositionAt(now, allDomainsScanPeriod)
	switch {
	case s.lastRoundAt == 0:
		s.checksInFlight = make(map[state.ID]bool)
		s.fullScanCursor = scanPositionAt(now.Add(-newLeaderScanOverlap), allDomainsScanPeriod)
	case now.UnixNano() < s.lastRoundAt:
		// The clock was set back, which must not be mistaken for passing midnight.
		s.fullScanCursor = until
	}
	s.lastRoundAt = now.UnixNano()
	hasCapacity := func() bool { return len(jobs) < maxScanChecksPerRound && len(s.checksInFlight) < maxScanChecksInFlight }
	addJob := func(d *state.Domain) {
		if (d.State == state.DomainVerified || d.State == state.DomainDegraded) && !isScheduled(d.ID) && !s.checksInFlight[d.ID] {
			jobs = append(jobs, dnsCheckJob{domain: d, oneServerOnly: true, priority: dnsprobe.PriorityProven})
			s.checksInFlight[d.ID] = true
		}
	}
	if string(until[:]) < string(s.fullScanCursor[:]) && s.scanTo(st, state.ID{}, hasCapacity, addJob) {
		// The scan has wrapped around at midnight.
		s.fullScanCursor = state.ID{}
	}
	if string(s.fullScanCursor[:]) < string(until[:]) {
		s.scanTo(st, until, hasCapacity, addJob)
	}
	for _, list := range []*[]state.ID{&s.domainsToRecheck, &s.uncheckedSendingDomains} {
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
	for d := range st.Domains(s.fullScanCursor) {
		if until != (state.ID{}) && string(d.ID[:]) >= string(until[:]) {
			break
		}
		if !hasCapacity() {
			s.fullScanCursor = d.ID
			return false
		}
		visit(d)
	}
	s.fullScanCursor = until
	return true
}

// fetchSendingDomains asks all nodes, in the background, which domains of the current ID shard send
// mail. It does so once per shard. Unchecked domains of the previous shard wait for the next hour.
// A new leader also fetches the shards that its predecessor scanned last.
func (c *dnsChecker) fetchSendingDomains(now time.Time) {
	shard := hourlyScanShardAt(now)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sendingScanShard == shard+1 {
		return
	}
	isFirst := c.sendingScanShard == 0
	c.sendingScanShard = shard + 1
	c.term.wg.Go(func() {
		ctx, cancel := context.WithTimeout(c.term.ctx, sendingDomainsQueryTimeout)
		defer cancel()
		since := now.Unix() - sendingDomainWindowSeconds
		ids := c.term.KeyUsage.DomainsWithKeyFetches(ctx, shard, shard+1, since)
		if isFirst {
			if first := hourlyScanShardAt(now.Add(-newLeaderScanOverlap)); first <= shard {
				c.scheduleRechecks(c.term.KeyUsage.DomainsWithKeyFetches(ctx, first, shard, since))
			} else {
				// The range wraps around at the full hour.
				c.scheduleRechecks(c.term.KeyUsage.DomainsWithKeyFetches(ctx, first, keyusage.NumShards, since))
				c.scheduleRechecks(c.term.KeyUsage.DomainsWithKeyFetches(ctx, 0, shard, since))
			}
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.uncheckedSendingDomains = ids
	})
}

// hourlyScanShardAt returns the ID shard that the hourly scan has reached at time now.
func hourlyScanShardAt(now time.Time) int {
	return int(scanPositionAt(now, sendingDomainsScanPeriod)[0]) * keyusage.NumShards / 256
}
