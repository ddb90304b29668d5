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
	dailyWalk  = 24 * time.Hour
	hourlyWalk = time.Hour
	// walkBack is how far a new leader goes back. Its predecessor may have been late. It may also have seen that
	// records are gone, and nobody but it knew that until a second check, confirmAfter later.
	walkBack = confirmAfter + 5*time.Minute
	// walkRound is how many visits of walks a round begins, and walkFlight how many are under way.
	// Where a DNS host is slow, visits take long, and the walk comes later.
	walkRound  = 400
	walkFlight = 1024
	// activeWithin is how long after a mail server asked for its key a domain is visited hourly, in
	// seconds.
	activeWithin = 24 * 3600
	// activeTime bounds asking the members for these domains.
	activeTime = 10 * time.Second
)

// walks are the leader's ways through all domains. mu of dnsChecks guards them.
type walks struct {
	last    int64             // when a round was last here, in nanoseconds since 1970; 0: never
	at      state.ID          // where the daily walk goes on
	walking map[state.ID]bool // domains whose visits are under way
	// active are domains of the present share that send mail, and are to be visited; share is its
	// number plus one.
	active []state.ID
	share  int
	// visits are domains to be visited once more: those whose keys an emergency replaced, and those that send mail
	// and that the leader before visited last.
	visits []state.ID
}

// placeAt is the ID that a walk has reached at a time.
func placeAt(now time.Time, walk time.Duration) (id state.ID) {
	part, _ := bits.Div64(uint64(now.UnixNano()%int64(walk)), 0, uint64(walk))
	binary.BigEndian.PutUint64(id[:8], part)
	return id
}

// nextVisit is when the daily walk comes to an ID.
func nextVisit(id state.ID, now time.Time) time.Time {
	part, _ := bits.Mul64(binary.BigEndian.Uint64(id[:8]), uint64(dailyWalk))
	at := now.Truncate(dailyWalk).Add(time.Duration(part))
	if at.Before(now) {
		at = at.Add(dailyWalk)
	}
	return at
}

// walked gives the domains that the walks have come to, without those that are being checked anyway.
func (w *walks) walked(m state.State, now time.Time, known func(state.ID) bool) (due []visit) {
	until := placeAt(now, dailyWalk)
	switch {
	case w.last == 0:
		w.walking = make(map[state.ID]bool)
		w.at = placeAt(now.Add(-walkBack), dailyWalk)
	case now.UnixNano() < w.last: // the clock was set back; otherwise this would look like midnight
		w.at = until
	}
	w.last = now.UnixNano()
	room := func() bool { return len(due) < walkRound && len(w.walking) < walkFlight }
	visitNow := func(d *state.Domain) {
		if (d.State == state.DomainVerified || d.State == state.DomainDegraded) && !known(d.ID) && !w.walking[d.ID] {
			due = append(due, visit{domain: d, quick: true, rank: dnsprobe.PriorityProven})
			w.walking[d.ID] = true
		}
	}
	if string(until[:]) < string(w.at[:]) && w.walkTo(m, state.ID{}, room, visitNow) { // past midnight
		w.at = state.ID{}
	}
	if string(w.at[:]) < string(until[:]) {
		w.walkTo(m, until, room, visitNow)
	}
	for _, list := range []*[]state.ID{&w.visits, &w.active} {
		for len(*list) > 0 && room() {
			last := len(*list) - 1
			if d, ok := m.Domain((*list)[last]); ok {
				visitNow(d)
			}
			*list = (*list)[:last]
		}
	}
	return due
}

// walkTo goes on to an ID, or to the end if it is zero, and says whether there was room for all.
func (w *walks) walkTo(m state.State, until state.ID, room func() bool, visit func(*state.Domain)) bool {
	for d := range m.Domains(w.at) {
		if until != (state.ID{}) && string(d.ID[:]) >= string(until[:]) {
			break
		}
		if !room() {
			w.at = d.ID
			return false
		}
		visit(d)
	}
	w.at = until
	return true
}

// askActive asks the members which domains send mail, of the share of IDs whose turn it is. Those of
// the share before that had no visit yet are left to the next hour. A new leader also asks for the shares that its
// predecessor visited last.
func (c *dnsChecks) askActive(now time.Time) {
	share := shareAt(now)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.share == share+1 {
		return
	}
	begins := c.share == 0
	c.share = share + 1
	c.term.wg.Go(func() {
		ctx, cancel := context.WithTimeout(c.term.ctx, activeTime)
		defer cancel()
		since := now.Unix() - activeWithin
		ids := c.term.KeyUsage.FetchedDomains(ctx, share, share+1, since)
		if begins {
			if first := shareAt(now.Add(-walkBack)); first <= share {
				c.again(c.term.KeyUsage.FetchedDomains(ctx, first, share, since))
			} else { // past the hour
				c.again(c.term.KeyUsage.FetchedDomains(ctx, first, keyusage.NumShards, since))
				c.again(c.term.KeyUsage.FetchedDomains(ctx, 0, share, since))
			}
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.active = ids
	})
}

// shareAt is the share of IDs that the hourly walk has reached at a time.
func shareAt(now time.Time) int {
	return int(placeAt(now, hourlyWalk)[0]) * keyusage.NumShards / 256
}
