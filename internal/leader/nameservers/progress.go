package nameservers

import (
	"authd/state"
	"authd/state/platform"
)

// A SecondaryProgress says up to which time a secondary name server has all changes. Its field
// Secondary omits the addresses of an IP family to which this node has no route. The caller must
// not modify that field.
type SecondaryProgress struct {
	*platform.Secondary
	SyncedUntilUnix int64 // cluster time before which it has all changes, or 0
}

// Progress returns the secondary name servers that must have a new key before it may sign, each
// with the time up to which it had all changes at its last poll. Those are the ones that resolvers
// may query, and the ones about to join the NS records, which must have every key that signs by
// then. A secondary that is moving to new addresses may appear twice.
//
// The times leave out a delegated zone that a secondary has rejected for five minutes, so that one
// customer cannot hold up the keys of all others. [SecondaryMonitor.CheckCopies] covers such a
// zone.
func (s *SecondaryMonitor) Progress(st state.State) (list []SecondaryProgress) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for site, sec := range secondariesBySite(st) {
		w := s.watchers[site]
		isJoining := w != nil && w.aboutToJoinNS && !sec.MarkedDown
		if !sec.MayBeQueried() && !isJoining {
			continue
		}
		// w is nil until the watcher starts. For a nil w, effectiveSecondary returns sec itself,
		// which belongs to the state and must not change. Otherwise it returns a copy.
		p := SecondaryProgress{Secondary: w.effectiveSecondary(sec)}
		if w != nil {
			if st.PlatformConfig().NodesHidden() {
				// Keys normally do not wait for a secondary to load a new platform zone, because
				// the nodes serve it meanwhile. Hidden nodes do not, so every zone counts.
				p.ZonesNotYetLoaded = nil
			}
			p.SyncedUntilUnix = w.allZonesSyncedUntil(st, p.Secondary)
		}
		list = append(list, p)
	}
	return list
}

// allZonesSyncedUntil returns the cluster time before which sec has all changes in st, or 0 if that
// is unknown. The caller must hold w.mu, which is the mutex of the embedded monitor.
//
// The zone that is furthest behind decides. Each platform zone (w.zones) and each outdated
// delegated zone (w.outdatedZones) has such a time of its own. A busy platform zone may never be
// current. So the watcher notes a serial and its time, and moves SyncedUntil there once sec reaches
// that serial. If st is at 130, and two zones that lag are synced until 100 and 120, the result is
// 100.
//
// A secondary may reject one delegated zone, such as send.shop.example, and transfer the rest. That
// customer would hold up the keys of all others, so the zone stops counting after five minutes. The
// leader asks [SecondaryMonitor.CheckCopies], and so still holds back that domain's own planned
// rotation.
func (w *secondaryWatcher) allZonesSyncedUntil(st state.State, sec *platform.Secondary) int64 {
	until := st.Time()
	for p := range st.PlatformConfig().ZonesTransferredBy(sec) {
		switch z := w.zones[p.Apex]; {
		case sec.IsZonePending(p.Apex):
			// The zone is in ZonesNotYetLoaded. Its NS records omit sec, so no resolver asks there.
		case z == nil:
			return 0
		case z.Serial != p.Serial:
			until = min(until, z.SyncedUntil)
		}
	}
	if sec.ServesDelegatedZones {
		if w.outdatedZones == nil {
			return 0
		}
		// outdatedZones lists the zones that sec may lack, but knows no change after lastDiffedState.
		until = min(until, w.lastDiffedState.Time())
		for _, z := range w.outdatedZones {
			// Blame the zone only if the server works: it answers for the catalog zone, lacks few
			// zones, and has transferred another since this one fell behind.
			isRejected := !w.catalogUnreachable && w.isOutdatedAlone(z) && w.isOverdue(z.outdatedSinceUnix)
			if !isRejected {
				until = min(until, z.syncedUntilUnix)
			}
		}
	}
	return until
}

// RejectsRevocation reports whether a secondary is stuck with an outdated copy of a delegated zone
// that may contain a stolen key of the emergency r. [SecondaryMonitor.Progress] ignores such a
// zone, so the leader must ask this too before it ends the emergency.
func (s *SecondaryMonitor) RejectsRevocation(st state.State, r *state.Rotation) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for site, sec := range secondariesBySite(st) {
		w := s.watchers[site]
		if w == nil || !sec.MayBeQueried() {
			continue
		}
		for apex, z := range w.outdatedZones {
			if !w.isOutdatedAlone(z) {
				continue
			}
			for _, d := range st.DomainsNamed(apex) {
				if d.StolenKeyCachedUntil > max(r.StartedAt, z.syncedUntilUnix) {
					return true
				}
			}
		}
	}
	return false
}
