package leader

import (
	"slices"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// addToNSIfReady adds the secondary, or its new addresses, to the NS records once it serves the
// zones. Resolvers query it from then on. A zone that it rejects does not keep it out of the other
// zones' NS records.
//
// The secondary must have every key that may sign. New keys therefore start to wait for it first,
// and it must then catch up with all changes up to that point.
func (w *secondaryWatcher) addToNSIfReady(sec *platform.Secondary) {
	w.mu.Lock()
	rejected, healthy := w.rejectedZones()
	// Index 1 requires that it has had every delegated zone at some point.
	isCandidate := sec.ListedInNSAt == 0 && sec.DeletingSince == 0 && healthy
	if !isCandidate || sec.ServesDelegatedZones && !w.hasDelegatedZonesAt(1) {
		w.aboutToJoinNS = false
		w.mu.Unlock()
		return
	}
	if !w.aboutToJoinNS {
		w.aboutToJoinNS = true
		w.serialsRequiredToJoin = make(map[zone.Name]uint32)
		st := w.term.Node.State()
		for p := range st.PlatformConfig().ZonesTransferredBy(sec) {
			w.serialsRequiredToJoin[p.Apex] = p.Serial
		}
		w.logIndexRequiredToJoin = st.Index()
	}
	ready := !sec.ServesDelegatedZones || w.hasDelegatedZonesAt(w.logIndexRequiredToJoin)
	for apex, serial := range w.serialsRequiredToJoin {
		z := w.zones[apex]
		ready = ready && (z == nil || !isLaterSerial(serial, z.Serial) || slices.Contains(rejected, apex))
	}
	w.mu.Unlock()
	if !ready {
		return
	}
	if current, ok := w.term.Node.State().PlatformConfig().Secondary(w.name); ok && current.ListedInNSAt != 0 {
		w.propose(platform.RecordSecondaryStatus{
			Name:              w.name,
			VerifiedAddresses: sec.Addresses,
			PendingZones:      rejected,
		})
	} else {
		w.propose(platform.RecordSecondaryStatus{Name: w.name, ListedInNS: new(true), PendingZones: rejected})
	}
}

// addToPendingZonesNS adds the secondary to the NS records of each new platform zone once it serves
// that zone.
func (w *secondaryWatcher) addToPendingZonesNS(sec *platform.Secondary) {
	for _, apex := range sec.ZonesNotYetLoaded {
		w.mu.Lock()
		z := w.zones[apex]
		if z == nil || !z.isServed() {
			if z != nil {
				z.aboutToJoinNS = false
			}
			w.mu.Unlock()
			continue
		}
		if !z.aboutToJoinNS {
			z.aboutToJoinNS = true
			z.serialRequiredToJoin, _ = w.term.Node.State().PlatformConfig().SerialOf(apex)
		}
		ready := !isLaterSerial(z.serialRequiredToJoin, z.Serial)
		w.mu.Unlock()
		if ready {
			w.propose(platform.RecordSecondaryStatus{Name: w.name, LoadedZone: apex})
		}
	}
}

// rejectedZones returns the platform zones that the secondary has failed to serve for so long that
// it must be rejecting them. The healthy result reports whether it serves all other zones,
// including at least one platform zone.
func (w *secondaryWatcher) rejectedZones() (list []zone.Name, healthy bool) {
	for apex, z := range w.zones {
		switch {
		case z.isServed():
			healthy = healthy || apex != zone.CatalogName
		case apex == zone.CatalogName || z.BehindSince == 0 || !w.isOverdue(z.BehindSince):
			return nil, false
		default:
			list = append(list, apex)
		}
	}
	slices.Sort(list)
	return list, healthy
}

// isOverdue reports whether a transfer that has been due since the given Unix time has failed.
func (w *secondaryWatcher) isOverdue(since int64) bool {
	return w.term.Now().Sub(time.Unix(since, 0)) >= maxSecondaryLag
}

func (z *secondaryZone) isServed() bool {
	return z.Serial != 0 && (z.Problem == "" || z.replyLacksTSIG)
}

// removeIfCachesExpired completes the removal of a secondary once no resolver can have it cached.
func (w *secondaryWatcher) removeIfCachesExpired(st state.State, sec *platform.Secondary) {
	if sec.DeletingSince == 0 || len(sec.PendingAddresses) > 0 {
		// It is not being removed, or it is returning at new addresses.
		w.unreferencedSince = time.Time{}
		return
	}
	if sec.MarkedDown {
		// Resolvers no longer query it.
		w.proposeRemoval(sec)
		return
	}
	now := w.term.Now()
	refs := w.findRemainingReferrals(st, sec)
	w.mu.Lock()
	for apex, z := range w.zones {
		z.StillReferredBy = refs[apex]
	}
	w.mu.Unlock()
	switch {
	case len(refs) > 0:
		w.unreferencedSince = time.Time{}
	case w.unreferencedSince.IsZero():
		if w.waitForAllNodes(st.Index()) {
			// A lagging node would still list it.
			w.unreferencedSince = now
		}
	case now.Sub(w.unreferencedSince) >= assumedDelegationTTL:
		w.proposeRemoval(sec)
	}
}

// proposeRemoval deletes the secondary, unless it has been modified in the meantime.
func (w *secondaryWatcher) proposeRemoval(sec *platform.Secondary) {
	unmodified := state.Precondition{ETags: []apply.ETag{sec.ETag()}}
	w.proposeIf(unmodified, platform.RemoveSecondary{Name: w.name, Immediate: true})
}

// findRemainingReferrals describes, for each zone, the server that still refers resolvers to a
// secondary that is being removed. That is the parent zone, or another secondary whose copy
// predates the removal.
func (w *secondaryWatcher) findRemainingReferrals(st state.State, sec *platform.Secondary) map[zone.Name]string {
	refs := make(map[zone.Name]string)
	for p := range st.PlatformConfig().AllZones() {
		host, err := p.Apex.Child(w.name)
		if err != nil {
			continue
		}
		if err := w.term.parentChecker.checkNotListed(p.Apex, host); err != nil {
			refs[p.Apex] = err.Error()
		}
	}
	for _, s := range w.listStates() {
		p, exists := st.PlatformConfig().ZoneByApex(s.Zone)
		other, ok := st.PlatformConfig().Secondary(s.Name)
		servesZone := ok && exists && other.MayBeQueried() && !other.IsZonePending(s.Zone)
		if servesZone && !s.hasChange(sec.DeletingSince, p.Serial) && refs[s.Zone] == "" {
			refs[s.Zone] = "secondary " + s.Name + " still serves an older copy of the zone that lists it"
		}
	}
	return refs
}
