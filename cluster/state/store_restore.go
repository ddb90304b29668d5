package state

import (
	"io"
	"maps"
	"slices"

	"authd/keys"
	"authd/zone"
)

// A PendingRestore is a backup that is being prepared to replace the live state, which keeps
// accepting commands in the meantime. Nearly all work is done against the state at the start, and
// only later changes are left for [PendingRestore.Finish]. Otherwise all writes would stall, for
// 3.5 s with 100,000 domains.
//
// The result depends on the starting state, so all nodes must start at the same index.
type PendingRestore struct {
	liveAtStart      State       // the live state when the restore began
	reconciledBackup State       // the backup, reconciled with liveAtStart
	backupRotations  []*Rotation // as in the backup
	deadline         int64       // upper bound on the time at which the restore takes effect
	dnsIndex         *zone.Index // DNS index of reconciledBackup, or nil if not requested
}

// PrepareRestore reads a backup, as [LoadTrustedSnapshot] does, and prepares it to replace the
// live state no later than deadline, in Unix seconds. If buildIndex is set, it also builds the DNS
// index, which takes some time.
func PrepareRestore(r io.Reader, live State, deadline int64, buildIndex bool) (*PendingRestore, error) {
	st, err := LoadTrustedSnapshot(r, live)
	if err != nil {
		return nil, err
	}
	w := newReconciler(st, Empty(), live)
	rs := &PendingRestore{liveAtStart: live, deadline: max(deadline, w.time, live.Time())}
	rs.backupRotations = st.Rotations()
	w.keepLiveData()
	w.reconcileRestoredKeys(w.domainsDifferingFrom(live), rs.backupRotations)
	rs.reconciledBackup = w.State
	if buildIndex {
		rs.dnsIndex = rs.reconciledBackup.BuildDNSIndex()
	}
	return rs, nil
}

// Finish returns the state that replaces live, and its DNS index if PrepareRestore built one. It
// raises the zones' serials past those in live, because a serial must never decrease (RFC 1982).
func (rs *PendingRestore) Finish(live State) (State, *zone.Index) {
	since := rs.liveAtStart
	w := newReconciler(rs.reconciledBackup, since, live)
	w.keepLiveData()
	changed := w.domainsChangedSince(since, live)
	isNewEmergency := func(r *Rotation) bool { return r.IsEmergency() && since.rotations.find(r.ID) == nil }
	if slices.ContainsFunc(live.rotations, isNewEmergency) {
		changed = w.domainsDifferingFrom(live) // It may concern domains that only the backup has.
	}
	w.reconcileRestoredKeys(changed, rs.backupRotations)
	w.jumpSerialsPastServed(live, rs.deadline)
	w.rewoundAt = max(w.rewoundAt+1, live.rewoundAt+1, rs.deadline)
	w.queueReschedule(rescheduleAllPools) // A domain's problems also depend on other domains.
	next := w.State
	if rs.dnsIndex != nil {
		e := rs.dnsIndex.Edit()
		next.PublishChangesToIndex(e, rs.reconciledBackup, w.delta)
		e.Commit()
	}
	return next, rs.dnsIndex
}

// A reconciler writes to a backup all that a restore must keep of the live state.
type reconciler struct {
	*writer
	live  State
	since State // the version of live with which the backup has already been reconciled
}

func newReconciler(backup State, since, live State) *reconciler {
	return &reconciler{writer: backup.fork(), live: live, since: since}
}

// keepLiveData copies the data other than domains that must survive a restore into the backup.
func (w *reconciler) keepLiveData() {
	since, live := w.since, w.live
	w.keepLiveKeyData()
	w.nonPlatformSettings.StorageVersionPinned = live.nonPlatformSettings.StorageVersionPinned
	if live.storageVersion() > w.storageVersion() {
		if r := w.raiseStorageVersion(live.storedVersion); r != nil {
			panic("render backup under the cluster's storage version: " + r.Error())
		}
	}
	w.raiseDelegatedSerials()
	w.copyNewTombstones()
	w.accounts.KeepBlockedTenants(&since.accounts, &live.accounts)
	backupID := w.Settings().ClusterID
	liveID := live.Settings().ClusterID
	sameCluster := backupID == liveID
	if liveID != "" {
		w.platformConfig.KeepLivePoolNumbers(&live.platformConfig)
		w.accounts.KeepLiveTokens(&live.accounts, sameCluster)
	}
	w.accounts.ReplaceOrDisableWebhooks(&live.accounts, sameCluster && liveID != "", w.LastEventSeq(), w.time)
	w.epoch = live.epoch
	w.history = live.history
	if sameCluster && live.kekVersion != 0 {
		w.kekVersion = live.kekVersion // the previous KEK may be compromised
	}
	w.nodes.KeepLiveDataOnRestore(&live.nodes, sameCluster)
	if sameCluster && liveID != "" {
		w.platformConfig.KeepLiveSecondaries(w, &live.platformConfig, &live.nodes)
	}
}

// raiseDelegatedSerials raises the serials of the backup's pools until each delegated zone has a
// higher serial than in live.
func (w *reconciler) raiseDelegatedSerials() {
	since, live := w.since, w.live
	poolAdvance := uint32(0) // the largest increase of any pool's serial, which is part of its zones' serials
	for p := range live.platformConfig.Pools() {
		before, ok := since.platformConfig.Pool(p.ID)
		if ok && before.Number == p.Number && int32(p.Serial-before.Serial) > 0 {
			poolAdvance = max(poolAdvance, p.Serial-before.Serial)
		}
	}
	raise := make(map[string]uint32)
	if poolAdvance > 0 {
		for p := range w.platformConfig.Pools() {
			raise[p.ID] = poolAdvance
		}
	}
	liveSerials := make(map[zone.Name]uint32) // the latest for each name, which may have many claims
	live.domains.scanChanged(&since.domains, func(id string, r storedDomain) {
		if before, _ := since.domains.Get(id); before == r {
			return
		}
		d := live.decodeDomain(r)
		serial := live.delegatedZoneSerial(d)
		if latest, ok := liveSerials[d.Name]; d.Mode == zone.ModeDelegated && (!ok || int32(serial-latest) > 0) {
			liveSerials[d.Name] = serial
		}
	})
	for _, name := range slices.Sorted(maps.Keys(liveSerials)) {
		for d := range w.indexedDomains(indexByName, name.SortKey()+exactNameSep, "") {
			// In serial number arithmetic (RFC 1982), ahead >= 0 means that the live zone is not
			// older.
			ahead := int32(liveSerials[name] - w.delegatedZoneSerial(d) - poolAdvance)
			if d.Mode == zone.ModeDelegated && ahead >= 0 {
				raise[d.Pool] = max(raise[d.Pool], poolAdvance+uint32(ahead)+1)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(raise)) {
		w.platformConfig.RaisePoolSerial(w, id, raise[id])
	}
}

// copyNewTombstones copies the tombstones that live has gained after since. It skips the IDs and
// names of domains that the backup revives.
func (w *reconciler) copyNewTombstones() {
	w.live.tombstones.ids.ScanAdded(&w.since.tombstones.ids, func(v [16]byte) {
		if _, restored := w.domains.Get(ID(v).tableKey()); !restored {
			w.tombstones.addID(ID(v))
		}
	})
	var bound map[[16]byte]bool // hashes of the names that are bound in the backup
	w.live.tombstones.names.ScanAdded(&w.since.tombstones.names, func(v [16]byte) {
		if bound == nil {
			bound = w.boundNameHashes()
		}
		if !bound[v] {
			w.tombstones.addName(v)
		}
	})
}

// boundNameHashes returns the hashes of all bound names, in the form that tombstones use.
func (st State) boundNameHashes() map[[16]byte]bool {
	bound := make(map[[16]byte]bool)
	for d := range st.indexedDomains(indexByBoundTarget, "", "") {
		for _, n := range d.adminBoundTargets() {
			bound[truncatedSHA256(string(n))] = true
		}
	}
	return bound
}

// domainsDifferingFrom returns the IDs of the domains in st that are missing or different in live.
func (st State) domainsDifferingFrom(live State) (list []ID) {
	st.domains.Scan(func(id string, r storedDomain) bool {
		if before, ok := live.domains.Get(id); !ok || before != r {
			list = append(list, idFromTableKey(id))
		}
		return true
	})
	return list
}

// domainsChangedSince returns the IDs of the domains in st that changed between since and live and
// now differ from live.
func (st State) domainsChangedSince(since, live State) []ID {
	found := make(map[ID]struct{})
	visit := func(id string, _ storedDomain) {
		before, _ := since.domains.Get(id)
		liveStored, _ := live.domains.Get(id)
		if backupDomain, ok := st.domains.Get(id); ok && liveStored != before && liveStored != backupDomain {
			found[idFromTableKey(id)] = struct{}{}
		}
	}
	live.domains.scanChanged(&since.domains, visit)
	since.domains.scanChanged(&live.domains, visit)
	// Sort the IDs, so that every node writes in the same order.
	return slices.SortedFunc(maps.Keys(found), compareIDs)
}

// keepLiveKeyData gives the backup in w the key clock and the rotations of live. It clears the
// watermarks, because no name server has the restored state yet.
func (w *reconciler) keepLiveKeyData() {
	if w.live.time > 0 {
		backupTime := w.time
		w.clock = w.live.clock
		w.advanceTime(AdvanceTime{To: backupTime})
	}
	w.watermarks = Watermarks{LastPublished: w.KeyTime()}
	w.leaksCachedUntil = max(w.leaksCachedUntil, w.live.leaksCachedUntil)
	unfinished := slices.DeleteFunc(slices.Clone(w.rotations), func(r *Rotation) bool {
		return r.FinishedAt != 0 || w.live.rotations.find(r.ID) != nil
	})
	w.rotations = append(unfinished, w.live.rotations...)
	w.rotations = w.rotations[max(len(w.rotations)-2*maxStoredRotations, 0):]
}

// reconcileRestoredKeys adjusts the listed domains of a backup to what the live cluster has
// published. Only domains that differ are listed, so the cost of restoring a recent backup is
// proportional to the changes.
func (w *reconciler) reconcileRestoredKeys(list []ID, backupRotations []*Rotation) {
	laterEmergencies := slices.DeleteFunc(slices.Clone(w.live.rotations), func(r *Rotation) bool {
		wasMarked := func(b *Rotation) bool { return b.ID == r.ID && !b.Marking }
		return !r.IsEmergency() || slices.ContainsFunc(backupRotations, wasMarked)
	})
	for _, id := range list {
		w.editDomain(id, func(_, d *Domain) Result {
			if current, ok := w.live.Domain(id); ok {
				w.keepLiveDomainData(d, current)
				return resultChanged
			}
			w.recoverKeys(d)
			d.isUnused = false // It may have been verified since the backup.
			// Any of its keys may have signed by the time of such an emergency.
			hasLeak := slices.ContainsFunc(laterEmergencies, func(r *Rotation) bool { return r.selects(d) })
			for s := range d.Slots() {
				hasLeak = hasLeak || s.Key.Imported && w.live.isLeakedKey(s.Key.Payload)
			}
			if hasLeak {
				w.leakAll(d)
			}
			return resultChanged
		})
		w.healthChanges = nil
	}
}

// keepLiveDomainData gives d, a domain of a backup, the keys of its live version, and all else that
// a restore must not undo.
func (w *reconciler) keepLiveDomainData(d, live *Domain) {
	sameAlgorithm := func(a, b Ring) bool { return a.Algorithm == b.Algorithm }
	sameSlots := slices.Equal(d.CustomerNames.DKIMSelectors, live.CustomerNames.DKIMSelectors) &&
		(d.Mode == zone.ModeDelegated || slices.EqualFunc(d.Rings, live.Rings, sameAlgorithm))
	kept := *d
	copied := live.clone()
	kept.Rings, kept.requests, kept.exposedSince = copied.Rings, copied.requests, copied.exposedSince
	if sameSlots && d.Tenant == live.Tenant && w.checkRenders(&kept) == nil {
		*d = kept
	} else {
		// The domain was set up again, so these keys may have signed under other names, or for
		// another tenant.
		recoverRings(d, w.KeyTime())
		w.leakAll(d)
	}
	w.keepLiveHosts(d, live)
	d.adoptHealth(live)
	d.isUnused = d.isUnused && live.isUnused
	d.LeakCachedUntil = max(d.LeakCachedUntil, live.LeakCachedUntil)
	d.OldLinksEnded = d.OldLinksEnded || live.OldLinksEnded
	d.PoolChangedAt = max(d.PoolChangedAt, live.PoolChangedAt)
	if d.Pool != live.Pool {
		d.PoolChangedAt = w.KeyTime()
	}
	w.visitBeforeLeaving(live, d)
}

// recoverKeys prepares the keys of d, a domain that only the backup has.
//
// If d had no key yet, it may have got one after the backup, which resolvers still have. Its first
// key waits for that answer alone, because an unused ring's empty records cannot be cached. But if
// receivers query only secondaries, the time of the restore does not say when the answer changed.
func (w *reconciler) recoverKeys(d *Domain) {
	hadKeys := d.hasKeys() || slices.ContainsFunc(d.Rings, func(r Ring) bool { return r.Used })
	if hadKeys || w.platformConfig.NodesHidden() {
		recoverRings(d, w.KeyTime())
		return
	}
	for _, item := range w.healthItems(d) {
		if item.Subject.LeadsToKey() {
			d.health.DelayLink(item.Subject, w.goneFromCaches(w.time)-w.timeJumps.Total)
		}
	}
}

// recoverRings restarts the waits of d, a domain that only a backup has. The backup's key clock may
// have been ahead of the cluster's.
func recoverRings(d *Domain, now keys.Time) {
	for i := range d.Rings {
		d.Rings[i].Recover(now)
	}
	for s := range d.allSlots() {
		s.Since = min(s.Since, now)
		s.FirstSigned = min(s.FirstSigned, now)
	}
}
