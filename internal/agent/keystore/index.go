package keystore

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
)

// The feed lists the names in an order that has nothing to do with their hashes. If the hashes were
// the keys of listedBucket, each of a page's 250 items would go to another leaf of the tree. The page
// would rewrite all those leaves and their branches, and cost the more, the larger the tree has grown.
//
// So a key in listedBucket begins with a batch, which is the number of the transaction that added it
// during the full list. A page then only appends to the tree. An index says which batch a hash is in.
// It stays in memory until the list ends, is then written once, and never changes.
//
// A hash that the index lacks has no batch. That is the case for a name that was added after the list,
// and for all names in a file of v0.19.0, which has no index.

const (
	batchSize = 4 // bytes
	// An entry of the index is a tag, which is a part of a hash, followed by a batch. Hashes with the
	// same tag share the batch of the first, so a collision does no harm.
	tagSize   = 4
	entrySize = tagSize + batchSize
	// numShards is the number of values in indexBucket. At a million names, each has 2 kB.
	numShards = 4096
)

// tagOf takes a result of [cacheCipher.keyOf], and returns what the index needs to find it: the
// tag, which is the last bytes of the hash, and the number of the part of the index (the shard)
// that holds this tag.
func tagOf(hash []byte) (tag []byte, shard uint16) {
	tag = hash[len(hash)-tagSize:]
	return tag, binary.BigEndian.Uint16(tag) % numShards
}

// shardKey returns the database key under which indexBucket stores the given part (shard) of the
// index.
func shardKey(shard uint16) []byte { return binary.BigEndian.AppendUint16(nil, shard) }

// findBatch searches the entries of one shard of the index for tag, which is the end of a query's
// hash. It returns the batch, which is the prefix of that query's key in listedBucket, or nil if
// tag has no entry.
func findBatch(entries, tag []byte) []byte {
	for ; len(entries) >= entrySize; entries = entries[entrySize:] {
		if [tagSize]byte(entries) == [tagSize]byte(tag) {
			return entries[tagSize:entrySize]
		}
	}
	return nil
}

// A pendingIndex maps the hash of each query to its batch: the number of the transaction that
// stored its key set, with which its key in listedBucket begins. The agent keeps this index in
// memory while it downloads the full list of keys, and writes it to the file at the end. It is safe
// for concurrent use.
type pendingIndex struct {
	mu     sync.Mutex // guards shards, whose entries are only appended
	shards [numShards][]byte
}

func (p *pendingIndex) entries(shard uint16) []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.shards[shard]
}

// add records that the key set with the given hash is stored under the key prefix batch, and
// returns batch. If the index already has a batch for the hash, add keeps and returns that earlier
// batch instead.
func (p *pendingIndex) add(hash, batch []byte) []byte {
	tag, shard := tagOf(hash)
	if old := findBatch(p.entries(shard), tag); old != nil { // only one transaction at a time adds entries
		return old
	}
	entry := slices.Concat(tag, batch) // before the lock, because reading the file may fault
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shards[shard] = append(p.shards[shard], entry...)
	return batch
}

// listedKey returns the database key under which listedBucket would have the key set for the query
// with the given hash. That is the hash, after the prefix that the index has for it, if any.
func (tx *replicaTx) listedKey(hash []byte) ([]byte, error) {
	tag, shard := tagOf(hash)
	var entries []byte
	if tx.pending != nil {
		entries = tx.pending.entries(shard)
	} else if b := tx.buckets[indexBucket]; b != nil {
		key := shardKey(shard)
		if value := b.Get(key); value != nil {
			var err error
			if entries, err = tx.g.cipher.open(nil, key, value); err != nil {
				return nil, damaged(err)
			}
		}
	}
	return slices.Concat(findBatch(entries, tag), hash), nil
}

// newListedKey returns the database key under which to store the key set for the query with the
// given hash in listedBucket. While the agent downloads the full list of keys, the key begins with
// the transaction's number, so that each page only appends to the database.
func (tx *replicaTx) newListedKey(hash []byte) ([]byte, error) {
	if tx.pending == nil {
		return tx.listedKey(hash)
	}
	tx.buckets[listedBucket].FillPercent = 1 // later pages add nothing to these leaves
	batch := binary.BigEndian.AppendUint32(nil, uint32(tx.bolt.ID()))
	return slices.Concat(tx.pending.add(hash, batch), hash), nil
}

// writeIndex writes the [pendingIndex], which the agent has built in memory while it downloaded the
// full list of keys, to the file. It does nothing if the index has been written already.
func (tx *replicaTx) writeIndex() error {
	if tx.pending == nil {
		return nil
	}
	b := tx.buckets[indexBucket]
	for shard := range uint16(numShards) {
		if entries := tx.pending.entries(shard); len(entries) > 0 {
			key := shardKey(shard)
			if err := addValue(b, key, tx.g.cipher.sealBytes(key, entries)); err != nil {
				return err
			}
		}
	}
	tx.bolt.OnCommit(func() { tx.g.pending.Store(nil) })
	return nil
}

// rebuildPendingIndex reconstructs the [pendingIndex] from the database keys in listedBucket. That
// index is only in memory until the agent has downloaded the full list of keys, so a restart during
// the download loses it.
func (tx *replicaTx) rebuildPendingIndex() (*pendingIndex, error) {
	p := new(pendingIndex)
	err := tx.buckets[listedBucket].ForEach(func(key, _ []byte) error {
		if len(key) < batchSize+queryHashSize {
			return damaged(errors.New("a key is too short"))
		}
		p.add(key[batchSize:], key[:batchSize])
		return nil
	})
	return p, err
}
