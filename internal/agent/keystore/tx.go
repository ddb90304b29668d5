package keystore

import (
	"bytes"
	"cmp"
	"math"

	"go.etcd.io/bbolt"
)

// A replicaTx is a transaction of a [generation]. Its methods panic if they meet damage, as bbolt's do.
type replicaTx struct {
	*generation
	tx *bbolt.Tx
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func (tx *replicaTx) bucket(name string) *bbolt.Bucket { return tx.tx.Bucket([]byte(name)) }

func (tx *replicaTx) createBuckets() {
	for _, name := range append(setBuckets[:], positionBucket) {
		_, err := tx.tx.CreateBucket([]byte(name))
		must(err)
	}
	tx.setPosition(feedPosition{})
}

func (tx *replicaTx) setPosition(p feedPosition) {
	key := []byte(positionBucket)
	must(tx.bucket(positionBucket).Put(key, tx.seal(key, p)))
	tx.tx.OnCommit(func() { tx.position.Store(&p) })
}

// listQueries returns up to limit queries of a bucket whose keys have a prefix, beginning at the key start.
func (tx *replicaTx) listQueries(bucket string, start, prefix []byte, limit int) (list []Query) {
	c := tx.bucket(bucket).Cursor()
	for k, v := c.Seek(start); k != nil && bytes.HasPrefix(k, prefix) && len(list) < limit; k, v = c.Next() {
		var set struct{ Query Query }
		must(tx.unseal(k, v, &set))
		list = append(list, set.Query)
	}
	return list
}

// find returns the sealed key set under key and its bucket, or nil.
func (tx *replicaTx) find(key []byte) (value []byte, bucket string) {
	for _, bucket := range setBuckets {
		if value := tx.bucket(bucket).Get(key); value != nil {
			return value, bucket
		}
	}
	return nil, ""
}

// get returns the key set under key and its bucket, or nil.
func (tx *replicaTx) get(key []byte) (set *KeySet, bucket string) {
	value, bucket := tx.find(key)
	if value != nil {
		must(tx.unseal(key, value, &set))
	}
	return set, bucket
}

// getParsed is like get, but keeps recent sets in memory, with their parsed keys.
func (tx *replicaTx) getParsed(key []byte) (set *KeySet, bucket string) {
	value, bucket := tx.find(key)
	if value == nil {
		return nil, ""
	}
	nonce := string(value[:nonceSize])
	tx.parsedMu.Lock()
	defer tx.parsedMu.Unlock()
	if p := tx.parsed[string(key)]; p.nonce == nonce {
		return p.set, bucket
	}
	must(tx.unseal(key, value, &set))
	if len(tx.parsed) >= maxParsedSets {
		for other := range tx.parsed { // in random order
			delete(tx.parsed, other)
			break
		}
	}
	tx.parsed[string(key)] = parsedSet{nonce, set.prepare()}
	return set, bucket
}

// delete removes the set under key, and reports whether there was one.
func (tx *replicaTx) delete(key []byte) bool {
	value, bucket := tx.find(key)
	if value != nil {
		b := tx.bucket(bucket)
		must(b.Delete(key))
		must(b.SetSequence(b.Sequence() - 1))
	}
	return value != nil
}

// put replaces the set under key. A full generation leaves a new name to the nodes.
func (tx *replicaTx) put(bucket string, key []byte, set *KeySet) {
	if tx.delete(key) || tx.maxSize == 0 || tx.tx.Size() < tx.maxSize {
		b := tx.bucket(bucket)
		must(b.Put(key, tx.seal(key, set)))
		must(b.SetSequence(b.Sequence() + 1))
	}
}

// putRequested stores a reply. The platform's own domains sign for any name below them, so one such
// name may have to displace another.
func (tx *replicaTx) putRequested(key []byte, set *KeySet) {
	if b := tx.bucket(requestedBucket); b.Sequence() >= maxRequestedSets && set.HasKeys() {
		prefix := tx.prefixOf(set.Doc.Domain)
		isBelow := func(k []byte) bool { return bytes.HasPrefix(k, prefix) && len(k) > len(prefix)+queryHashSize }
		if next, _ := b.Cursor().Seek(key); isBelow(key) && isBelow(next) {
			tx.delete(bytes.Clone(next))
		}
	}
	tx.put(requestedBucket, key, set)
}

// markDue ends the renewal of the set for q, and has it fetched. If there is none, one without keys
// stands in for it.
func (tx *replicaTx) markDue(q Query) {
	key := tx.keyOf(q)
	if set, bucket := tx.get(key); bucket != dueBucket {
		set = cmp.Or(set, &KeySet{Query: q})
		set.ConfirmedAt = later(set.ConfirmedAt, tx.position.Load().ConfirmedAt)
		tx.put(dueBucket, key, set)
	}
}

// markRequestedDue marks the requested sets that a change to q affects. That includes subdomains,
// because the platform's own domains sign names that the feed omits. A tenant affects no other.
func (tx *replicaTx) markRequestedDue(q Query) {
	prefix := tx.prefixOf(q.FromDomain)
	for _, other := range tx.listQueries(requestedBucket, prefix, prefix, math.MaxInt) {
		if q.Tenant == "" || q.Tenant == other.Tenant {
			tx.markDue(other)
		}
	}
}

// verify panics if the file is damaged. It precedes the first write, in which bbolt would trust the
// sizes in a damaged page, and could exhaust the memory. It also finds the lost keys before an outage
// does.
func (tx *replicaTx) verify() {
	numPages := int(tx.tx.Size()) / tx.db.Info().PageSize
	for id := 0; id < numPages; id++ {
		page, err := tx.tx.Page(id)
		must(err)
		if page.Type != "free" {
			id += page.OverflowCount
		}
		if id >= numPages {
			panic("a page extends beyond the file")
		}
	}
	var buffer []byte
	for _, name := range setBuckets {
		b, count := tx.bucket(name), uint64(0)
		must(b.ForEach(func(key, value []byte) (err error) {
			if count++; len(key)+len(value) > maxValueSize {
				panic("a value is too large")
			}
			if b.Get(key) == nil {
				panic("a branch page leads away from a value")
			}
			buffer, err = tx.aead.Open(buffer[:0], nil, value, key)
			return err
		}))
		if count != b.Sequence() {
			panic("a value is missing")
		}
	}
	// bbolt's own check finds a page that is used twice, or is also free. It comes last, because a
	// fault in its goroutine would end the agent.
	var err error
	for next := range tx.tx.Check(bbolt.WithKVStringer(omitData{})) {
		err = next
	}
	must(err)
}

// omitData keeps keys and values out of bbolt's errors, because their lengths may be damaged.
type omitData struct{}

func (omitData) KeyToString([]byte) string   { return "" }
func (omitData) ValueToString([]byte) string { return "" }
