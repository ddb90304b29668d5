package keystore

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"strings"

	"go.etcd.io/bbolt"
)

// These are the buckets of a [generation]. A [KeySet] is in one of the first three. The sequence
// numbers of the first four count their values.
const (
	listedBucket    = "listed"    // the sets of the feed's items
	requestedBucket = "requested" // the other sets, which a change must find quickly
	refetchBucket   = "due"       // the sets that must be fetched, and whose lease the feed does not renew
	indexBucket     = "index"     // see [pendingIndex]
	positionBucket  = "position"  // the [feedPosition], under the same name
)

var setBuckets = [...]string{listedBucket, requestedBucket, refetchBucket}

// maxRequestedSets is the number of requested sets from which a name below a wildcard
// replaces another such name. Only the number of those names is unbounded.
const maxRequestedSets = 100_000

// A replicaTx is a transaction of a [generation]. bbolt writes nothing before the commit, so the errors
// of its methods mean damage.
type replicaTx struct {
	g       *generation
	bolt    *bbolt.Tx
	buckets map[string]*bbolt.Bucket // all but positionBucket
	pending *pendingIndex            // nil once the list has ended
}

func newReplicaTx(g *generation, bolt *bbolt.Tx, pending *pendingIndex) (*replicaTx, error) {
	tx := &replicaTx{g: g, bolt: bolt, buckets: map[string]*bbolt.Bucket{}, pending: pending}
	names := setBuckets[:]
	if g.position.Load().HasIndex {
		names = append(names, indexBucket)
	}
	for _, name := range names {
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

// A record is what the file has for a query. It is valid until the transaction changes that.
type record struct {
	hash []byte // of the query

	// These are zero if the file has no set for the query.
	bucket string
	key    []byte
	value  []byte // sealed
}

// find returns the record of q.
func (tx *replicaTx) find(q Query) (record, error) {
	hash := tx.g.cipher.keyOf(q)
	key, err := tx.listedKey(hash)
	if err != nil {
		return record{}, err
	}
	if value := tx.buckets[listedBucket].Get(key); value != nil {
		return record{hash, listedBucket, key, value}, nil
	}
	for _, bucket := range [...]string{requestedBucket, refetchBucket} {
		if value := tx.buckets[bucket].Get(hash); value != nil {
			return record{hash, bucket, hash, value}, nil
		}
	}
	return record{hash: hash}, nil
}

// get returns the record of q, and its key set or nil.
func (tx *replicaTx) get(q Query) (r record, set *KeySet, err error) {
	r, err = tx.find(q)
	if r.value != nil {
		err = tx.g.cipher.unseal(r.key, r.value, &set)
	}
	return r, set, err
}

// getPrepared returns the entry that is stored for q. Its set stays in memory, with its parsed keys.
func (tx *replicaTx) getPrepared(q Query) (replicaEntry, error) {
	r, err := tx.find(q)
	if r.value == nil {
		return replicaEntry{}, err
	}
	set := tx.g.recent.get(r.hash, r.value)
	if set == nil {
		set = new(KeySet)
		if err := tx.g.cipher.unseal(r.key, r.value, set); err != nil {
			return replicaEntry{}, err
		}
		tx.g.recent.add(r.hash, r.value, set.prepare())
	}
	return replicaEntry{set: set, confirmedAt: set.ConfirmedAt, needsRefetch: r.bucket == refetchBucket}, nil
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

// delete removes the set of r, if there is one.
func (tx *replicaTx) delete(r record) error {
	if r.bucket == "" {
		return nil
	}
	b := tx.buckets[r.bucket]
	return damaged(errors.Join(b.Delete(r.key), b.SetSequence(b.Sequence()-1)))
}

// addValue adds a value under a new key, and counts it.
func addValue(b *bbolt.Bucket, key, value []byte) error {
	return damaged(errors.Join(b.Put(key, value), b.SetSequence(b.Sequence()+1)))
}

// replace stores set in a bucket, in place of the record of its query. A full generation stores no new
// name, so the agent must ask a node for it.
func (tx *replicaTx) replace(old record, bucket string, set *KeySet) (err error) {
	isFull := tx.g.maxSize > 0 && tx.bolt.Size() >= tx.g.maxSize
	if isFull && old.value == nil {
		return nil
	}
	if err := tx.delete(old); err != nil {
		return err
	}
	key := old.hash
	if bucket == listedBucket {
		if key, err = tx.newListedKey(old.hash); err != nil {
			return err
		}
	}
	value, err := tx.g.cipher.seal(key, set)
	if err != nil {
		return err
	}
	return addValue(tx.buckets[bucket], key, value)
}

// makeRoom prepares requestedBucket for set, which will replace old. A wildcard stands for any number of
// names, so one such name may have to displace another. We recognize them by being below the nearest
// name that they share with their signing domain.
func (tx *replicaTx) makeRoom(old record, set *KeySet) error {
	b := tx.buckets[requestedBucket]
	if b.Sequence() < maxRequestedSets || !set.HasKeys() || old.bucket == requestedBucket {
		return nil
	}
	prefix := tx.g.cipher.prefixOf(commonAncestor(set.Query.FromDomain, set.Doc.Domain))
	isBelow := func(k []byte) bool { return bytes.HasPrefix(k, prefix) && len(k) > len(prefix)+queryHashSize }
	if next, _ := b.Cursor().Seek(old.hash); isBelow(old.hash) && isBelow(next) {
		return tx.delete(record{bucket: requestedBucket, key: bytes.Clone(next)})
	}
	return nil
}

// commonAncestor returns the longest name that a and b are both at or below, or "".
func commonAncestor(a, b string) string {
	for b != "" && !strings.HasSuffix("."+a, "."+b) {
		_, b, _ = strings.Cut(b, ".")
	}
	return b
}

// markForRefetch ends the renewal of the set for q, and has it fetched. If there is none, one without keys
// stands in for it.
func (tx *replicaTx) markForRefetch(q Query) error {
	r, set, err := tx.get(q)
	if err != nil || r.bucket == refetchBucket {
		return err
	}
	if set == nil {
		set = &KeySet{Query: q}
	}
	set.ConfirmedAt = later(set.ConfirmedAt, tx.g.position.Load().ConfirmedAt)
	return tx.replace(r, refetchBucket, set)
}

// markRequestedForRefetch marks the requested sets that a change to q affects. That includes subdomains,
// because the feed omits the names that a wildcard stands for. If a change affects another tenant, the
// feed has an item for that tenant too.
func (tx *replicaTx) markRequestedForRefetch(q Query) error {
	prefix := tx.g.cipher.prefixOf(q.FromDomain)
	requested, err := tx.listQueries(requestedBucket, prefix, prefix, math.MaxInt)
	if err != nil {
		return err
	}
	for _, other := range requested {
		if q.Tenant != "" && q.Tenant != other.Tenant {
			continue
		}
		if err := tx.markForRefetch(other); err != nil {
			return err
		}
	}
	return nil
}
