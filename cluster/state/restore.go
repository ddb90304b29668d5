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

// A Restore is a backup that is being prepared to replace the live state, which keeps accepting
// commands in the meantime. Nearly all work is done against the state at the start, and only later
// changes are left for [Restore.Finish]. Otherwise all writes would stall, for 3.5 s with 100,000
// domains.
//
// The result depends on the starting state, so all nodes must start at the same index.
type Restore struct {
	from  State       // the live state when the restore began
	next  State       // the backup, reconciled with from
	at    int64       // upper bound on the time at which the restore takes effect
	index *zone.Index // DNS index of next, or nil if not requested
}

// LoadRestore reads a backup, as [LoadSnapshot] does, and prepares it to replace the state from no
// later than deadline, in Unix seconds. If buildIndex is set, it also builds the DNS index, which
// takes some time.
func LoadRestore(r io.Reader, from State, deadline int64, buildIndex bool) (*Restore, error) {
	st, err := LoadSnapshot(r, from)
	if err != nil {
		return nil, err
	}
	w := &writer{tables: st.tables().fork()}
	rs := &Restore{from: from, at: max(deadline, st.Time(), from.Time())}
	live := from.tables()
	w.carryOver(new(tables), live, rs.at)
	w.reconcileKeys(w.domainsDifferingFrom(live), live, rs.at)
	rs.next = State{t: w.tables}
	if buildIndex {
		rs.index = rs.next.BuildIndex()
	}
	return rs, nil
}

// Finish returns the state that replaces current, and its DNS index if LoadRestore built one. It
// raises the zones' serials past those in current, because a serial must never decrease (RFC 1982).
func (rs *Restore) Finish(current State) (State, *zone.Index) {
	w := &writer{tables: rs.next.tables().fork()}
	since, live := rs.from.tables(), current.tables()
	w.carryOver(since, live, rs.at)
	w.reconcileKeys(w.domainsChangedSince(since, live), live, rs.at)
	w.jumpSerials(live, rs.at)
	next := State{t: w.tables}
	if rs.index != nil {
		e := rs.index.Edit()
		next.Publish(e, rs.next, w.delta)
		e.Commit()
	}
	return next, rs.index
}

// carryOver copies the data other than domains that must survive a restore from live into the
// backup in w. Serials and tombstones are compared only for changes after the state since.
func (w *writer) carryOver(since, live *tables, at int64) {
	w.versionPinned = live.versionPinned
	if live.storageVersion() > w.storageVersion() {
		if r := w.raiseStorageVersion(live.version); r != nil {
			panic("render backup under the cluster's storage version: " + r.Error())
		}
	}
	w.raiseDelegatedSerials(since, live)
	w.addTombstonesOf(since, live)
	backupID := w.settings().ClusterID
	liveID := live.settings().ClusterID
	if liveID != "" {
		w.accounts.CarryOverTokens(&live.accounts, backupID == liveID)
	}
	sameCluster := w.settings().ClusterID == live.settings().ClusterID
	w.accounts.CarryOverWebhooks(&live.accounts, sameCluster && w.settings().ClusterID != "", w.LastEventSeq(), w.time)
	w.epoch = live.epoch
	w.deletedExposure = max(w.deletedExposure, live.deletedExposure)
	if sameCluster && live.kekVersion != 0 {
		w.kekVersion = live.kekVersion // the previous KEK may be compromised
	}
	w.nodes.CarryOver(&live.nodes, sameCluster)
	if sameCluster && w.settings().ClusterID != "" {
		w.platformConfig.CarryOverSecondaries(w, &live.platformConfig, &live.nodes)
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
			if ahead := int32(live.zoneSerial(liveDomain) - w.zoneSerial(d) - poolAdvance); d.Mode == zone.ModeDelegated && ahead >= 0 {
				raise[d.Pool] = max(raise[d.Pool], poolAdvance+uint32(ahead)+1)
			}
		}
	})
	for _, id := range slices.Sorted(maps.Keys(raise)) {
		w.platformConfig.RaisePoolSerial(w, id, raise[id])
	}
}

// addTombstonesOf copies the tombstones that live has gained after since. It skips the IDs and
// names of domains that the backup revives.
func (w *writer) addTombstonesOf(since, live *tables) {
	live.tombstones.ScanChanged(&since.tombstones, func(v [16]byte) {
		if _, restored := w.domains.Get(ID(v).key()); !restored {
			w.addTombstone(ID(v))
		}
	})
	var bound map[[16]byte]bool // hashes of the names that are bound in the backup
	live.nameTombstones.ScanChanged(&since.nameTombstones, func(v [16]byte) {
		if bound == nil {
			bound = w.boundHashes()
		}
		if !bound[v] {
			w.addTombstoneHash(v)
		}
	})
}

// boundHashes returns the hashes of all bound names, in the form that tombstones use.
func (t *tables) boundHashes() map[[16]byte]bool {
	bound := make(map[[16]byte]bool)
	t.indexes[byBoundName].Scan(func(key string, _ struct{}) bool {
		d, _ := t.find(idAtEndOfKey(key))
		for _, n := range d.boundNames() {
			bound[hash16(string(n))] = true
		}
		return true
	})
	return bound
}

// domainsDifferingFrom returns the IDs of the domains in t that are missing or different in live.
func (t *tables) domainsDifferingFrom(live *tables) (list []ID) {
	t.domains.Scan(func(id string, r storedDomain) bool {
		if before, ok := live.domains.Get(id); !ok || before != r {
			list = append(list, idFromKey(id))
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
			found[idFromKey(id)] = struct{}{}
		}
	}
	live.domains.ScanChanged(&since.domains, visit)
	since.domains.ScanChanged(&live.domains, visit)
	if signerHoldsDiffer(since, live) {
		for _, id := range t.domainsDifferingFrom(live) {
			if liveDomain, ok := live.find(id); ok {
				if backupDomain, _ := t.find(id); backupDomain.Pool != liveDomain.Pool {
					found[id] = struct{}{}
				}
			}
		}
	}
	// Sort the IDs, so that every node writes in the same order.
	return slices.SortedFunc(maps.Keys(found), func(a, b ID) int { return bytes.Compare(a[:], b[:]) })
}

// signerHoldsDiffer reports whether the time for which signers may cache keys changed in any pool
// between since and live.
func signerHoldsDiffer(since, live *tables) bool {
	for p := range live.platformConfig.Pools() {
		before, ok := since.platformConfig.Pool(p.ID)
		if ok && (p.Policy.SignerCacheTTL != before.Policy.SignerCacheTTL || p.Policy.PreviousCacheTTL != before.Policy.PreviousCacheTTL) {
			return true
		}
	}
	return false
}

// reconcileBatchSize is the number of domains that one goroutine reconciles at a time.
const reconcileBatchSize = 1024

// reconcileKeys adjusts the listed domains of a backup to what the live cluster has published. Keys
// that it did not publish need a new propagation check, and the caching periods announced to
// signers are honored. Only domains that differ are listed, so the cost of restoring a recent
// backup is proportional to the changes.
func (w *writer) reconcileKeys(list []ID, live *tables, at int64) {
	backup := w.tables // the goroutines read this while the results are stored in a fork
	w.tables = backup.fork()
	for len(list) > 0 {
		var wg sync.WaitGroup
		parts := make([][]reconciledDomain, min(runtime.GOMAXPROCS(0), (len(list)+reconcileBatchSize-1)/reconcileBatchSize))
		for i := range parts {
			batch := list[:min(reconcileBatchSize, len(list))]
			list = list[len(batch):]
			wg.Go(func() { parts[i] = backup.reconcileBatch(batch, live, at) })
		}
		wg.Wait()
		for _, part := range parts {
			for _, c := range part {
				oldRing := c.old.Ring()
				w.adjustPastedCounts(c.old, c.next, oldRing, c.ring)
				w.updateNeedsRecordCount(oldRing, c.ring)
				w.scheduleAndStore(c.old, c.next, c.ring)
			}
		}
	}
}

// A reconciledDomain is a domain of a backup before and after reconcileKeys.
type reconciledDomain struct {
	old, next *Domain
	ring      keys.Ring
}

func (t *tables) reconcileBatch(list []ID, live *tables, at int64) (out []reconciledDomain) {
	for _, id := range list {
		old, _ := t.find(id)
		ring, d := old.Ring(), *old
		if liveDomain, ok := live.find(id); ok {
			ring = ring.RestoreOver(liveDomain.Ring(), at).ChangePool(live.policy(liveDomain), t.policy(old), at)
			d.copyObserved(liveDomain, ring, at)
			d.LinkGeneration = max(d.LinkGeneration, liveDomain.LinkGeneration) // revoked setup links stay revoked
			for _, p := range liveDomain.FormerPools {
				d.addFormerPool(p.ID, p.Until)
			}
			if liveDomain.Pool != d.Pool {
				d.addFormerPool(liveDomain.Pool, at)
			}
		} else {
			ring = ring.RestoreOver(keys.Ring{}, at)
		}
		attachment := ring.AppendEncoded(make([]byte, 0, typicalRingSize))
		if bytes.Equal(attachment, []byte(old.Answers.Attachment())) && slices.Equal(d.Observed, old.Observed) && d.LinkGeneration == old.LinkGeneration &&
			slices.Equal(d.FormerPools, old.FormerPools) {
			continue
		}
		ring.Observed = d.observedForRing(ring)
		d.Answers = old.Answers.WithSerialAndAttachment(d.Serial, attachment)
		out = append(out, reconciledDomain{old, &d, ring})
	}
	return out
}

// copyObserved gives d, a domain of a backup, the DNS check results of its live version. A key that
// the customer has pasted since the backup is not in ring, the reconciled ring, and its ID will be
// reused, so its record is marked as wrong.
func (d *Domain) copyObserved(liveDomain *Domain, ring keys.Ring, at int64) {
	if d.State != liveDomain.State || d.VerifiedAt == 0 || liveDomain.minObservedCount() != d.minObservedCount() {
		d.Observed = nil // the next DNS check determines the observations and the state
		return
	}
	d.Observed = slices.Clone(liveDomain.Observed)
	for i, s := range d.Observed {
		if s.TXTKeyID != 0 && i < len(d.Targets.Keys) && !ring.SlotHasTXTKey(d.Algorithms[i/d.SlotCount()], uint8(i%d.SlotCount())+1) {
			d.Observed[i] = ObservedRecord{Status: StatusWrong, CacheTTL: s.CacheTTL, Since: at, CacheExpiry: s.CacheExpiry}
		}
	}
}
