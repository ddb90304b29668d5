package keystore

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"strings"

	"go.etcd.io/bbolt"
)

// These are the bbolt buckets in the agent's file of keys. Each [KeySet] is in one of the first
// three. The first four use bbolt's sequence number as a count of their values, by which the agent
// detects a lost value.
const (
	listedBucket    = "listed"    // the sets of the feed's items
	requestedBucket = "requested" // the other sets, which a change must find quickly
	refetchBucket   = "due"       // the sets that must be fetched, and whose lease the feed does not renew
	indexBucket     = "index"     // see [pendingIndex]
	positionBucket  = "position"  // the [feedPosition], under the same name
)

var setBuckets = [...]string{listedBucket, requestedBucket, refetchBucket}

// maxRequestedSets limits the key sets that the agent stores because the mail server asked for a
// name that the change feed omits. A wildcard covers any number of such names. So once the limit is
// reached, a new name below a wildcard replaces another such name. Other names are still added,
// because their number is bounded.
const maxRequestedSets = 100_000

// A replicaTx is a transaction on the agent's file of keys. bbolt writes nothing to disk before the
// commit, so an error from one of its methods cannot be a failed write, and means that the file is
// damaged.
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

// setPosition stores how far the agent has read the change feed. It writes p to the file of keys,
// and updates the copy of that position in memory only when the transaction commits.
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

// A record says where the file of keys has the key set for a query, and holds the encrypted value.
// It is valid until the transaction changes or deletes that set.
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

// getPrepared returns the entry that is stored for q, with a key set that is ready to sign. It
// caches that set in memory, so that the next message need not decrypt and parse the keys again.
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

// lookup returns the stored entry for q. If q names a tenant and has no entry of its own, lookup
// returns the entry for the same From domain without a tenant, provided that its keys belong to
// that tenant.
func (tx *replicaTx) lookup(q Query) (replicaEntry, error) {
	e, err := tx.getPrepared(q)
	if err != nil || e.set != nil || q.Tenant == "" {
		return e, err
	}
	// The set without a tenant has the keys of the best domain among all tenants. If that domain
	// belongs to q's tenant, it is also the best among that tenant's domains.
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

// addValue adds a value under a new key, and increments the bucket's sequence number, which serves
// as the count of its values.
func addValue(b *bbolt.Bucket, key, value []byte) error {
	return damaged(errors.Join(b.Put(key, value), b.SetSequence(b.Sequence()+1)))
}

// replace deletes the record old, and stores set in the given bucket. If the file has reached
// maxSize, replace only replaces existing sets, and the agent must ask a node for each new name.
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

// makeRoom deletes another key set from requestedBucket if that bucket has reached
// maxRequestedSets, and set, which will replace old, would add a name below a wildcard. A wildcard
// covers any number of names, so the bucket could otherwise grow without bound.
//
// The agent does not know the wildcards. It takes the closest common ancestor of the From domain
// and the signing domain, such as shop.example for a.shop.example and send.shop.example, and lets
// only names below that ancestor displace each other.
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

// markForRefetch moves the key set for q to refetchBucket. The agent will then fetch it again, and
// until then the change feed does not renew its lease. If q has no stored set, markForRefetch
// stores a set without keys as a placeholder.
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

// markRequestedForRefetch handles a change that the feed has announced for q. Some key sets are not
// from the feed, but were fetched at the mail server's request, such as those for names that only a
// wildcard covers. It marks such sets for refetch if they are for q's From domain or a subdomain.
//
// If q names a tenant, it skips other tenants' sets, because the feed has a separate item for each
// tenant that a change affects.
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
