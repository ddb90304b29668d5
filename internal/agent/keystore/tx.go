package keystore

import (
	"bytes"
	"errors"
	"fmt"
	"math"

	"go.etcd.io/bbolt"
)

// These are the buckets of a [generation]. A [KeySet] is in one of the first three, whose sequence
// numbers count their values.
const (
	listedBucket    = "listed"    // the sets of the feed's items
	requestedBucket = "requested" // the other sets, which a change must find quickly
	dueBucket       = "due"       // the sets that must be fetched, and whose lease the feed does not renew
	positionBucket  = "position"  // the [feedPosition], under the same name
)

var setBuckets = [...]string{listedBucket, requestedBucket, dueBucket}

// maxRequestedSets is the number of requested sets from which a name below its signing domain
// replaces another such name. Only the number of those names is unbounded.
const maxRequestedSets = 100_000

// A replicaTx is a transaction of a [generation]. bbolt writes nothing before the commit, so the errors
// of its methods mean damage.
type replicaTx struct {
	g       *generation
	bolt    *bbolt.Tx
	buckets map[string]*bbolt.Bucket
}

func newReplicaTx(g *generation, bolt *bbolt.Tx) (*replicaTx, error) {
	tx := &replicaTx{g: g, bolt: bolt, buckets: map[string]*bbolt.Bucket{}}
	for _, name := range setBuckets {
		b, err := openBucket(bolt, name)
		if err != nil {
			return nil, err
		}
		tx.buckets[name] = b
	}
	return tx, nil
}

func openBucket(tx *bbolt.Tx, name string) (*bbolt.Bucket, error) {
	b := tx.Bucket([]byte(name))
	if b == nil {
		return nil, damaged(fmt.Errorf("bucket %q is missing", name))
	}
	return b, nil
}

func (tx *replicaTx) getPosition() (p feedPosition, err error) {
	b, err := openBucket(tx.bolt, positionBucket)
	if err != nil {
		return p, err
	}
	key := []byte(positionBucket)
	err = tx.g.cipher.unseal(key, b.Get(key), &p)
	return p, err
}

// setPosition stores p, which becomes the generation's position at the commit.
func (tx *replicaTx) setPosition(p feedPosition) error {
	b, err := openBucket(tx.bolt, positionBucket)
	if err != nil {
		return err
	}
	key := []byte(positionBucket)
	value, err := tx.g.cipher.seal(key, p)
	if err != nil {
		return err
	}
	tx.bolt.OnCommit(func() { tx.g.position.Store(&p) })
	return damaged(b.Put(key, value))
}

// A record is the place of a key set in the file. The zero value means that there is none.
type record struct {
	bucket string
	key    []byte
	value  []byte // sealed, and valid only during the transaction
}

// find returns the record of q.
func (tx *replicaTx) find(q Query) record {
	key := tx.g.cipher.keyOf(q)
	for _, bucket := range setBuckets {
		if value := tx.buckets[bucket].Get(key); value != nil {
			return record{bucket, key, value}
		}
	}
	return record{}
}

// get returns the key set for q and its bucket, or nil.
func (tx *replicaTx) get(q Query) (set *KeySet, bucket string, err error) {
	r := tx.find(q)
	if r.value != nil {
		err = tx.g.cipher.unseal(r.key, r.value, &set)
	}
	return set, r.bucket, err
}

// getPrepared returns the entry that is stored for q. Its set stays in memory, with its parsed keys.
func (tx *replicaTx) getPrepared(q Query) (replicaEntry, error) {
	r := tx.find(q)
	if r.value == nil {
		return replicaEntry{}, nil
	}
	set := tx.g.recent.get(r.key, r.value)
	if set == nil {
		set = new(KeySet)
		if err := tx.g.cipher.unseal(r.key, r.value, set); err != nil {
			return replicaEntry{}, err
		}
		tx.g.recent.add(r.key, r.value, set.prepare())
	}
	return replicaEntry{set: set, confirmedAt: set.ConfirmedAt, isDue: r.bucket == dueBucket}, nil
}

// lookup returns the entry that answers q.
func (tx *replicaTx) lookup(q Query) (replicaEntry, error) {
	e, err := tx.getPrepared(q)
	if err != nil || e.set != nil || q.Tenant == "" {
		return e, err
	}
	// The best of all tenants' domains for a name is also the best of its own tenant.
	e, err = tx.getPrepared(Query{FromDomain: q.FromDomain})
	if e.set == nil || e.set.Owner != q.Tenant {
		return replicaEntry{}, err
	}
	return e, nil
}

// listQueries returns up to limit queries of a bucket whose keys have a prefix, beginning at the key start.
func (tx *replicaTx) listQueries(bucket string, start, prefix []byte, limit int) (list []Query, err error) {
	c := tx.buckets[bucket].Cursor()
	for k, v := c.Seek(start); k != nil && bytes.HasPrefix(k, prefix) && len(list) < limit; k, v = c.Next() {
		var set struct{ Query Query }
		if err := tx.g.cipher.unseal(k, v, &set); err != nil {
			return list, err
		}
		list = append(list, set.Query)
	}
	return list, nil
}

// delete removes the set for q, if there is one.
func (tx *replicaTx) delete(q Query) error { return tx.deleteRecord(tx.find(q)) }

func (tx *replicaTx) deleteRecord(r record) error {
	if r.bucket == "" {
		return nil
	}
	b := tx.buckets[r.bucket]
	return damaged(errors.Join(b.Delete(r.key), b.SetSequence(b.Sequence()-1)))
}

// put stores set in a bucket, in place of any other for its query. A full generation stores no new
// name, so the agent must ask a node for it.
func (tx *replicaTx) put(bucket string, set *KeySet) error {
	old := tx.find(set.Query)
	isFull := tx.g.maxSize > 0 && tx.bolt.Size() >= tx.g.maxSize
	if isFull && old.value == nil {
		return nil
	}
	if err := tx.deleteRecord(old); err != nil {
		return err
	}
	key := tx.g.cipher.keyOf(set.Query)
	value, err := tx.g.cipher.seal(key, set)
	if err != nil {
		return err
	}
	b := tx.buckets[bucket]
	return damaged(errors.Join(b.Put(key, value), b.SetSequence(b.Sequence()+1)))
}

// putRequested stores a reply. The platform's own domains sign for any name below them, so one such
// name may have to displace another.
func (tx *replicaTx) putRequested(set *KeySet) error {
	if b := tx.buckets[requestedBucket]; b.Sequence() >= maxRequestedSets && set.HasKeys() {
		prefix := tx.g.cipher.prefixOf(set.Doc.Domain)
		isBelow := func(k []byte) bool { return bytes.HasPrefix(k, prefix) && len(k) > len(prefix)+queryHashSize }
		key := tx.g.cipher.keyOf(set.Query)
		if next, _ := b.Cursor().Seek(key); isBelow(key) && isBelow(next) {
			if err := tx.deleteRecord(record{bucket: requestedBucket, key: bytes.Clone(next)}); err != nil {
				return err
			}
		}
	}
	return tx.put(requestedBucket, set)
}

// markDue ends the renewal of the set for q, and has it fetched. If there is none, one without keys
// stands in for it.
func (tx *replicaTx) markDue(q Query) error {
	set, bucket, err := tx.get(q)
	if err != nil || bucket == dueBucket {
		return err
	}
	if set == nil {
		set = &KeySet{Query: q}
	}
	set.ConfirmedAt = later(set.ConfirmedAt, tx.g.position.Load().ConfirmedAt)
	return tx.put(dueBucket, set)
}

// markRequestedDue marks the requested sets that a change to q affects. That includes subdomains,
// because the platform's own domains sign names that the feed omits. A tenant affects no other.
func (tx *replicaTx) markRequestedDue(q Query) error {
	prefix := tx.g.cipher.prefixOf(q.FromDomain)
	requested, err := tx.listQueries(requestedBucket, prefix, prefix, math.MaxInt)
	if err != nil {
		return err
	}
	for _, other := range requested {
		if q.Tenant != "" && q.Tenant != other.Tenant {
			continue
		}
		if err := tx.markDue(other); err != nil {
			return err
		}
	}
	return nil
}
