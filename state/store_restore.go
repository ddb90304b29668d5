package state

import (
	"authd/keys"
	"authd/state/health"
	"authd/state/platform"
)

// restorePurgeDelay is how long a cluster that was restored from a backup purges no pending or
// deleted domain, in seconds. The operator first needs time to repeat the changes since the backup,
// which may refer to any of those domains, or restore one.
const restorePurgeDelay = 24 * 3600

// ForNewCluster returns the state with which a cluster that is rebuilt from the backup st begins,
// at the Unix time now. A backup never replaces the state of a running cluster.
//
// The old cluster may have run for a while after the backup, and may still run. So the zones'
// serials jump past any that it has served, and keys that were waiting to sign or to be revoked
// start their waits again. The result has no CA and no members yet. It is raised to the given
// storage version, unless the operator has pinned that of st.
//
// Every domain is rewritten, so a caller that uses st afterward keeps two copies in memory.
func (st State) ForNewCluster(now int64, version StorageVersion) (State, error) {
	return st.withSerialsTrackingTime(now).forNewCluster(now, now+restorePurgeDelay, version)
}

// withSerialsTrackingTime returns the backup st with its zones' serials adjusted, so that a later
// restore of the same backup gives higher ones. Each serial that is ahead of the Unix time now is
// rounded up, until it is ahead by a multiple of [serialJumpAfterRestore].
//
// A restore adds that constant to the later of the serial and the time, so a second restore
// normally starts higher than the first. But for twelve days after a restore or recovery, serials
// are ahead of the clock. Two clusters that start from a backup of those days would count from the
// same serial. A secondary that still has the first cluster's keys would then seem up to date to
// the second cluster.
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

// WithStolenImportsOf returns the backup st with a record of all imported keys that were reported
// as stolen in later, the state that the backup replaces.
//
// Suppose that shop.example was imported after the backup, and its key was then stolen. The restore
// loses the domain, so the operator imports the same file again. Only this record makes authd
// refuse that key. No key in the domains of st is marked as stolen; see [State.WithEndings] for
// that.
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

// forNewCluster does the work of [State.ForNewCluster]. It postpones the purge of pending and
// deleted domains until the Unix time keepUntil, if that is later.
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

// recoverKeys makes the keys of d, a domain of a backup, wait again for name servers and caches,
// because the old cluster may have served other keys since.
//
// Even if d has no key in the backup, it may have got one later, which resolvers still have. Its
// first key then waits only until that answer has expired, counted from the restore. It needs no
// further wait, because resolvers do not cache the empty records of a ring that was never used. But
// if receivers query only secondaries, those may serve the old key long after the restore, so d
// gets the full wait.
func (w *writer) recoverKeys(d *Domain) {
	if d.hasKeys() || d.hasUsedRing() || w.platformConfig.NodesHidden() {
		recoverRings(d, w.KeyTime())
		return
	}
	w.delayNewKeys(d)
}

// recoverRings restarts the waits of the keys of d, a domain of a backup; see [keys.Ring.Recover].
// The old cluster's clock may have been ahead, so it also moves any time in the future back to now.
func recoverRings(d *Domain, now keys.Time) {
	for i := range d.Rings {
		d.Rings[i].Recover(now)
	}
	for s := range d.allSlots() {
		s.Since = min(s.Since, now)
		s.FirstSigned = min(s.FirstSigned, now)
	}
}
