package zone

import (
	"sync"
	"sync/atomic"
)

// KeyQueryCounter counts TXT queries for the names of keys that a plan marks as Counted.
// Counting takes no lock, allocates nothing and reads no clock: a worker adds to
// a table of its shard, which Take replaces. A table that is full loses counts,
// and says so.
type KeyQueryCounter struct {
	shards [keyQueryShards]keyQueryShard

	// taking guards retired: one Take at a time.
	drainMu sync.Mutex
	retired [keyQueryShards]*keyQueryTable
}

type keyQueryShard struct {
	table atomic.Pointer[keyQueryTable]
	_     [56]byte // two shards' pointers are in two cache lines
}

// keyQueryTable is an open-addressing table of hashes and counts.
type keyQueryTable struct {
	used, lost atomic.Uint64
	entries    []keyQueryEntry // as many as a power of two
}

type keyQueryEntry struct{ hash, count atomic.Uint64 }

const (
	keyQueryShards       = 8
	maxKeyQueryProbes    = 16
	minKeyQueryTableSize = 1 << 8  // entries of a shard
	maxKeyQueryTableSize = 1 << 16 // a MiB a shard
)

// NewKeyQueryCounter makes a counter that has seen nothing.
func NewKeyQueryCounter() *KeyQueryCounter {
	c := new(KeyQueryCounter)
	for i := range c.shards {
		c.shards[i].table.Store(newKeyQueryTable(minKeyQueryTableSize))
	}
	return c
}

func newKeyQueryTable(size int) *keyQueryTable {
	return &keyQueryTable{entries: make([]keyQueryEntry, size)}
}

// NameHash is the hash by which a KeyQueryCounter counts a name, the same in every process.
func NameHash(n Name) uint64 {
	var p hashedName
	p.setName(string(n))
	return p.hash[p.numLabels]
}

// note counts a query. Several workers may share the shard.
func (s *keyQueryShard) increment(hash uint64) {
	t := s.table.Load()
	mask := uint64(len(t.entries) - 1)
	for i := range uint64(maxKeyQueryProbes) {
		e := &t.entries[(hash+i)&mask]
		stored := e.hash.Load()
		if stored == 0 && e.hash.CompareAndSwap(0, hash) {
			t.used.Add(1)
			stored = hash
		}
		if stored == hash || e.hash.Load() == hash {
			e.count.Add(1)
			return
		}
	}
	t.lost.Add(1)
}

// Take hands over, by NameHash, what was counted up to the Take before this one: by
// now no worker is still adding to that table. lost is how many queries found no room
// in it. The caller keeps the sum and comes at intervals longer than any query.
func (c *KeyQueryCounter) Drain(add func(hash, count uint64)) (lost uint64) {
	c.drainMu.Lock()
	defer c.drainMu.Unlock()
	for i := range c.shards {
		if t := c.retired[i]; t != nil {
			for j := range t.entries {
				if hash := t.entries[j].hash.Load(); hash != 0 {
					add(hash, t.entries[j].count.Load())
				}
			}
			lost += t.lost.Load()
			c.retired[i] = nil
		}
		t := c.shards[i].table.Load()
		used, size := int(t.used.Load()), len(t.entries)
		switch {
		case used == 0 && t.lost.Load() == 0:
			continue
		case (used > size/4 || t.lost.Load() > 0) && size < maxKeyQueryTableSize:
			size *= 4
		case used < size/32 && size > minKeyQueryTableSize:
			size /= 4
		}
		c.shards[i].table.Store(newKeyQueryTable(size))
		c.retired[i] = t
	}
	return lost
}
