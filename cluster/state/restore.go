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
	from State       // as it was when it began
	next State       // what would take its place
	at   int64       // when that is, or later
	tree *zone.Index // of next; nil: none was asked for
}

// LoadRestore reads the snapshot of a backup (see LoadSnapshot) that will replace the machine from, at
// the time by at the latest. tree: build the DNS tree, too, which takes some time.
func LoadRestore(r io.Reader, from State, by int64, tree bool) (*Restore, error) {
	m, err := LoadSnapshot(r, from)
	if err != nil {
		return nil, err
	}
	w := &writer{tables: m.tables().fork()}
	s := &Restore{from: from, at: max(by, m.Time(), from.Time())}
	was := from.tables()
	w.follow(new(tables), was, s.at)
	w.takeOver(w.differ(was), was, s.at)
	s.next = State{t: w.tables}
	if tree {
		s.tree = s.next.BuildIndex()
	}
	return s, nil
}

// Finish returns the machine that replaces now, and its DNS tree if LoadRestore was asked for one. It
// raises the zones' serials past those of now, because a serial must not decrease (RFC 1982).
func (s *Restore) Finish(now State) (State, *zone.Index) {
	w := &writer{tables: s.next.tables().fork()}
	since, was := s.from.tables(), now.tables()
	w.follow(since, was, s.at)
	w.takeOver(w.changed(since, was), was, s.at)
	w.jumpSerials(was, s.at)
	next := State{t: w.tables}
	if s.tree != nil {
		e := s.tree.Edit()
		next.Publish(e, s.next, w.delta)
		e.Commit()
	}
	return next, s.tree
}

// follow has all but the domains follow what was changed since a machine.
func (w *writer) follow(since, was *tables, at int64) {
	w.versionPinned = was.versionPinned
	if was.storageVersion() > w.storageVersion() {
		if r := w.raiseStorageVersion(was.version); r != nil {
			panic("what was rendered is not by the rules of a higher storage version: " + r.Error())
		}
	}
	w.pass(since, was)
	w.addTombstonesOf(since, was)
	if is, had := w.settings().ClusterID, was.settings().ClusterID; had != "" {
		w.accounts.CarryOverTokens(&was.accounts, is == had)
	}
	own := w.settings().ClusterID == was.settings().ClusterID
	w.accounts.CarryOverWebhooks(&was.accounts, own && w.settings().ClusterID != "", w.LastEventSeq(), w.time)
	w.epoch = was.epoch
	w.deletedExposure = max(w.deletedExposure, was.deletedExposure)
	if own && was.kek != 0 {
		w.kek = was.kek // the one before it may have been stolen
	}
	w.nodes.CarryOver(&was.nodes, own)
	if own && w.settings().ClusterID != "" {
		w.zones.CarryOverSecondaries(w, &was.zones, &was.nodes)
	}
	w.zones.CarryOverSignerCacheTTLs(&was.zones, at)
}

// pass raises the serials of delegated zones whose present serial is as high or higher.
func (w *writer) pass(since, was *tables) {
	behind := uint32(0) // of all pools, each of which its domains' serials contain
	for p := range was.zones.Pools() {
		if before, ok := since.zones.Pool(p.ID); ok && before.Number == p.Number && int32(p.Serial-before.Serial) > 0 {
			behind = max(behind, p.Serial-before.Serial)
		}
	}
	raise := make(map[string]uint32)
	if behind > 0 {
		for p := range w.zones.Pools() {
			raise[p.ID] = behind
		}
	}
	was.domains.ScanChanged(&since.domains, func(id string, r record) {
		if before, _ := since.domains.Get(id); before == r {
			return
		}
		shown := was.domain(r)
		if shown.Mode != zone.ModeDelegated {
			return
		}
		for _, d := range w.domainsNamed(shown.Name) {
			// 0 or more in the arithmetic of RFC 1982: shown is not older.
			if ahead := int32(was.zoneSerial(shown) - w.zoneSerial(d) - behind); d.Mode == zone.ModeDelegated && ahead >= 0 {
				raise[d.Pool] = max(raise[d.Pool], behind+uint32(ahead)+1)
			}
		}
	})
	for _, id := range slices.Sorted(maps.Keys(raise)) {
		w.zones.RaisePoolSerial(w, id, raise[id])
	}
}

// addTombstonesOf keeps the tombstones that are newer than the backup. It leaves out names that the
// backup gives back to their old domains.
func (w *writer) addTombstonesOf(since, was *tables) {
	was.gone.ScanChanged(&since.gone, func(v [16]byte) {
		if _, back := w.domains.Get(ID(v).key()); !back {
			w.addTombstone(ID(v))
		}
	})
	var held map[[16]byte]bool // names that are bound in the backup
	was.goneBound.ScanChanged(&since.goneBound, func(v [16]byte) {
		if held == nil {
			held = w.boundHashes()
		}
		if !held[v] {
			w.addTombstoneHash(v)
		}
	})
}

// boundHashes are the names that are bound to domains, as the tombstones have them.
func (t *tables) boundHashes() map[[16]byte]bool {
	held := make(map[[16]byte]bool)
	t.indexes[byBound].Scan(func(pair string, _ struct{}) bool {
		d, _ := t.find(idIn(pair))
		for _, n := range d.boundNames() {
			held[hash16(string(n))] = true
		}
		return true
	})
	return held
}

// differ lists the domains that another machine has not, or not just so.
func (t *tables) differ(was *tables) (list []ID) {
	t.domains.Scan(func(id string, r record) bool {
		if before, ok := was.domains.Get(id); !ok || before != r {
			list = append(list, idOf(id))
		}
		return true
	})
	return list
}

// changed lists the domains that another machine has not just so, and had not just so
// before. Where policies changed, so have domains that were to move from pool to pool.
func (t *tables) changed(since, was *tables) []ID {
	found := make(map[ID]struct{})
	visit := func(id string, _ record) {
		before, _ := since.domains.Get(id)
		shown, _ := was.domains.Get(id)
		if own, ok := t.domains.Get(id); ok && shown != before && shown != own {
			found[idOf(id)] = struct{}{}
		}
	}
	was.domains.ScanChanged(&since.domains, visit)
	since.domains.ScanChanged(&was.domains, visit)
	if policiesDiffer(since, was) {
		for _, id := range t.differ(was) {
			if shown, ok := was.find(id); ok {
				if own, _ := t.find(id); own.Pool != shown.Pool {
					found[id] = struct{}{}
				}
			}
		}
	}
	// In order, as all that is applied: each node writes the same in the same order.
	return slices.SortedFunc(maps.Keys(found), func(a, b ID) int { return bytes.Compare(a[:], b[:]) })
}

// policiesDiffer says whether a policy tells signers otherwise than before.
func policiesDiffer(since, was *tables) bool {
	for p := range was.zones.Pools() {
		before, ok := since.zones.Pool(p.ID)
		if ok && (p.Policy.SignerCacheTTL != before.Policy.SignerCacheTTL || p.Policy.PreviousCacheTTL != before.Policy.PreviousCacheTTL) {
			return true
		}
	}
	return false
}

// takeOverStep is how many domains a core takes over at a time.
const takeOverStep = 1024

// takeOver has the barrier ask again for keys of a backup that what it replaces did not
// publish, and keeps the holds that signers were told. Domains that are as they were are
// left alone, so that going back a little in the same cluster costs what changed.
func (w *writer) takeOver(list []ID, was *tables, at int64) {
	own := w.tables // what all cores read, while domains are stored in a fork of it
	w.tables = own.fork()
	for len(list) > 0 {
		var all sync.WaitGroup
		parts := make([][]takenOver, min(runtime.GOMAXPROCS(0), (len(list)+takeOverStep-1)/takeOverStep))
		for i := range parts {
			mine := list[:min(takeOverStep, len(list))]
			list = list[len(mine):]
			all.Go(func() { parts[i] = own.takenOver(mine, was, at) })
		}
		all.Wait()
		for _, part := range parts {
			for _, c := range part {
				was := c.old.Ring()
				w.recountPasted(c.old, c.next, was, c.ring)
				w.countNeedsRecord(was, c.ring)
				w.put(c.old, c.next, c.ring)
			}
		}
	}
}

// takenOver is a domain of a backup before and after.
type takenOver struct {
	old, next *Domain
	ring      keys.Ring
}

func (t *tables) takenOver(list []ID, was *tables, at int64) (out []takenOver) {
	for _, id := range list {
		old, _ := t.find(id)
		ring, d := old.Ring(), *old
		if shown, ok := was.find(id); ok {
			ring = ring.RestoreOver(shown.Ring(), at).ChangePool(was.policy(shown), t.policy(old), at)
			d.seenNow(shown, ring, at)
			d.LinkGeneration = max(d.LinkGeneration, shown.LinkGeneration) // what was revoked since stays so
			for _, p := range shown.FormerPools {
				d.addFormerPool(p.ID, p.Until)
			}
			if shown.Pool != d.Pool {
				d.addFormerPool(shown.Pool, at)
			}
		} else {
			ring = ring.RestoreOver(keys.Ring{}, at)
		}
		attachment := ring.AppendEncoded(make([]byte, 0, usualRing))
		if bytes.Equal(attachment, []byte(old.Answers.Attachment())) && slices.Equal(d.Observed, old.Observed) && d.LinkGeneration == old.LinkGeneration &&
			slices.Equal(d.FormerPools, old.FormerPools) {
			continue
		}
		ring.Observed = d.seenByKeys(ring)
		d.Answers = old.Answers.WithSerialAndAttachment(d.Serial, attachment)
		out = append(out, takenOver{old, &d, ring})
	}
	return out
}

// seenNow gives a domain of a backup what the customer's DNS shows now. A key that the customer pasted since
// the backup is not in the ring, and another key will get its ID. ring is what TakeOver made.
func (d *Domain) seenNow(shown *Domain, ring keys.Ring, at int64) {
	if d.State != shown.State || d.VerifiedAt == 0 || shown.minSeenCount() != d.minSeenCount() {
		d.Observed = nil // the next DNS check finds out all, and gives the domain its state
		return
	}
	d.Observed = slices.Clone(shown.Observed)
	for i, s := range d.Observed {
		if s.TXTKeyID != 0 && i < len(d.Targets.Keys) && !ring.SlotHasTXTKey(d.Algorithms[i/d.SlotCount()], uint8(i%d.SlotCount())+1) {
			d.Observed[i] = ObservedRecord{Status: StatusWrong, CacheTTL: s.CacheTTL, Since: at, CacheExpiry: s.CacheExpiry}
		}
	}
}
