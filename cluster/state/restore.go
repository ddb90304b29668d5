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

// Restore is a backup that will replace a machine. Meanwhile the machine still takes changes.
// Nearly all work is done against the machine as it was when the restore began, and only later
// changes are left for the end. Otherwise all other changes would wait for seconds: 3.5 s with
// 100,000 domains.
//
// The result depends on the machine at the beginning, so all nodes must begin at the same index.
type Restore struct {
	from  State       // as it was when it began
	next  State       // what would take its place
	at    int64       // when that is, or later
	index *zone.Index // of next; nil: none was asked for
}

// LoadRestore reads the snapshot of a backup (see LoadSnapshot) that will replace the machine from, at
// the time by at the latest. tree: build the DNS tree, too, which takes some time.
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

// Finish returns the machine that replaces now, and its DNS tree if LoadRestore was asked for one. It
// raises the zones' serials past those of now, because a serial must not decrease (RFC 1982).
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

// follow has all but the domains follow what was changed since a machine.
func (w *writer) carryOver(since, live *tables, at int64) {
	w.versionPinned = live.versionPinned
	if live.storageVersion() > w.storageVersion() {
		if r := w.raiseStorageVersion(live.version); r != nil {
			panic("what was rendered is not by the rules of a higher storage version: " + r.Error())
		}
	}
	w.raiseDelegatedSerials(since, live)
	w.addTombstonesOf(since, live)
	if backupID, liveID := w.settings().ClusterID, live.settings().ClusterID; liveID != "" {
		w.accounts.CarryOverTokens(&live.accounts, backupID == liveID)
	}
	sameCluster := w.settings().ClusterID == live.settings().ClusterID
	w.accounts.CarryOverWebhooks(&live.accounts, sameCluster && w.settings().ClusterID != "", w.LastEventSeq(), w.time)
	w.epoch = live.epoch
	w.deletedExposure = max(w.deletedExposure, live.deletedExposure)
	if sameCluster && live.kekVersion != 0 {
		w.kekVersion = live.kekVersion // the one before it may have been stolen
	}
	w.nodes.CarryOver(&live.nodes, sameCluster)
	if sameCluster && w.settings().ClusterID != "" {
		w.platformConfig.CarryOverSecondaries(w, &live.platformConfig, &live.nodes)
	}
	w.platformConfig.CarryOverSignerCacheTTLs(&live.platformConfig, at)
}

// pass raises the serials of delegated zones whose present serial is as high or higher.
func (w *writer) raiseDelegatedSerials(since, live *tables) {
	poolAdvance := uint32(0) // of all pools, each of which its domains' serials contain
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
			// 0 or more in the arithmetic of RFC 1982: shown is not older.
			if ahead := int32(live.zoneSerial(liveDomain) - w.zoneSerial(d) - poolAdvance); d.Mode == zone.ModeDelegated && ahead >= 0 {
				raise[d.Pool] = max(raise[d.Pool], poolAdvance+uint32(ahead)+1)
			}
		}
	})
	for _, id := range slices.Sorted(maps.Keys(raise)) {
		w.platformConfig.RaisePoolSerial(w, id, raise[id])
	}
}

// addTombstonesOf keeps the tombstones that are newer than the backup. It leaves out names that the
// backup gives back to their old domains.
func (w *writer) addTombstonesOf(since, live *tables) {
	live.tombstones.ScanChanged(&since.tombstones, func(v [16]byte) {
		if _, restored := w.domains.Get(ID(v).key()); !restored {
			w.addTombstone(ID(v))
		}
	})
	var bound map[[16]byte]bool // names that are bound in the backup
	live.nameTombstones.ScanChanged(&since.nameTombstones, func(v [16]byte) {
		if bound == nil {
			bound = w.boundHashes()
		}
		if !bound[v] {
			w.addTombstoneHash(v)
		}
	})
}

// boundHashes are the names that are bound to domains, as the tombstones have them.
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

// differ lists the domains that another machine has not, or not just so.
func (t *tables) domainsDifferingFrom(live *tables) (list []ID) {
	t.domains.Scan(func(id string, r storedDomain) bool {
		if before, ok := live.domains.Get(id); !ok || before != r {
			list = append(list, idFromKey(id))
		}
		return true
	})
	return list
}

// changed lists the domains that another machine has not just so, and had not just so
// before. Where policies changed, so have domains that were to move from pool to pool.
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
	// In order, as all that is applied: each node writes the same in the same order.
	return slices.SortedFunc(maps.Keys(found), func(a, b ID) int { return bytes.Compare(a[:], b[:]) })
}

// policiesDiffer says whether a policy tells signers otherwise than before.
func signerHoldsDiffer(since, live *tables) bool {
	for p := range live.platformConfig.Pools() {
		before, ok := since.platformConfig.Pool(p.ID)
		if ok && (p.Policy.SignerCacheTTL != before.Policy.SignerCacheTTL || p.Policy.PreviousCacheTTL != before.Policy.PreviousCacheTTL) {
			return true
		}
	}
	return false
}

// takeOverStep is how many domains a core takes over at a time.
const reconcileBatchSize = 1024

// takeOver has the barrier ask again for keys of a backup that what it replaces did not
// publish, and keeps the holds that signers were told. Domains that are as they were are
// left alone, so that going back a little in the same cluster costs what changed.
func (w *writer) reconcileKeys(list []ID, live *tables, at int64) {
	backup := w.tables // what all cores read, while domains are stored in a fork of it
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

// takenOver is a domain of a backup before and after.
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
			d.LinkGeneration = max(d.LinkGeneration, liveDomain.LinkGeneration) // what was revoked since stays so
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

// seenNow gives a domain of a backup what the customer's DNS shows now. A key that the customer pasted since
// the backup is not in the ring, and another key will get its ID. ring is what TakeOver made.
func (d *Domain) copyObserved(liveDomain *Domain, ring keys.Ring, at int64) {
	if d.State != liveDomain.State || d.VerifiedAt == 0 || liveDomain.minObservedCount() != d.minObservedCount() {
		d.Observed = nil // the next DNS check finds out all, and gives the domain its state
		return
	}
	d.Observed = slices.Clone(liveDomain.Observed)
	for i, s := range d.Observed {
		if s.TXTKeyID != 0 && i < len(d.Targets.Keys) && !ring.SlotHasTXTKey(d.Algorithms[i/d.SlotCount()], uint8(i%d.SlotCount())+1) {
			d.Observed[i] = ObservedRecord{Status: StatusWrong, CacheTTL: s.CacheTTL, Since: at, CacheExpiry: s.CacheExpiry}
		}
	}
}
