package nameservers

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"authd/api/english"
	"authd/internal/parallel"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file tracks which of the customers' delegated zones a secondary has, because new keys must
// wait for it.
//
// There may be 100,000 such zones, which the secondary learns from a catalog zone (RFC 9432). That
// is too many to poll all the time. So the leader marks a zone as outdated when it changes. It goes
// through the outdated zones in passes, and notifies and polls the secondary until the serials
// match. A new leader knows nothing, so it starts with all zones outdated.
//
// Suppose that send.shop.example stays outdated. If the secondary transfers nothing else either,
// the server counts as behind, and holds up the new keys of all domains. But if it has transferred
// another zone since, and at most 100 are outdated, the zone is "outdated alone", and is reported
// on its own. After five minutes, it counts as rejected, and other domains stop waiting for it.

const (
	// delegatedZonePollBatchSize is how many zones are polled concurrently, and
	// delegatedZonePollPause is the pause between batches. A thousand queries a second use a tenth
	// of a CPU.
	delegatedZonePollBatchSize = 100
	delegatedZonePollPause     = 100 * time.Millisecond
	// maxDelegatedZonePollBatches is how many batches run before the leader returns to the platform
	// zones.
	maxDelegatedZonePollBatches = 10
	// maxZonesOutdatedAlone is the largest number of outdated zones that are treated as separate
	// problems. If more are outdated, the secondary as a whole is considered to be behind.
	maxZonesOutdatedAlone = 100
)

// delegatedZoneSync tracks which delegated zones are out of date on a secondary. Only the
// secondaryWatcher's goroutine modifies it, with SecondaryMonitor.mu held for the fields that
// others read.
type delegatedZoneSync struct {
	// Every change up to lastDiffedState is either on the secondary or tracked in outdatedZones.
	// Both are zero until addChangedZones first runs.
	lastDiffedState state.State
	outdatedZones   map[dnsdata.Name]outdatedZone
	// zonesLeftInPass holds the outdated zones that remain to be checked in the current pass. The next
	// pass starts at nextPassAt, and passBackoff is the delay before the one after it.
	zonesLeftInPass    []dnsdata.Name
	nextPassAt         time.Time
	passBackoff        time.Duration
	lastTransferAtUnix int64 // when a polled zone was last found up to date
	// syncedLogIndex is a log index up to which the secondary has all zones, or 0 if the leader has
	// not yet polled them all. syncedUntilUnix is like [SecondaryState.SyncedUntil], but ignores zones
	// that are outdated alone.
	syncedLogIndex     uint64
	syncedUntilUnix    int64
	catalogUnreachable bool // the last query for the catalog zone failed
}

// An outdatedZone is a delegated zone that may be out of date on a secondary.
type outdatedZone struct {
	primarySerial     uint32
	outdatedSinceUnix int64 // when it was first known to be outdated; 0 if not yet polled
	problem           string
	// syncedLogIndex and syncedUntilUnix are like those of delegatedZoneSync, for this zone alone.
	syncedLogIndex  uint64
	syncedUntilUnix int64
	upToDate        bool
}

// addChangedZones marks the delegated zones that have changed since the last call as outdated.
func (w *secondaryWatcher) addChangedZones(st state.State, sec *platform.Secondary) {
	if !sec.ServesDelegatedZones {
		w.delegatedZoneSync = delegatedZoneSync{}
		return
	}
	first := w.outdatedZones == nil
	if first {
		w.lastDiffedState = state.Empty()
		w.outdatedZones = make(map[dnsdata.Name]outdatedZone)
		w.passBackoff = minSerialPollInterval
	}
	for _, z := range st.Transfers().DelegatedZonesChangedSince(w.lastDiffedState) {
		outdated, known := w.outdatedZones[z.Apex]
		if !known {
			// The secondary had this zone as of the previous state. Further changes do not move that point
			// while the zone stays outdated.
			outdated.syncedLogIndex = w.lastDiffedState.Index()
			outdated.syncedUntilUnix = w.lastDiffedState.Time()
		}
		outdated.primarySerial = z.Serial
		// The first call lists every zone, changed or not. Only a poll shows whether it is behind.
		if !first && outdated.outdatedSinceUnix == 0 {
			outdated.outdatedSinceUnix = w.term.Now().Unix()
		}
		if !known {
			soon := w.term.Now().Add(minSerialPollInterval)
			if len(w.outdatedZones) == 0 || soon.Before(w.nextPassAt) {
				w.nextPassAt = soon // never postpone, or steady changes would starve the retries
			}
			w.zonesLeftInPass = append(w.zonesLeftInPass, z.Apex)
			w.passBackoff = minSerialPollInterval
		}
		w.outdatedZones[z.Apex] = outdated
	}
	w.lastDiffedState = st
	w.updateSyncPoint()
}

// updateSyncPoint recomputes the log index and the time up to which the secondary has all changes.
// It takes the earliest point among the delegated zones that are outdated. Waiting until no zone is
// outdated would not work, because on a busy platform, the secondary always lacks the most recent
// changes.
func (w *secondaryWatcher) updateSyncPoint() {
	if len(w.outdatedZones) > delegatedZonePollBatchSize*maxDelegatedZonePollBatches {
		return // scanning up to 100,000 zones on every call would be too slow
	}
	w.syncedLogIndex = w.lastDiffedState.Index()
	w.syncedUntilUnix = w.lastDiffedState.Time() + 1 // includes the changes of that second
	for _, z := range w.outdatedZones {
		w.syncedLogIndex = min(w.syncedLogIndex, z.syncedLogIndex)
		if !w.isOutdatedAlone(z) {
			w.syncedUntilUnix = min(w.syncedUntilUnix, z.syncedUntilUnix)
		}
	}
}

// isOutdatedAlone reports whether the secondary's copy of the delegated zone z is outdated because
// of a problem with that zone, rather than with the whole server. That is assumed if few zones are
// outdated, and the secondary has transferred another zone since z fell behind.
func (d *delegatedZoneSync) isOutdatedAlone(z outdatedZone) bool {
	hasTransferredSince := z.outdatedSinceUnix != 0 && d.lastTransferAtUnix >= z.outdatedSinceUnix
	return hasTransferredSince && len(d.outdatedZones) <= maxZonesOutdatedAlone
}

// hasDelegatedZonesAt reports whether the secondary has all delegated zones as of the given log
// index. It ignores rejected zones, so that one malformed zone cannot keep a new secondary out of
// service.
func (w *secondaryWatcher) hasDelegatedZonesAt(index uint64) bool {
	if w.syncedLogIndex >= index {
		return true
	}
	for _, z := range w.outdatedZones {
		isRejected := w.isOutdatedAlone(z) && w.isOverdue(z.outdatedSinceUnix)
		if z.syncedLogIndex < index && !isRejected {
			return false
		}
	}
	return true
}

// CheckCopies reports whether all secondaries that resolvers query are known to have the current
// version of the delegated zone at apex. If not, behind names one that lacks a change or does not
// answer. behind is empty if the leader has merely not polled the zone yet.
func (s *SecondaryMonitor) CheckCopies(st state.State, apex dnsdata.Name) (areCurrent bool, behind string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	areCurrent = true
	for sec := range st.PlatformConfig().Secondaries() {
		if !sec.ServesDelegatedZones || !sec.MayBeQueried() {
			continue
		}
		w := s.watchers[siteOf(sec)]
		if w == nil || w.outdatedZones == nil {
			return false, ""
		}
		z, isOutdated := w.outdatedZones[apex]
		hasEvidence := z.outdatedSinceUnix != 0 || w.catalogUnreachable
		if isOutdated && hasEvidence {
			return false, sec.Name
		}
		areCurrent = areCurrent && !isOutdated
	}
	return areCurrent, ""
}

// recordCatalogReply records whether the secondary answered a query for the catalog zone. A
// secondary that was unreachable may come back with older data, so all zones then count as outdated
// until they have been polled.
func (w *secondaryWatcher) recordCatalogReply(st state.State, sec *platform.Secondary, answered bool) {
	if answered && w.catalogUnreachable {
		w.delegatedZoneSync = delegatedZoneSync{}
		w.addChangedZones(st, sec)
	}
	w.catalogUnreachable = !answered
}

// checkDelegatedZones polls and notifies the secondary for a limited number of outdated zones.
func (w *secondaryWatcher) checkDelegatedZones(sec *platform.Secondary) {
	for range maxDelegatedZonePollBatches {
		now := w.term.Now()
		if len(w.zonesLeftInPass) == 0 && !now.Before(w.nextPassAt) {
			w.zonesLeftInPass = slices.Collect(maps.Keys(w.outdatedZones))
			w.nextPassAt = now.Add(w.passBackoff)
			w.passBackoff = min(2*w.passBackoff, w.maxPollInterval())
		}
		if len(w.zonesLeftInPass) == 0 || w.catalogUnreachable {
			return
		}
		batch := w.zonesLeftInPass[:min(len(w.zonesLeftInPass), delegatedZonePollBatchSize)]
		results := parallel.Map(batch, func(apex dnsdata.Name) outdatedZone {
			return w.checkDelegatedZone(sec, apex, w.outdatedZones[apex])
		})
		w.mu.Lock()
		for i, apex := range batch {
			if results[i].upToDate {
				w.lastTransferAtUnix = w.term.Now().Unix()
			}
			if results[i].upToDate || results[i] == (outdatedZone{}) {
				delete(w.outdatedZones, apex)
				w.passBackoff = minSerialPollInterval
			} else {
				w.outdatedZones[apex] = results[i]
			}
		}
		w.updateSyncPoint()
		w.mu.Unlock()
		w.zonesLeftInPass = w.zonesLeftInPass[len(batch):]
		if len(w.zonesLeftInPass) == 0 || !w.term.Sleep(delegatedZonePollPause) {
			return
		}
	}
}

// checkDelegatedZone polls one outdated zone, notifies the secondary if it is still behind, and
// returns the updated entry. It returns the zero value if the zone no longer exists.
func (w *secondaryWatcher) checkDelegatedZone(sec *platform.Secondary, apex dnsdata.Name, z outdatedZone) outdatedZone {
	if _, _, ok := w.lastDiffedState.Transfers().DelegatedZone(apex); !ok {
		return outdatedZone{} // the domain is gone, even if the secondary still has an old copy
	}
	// If the zone has just changed, the secondary cannot know yet, so a poll before the NOTIFY would
	// be wasted. Poll only a zone that a new leader has never polled, or for which a NOTIFY was
	// attempted. Such an attempt always sets problem.
	if z.outdatedSinceUnix == 0 || z.problem != "" {
		serial, err := oldestSerial(w.querySerials(sec, apex))
		switch {
		case err == nil && serial == z.primarySerial:
			return outdatedZone{upToDate: true}
		case err == nil && isLaterSerial(serial, z.primarySerial):
			z.problem = fmt.Sprintf("it has serial %d, which is ahead of the nodes' serial %d; "+
				"delete its copy of this zone", serial, z.primarySerial)
		case err == nil:
			z.problem = fmt.Sprintf("it has serial %d, but the nodes have %d", serial, z.primarySerial)
		default:
			z.problem = oneLine(err.Error())
		}
	}
	if z.outdatedSinceUnix == 0 {
		z.outdatedSinceUnix = w.term.Now().Unix()
	}
	ctx, cancel := context.WithTimeout(w.term.Context(), secondaryQueryTimeout)
	defer cancel()
	if err := w.cfg.SendNotify(ctx, sec, apex); err != nil {
		z.problem = oneLine(err.Error())
	} else if z.problem == "" {
		z.problem = "it was notified of a change, but has not transferred it yet"
	}
	return z
}

// statesOfZonesOutdatedAlone returns a SecondaryState for each delegated zone that is outdated on
// the named secondary although that server transfers other zones.
func (d *delegatedZoneSync) statesOfZonesOutdatedAlone(name string) (list []SecondaryState) {
	for apex, z := range d.outdatedZones {
		if d.isOutdatedAlone(z) {
			list = append(list, SecondaryState{
				Name:            name,
				Zone:            apex,
				PrimarySerial:   z.primarySerial,
				BehindSince:     z.outdatedSinceUnix,
				SyncedUntil:     z.syncedUntilUnix,
				Problem:         z.problem,
				IsDelegatedZone: true,
			})
		}
	}
	return list
}

// mergeIntoCatalogState adds the lag of the secondary's outdated delegated zones to s, if s is the
// state of the catalog zone. That one state summarizes all delegated zones. The function leaves out
// a zone that is outdated although the secondary transfers other zones, because such a zone is
// reported in a state of its own.
func (d *delegatedZoneSync) mergeIntoCatalogState(s *SecondaryState) {
	if s.Zone != zone.CatalogName {
		return
	}
	s.SyncedUntil = min(s.SyncedUntil+1, d.syncedUntilUnix)
	var numUnchecked, numOutdated int
	var oldest outdatedZone
	var oldestApex dnsdata.Name
	for apex, z := range d.outdatedZones {
		if d.isOutdatedAlone(z) {
			continue
		}
		numOutdated++
		switch {
		case z.outdatedSinceUnix == 0:
			numUnchecked++
		case oldest.outdatedSinceUnix == 0,
			cmp.Or(cmp.Compare(z.outdatedSinceUnix, oldest.outdatedSinceUnix), cmp.Compare(apex, oldestApex)) < 0:
			oldest, oldestApex = z, apex
		}
	}
	isEarliest := s.BehindSince == 0 || oldest.outdatedSinceUnix < s.BehindSince
	if oldest.outdatedSinceUnix != 0 && isEarliest {
		s.BehindSince = oldest.outdatedSinceUnix
	}
	switch {
	case s.Problem != "" || numOutdated == 0:
	case oldest.outdatedSinceUnix != 0:
		s.Problem = fmt.Sprintf("it is out of date for %s, including %s: %s",
			english.Count(numOutdated-numUnchecked, "delegated zone"), oldestApex.Host(), oldest.problem)
	default:
		s.Problem = fmt.Sprintf("the leader has not checked %s on it yet",
			english.Count(numUnchecked, "delegated zone"))
	}
}
