package state

import (
	"authd/keys"
	"authd/state/health"
	"authd/state/platform"
)

// restorePurgeDelay is how long a restored cluster lets no domain expire, in seconds. The operator
// must first repeat the changes since the backup, which may name or revive any of its domains.
const restorePurgeDelay = 24 * 3600

// ForNewCluster returns the state with which a cluster that is rebuilt from the backup st begins,
// at the Unix time now. A backup never replaces the state of a running cluster.
//
// The old cluster may have run for a while after the backup, and may still run. Therefore serials
// jump, and every key's wait starts again. The result has no CA and no members yet.
// It is raised to the given storage version, unless the operator has pinned that of st.
//
// Every domain is rewritten, so a caller that uses st afterward keeps two copies in memory.
func (st State) ForNewCluster(now int64, version StorageVersion) (State, error) {
	return st.withSerialsTrackingTime(now).forNewCluster(now, now+restorePurgeDelay, version)
}

// withSerialsTrackingTime returns the backup st with each serial that is ahead of the Unix time now
// rounded up, so that it is ahead by a multiple of [serialJumpAfterRestore].
//
// A restore jumps from the later of the serial and the time, so a second restore normally starts
// higher than the first. But for twelve days after a restore or recovery, serials are ahead of the
// clock. Two clusters that start from a backup of those days would count from the same serial. A
// secondary with the first one's keys would then seem to be up to date in the second.
//
// Once in twelve days, the rounding makes a later restore start lower. The leader then sees the
// secondary's higher serial, and proposes [RaiseSerial].
func (st State) withSerialsTrackingTime(now int64) State {
	roundUp := func(serial uint32) uint32 {
		if int32(serial-uint32(now)) <= 0 {
			return serial
		}
		return serial + (uint32(now)-serial)%serialJumpAfterRestore
	}
	w := st.fork()
	w.setSerials(func(p *platform.Zone) uint32 { return roundUp(p.Serial) })
	if serial := w.platformConfig.CatalogSerial(); serial != 0 {
		w.platformConfig.SetCatalogSerial(roundUp(serial))
	}
	return w.State
}

// WithStolenImportsOf returns the backup st with the tombstones of all imported keys that have
// leaked in later, the state that it replaces.
//
// Suppose that shop.example was imported after the backup, and its key was then stolen. The restore
// loses the domain, so the operator imports the same file again. Only the tombstone makes authd
// refuse that key. No key of st is marked as leaked; see [State.WithEndings] for that.
func (st State) WithStolenImportsOf(later State) State {
	w := st.fork()
	for _, r := range later.rotations {
		if !r.IsEmergency() || !r.Marking {
			continue
		}
		for _, d := range later.scanScope(&r.RotationSpec, r.Cursor) {
			if d != nil && r.mustVisit(d) {
				w.rememberStolenKeys(r, d)
			}
		}
	}
	names := &later.tombstones.names // also has the names of purged domains, which must not be copied
	for key, ok := names.HighHalfAfter(0); ok; key, ok = names.HighHalfAfter(key) {
		if t := keyTombstone(health.KeyHash(key)); names.Has(t) {
			w.tombstones.addName(t)
		}
	}
	return w.State
}

// forNewCluster keeps all domains at least until the Unix time keepUntil.
func (st State) forNewCluster(now, keepUntil int64, version StorageVersion) (State, error) {
	w := st.fork()
	w.epoch = 0
	w.history = History{}
	w.clock = clock{time: now}
	w.advanceTime(AdvanceTime{To: st.time})
	w.rewoundAt = max(w.rewoundAt+1, w.time)
	w.watermarks = Watermarks{LastPublished: w.KeyTime()}
	if version.Number > w.storageVersion() && !w.nonPlatformSettings.StorageVersionPinned {
		if r := w.raiseStorageVersion(version); r != nil {
			return State{}, r
		}
	}
	w.nodes.ForgetMembers()
	// The new node may have a withdrawn address.
	if _, r := w.platformConfig.RecordPublishedNodes(w, platform.RecordPublishedNodes{}); r != nil {
		return State{}, r
	}
	// The platform's programs still hold their tokens. An admin's may have been revoked since, and
	// root on a node needs none.
	w.accounts.RevokeAdminTokens()
	w.accounts.DisableWebhooks(w.LastEventSeq(), w.time)
	var ids []ID
	st.domains.Scan(func(key string, _ storedDomain) bool {
		ids = append(ids, idFromTableKey(key))
		return true
	})
	for _, id := range ids {
		w.editDomain(id, func(_, d *Domain) Result {
			w.recoverKeys(d)
			d.isUnused = false // It may have been verified since the backup.
			if d.DeleteAt != 0 {
				d.DeleteAt = max(d.DeleteAt, keepUntil)
			}
			return resultChanged
		})
		w.healthChanges = nil
	}
	w.jumpSerials(w.time)
	w.queueReschedule(rescheduleAllPools) // A domain's problems also depend on other domains.
	return w.State, nil
}

// recoverKeys restarts the waits of d, a domain of a backup.
//
// If d had no key yet, it may have got one after the backup, which resolvers still have. Its first
// key waits for that answer alone, because an unused ring's empty records cannot be cached. But if
// receivers query only secondaries, the time of the restore does not say when the answer changed.
func (w *writer) recoverKeys(d *Domain) {
	if d.hasKeys() || d.hasUsedRing() || w.platformConfig.NodesHidden() {
		recoverRings(d, w.KeyTime())
		return
	}
	w.delayNewKeys(d)
}

// recoverRings restarts the waits of d's rings. The backup's key clock may have been ahead of now.
func recoverRings(d *Domain, now keys.Time) {
	for i := range d.Rings {
		d.Rings[i].Recover(now)
	}
	for s := range d.allSlots() {
		s.Since = min(s.Since, now)
		s.FirstSigned = min(s.FirstSigned, now)
	}
}
