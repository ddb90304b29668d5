package leader

import (
	"cmp"
	"context"
	"slices"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
)

// Customers' records lead into two platform zones, so that signing can move if resolvers do not find
// one of them any more: it is not delegated, has a DS record that fits no key, its signatures have ended, or no server of
// ours answers at the addresses that the parent gives. The machine then has a mark at the zone. It moves nothing if the
// other zone is no better, or if no customer's records lead here yet: then the operator is still about to delegate the zones.

const (
	// downAfter is how many checks in a row find a zone down until that counts.
	downAfter = 2
	// upAfter is how long a zone must be found until keys may sign again whose records lead into it:
	// caches may remember that it was not there.
	upAfter = time.Hour
	// healthKnown is how long the last clear check of a zone says something of it.
	healthKnown = 5 * time.Minute
)

// resolves finds out whether resolvers find the zone.
func (c *ParentCheck) resolves(m state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time) {
	refused, undelegated, validated, answers, ended := true, true, true, false, false
	for _, s := range servers {
		refused, undelegated, validated = refused && refusedFor(m, s, view), undelegated && len(s.NS) == 0, validated && len(s.DS) > 0
	}
	for _, h := range view.Hosts {
		switch {
		case !ours(m, c.Zone, h):
		case validated && h.SignedUntil <= now.Unix():
			ended = true
		default:
			answers = true
		}
	}
	switch {
	case undelegated:
		c.DownReason = "its parent does not delegate it"
	case refused:
		c.DownReason = "its parent has a DS record that fits no key of the zone"
	case answers:
		c.up = true
	case ended:
		c.DownReason = "its parent has a DS record, and the signatures of the zone have ended"
	case len(view.Hosts) > 0:
		c.DownReason = "no server of this cluster answers at the addresses that its parent gives"
		c.unreached = !slices.ContainsFunc(view.Hosts, func(h zone.ParentHost) bool { return h.QueryProblem == "" })
	}
}

// zoneHealth is what checks found out about one platform zone.
type zoneHealth struct {
	downs   int       // checks in a row that found it down
	upSince time.Time // zero: it was not found last time
	last    time.Time // of a check that said either
}

func (h *zoneHealth) note(c ParentCheck, now time.Time) {
	switch {
	case c.DownReason != "":
		*h = zoneHealth{downs: h.downs + 1, last: now}
	case c.up:
		if h.upSince.IsZero() {
			h.upSince = now
		}
		h.downs, h.last = 0, now
	}
}

func (h *zoneHealth) up(now time.Time) bool {
	return !h.upSince.IsZero() && now.Sub(h.last) < healthKnown
}

// lost says why strangers may not find a platform zone; empty: they do, as far as anybody can say.
func (w *parentChecks) lost(apex zone.Name, now time.Time) string {
	if w.term.QueryParent == nil {
		return ""
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	z := w.zones[apex]
	switch {
	case z == nil:
		return notAsked
	case z.health.up(now), z.unknown == "" && z.last.Status == parentNone:
		return ""
	}
	return cmp.Or(z.last.DownReason, z.unknown, notAsked)
}

const notAsked = "the parent zone was not asked yet, or does not answer"

// marks are the platform zones whose mark in the machine has to change.
func (w *parentChecks) marks(m state.State, now time.Time) (list []platform.RecordZoneStatus) {
	w.mu.Lock()
	defer w.mu.Unlock()
	// A zone counts as another one's stand-in only if it has no mark itself.
	standIn := func(but zone.Name) bool {
		for apex, z := range w.zones {
			if p, ok := m.PlatformConfig().ZoneByApex(apex); ok && apex != but && p.UnresolvableSince == 0 && z.health.up(now) {
				return true
			}
		}
		return false
	}
	for apex, z := range w.zones {
		p, ok := m.PlatformConfig().ZoneByApex(apex)
		switch {
		case !ok:
		case p.UnresolvableSince == 0 && z.health.downs >= downAfter && standIn(apex) && m.StateCount(state.DomainVerified) > 0:
			return []platform.RecordZoneStatus{{Apex: apex, Unresolvable: true}}
		case p.UnresolvableSince != 0 && z.health.up(now) && (now.Sub(z.health.upSince) >= upAfter || !standIn(apex)):
			list = append(list, platform.RecordZoneStatus{Apex: apex})
		}
	}
	return list
}

// tellMachine proposes the marks that have to change.
func (w *parentChecks) tellMachine(now time.Time) {
	m := w.term.Node.State()
	for _, c := range w.marks(m, now) {
		if c.Unresolvable {
			w.term.Logger.Error("resolvers cannot find a platform zone: signing moves to keys in the others", "zone", c.Apex.Host())
		}
		w.propose(c.Apex, c)
	}
	for _, c := range w.above(m) {
		w.propose(c.Apex, c)
	}
}

func (w *parentChecks) propose(apex zone.Name, c state.Command) {
	ctx, cancel := context.WithTimeout(w.term.ctx, writeTime)
	defer cancel()
	if _, _, err := w.term.Node.Propose(ctx, cluster.Actor{ID: ActorDNSChecks}, c); err != nil && w.term.ctx.Err() == nil {
		w.term.Logger.Warn("the state of a platform zone is not committed; the leader tries again", "zone", apex.Host(), "error", err)
	}
}
