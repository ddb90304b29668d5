package leader

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
)

// A secondary may copy the delegated zones too, and there may be 100,000 of them. The leader tells it of each zone that
// changed, and asks for the zone's serial until the secondary has the change. A new leader first asks for all zones.

const (
	// delegatedBatch is how many zones are asked for at the same time, and delegatedPause is the time from one batch to
	// the next. A thousand questions a second take a tenth of a processor.
	delegatedBatchSize     = 100
	delegatedBatchInterval = 100 * time.Millisecond
	// delegatedBatches is how many batches follow each other before the leader returns to the platform zones.
	maxDelegatedBatches = 10
	// delegatedAlone is how many zones may each count for itself. If a secondary lacks more, the server is to blame.
	maxIsolatedZones = 100
)

// delegated is what a secondary lacks of the delegated zones. The follower's goroutine alone changes it, under
// secondaries.mu.
type delegatedZones struct {
	// seen is the machine up to which all changes are in lacks, or at the secondary.
	lastState  state.State
	staleZones map[zone.Name]staleZone
	// turn are the zones of lacks to check now. At next, the turn of all begins again, and rest is the pause after that.
	queue          []zone.Name
	nextPassAt     time.Time
	passBackoff    time.Duration
	lastTransferAt int64 // when it last had a zone that the leader asked for
	// hasAt is the index of a machine all of whose zones it has, or later ones; 0: the leader has not asked for all zones
	// yet. hasUntil is as in SecondaryState, without the zones that count for themselves.
	syncedIndex        uint64
	syncedUntil        int64
	catalogUnreachable bool // it did not answer for the catalog last time
}

// lacking is a zone that the secondary may lack a change of.
type staleZone struct {
	wantSerial uint32 // that it is to have
	staleSince int64  // when the leader knew that it lacks the change; 0: it has not asked yet
	problem    string
	// hadAt and hadUntil are as hasAt and hasUntil, for this zone alone.
	syncedIndex uint64
	syncedUntil int64
	upToDate    bool // it has the change
}

// takeIn notes the zones that changed.
func (w *secondaryWatcher) addChangedZones(st state.State, sec *platform.Secondary) {
	if !sec.ServesDelegated {
		w.delegatedZones = delegatedZones{}
		return
	}
	first := w.staleZones == nil
	if first {
		w.staleZones, w.passBackoff = make(map[zone.Name]staleZone), minSerialPollInterval
	}
	for _, z := range st.DelegatedZonesChangedSince(w.lastState) {
		stale, known := w.staleZones[z.Apex]
		if !known {
			stale.syncedIndex, stale.syncedUntil = w.lastState.Index(), w.lastState.Time()
		}
		if stale.wantSerial = z.Serial; !first && stale.staleSince == 0 {
			stale.staleSince = w.term.Now().Unix()
		}
		if !known {
			soon := w.term.Now().Add(minSerialPollInterval)
			if len(w.staleZones) == 0 || soon.Before(w.nextPassAt) {
				w.nextPassAt = soon // never later than it was: else zones would wait as long as others change
			}
			w.queue, w.passBackoff = append(w.queue, z.Apex), minSerialPollInterval
		}
		w.staleZones[z.Apex] = stale
	}
	w.lastState = st
	w.updateSyncPoint()
}

// settle notes up to when the secondary has all changes. On a busy platform, it always lacks the last ones.
func (w *secondaryWatcher) updateSyncPoint() {
	if len(w.staleZones) > delegatedBatchSize*maxDelegatedBatches {
		return // to check 100,000 each time takes too long
	}
	w.syncedIndex, w.syncedUntil = w.lastState.Index(), w.lastState.Time()+1 // with the changes of that second
	for _, z := range w.staleZones {
		w.syncedIndex = min(w.syncedIndex, z.syncedIndex)
		if !w.isIsolated(z) {
			w.syncedUntil = min(w.syncedUntil, z.syncedUntil)
		}
	}
}

// alone says whether a zone that the secondary lacks counts for itself: it copied another one later, so the server works.
func (d *delegatedZones) isIsolated(z staleZone) bool {
	return z.staleSince != 0 && d.lastTransferAt >= z.staleSince && len(d.staleZones) <= maxIsolatedZones
}

// copied says whether the secondary has all delegated zones of a machine, or later ones. Zones that it has lacked for so long
// that it must refuse them do not count, so that one malformed zone keeps no new secondary out of service.
func (w *secondaryWatcher) hasDelegatedZonesAt(index uint64) bool {
	if w.syncedIndex >= index {
		return true
	}
	for apex, z := range w.staleZones {
		if z.syncedIndex < index && (!w.isIsolated(z) || !w.term.waitExpired(apex.Host(), waitDelegatedZoneTransfer, z.staleSince)) {
			return false
		}
	}
	return true
}

// noteAnswer notes whether the secondary answered for the catalog. If it was away, it may have come back with older copies. So
// it may lack changes in any zone until the leader has asked it for all.
func (w *secondaryWatcher) recordCatalogReply(st state.State, sec *platform.Secondary, answered bool) {
	if answered && w.catalogUnreachable {
		w.delegatedZones = delegatedZones{}
		w.addChangedZones(st, sec)
	}
	w.catalogUnreachable = !answered
}

// checkDelegated tells the secondary of changes in some of the zones, or asks it whether it has them.
func (w *secondaryWatcher) checkDelegatedZones(sec *platform.Secondary) {
	for range maxDelegatedBatches {
		now := w.term.Now()
		if len(w.queue) == 0 && !now.Before(w.nextPassAt) {
			w.queue = slices.Collect(maps.Keys(w.staleZones))
			w.nextPassAt, w.passBackoff = now.Add(w.passBackoff), min(2*w.passBackoff, max(maxSerialPollInterval, w.term.MinRoundInterval))
		}
		if len(w.queue) == 0 || w.catalogUnreachable {
			return
		}
		batch := w.queue[:min(len(w.queue), delegatedBatchSize)]
		results := make([]staleZone, len(batch))
		var wg sync.WaitGroup
		for i, apex := range batch {
			wg.Go(func() { results[i] = w.checkDelegatedZone(sec, apex, w.staleZones[apex]) })
		}
		wg.Wait()
		w.mu.Lock()
		for i, apex := range batch {
			if results[i].upToDate {
				w.lastTransferAt = w.term.Now().Unix()
			}
			if results[i].upToDate || results[i] == (staleZone{}) {
				delete(w.staleZones, apex)
				w.passBackoff = minSerialPollInterval
			} else {
				w.staleZones[apex] = results[i]
			}
		}
		w.updateSyncPoint()
		w.mu.Unlock()
		if w.queue = w.queue[len(batch):]; len(w.queue) == 0 || !w.term.sleep(delegatedBatchInterval) {
			return
		}
	}
}

// checkZone gives what the secondary lacks of a zone; the zero value: the zone is gone.
func (w *secondaryWatcher) checkDelegatedZone(sec *platform.Secondary, apex zone.Name, z staleZone) staleZone {
	if _, _, ok := w.lastState.DelegatedZone(apex); !ok {
		return staleZone{} // the customer left, even if the secondary still has an old copy
	}
	if z.staleSince == 0 || z.problem != "" { // else it is news, of which the secondary was not told
		serial, err := w.queryOldestSerial(sec, apex)
		switch {
		case err == nil && serial == z.wantSerial:
			return staleZone{upToDate: true}
		case err == nil && int32(serial-z.wantSerial) > 0:
			z.problem = fmt.Sprintf("it has serial %d, and the nodes have %d: delete its copy of this zone", serial, z.wantSerial)
		case err == nil:
			z.problem = fmt.Sprintf("it has serial %d, and the nodes have %d", serial, z.wantSerial)
		default:
			z.problem = oneLine(err.Error())
		}
	}
	if z.staleSince == 0 {
		z.staleSince = w.term.Now().Unix()
	}
	ctx, cancel := context.WithTimeout(w.term.ctx, secondaryQueryTimeout)
	defer cancel()
	if err := w.term.SendNotify(ctx, sec, apex); err != nil {
		z.problem = oneLine(err.Error())
	} else if z.problem == "" {
		z.problem = "it was told of a change"
	}
	return z
}

// each are the states of the zones that count for themselves.
func (d *delegatedZones) isolatedStates(name string) (list []SecondaryState) {
	for apex, z := range d.staleZones {
		if d.isIsolated(z) {
			list = append(list, SecondaryState{Name: name, Zone: apex, PrimarySerial: z.wantSerial, BehindSince: z.staleSince, SyncedUntil: z.syncedUntil, Problem: z.problem, IsDelegatedZone: true})
		}
	}
	return list
}

// addTo adds what the secondary lacks of the delegated zones to what the leader knows of its copy of the catalog.
func (d *delegatedZones) mergeIntoCatalogState(s *SecondaryState) {
	if s.Zone != zone.CatalogName {
		return
	}
	s.SyncedUntil = min(s.SyncedUntil+1, d.syncedUntil)
	numUnchecked, numStale, oldest, oldestApex := 0, 0, staleZone{}, zone.Name("")
	for apex, z := range d.staleZones {
		if d.isIsolated(z) {
			continue
		}
		numStale++
		switch {
		case z.staleSince == 0:
			numUnchecked++
		case oldest.staleSince == 0 || z.staleSince < oldest.staleSince || z.staleSince == oldest.staleSince && apex < oldestApex:
			oldest, oldestApex = z, apex
		}
	}
	if oldest.staleSince != 0 && (s.BehindSince == 0 || oldest.staleSince < s.BehindSince) {
		s.BehindSince = oldest.staleSince
	}
	switch {
	case s.Problem != "" || numStale == 0:
	case oldest.staleSince != 0:
		s.Problem = fmt.Sprintf("it lacks changes in %d delegated zones, such as %s: %s", numStale-numUnchecked, oldestApex.Host(), oldest.problem)
	default:
		s.Problem = fmt.Sprintf("the leader has not asked it for %d delegated zones yet", numUnchecked)
	}
}
