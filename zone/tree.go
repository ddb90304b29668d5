package zone

import (
	"fmt"
	"math/bits"
	"reflect"
	"slices"
	"sync/atomic"
)

// Tree is the index the query path reads: from a name's hash to the branch that
// holds it, in shards that are replaced, never edited in sight of a reader.
// One writer at a time changes it through an Editor; any number of readers look
// names up meanwhile. A reader may see one change before its neighbour's, never
// half a branch.
type Index struct {
	// common is what all branches share. It is published before the shards, so
	// that a reader who finds a branch finds its pool.
	shared atomic.Pointer[sharedTables]
	shards [shardCount]atomic.Pointer[shard]

	// ents counts the records of branches below every name that exists only because of
	// them: see Editor.count. The writer's alone.
	entCounts map[Name]int32
}

// shardCount is how many parts the index has: with a million domains a part
// holds some twenty branches, which is what a change copies. The table of parts is
// 512 KiB in any fleet; four times fewer were no faster to look up in.
const (
	shardBits  = 16
	shardCount = 1 << shardBits
)

// common is the small part of the index: pools, platform zones, and which
// numbers of labels anchors have. Immutable.
type sharedTables struct {
	pools     map[uint32]*Pool
	platforms []*platformEntry // by number
	// anchors are the numbers of labels that anchors and platform zones have, and
	// depths those under whose hash one, or an empty non-terminal, is in the index.
	// Numbers are never taken out: a stale one costs a probe and nothing else.
	anchorDepths, hashedDepths depthSet
}

// labelCounts is a set of numbers of labels.
type depthSet [2]uint64

func (s *depthSet) add(d int)      { s[d>>6] |= 1 << (d & 63) }
func (s *depthSet) has(d int) bool { return s[d>>6&1]&(1<<(d&63)) != 0 }

// atMost is the largest number up to d in the set; 0 where there is none.
func (s *depthSet) atMost(d int) int {
	if d > 63 {
		if high := s[1] << (127 - d); high != 0 {
			return d - bits.LeadingZeros64(high)
		}
		d = 63
	}
	if low := s[0] << (63 - d); low != 0 {
		return d - bits.LeadingZeros64(low)
	}
	return 0
}

// platformEntry is a platform zone with its counter as it is now.
type platformEntry struct {
	*Platform
	serial    uint32
	serialTXT wireRRset // the serial: see SerialName
}

// with is the zone with a serial.
func (p *Platform) withSerial(serial uint32) *platformEntry {
	return &platformEntry{p, serial, newWireRRset(TypeTXT, TTLSerial, serialTXTData(serial))}
}

func (c *sharedTables) findPlatform(number uint32) *platformEntry {
	for _, p := range c.platforms {
		if p.number == number {
			return p
		}
	}
	return nil
}

// shard is a part of the index: open addressing with linear probing, as many
// slots as it needs. Immutable once published.
type shard struct {
	slots []indexSlot
	used  int
}

// slot is one key of one branch; free where the branch is empty.
type indexSlot struct {
	hash    uint64
	answers Answers
}

func shardIndex(hash uint64) int { return int(hash >> (64 - shardBits)) }

// home is where the probing for a hash begins.
func (s *shard) homeSlot(hash uint64) int {
	return int(uint64(uint32(hash)) * uint64(len(s.slots)) >> 32)
}

// NewTree returns an empty tree, which refuses every question.
func NewIndex() *Index {
	idx := &Index{entCounts: make(map[Name]int32)}
	idx.shared.Store(&sharedTables{})
	return idx
}

// Take shows what another tree holds in place of what was there. No editor of either may be
// open, and nothing may be done with the other afterwards.
func (idx *Index) ReplaceWith(other *Index) {
	idx.shared.Store(other.shared.Load())
	for i := range idx.shards {
		idx.shards[i].Store(other.shards[i].Load())
	}
	idx.entCounts = other.entCounts
}

// find finds the branch with an anchor of exactly the suffix of d labels, under
// a key.
func (idx *Index) findAnswers(p *hashedName, d int, key uint64) (Answers, anchor, bool) {
	s := idx.shards[shardIndex(key)].Load()
	if s == nil {
		return "", anchor{}, false
	}
	for i := s.homeSlot(key); ; {
		entry := &s.slots[i]
		if entry.answers == "" {
			return "", anchor{}, false
		}
		if entry.hash == key && !isENT(entry.answers) {
			if a, ok := findAnchor(block(entry.answers), p.suffix(d)); ok {
				return entry.answers, a, true
			}
		}
		if i++; i == len(s.slots) {
			i = 0
		}
	}
}

// ent says whether the suffix of d labels is an empty non-terminal because of
// anchors below it.
func (idx *Index) hasENT(p *hashedName, d int) bool {
	key := p.hash[d]
	s := idx.shards[shardIndex(key)].Load()
	if s == nil {
		return false
	}
	for i := s.homeSlot(key); ; {
		entry := &s.slots[i]
		if entry.answers == "" {
			return false
		}
		if entry.hash == key && isENT(entry.answers) && string(entry.answers[1:]) == string(p.suffix(d)) {
			return true
		}
		if i++; i == len(s.slots) {
			i = 0
		}
	}
}

// Diff says where two trees differ, for tests: nil when every name has the same
// answers in both.
func (idx *Index) Diff(other *Index) []string {
	counts := make(map[indexSlot]int)
	idx.countSlots(counts, 1)
	other.countSlots(counts, -1)
	var out []string
	for entry, n := range counts {
		if n == 0 {
			continue
		}
		names := []Name{Name(entry.answers[1:])}
		if !isENT(entry.answers) {
			names = entry.answers.Anchors()
		}
		out = append(out, fmt.Sprintf("%v under %x: %+d in the first", names, entry.hash, n))
	}
	slices.Sort(out)
	return append(out, idx.shared.Load().diff(other.shared.Load())...)
}

// countSlots adds a number to the count of each slot that has a branch.
func (idx *Index) countSlots(counts map[indexSlot]int, delta int) {
	for i := range idx.shards {
		s := idx.shards[i].Load()
		if s == nil {
			continue
		}
		for _, entry := range s.slots {
			if entry.answers != "" {
				counts[entry] += delta
			}
		}
	}
}

func (c *sharedTables) diff(other *sharedTables) []string {
	var out []string
	if !reflect.DeepEqual(c.pools, other.pools) && len(c.pools)+len(other.pools) > 0 {
		out = append(out, "pools differ")
	}
	if !reflect.DeepEqual(c.platforms, other.platforms) && len(c.platforms)+len(other.platforms) > 0 {
		out = append(out, "platform zones differ")
	}
	return out
}
