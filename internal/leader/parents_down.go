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
	zoneDownThreshold = 2
	// upAfter is how long a zone must be found until keys may sign again whose records lead into it:
	// caches may remember that it was not there.
	zoneRecoveryDelay = time.Hour
	// healthKnown is how long the last clear check of a zone says something of it.
	zoneHealthTTL = 5 * time.Minute
)

// resolves finds out whether resolvers find the zone.
func (c *ParentCheck) checkResolvable(st state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time) {
	bogus, undelegated, validated, answered, signaturesExpired := true, true, true, false, false
	for _, s := range servers {
		bogus, undelegated, validated = bogus && hasOnlyStaleDS(st, s, view), undelegated && len(s.NS) == 0, validated && len(s.DS) > 0
	}
	for _, h := range view.Hosts {
		switch {
		case !isOwnServer(st, c.Zone, h):
		case validated && h.SignedUntil <= now.Unix():
			signaturesExpired = true
		default:
			answered = true
		}
	}
	switch {
	case undelegated:
		c.DownReason = "its parent does not delegate it"
	case bogus:
		c.DownReason = "its parent has a DS record that fits no key of the zone"
	case answered:
		c.resolvable = true
	case signaturesExpired:
		c.DownReason = "its parent has a DS record, and the signatures of the zone have ended"
	case len(view.Hosts) > 0:
		c.DownReason = "no server of this cluster answers at the addresses that its parent gives"
		c.onlyUnreachable = !slices.ContainsFunc(view.Hosts, func(h zone.ParentHost) bool { return h.QueryProblem == "" })
	}
}

// zoneHealth is what checks found out about one platform zone.
type zoneHealth struct {
	numDown   int       // checks in a row that found it down
	upSince   time.Time // zero: it was not found last time
	checkedAt time.Time // of a check that said either
}

func (h *zoneHealth) recordCheck(c ParentCheck, now time.Time) {
	switch {
	case c.DownReason != "":
		*h = zoneHealth{numDown: h.numDown + 1, checkedAt: now}
	case c.resolvable:
		if h.upSince.IsZero() {
			h.upSince = now
		}
		h.numDown, h.checkedAt = 0, now
	}
}

func (h *zoneHealth) isUp(now time.Time) bool {
	return !h.upSince.IsZero() && now.Sub(h.checkedAt) < zoneHealthTTL
}

// lost says why strangers may not find a platform zone; empty: they do, as far as anybody can say.
func (pc *parentChecker) resolutionProblem(apex zone.Name, now time.Time) string {
	if pc.term.QueryParent == nil {
		return ""
	}
	pc.mu.Lock()
	defer pc.mu.Unlock()
	z := pc.zones[apex]
	switch {
	case z == nil:
		return parentNotCheckedMessage
	case z.health.isUp(now), z.unknownReason == "" && z.last.Status == parentStatusNone:
		return ""
	}
	return cmp.Or(z.last.DownReason, z.unknownReason, parentNotCheckedMessage)
}

const parentNotCheckedMessage = "the parent zone was not asked yet, or does not answer"

// marks are the platform zones whose mark in the machine has to change.
func (pc *parentChecker) zoneStatusChanges(st state.State, now time.Time) (list []platform.RecordZoneStatus) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	// A zone counts as another one's stand-in only if it has no mark itself.
	hasFallback := func(except zone.Name) bool {
		for apex, z := range pc.zones {
			if p, ok := st.PlatformConfig().ZoneByApex(apex); ok && apex != except && p.UnresolvableSince == 0 && z.health.isUp(now) {
				return true
			}
		}
		return false
	}
	for apex, z := range pc.zones {
		p, ok := st.PlatformConfig().ZoneByApex(apex)
		switch {
		case !ok:
		case p.UnresolvableSince == 0 && z.health.numDown >= zoneDownThreshold && hasFallback(apex) && st.StateCount(state.DomainVerified) > 0:
			return []platform.RecordZoneStatus{{Apex: apex, Unresolvable: true}}
		case p.UnresolvableSince != 0 && z.health.isUp(now) && (now.Sub(z.health.upSince) >= zoneRecoveryDelay || !hasFallback(apex)):
			list = append(list, platform.RecordZoneStatus{Apex: apex})
		}
	}
	return list
}

// tellMachine proposes the marks that have to change.
func (pc *parentChecker) commitZoneStatus(now time.Time) {
	st := pc.term.Node.State()
	for _, c := range pc.zoneStatusChanges(st, now) {
		if c.Unresolvable {
			pc.term.Logger.Error("resolvers cannot find a platform zone: signing moves to keys in the others", "zone", c.Apex.Host())
		}
		pc.proposeZoneStatus(c.Apex, c)
	}
	for _, c := range pc.parentStatusChanges(st) {
		pc.proposeZoneStatus(c.Apex, c)
	}
}

func (pc *parentChecker) proposeZoneStatus(apex zone.Name, c state.Command) {
	ctx, cancel := context.WithTimeout(pc.term.ctx, proposeTimeout)
	defer cancel()
	if _, _, err := pc.term.Node.Propose(ctx, cluster.Actor{ID: ActorDNSChecks}, c); err != nil && pc.term.ctx.Err() == nil {
		pc.term.Logger.Warn("the state of a platform zone is not committed; the leader tries again", "zone", apex.Host(), "error", err)
	}
}
