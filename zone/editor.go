package zone

import (
	"cmp"
	"maps"
	"runtime"
	"slices"
	"sync"

	"authd/zone/dnsdata"
)

// An Editor collects changes to an [Index] and publishes them on [Editor.Commit]. It is not safe
// for concurrent use, and an index may have only one open editor at a time.
type Editor struct {
	index              *Index
	shared             *sharedTables          // a private copy, which Commit publishes
	sharedTablesCopied bool                   // its pools and platform zones have been copied too
	poolChanged        bool                   // a pool was replaced; see recountENTs
	modifiedShards     map[int]*indexShard    // private copies of the modified shards
	entCountDeltas     map[dnsdata.Name]int32 // pending changes to Index.entCounts
	scratchName        hashedName
}

// Edit returns a new editor for idx.
func (idx *Index) Edit() *Editor {
	c := *idx.shared.Load()
	return &Editor{
		index:          idx,
		shared:         &c,
		modifiedShards: make(map[int]*indexShard),
		entCountDeltas: make(map[dnsdata.Name]int32),
	}
}

// copySharedTables copies the pool and platform tables before their first modification, because
// readers may still use the originals.
func (e *Editor) copySharedTables() {
	if e.sharedTablesCopied {
		return
	}
	e.sharedTablesCopied = true
	e.shared.platforms = slices.Clone(e.shared.platforms)
	e.shared.poolsByNumber = maps.Clone(e.shared.poolsByNumber)
}

// Put replaces the answers old with new under all names by which the index finds them. Either may
// be empty. old must be exactly the value that the index holds, or the counts of empty
// non-terminals become wrong.
func (e *Editor) Put(old, new Answers) {
	before := old.servedAnchors()
	after := new.servedAnchors()
	if slices.Equal(before, after) {
		for _, key := range e.registerAnchorKeys(after) {
			e.mutableShard(key).replace(key, old, new)
		}
		if old != "" && new != "" && old.Pool() == new.Pool() {
			return // the common case: the empty non-terminals are unchanged
		}
	} else {
		for _, key := range e.registerAnchorKeys(before) {
			e.mutableShard(key).remove(key, old)
		}
		for _, key := range e.registerAnchorKeys(after) {
			e.mutableShard(key).insert(key, new)
		}
	}
	e.adjustENTCounts(old, -1)
	e.adjustENTCounts(new, 1)
}

// registerAnchorKeys returns the distinct keys under which the index stores the given anchors. It
// also records their numbers of labels, because a lookup tries only the suffixes of a name that
// have a recorded number.
func (e *Editor) registerAnchorKeys(list []anchor) []uint64 {
	keys := make([]uint64, 0, 8)
	for _, a := range list {
		e.scratchName.setName(a.name)
		d := e.scratchName.numLabels
		key := e.scratchName.indexKey(d, a.kind)
		e.shared.anchorDepths.add(d)
		if key == e.scratchName.suffixHashes[d] {
			e.shared.hashedDepths.add(d)
		}
		if !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}

// SetPool adds or replaces the pool with the given number. If p is nil, it removes the pool.
func (e *Editor) SetPool(number uint32, p *Pool) {
	e.copySharedTables()
	e.poolChanged = true
	if p == nil {
		delete(e.shared.poolsByNumber, number)
		return
	}
	e.shared.poolsByNumber[number] = p
}

// SetPlatform adds or replaces the platform zone with the given number, using the serial from its
// plan. If p is nil, it removes the zone.
func (e *Editor) SetPlatform(number uint32, p *Platform) {
	e.copySharedTables()
	e.shared.platforms = slices.DeleteFunc(e.shared.platforms, func(entry *platformEntry) bool {
		return entry.number == number
	})
	if p == nil {
		return
	}
	e.shared.anchorDepths.add(p.apexDepth)
	e.shared.platforms = append(e.shared.platforms, p.withSerial(p.serial))
	slices.SortFunc(e.shared.platforms, func(a, b *platformEntry) int { return cmp.Compare(a.number, b.number) })
}

// SetSerial changes the serial of a platform zone without rendering the zone again.
func (e *Editor) SetSerial(number uint32, serial uint32) {
	e.copySharedTables()
	for i, p := range e.shared.platforms {
		if p.number == number {
			e.shared.platforms[i] = p.Platform.withSerial(serial)
		}
	}
}

// Commit publishes the changes, with one atomic store per modified shard. The editor must not be
// used afterwards.
func (e *Editor) Commit() {
	e.recountENTs()
	for n, delta := range e.entCountDeltas {
		e.commitENTCount(n, delta)
	}
	e.index.shared.Store(e.shared)
	for i, s := range e.modifiedShards {
		if s.numUsedSlots == 0 {
			s = nil
		}
		e.index.shards[i].Store(s)
	}
	e.index = nil
	e.shared = nil
	e.modifiedShards = nil
}

// mutableShard returns the editor's private copy of the shard for key.
func (e *Editor) mutableShard(key uint64) *indexShard {
	i := shardIndex(key)
	if s, ok := e.modifiedShards[i]; ok {
		return s
	}
	s := new(indexShard)
	if published := e.index.shards[i].Load(); published != nil {
		s.numUsedSlots, s.slots = published.numUsedSlots, slices.Clone(published.slots)
	}
	e.modifiedShards[i] = s
	return s
}

// minShardSlots is the initial number of slots in a shard.
const minShardSlots = 4

// insert adds b under key, unless that entry already exists.
func (s *indexShard) insert(key uint64, b Answers) {
	if (s.numUsedSlots+1)*5 > len(s.slots)*4 {
		s.resize(max(minShardSlots, len(s.slots)*3/2))
	}
	i := s.homeSlot(key)
	for ; s.slots[i].answers != ""; i = s.nextSlot(i) {
		if s.slots[i].hash == key && s.slots[i].answers == b {
			return
		}
	}
	s.slots[i] = indexSlot{key, b}
	s.numUsedSlots++
}

// replace replaces old with new under key. If old is not present, it inserts new.
func (s *indexShard) replace(key uint64, old, new Answers) {
	if i, ok := s.findSlot(key, old); ok {
		s.slots[i].answers = new
		return
	}
	s.insert(key, new)
}

// remove deletes the entry for b under key. It shifts later entries into the gap, so that probing
// needs no tombstones.
func (s *indexShard) remove(key uint64, b Answers) {
	gap, ok := s.findSlot(key, b)
	if !ok {
		return
	}
	for i := s.nextSlot(gap); s.slots[i].answers != ""; i = s.nextSlot(i) {
		// An entry may move into the gap if its home slot is at or before the gap.
		home, size := s.homeSlot(s.slots[i].hash), len(s.slots)
		if (i-home+size)%size >= (i-gap+size)%size {
			s.slots[gap] = s.slots[i]
			gap = i
		}
	}
	s.slots[gap] = indexSlot{}
	s.numUsedSlots--
	if len(s.slots) > 4*minShardSlots && s.numUsedSlots*4 < len(s.slots) {
		s.resize(len(s.slots) / 2)
	}
}

func (s *indexShard) findSlot(key uint64, b Answers) (int, bool) {
	if len(s.slots) == 0 {
		return 0, false
	}
	for i := s.homeSlot(key); s.slots[i].answers != ""; i = s.nextSlot(i) {
		if s.slots[i].hash == key && s.slots[i].answers == b {
			return i, true
		}
	}
	return 0, false
}

func (s *indexShard) nextSlot(i int) int {
	i++
	if i == len(s.slots) {
		return 0
	}
	return i
}

func (s *indexShard) resize(size int) {
	old := s.slots
	s.slots = make([]indexSlot, size)
	for _, entry := range old {
		if entry.answers == "" {
			continue
		}
		i := s.homeSlot(entry.hash)
		for s.slots[i].answers != "" {
			i = s.nextSlot(i)
		}
		s.slots[i] = entry
	}
}

// An empty non-terminal (ENT) is a name that has no records but has descendants that do (RFC 8020).
// Each block stores its own ENTs. The code below tracks those that exist because of another block's
// records, such as dkim.<platform zone> while any domain has a key below it. This makes authd agree
// with its secondaries, which derive ENTs from the transferred records.

// minENTLabels is the smallest number of labels in an empty non-terminal, given that every zone
// apex has at least two.
const minENTLabels = 3

// adjustENTCounts adds delta to the count of each empty non-terminal above the names of b. Such a
// name has no records itself, but must not get NXDOMAIN while names below it exist, so the index
// counts those.
func (e *Editor) adjustENTCounts(b Answers, delta int32) {
	if b == "" {
		return
	}
	c := e.shared
	if published := e.index.shared.Load(); published.poolsByNumber[b.Pool()] != nil {
		c = published // recountENTs later accounts for changes to the pool
	}
	e.adjustENTCountsWith(c, b, delta)
}

// adjustENTCountsWith is like adjustENTCounts, which updates the counts of empty non-terminals, but
// takes the domain's pool from c.
func (e *Editor) adjustENTCountsWith(c *sharedTables, b Answers, delta int32) {
	v := zoneView{block: recordBlock(b), pool: c.poolsByNumber[b.Pool()]}
	for _, a := range b.servedAnchors() {
		e.scratchName.setName(a.name)
		parent := dnsdata.Name(a.name).Parent()
		if a.kind == anchorCNAMETarget {
			n, ok := findNode(v.block, a.indexInBlock, e.scratchName.hash(), nil)
			if !ok || n.hasFlag(nodeFlagNameServer) || !v.nodeExists(n) {
				continue // the parent of a server name, such as ns1, has addresses and is no ENT
			}
			if _, ok := e.scratchName.domainIDKey(e.scratchName.numLabels); ok {
				e.entCountDeltas[parent] += delta // the next ancestor is the zone apex
				continue
			}
		}
		e.adjustAncestorCounts(parent, delta)
	}
}

// adjustAncestorCounts adds delta to the counts that keep n and its ancestors in the index as empty
// non-terminals.
func (e *Editor) adjustAncestorCounts(n dnsdata.Name, delta int32) {
	for suffix := range n.Suffixes() {
		if suffix.NumLabels() >= minENTLabels {
			e.entCountDeltas[suffix] += delta
		}
	}
}

// recountENTs corrects the counts of empty non-terminals after a pool has gained or lost its
// records for bounce or link hosts. The targets of its domains exist only while it has those, and
// so do the empty names above them. That is rare, and requires a scan of the whole index.
func (e *Editor) recountENTs() {
	if !e.poolChanged {
		return
	}
	old := e.index.shared.Load()
	affected := map[uint32]bool{}
	for number, p := range old.poolsByNumber {
		next := e.shared.poolsByNumber[number]
		if next == nil {
			continue
		}
		if p.hasMailRecords() != next.hasMailRecords() || p.hasTrackingHost() != next.hasTrackingHost() {
			affected[number] = true
		}
	}
	if len(affected) == 0 {
		return
	}
	for i := range shardCount {
		s := e.index.shards[i].Load()
		if modified, ok := e.modifiedShards[i]; ok {
			s = modified
		}
		if s == nil {
			continue
		}
		for _, entry := range s.slots {
			if entry.answers == "" || isEmptyNonTerminal(entry.answers) {
				continue
			}
			// Visit each domain only under its first key.
			if affected[entry.answers.Pool()] && e.registerAnchorKeys(entry.answers.servedAnchors())[0] == entry.hash {
				e.adjustENTCountsWith(old, entry.answers, -1)
				e.adjustENTCountsWith(e.shared, entry.answers, 1)
			}
		}
	}
}

// commitENTCount adds delta to the number of names that make n an empty non-terminal. If that count
// changes from or to zero, it inserts or removes the index entry which says that n exists.
func (e *Editor) commitENTCount(n dnsdata.Name, delta int32) {
	before := e.index.entCounts[n]
	after := before + delta
	if after == 0 {
		delete(e.index.entCounts, n)
	} else {
		e.index.entCounts[n] = after
	}
	if (before == 0) == (after == 0) {
		return
	}
	e.scratchName.setName(string(n))
	d := e.scratchName.numLabels
	e.shared.hashedDepths.add(d)
	key := e.scratchName.suffixHashes[d]
	if after == 0 {
		e.mutableShard(key).remove(key, emptyNonTerminalPlaceholder(n))
	} else {
		e.mutableShard(key).insert(key, emptyNonTerminalPlaceholder(n))
	}
}

// BulkLoad is equivalent to calling Put("", b) for each b in list. If the index is empty and the
// list is long, it uses all CPUs, which matters when a node starts with a million domains.
func (e *Editor) BulkLoad(list []Answers) {
	numWorkers := runtime.GOMAXPROCS(0)
	if len(list) < 1000*numWorkers || !e.isEmpty() {
		for _, b := range list {
			e.Put("", b)
		}
		return
	}
	e.bulkLoadParallel(numWorkers, list)
}

// bulkLoadParallel loads list into an empty editor using numWorkers goroutines.
func (e *Editor) bulkLoadParallel(numWorkers int, list []Answers) {
	workers := make([]*bulkLoadWorker, numWorkers)
	var wg sync.WaitGroup
	for i := range workers {
		c := &sharedTables{poolsByNumber: e.shared.poolsByNumber, platforms: e.shared.platforms}
		w := &bulkLoadWorker{Editor: *e.index.Edit(), firstSlotByShard: make([]int32, shardCount+1)}
		w.shared = c
		workers[i] = w
		chunk := list[len(list)*i/numWorkers : len(list)*(i+1)/numWorkers]
		wg.Go(func() { w.collectSlots(chunk) })
	}
	wg.Wait()
	for _, w := range workers {
		for k := range w.shared.hashedDepths {
			e.shared.anchorDepths[k] |= w.shared.anchorDepths[k]
			e.shared.hashedDepths[k] |= w.shared.hashedDepths[k]
		}
		for n, delta := range w.entCountDeltas {
			e.entCountDeltas[n] += delta
		}
	}
	shards := make([]*indexShard, shardCount)
	for i := range numWorkers {
		from := shardCount * i / numWorkers
		to := shardCount * (i + 1) / numWorkers
		wg.Go(func() { buildShards(workers, shards, from, to) })
	}
	wg.Wait()
	for i, s := range shards {
		if s != nil {
			e.modifiedShards[i] = s
		}
	}
}

// isEmpty reports whether neither the index nor the editor has any shard.
func (e *Editor) isEmpty() bool {
	if len(e.modifiedShards) > 0 {
		return false
	}
	for i := range e.index.shards {
		if e.index.shards[i].Load() != nil {
			return false
		}
	}
	return true
}

// A bulkLoadWorker prepares the index slots for one chunk of a bulk load, grouped by shard. Its
// Editor is never committed. It only collects the label counts of the names, and the counts of
// empty non-terminals.
type bulkLoadWorker struct {
	Editor
	slots            []indexSlot
	firstSlotByShard []int32 // index of each shard's first slot, followed by len(slots)
}

func (w *bulkLoadWorker) collectSlots(list []Answers) {
	unsorted := make([]indexSlot, 0, len(list)+len(list)/2)
	for _, b := range list {
		anchors := b.servedAnchors()
		for _, key := range w.registerAnchorKeys(anchors) {
			unsorted = append(unsorted, indexSlot{key, b})
			w.firstSlotByShard[shardIndex(key)+1]++
		}
		w.adjustENTCounts(b, 1)
	}
	for i := range shardCount {
		w.firstSlotByShard[i+1] += w.firstSlotByShard[i]
	}
	next := slices.Clone(w.firstSlotByShard)
	w.slots = make([]indexSlot, len(unsorted))
	for _, s := range unsorted {
		i := shardIndex(s.hash)
		w.slots[next[i]] = s
		next[i]++
	}
}

// buildShards builds shards[from:to] from the slots that the workers collected. It sizes each shard
// to the average load factor that individual inserts would produce.
func buildShards(workers []*bulkLoadWorker, shards []*indexShard, from, to int) {
	for i := from; i < to; i++ {
		used := 0
		for _, w := range workers {
			used += int(w.firstSlotByShard[i+1] - w.firstSlotByShard[i])
		}
		if used == 0 {
			continue
		}
		s := &indexShard{slots: make([]indexSlot, max(minShardSlots, used*3/2+1))}
		for _, w := range workers {
			for _, entry := range w.slots[w.firstSlotByShard[i]:w.firstSlotByShard[i+1]] {
				s.insert(entry.hash, entry.answers)
			}
		}
		shards[i] = s
	}
}
