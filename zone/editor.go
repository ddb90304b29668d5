package zone

import (
	"cmp"
	"maps"
	"slices"
)

// An Editor collects changes to an [Index] and publishes them on [Editor.Commit]. It is not safe
// for concurrent use, and an index may have only one open editor at a time.
type Editor struct {
	index              *Index
	shared             *sharedTables       // a private copy, which Commit publishes
	sharedTablesCopied bool                // its pools and platform zones have been copied too
	poolChanged        bool                // a pool was replaced; see recountENTs
	modifiedShards     map[int]*indexShard // private copies of the modified shards
	entCountDeltas     map[Name]int32      // pending changes to Index.entCounts
	scratchName        hashedName
}

// Edit returns a new editor for idx.
func (idx *Index) Edit() *Editor {
	c := *idx.shared.Load()
	return &Editor{
		index:          idx,
		shared:         &c,
		modifiedShards: make(map[int]*indexShard),
		entCountDeltas: make(map[Name]int32),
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

// Put replaces the answers old with new under all of their anchors. Either may be empty. old must
// be exactly the value that the index holds, or the counts of empty non-terminals become wrong.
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

// registerAnchorKeys returns the distinct index keys of the given anchors, and records their depths
// in the shared tables.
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
