package state

import (
	"bytes"
	"io"
	"maps"
	"runtime"
	"slices"
	"sync"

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
	deadline         int64       // upper bound on the time at which the restore takes effect
	dnsIndex         *zone.Index // DNS index of reconciledBackup, or nil if not requested
}

// PrepareRestore reads a backup, as [LoadTrustedSnapshot] does, and prepares it to replace the
// state from no later than deadline, in Unix seconds. If buildIndex is set, it also builds the DNS
// index, which takes some time.
func PrepareRestore(r io.Reader, from State, deadline int64, buildIndex bool) (*PendingRestore, error) {
	st, err := LoadTrustedSnapshot(r, from)
	if err != nil {
		return nil, err
	}
	w := &writer{tables: st.tables().fork()}
	rs := &PendingRestore{liveAtStart: from, deadline: max(deadline, w.time, from.Time())}
	live := from.tables()
	w.carryOverTimeJumps(from)
	w.keepLiveDataOnRestore(new(tables), live, rs.deadline)
	w.reconcileRestoredKeys(w.domainsDifferingFrom(live), live, rs.deadline)
	rs.reconciledBackup = State{t: w.tables}
	if buildIndex {
		rs.dnsIndex = rs.reconciledBackup.BuildDNSIndex()
	}
	return rs, nil
}

// Finish returns the state that replaces current, and its DNS index if PrepareRestore built one. It
// raises the zones' serials past those in current, because a serial must never decrease (RFC 1982).
func (rs *PendingRestore) Finish(current State) (State, *zone.Index) {
	w := &writer{tables: rs.reconciledBackup.tables().fork()}
	since, live := rs.liveAtStart.tables(), current.tables()
	if seconds := live.unmeasuredSince(since.time); seconds > 0 {
		w.recordTimeJump(timeJump{End: live.time, Seconds: seconds})
	}
	w.keepLiveDataOnRestore(since, live, rs.deadline)
	w.reconcileRestoredKeys(w.domainsChangedSince(since, live), live, rs.deadline)
	w.jumpSerialsPastServed(live, rs.deadline)
	next := State{t: w.tables}
	if rs.dnsIndex != nil {
		e := rs.dnsIndex.Edit()
		next.PublishChangesToIndex(e, rs.reconciledBackup, w.delta)
		e.Commit()
	}
	return next, rs.dnsIndex
}

// keepLiveDataOnRestore copies the data other than domains that must survive a restore from live
// into the backup in w. Serials and tombstones are compared only for changes after the state since.
func (w *writer) keepLiveDataOnRestore(since, live *tables, at int64) {
	w.versionPinned = live.versionPinned
	if live.storageVersion() > w.storageVersion() {
		if r := w.raiseStorageVersion(live.storedVersion); r != nil {
			panic("render backup under the cluster's storage version: " + r.Error())
		}
	}
	w.raiseDelegatedSerials(since, live)
	w.copyNewTombstones(since, live)
	backupID := w.settings().ClusterID
	liveID := live.settings().ClusterID
	if liveID != "" {
		w.accounts.KeepLiveTokens(&live.accounts, backupID == liveID)
	}
	sameCluster := w.settings().ClusterID == live.settings().ClusterID
	w.accounts.ReplaceOrDisableWebhooks(&live.accounts, sameCluster && w.settings().ClusterID != "", w.LastEventSeq(), w.time)
	w.epoch = live.epoch
	w.position, w.earlierTerms = live.position, live.earlierTerms
	w.origin, w.allMemberIDs = live.origin, live.allMemberIDs
	w.deletedKeysExposedUntil = max(w.deletedKeysExposedUntil, live.deletedKeysExposedUntil)
	if sameCluster && live.kekVersion != 0 {
		w.kekVersion = live.kekVersion // the previous KEK may be compromised
	}
	w.nodes.KeepLiveDataOnRestore(&live.nodes, sameCluster)
	if sameCluster && w.settings().ClusterID != "" {
		w.platformConfig.KeepLiveSecondaries(w, &live.platformConfig, &live.nodes)
	}
	w.platformConfig.CarryOverSignerCacheTTLs(&live.platformConfig, at)
}

// raiseDelegatedSerials raises the serials of the backup's pools until each delegated zone has a
// higher serial than in live.
func (w *writer) raiseDelegatedSerials(since, live *tables) {
	poolAdvance := uint32(0) // the largest increase of any pool's serial, which is part of its zones' serials
	for p := range live.platformConfig.Pools() {
		if before, ok := since.platformConfig.Pool(p.ID); ok && before.Number == p.Number && int32(p.Serial-before.Serial) > 0 {
			poolAdvance = max(poolAdvance, p.Serial-before.Serial)
		}
	}
	raise := make(map[string]uint32)
	if poolAdvance > 0 {
		for p := range w.platformConfig.Pools() {
			raise[p.ID] = poolAdvance
		}
	}
	live.domains.ScanChanged(&since.domains, func(id string, r storedDomain) {
		if before, _ := since.domains.Get(id); before == r {
			return
		}
		liveDomain := live.decodeDomain(r)
		if liveDomain.Mode != zone.ModeDelegated {
			return
		}
		for _, d := range w.domainsNamed(liveDomain.Name) {
			// In serial number arithmetic (RFC 1982), ahead >= 0 means that the live zone is not
			// older.
			if ahead := int32(live.delegatedZoneSerial(liveDomain) - w.delegatedZoneSerial(d) - poolAdvance); d.Mode == zone.ModeDelegated && ahead >= 0 {
				raise[d.Pool] = max(raise[d.Pool], poolAdvance+uint32(ahead)+1)
			}
		}
	})
	for _, id := range slices.Sorted(maps.Keys(raise)) {
		w.platformConfig.RaisePoolSerial(w, id, raise[id])
	}
}

// copyNewTombstones copies the tombstones that live has gained after since. It skips the IDs and
// names of domains that the backup revives.
func (w *writer) copyNewTombstones(since, live *tables) {
	live.idTombstones.ScanAdded(&since.idTombstones, func(v [16]byte) {
		if _, restored := w.domains.Get(ID(v).tableKey()); !restored {
			w.addIDTombstone(ID(v))
		}
	})
	var bound map[[16]byte]bool // hashes of the names that are bound in the backup
	live.nameTombstones.ScanAdded(&since.nameTombstones, func(v [16]byte) {
		if bound == nil {
			bound = w.boundNameHashes()
		}
		if !bound[v] {
			w.addNameTombstoneByHash(v)
		}
	})
}

// boundNameHashes returns the hashes of all bound names, in the form that tombstones use.
func (t *tables) boundNameHashes() map[[16]byte]bool {
	bound := make(map[[16]byte]bool)
	t.indexes[indexByBoundTarget].Scan(func(key string, _ struct{}) bool {
		d, _ := t.findDomain(idAtEndOfKey(key))
		for _, n := range d.adminBoundTargets() {
			bound[truncatedSHA256(string(n))] = true
		}
		return true
	})
	return bound
}

// domainsDifferingFrom returns the IDs of the domains in t that are missing or different in live.
func (t *tables) domainsDifferingFrom(live *tables) (list []ID) {
	t.domains.Scan(func(id string, r storedDomain) bool {
		if before, ok := live.domains.Get(id); !ok || before != r {
			list = append(list, idFromTableKey(id))
		}
		return true
	})
	return list
}

// domainsChangedSince returns the IDs of the domains in t that changed between since and live and
// now differ from live. If a pool's signer hold changed, it also includes the domains whose pool
// differs between t and live.
func (t *tables) domainsChangedSince(since, live *tables) []ID {
	found := make(map[ID]struct{})
	visit := func(id string, _ storedDomain) {
		before, _ := since.domains.Get(id)
		liveStored, _ := live.domains.Get(id)
		if backupDomain, ok := t.domains.Get(id); ok && liveStored != before && liveStored != backupDomain {
			found[idFromTableKey(id)] = struct{}{}
		}
	}
	live.domains.ScanChanged(&since.domains, visit)
	since.domains.ScanChanged(&live.domains, visit)
	if signerCacheTTLsDiffer(since, live) {
		for _, id := range t.domainsDifferingFrom(live) {
			if liveDomain, ok := live.findDomain(id); ok {
				if backupDomain, _ := t.findDomain(id); backupDomain.Pool != liveDomain.Pool {
					found[id] = struct{}{}
				}
			}
		}
	}
	// Sort the IDs, so that every node writes in the same order.
	return slices.SortedFunc(maps.Keys(found), func(a, b ID) int { return bytes.Compare(a[:], b[:]) })
}

// signerCacheTTLsDiffer reports whether the time for which signers may cache keys changed in any
// pool between since and live.
func signerCacheTTLsDiffer(since, live *tables) bool {
	for p := range live.platformConfig.Pools() {
		before, ok := since.platformConfig.Pool(p.ID)
		if ok && (p.RotationPolicy.SignerCacheTTL != before.RotationPolicy.SignerCacheTTL || p.RotationPolicy.PreviousCacheTTL != before.RotationPolicy.PreviousCacheTTL) {
			return true
		}
	}
	return false
}

// restoreReconcileBatchSize is the number of domains that one goroutine reconciles at a time.
const restoreReconcileBatchSize = 1024

// reconcileRestoredKeys adjusts the listed domains of a backup to what the live cluster has
// published. Keys that it did not publish need a new propagation check, and the caching periods
// announced to signers are honored. Only domains that differ are listed, so the cost of restoring a
// recent backup is proportional to the changes.
func (w *writer) reconcileRestoredKeys(list []ID, live *tables, at int64) {
	backup := w.tables // the goroutines read this while the results are stored in a fork
	w.tables = backup.fork()
	for len(list) > 0 {
		var wg sync.WaitGroup
		parts := make([][]reconciledDomain, min(runtime.GOMAXPROCS(0), (len(list)+restoreReconcileBatchSize-1)/restoreReconcileBatchSize))
		for i := range parts {
			batch := list[:min(restoreReconcileBatchSize, len(list))]
			list = list[len(batch):]
			wg.Go(func() { parts[i] = backup.reconcileBatch(batch, live, at) })
		}
		wg.Wait()
		for _, part := range parts {
			for _, c := range part {
				oldRing := c.before.Ring()
				w.adjustTXTKeyCounts(c.before, c.after, oldRing, c.ring)
				w.updateNeedsRecordCount(oldRing, c.ring)
				w.scheduleAndStore(c.before, c.after, c.ring)
			}
		}
	}
}

// A reconciledDomain is a domain of a backup before and after reconcileRestoredKeys.
type reconciledDomain struct {
	before, after *Domain
	ring          keys.Ring
}

func (t *tables) reconcileBatch(list []ID, live *tables, at int64) (out []reconciledDomain) {
	for _, id := range list {
		old, _ := t.findDomain(id)
		ring, d := old.Ring(), *old
		if liveDomain, ok := live.findDomain(id); ok {
			ring = ring.AdjustBackupToReplace(liveDomain.Ring(), at).ChangePool(live.rotationPolicy(liveDomain), t.rotationPolicy(old), at)
			d.copyLiveObservations(liveDomain, ring, at)
			d.SetupLinkGeneration = max(d.SetupLinkGeneration, liveDomain.SetupLinkGeneration) // revoked setup links stay revoked
			for _, p := range liveDomain.FormerPools {
				d.addFormerPool(p.ID, p.Until)
			}
			if liveDomain.Pool != d.Pool {
				d.addFormerPool(liveDomain.Pool, at)
			}
		} else {
			ring = ring.AdjustBackupToReplace(keys.Ring{}, at)
		}
		attachment := ring.AppendEncoded(make([]byte, 0, typicalRingSize))
		if bytes.Equal(attachment, []byte(old.Answers.Attachment())) && slices.Equal(d.Observed, old.Observed) && d.SetupLinkGeneration == old.SetupLinkGeneration &&
			slices.Equal(d.FormerPools, old.FormerPools) {
			continue
		}
		ring.CustomerDNS = d.observedForRing(ring)
		d.Answers = old.Answers.WithSerialAndAttachment(d.Serial, attachment)
		out = append(out, reconciledDomain{old, &d, ring})
	}
	return out
}

// copyLiveObservations gives d, a domain of a backup, the DNS check results of its live version. A
// key that the customer has pasted since the backup is not in ring, the reconciled ring, and its ID
// will be reused, so its record is marked as wrong.
func (d *Domain) copyLiveObservations(liveDomain *Domain, ring keys.Ring, at int64) {
	if d.State != liveDomain.State || d.VerifiedAt == 0 || liveDomain.NumRecordsToCheck() != d.NumRecordsToCheck() {
		d.Observed = nil // the next DNS check determines the observations and the state
		return
	}
	d.Observed = slices.Clone(liveDomain.Observed)
	for i, s := range d.Observed {
		if s.TXTKeyID != 0 && i < len(d.Targets.Keys) && !ring.SlotHasTXTCopy(d.Algorithms[i/d.SlotsPerAlgorithm()], uint8(i%d.SlotsPerAlgorithm())+1) {
			d.Observed[i] = ObservedRecord{Status: StatusWrong, CacheTTL: s.CacheTTL, Since: at, CacheExpiry: s.CacheExpiry}
		}
	}
}
