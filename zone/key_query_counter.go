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
	taking  sync.Mutex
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
	keyQueryShards  = 8
	keyQueryProbes  = 16
	leastKeyQueries = 1 << 8  // entries of a shard
	mostKeyQueries  = 1 << 16 // a MiB a shard
)

// NewKeyQueryCounter makes a counter that has seen nothing.
func NewKeyQueryCounter() *KeyQueryCounter {
	w := new(KeyQueryCounter)
	for i := range w.shards {
		w.shards[i].table.Store(newKeyQueryTable(leastKeyQueries))
	}
	return w
}

func newKeyQueryTable(size int) *keyQueryTable {
	return &keyQueryTable{entries: make([]keyQueryEntry, size)}
}

// NameHash is the hash by which a KeyQueryCounter counts a name, the same in every process.
func NameHash(n Name) uint64 {
	var p path
	p.setName(string(n))
	return p.hash[p.count]
}

// note counts a query. Several workers may share the shard.
func (s *keyQueryShard) note(hash uint64) {
	t := s.table.Load()
	mask := uint64(len(t.entries) - 1)
	for i := range uint64(keyQueryProbes) {
		e := &t.entries[(hash+i)&mask]
		had := e.hash.Load()
		if had == 0 && e.hash.CompareAndSwap(0, hash) {
			t.used.Add(1)
			had = hash
		}
		if had == hash || e.hash.Load() == hash {
			e.count.Add(1)
			return
		}
	}
	t.lost.Add(1)
}

// Take hands over, by NameHash, what was counted up to the Take before this one: by
// now no worker is still adding to that table. lost is how many queries found no room
// in it. The caller keeps the sum and comes at intervals longer than any query.
func (w *KeyQueryCounter) Drain(add func(hash, count uint64)) (lost uint64) {
	w.taking.Lock()
	defer w.taking.Unlock()
	for i := range w.shards {
		if t := w.retired[i]; t != nil {
			for j := range t.entries {
				if hash := t.entries[j].hash.Load(); hash != 0 {
					add(hash, t.entries[j].count.Load())
				}
			}
			lost += t.lost.Load()
			w.retired[i] = nil
		}
		t := w.shards[i].table.Load()
		used, size := int(t.used.Load()), len(t.entries)
		switch {
		case used == 0 && t.lost.Load() == 0:
			continue
		case (used > size/4 || t.lost.Load() > 0) && size < mostKeyQueries:
			size *= 4
		case used < size/32 && size > leastKeyQueries:
			size /= 4
		}
		w.shards[i].table.Store(newKeyQueryTable(size))
		w.retired[i] = t
	}
	return lost
}
