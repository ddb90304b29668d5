package leader

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
)

// Customers' records point into two platform zones, so that signing can move to the other if one
// becomes unresolvable. That happens if it is not delegated, if its DS record matches no key, if
// its signatures have expired, or if none of our servers answers at the glue addresses. The leader
// then marks the zone as unresolvable in the replicated state, even if no zone is left, so that
// applications stop sending mail that would fail. It does not do so if no domain is verified yet, in
// which case the operator has probably not delegated the zones yet.

const (
	// failedChecksUntilZoneDown is the number of consecutive failed checks after which a zone
	// counts as unresolvable.
	failedChecksUntilZoneDown = 2
	// zoneUptimeBeforeSigning is how long a zone must be resolvable again before the keys published
	// in it may sign. Resolvers may have cached the failure.
	zoneUptimeBeforeSigning = time.Hour
	// zoneHealthCheckValidity is how long the last conclusive check of a zone remains valid.
	zoneHealthCheckValidity = 5 * time.Minute
)

// checkResolvable determines whether resolvers can resolve the zone, and sets c.resolvable or
// c.downReason unless the result is inconclusive.
func (c *ParentCheck) checkResolvable(
	st state.State, servers []zone.ParentServer, view *zone.ParentView, now time.Time,
) {
	bogus := true
	undelegated := true
	validated := true
	answered := false
	signaturesExpired := false
	for _, s := range servers {
		bogus = bogus && hasOnlyStaleDS(st, s, view)
		undelegated = undelegated && len(s.NS) == 0
		validated = validated && len(s.DS) > 0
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
		c.downReason = "the parent zone does not delegate it"
	case bogus:
		c.downReason = "the parent zone has a DS record that matches none of its keys"
	case answered:
		c.resolvable = true
	case signaturesExpired:
		c.downReason = "the parent zone has a DS record, but its signatures have expired"
	case len(view.Hosts) > 0:
		c.downReason = "no server of this cluster responds at the addresses in its delegation"
		c.downOnlyByTimeouts = !slices.ContainsFunc(view.Hosts, func(h zone.ParentHost) bool {
			return h.QueryProblem == ""
		})
	}
}

// zoneHealth summarizes whether recent checks could resolve a platform zone.
type zoneHealth struct {
	numConsecutiveFailures int       // consecutive checks that found it unresolvable
	upSince                time.Time // zero if the last conclusive check failed
	failedAt               time.Time // time of the last check that failed
	lastConclusiveCheckAt  time.Time // time of the last conclusive check
}

func (h *zoneHealth) recordCheck(c ParentCheck, now time.Time) {
	switch {
	case c.downReason != "":
		*h = zoneHealth{numConsecutiveFailures: h.numConsecutiveFailures + 1, failedAt: now, lastConclusiveCheckAt: now}
	case c.resolvable:
		if h.upSince.IsZero() {
			h.upSince = now
		}
		h.numConsecutiveFailures, h.lastConclusiveCheckAt = 0, now
	}
}

func (h *zoneHealth) isUp(now time.Time) bool {
	return !h.upSince.IsZero() && now.Sub(h.lastConclusiveCheckAt) < zoneHealthCheckValidity
}

func (h *zoneHealth) isFailing(now time.Time) bool {
	isCurrent := now.Sub(h.lastConclusiveCheckAt) < zoneHealthCheckValidity
	return isCurrent && h.numConsecutiveFailures >= failedChecksUntilZoneDown
}

// isDown reports whether this node has found p to be unresolvable. A node behind NAT may never reach
// its own public addresses, so the lack of an answer counts only if the zone has resolved before.
func (z *parentCheckHistory) isDown(p *platform.Zone, now time.Time) bool {
	return z.health.isFailing(now) && (p.HasEverResolved || !z.lastAnsweredCheck.downOnlyByTimeouts)
}

// checkZoneUp returns an error if outside resolvers may be unable to resolve a platform zone.
func (pc *parentChecker) checkZoneUp(apex zone.Name, now time.Time) error {
	if pc.term.QueryParentZone == nil {
		return nil
	}
	pc.mu.Lock()
	defer pc.mu.Unlock()
	z := pc.historyByZone[apex]
	switch {
	case z == nil:
		return errParentNotChecked
	case z.health.isUp(now), z.unansweredReason == "" && z.lastAnsweredCheck.Status == ParentStatusNone:
		return nil
	}
	if reason := cmp.Or(z.lastAnsweredCheck.downReason, z.unansweredReason); reason != "" {
		return errors.New(reason)
	}
	return errParentNotChecked
}

var errParentNotChecked = errors.New("the parent zone has not been checked yet, or does not respond")

// zoneStatusChanges returns the commands that mark platform zones as unresolvable or clear that
// mark.
func (pc *parentChecker) zoneStatusChanges(st state.State, now time.Time) (list []platform.RecordZoneStatus) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	hasDomains := st.DomainCountInState(state.DomainVerified) > 0
	// A zone can be the fallback for another only if it is not marked itself, and did not recover at
	// about the same time.
	hasFallback := func(except zone.Name, upSince time.Time) bool {
		for apex, z := range pc.historyByZone {
			p, ok := st.PlatformConfig().ZoneByApex(apex)
			failedToo := z.health.failedAt.After(upSince.Add(-zoneHealthCheckValidity))
			if ok && apex != except && p.UnresolvableSince == 0 && z.health.isUp(now) && !failedToo {
				return true
			}
		}
		return false
	}
	for apex, z := range pc.historyByZone {
		p, ok := st.PlatformConfig().ZoneByApex(apex)
		switch {
		case !ok:
		case p.UnresolvableSince == 0 && hasDomains && z.isDown(p, now) && !z.lastAnsweredCheck.resolvableFromOtherNode:
			list = append(list, platform.RecordZoneStatus{Apex: apex, Unresolvable: true})
		case p.UnresolvableSince == 0, !z.health.isUp(now):
		case now.Sub(z.health.upSince) >= zoneUptimeBeforeSigning, !hasFallback(apex, z.health.upSince):
			list = append(list, platform.RecordZoneStatus{Apex: apex})
		}
	}
	return list
}

// commitZoneStatus proposes the changes in the resolvability and parent status of the platform
// zones.
func (pc *parentChecker) commitZoneStatus(now time.Time) {
	st := pc.term.Node.State()
	for _, c := range pc.zoneStatusChanges(st, now) {
		if c.Unresolvable {
			pc.term.Logger.Error("platform zone is unresolvable; the keys in it cannot sign", "zone", c.Apex.Host())
		}
		pc.term.propose(ActorDNSChecks, c)
	}
	for _, c := range pc.parentStatusChanges(st) {
		pc.term.propose(ActorDNSChecks, c)
	}
}
