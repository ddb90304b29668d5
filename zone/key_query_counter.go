package zone

import (
	"sync"
	"sync/atomic"
)

// A KeyQueryCounter counts TXT queries for the DKIM keys that have [KeyRecord.CountQueries] set.
// Counting takes no lock, allocates no memory and reads no clock: each worker adds to the table of
// its shard, which [KeyQueryCounter.Drain] replaces. Queries that do not fit into a full table are
// reported as lost.
type KeyQueryCounter struct {
	shards [numKeyQueryShards]keyQueryShard

	// drainMu serializes calls of Drain and guards tablesToDrain.
	drainMu       sync.Mutex
	tablesToDrain [numKeyQueryShards]*keyQueryTable
}

type keyQueryShard struct {
	table atomic.Pointer[keyQueryTable]
	_     [56]byte // padding against false sharing
}

// A keyQueryTable is an open-addressing hash table of query counts by name hash.
type keyQueryTable struct {
	numUsedEntries, numUncountedQueries atomic.Uint64
	entries                             []keyQueryEntry // the length is a power of two
}

type keyQueryEntry struct{ hash, count atomic.Uint64 }

const (
	numKeyQueryShards    = 8
	maxKeyQueryProbes    = 16
	minKeyQueryTableSize = 1 << 8  // entries per shard
	maxKeyQueryTableSize = 1 << 16 // 1 MiB per shard
)

// NewKeyQueryCounter returns an empty counter.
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

// NameHash returns the hash under which a [KeyQueryCounter] counts n. It is the same in every
// process.
func NameHash(n Name) uint64 {
	var p hashedName
	p.setName(string(n))
	return p.suffixHashes[p.numLabels]
}

// increment counts one query for the name with the given hash. It is safe for concurrent use.
func (s *keyQueryShard) increment(hash uint64) {
	t := s.table.Load()
	mask := uint64(len(t.entries) - 1)
	for i := range uint64(maxKeyQueryProbes) {
		e := &t.entries[(hash+i)&mask]
		stored := e.hash.Load()
		if stored == 0 && e.hash.CompareAndSwap(0, hash) {
			t.numUsedEntries.Add(1)
			stored = hash
		}
		if stored == hash || e.hash.Load() == hash {
			e.count.Add(1)
			return
		}
	}
	t.numUncountedQueries.Add(1)
}

// Drain calls add with the counts, by [NameHash], that were collected before the previous call of
// Drain, and returns the number of queries that did not fit into the tables. The delay ensures that
// no worker still writes to those tables, provided that calls are further apart than any query
// takes. A hash may be reported more than once, and the caller must add up the counts.
func (c *KeyQueryCounter) Drain(add func(hash, count uint64)) (lost uint64) {
	c.drainMu.Lock()
	defer c.drainMu.Unlock()
	for i := range c.shards {
		if t := c.tablesToDrain[i]; t != nil {
			for j := range t.entries {
				if hash := t.entries[j].hash.Load(); hash != 0 {
					add(hash, t.entries[j].count.Load())
				}
			}
			lost += t.numUncountedQueries.Load()
			c.tablesToDrain[i] = nil
		}
		t := c.shards[i].table.Load()
		used, size := int(t.numUsedEntries.Load()), len(t.entries)
		switch {
		case used == 0 && t.numUncountedQueries.Load() == 0:
			continue
		case (used > size/4 || t.numUncountedQueries.Load() > 0) && size < maxKeyQueryTableSize:
			size *= 4
		case used < size/32 && size > minKeyQueryTableSize:
			size /= 4
		}
		c.shards[i].table.Store(newKeyQueryTable(size))
		c.tablesToDrain[i] = t
	}
	return lost
}
