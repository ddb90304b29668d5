package state

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"

	"authd/state/apply"
	"authd/state/internal/cow"
)

// An Idempotency is the hashed form of a request's Idempotency-Key. It ensures that a command is
// applied at most once within an hour, however often it is proposed. The zero value disables
// deduplication.
type Idempotency struct {
	_ struct{} `cbor:",toarray"`
	// Key is a hash of the client's identity and its idempotency key.
	Key [16]byte
	// Request is a hash of the request. A different request with the same Key is rejected.
	Request [16]byte
}

// IdempotencyKeyHeader is the value of [apply.Rejection.Field] when a key is reused for a different
// request.
const IdempotencyKeyHeader = "Idempotency-Key"

// NewIdempotency returns the Idempotency for a request, given the ID of the client's token, its
// idempotency key, and the parts of the request.
func NewIdempotency(caller, key string, request ...[]byte) Idempotency {
	var idem Idempotency
	idem.Key = truncatedSHA256(caller + "\x00" + key)
	h := sha256.New()
	for _, part := range request {
		h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(part))))
		h.Write(part)
	}
	copy(idem.Request[:], h.Sum(nil))
	return idem
}

// ForCommand returns the Idempotency for command i of a request that has several commands.
func (idem Idempotency) ForCommand(i int) Idempotency {
	if i > 0 && idem.isSet() {
		idem.Key = truncatedSHA256(string(idem.Key[:]) + strconv.Itoa(i))
	}
	return idem
}

func (idem Idempotency) isSet() bool { return idem != Idempotency{} }

// maxResultsEvictedPerTrim limits the expired results that one command removes from the cache of
// idempotent requests. A command adds at most one result, so the cache still shrinks, and no single
// command has much to do.
const maxResultsEvictedPerTrim = 8

// An idempotencyCache holds the results of commands with an idempotency key, limited by
// idempotencyTTL and maxCachedResults. Rejections are not cached: they change nothing, so a retry
// is evaluated again.
//
// HTTP responses are not stored either, but rebuilt from the state. A repeated response therefore
// shows the object as it is now, and never shows an access token's secret again.
type idempotencyCache struct {
	lastSeq  uint64 // sequence number of the newest result
	checksum apply.Checksum
	byKey    cow.Table[string, cachedResult]
	keyBySeq cow.Table[uint64, string] // keys by sequence number, which is also time order
}

// A cachedResult is an entry of an idempotencyCache. It has no pointers, because there are many.
type cachedResult struct {
	requestHash [16]byte
	objectID    ID
	raftIndex   uint64
	appliedAt   int64
	seq         uint64
	changed     bool
}

func (c *idempotencyCache) fork(o *cow.ForkID) idempotencyCache {
	n := *c
	n.byKey = c.byKey.Fork(o)
	n.keyBySeq = c.keyBySeq.Fork(o)
	return n
}

func (c *idempotencyCache) add(key string, v cachedResult) {
	c.lastSeq++
	v.seq = c.lastSeq
	if old, ok := cow.Put(&c.byKey, key, v); ok {
		c.checksum -= old.checksum(key)
	}
	c.checksum += v.checksum(key)
	cow.Put(&c.keyBySeq, c.lastSeq, key)
}

// evictOldest removes the oldest result.
func (c *idempotencyCache) evictOldest() {
	if _, key, ok := cow.PopMin(&c.keyBySeq); ok {
		if old, ok := cow.Delete(&c.byKey, key); ok {
			c.checksum -= old.checksum(key)
		}
	}
}

// trim evicts a few results that have expired or exceed maxCachedResults.
func (c *idempotencyCache) trim(now int64) {
	for range maxResultsEvictedPerTrim {
		_, key, ok := c.keyBySeq.Min()
		if !ok {
			return
		}
		if v, _ := c.byKey.Get(key); v.appliedAt+idempotencyTTL > now && c.keyBySeq.Len() <= maxCachedResults {
			return
		}
		c.evictOldest()
	}
}

// CachedIdempotentResult returns the result of the command that was applied with the same
// idempotency key within the last hour, if there is one. The result is a rejection if that was a
// different request.
func (st State) CachedIdempotentResult(idem Idempotency) (Result, bool) {
	return st.idempotentResults.lookup(idem, st.Time())
}

func (c *idempotencyCache) lookup(idem Idempotency, now int64) (Result, bool) {
	if !idem.isSet() {
		return Result{}, false
	}
	v, ok := c.byKey.Get(string(idem.Key[:]))
	if !ok || v.appliedAt+idempotencyTTL <= now {
		return Result{}, false
	}
	if v.requestHash != idem.Request {
		return rejected(apply.Invalid(IdempotencyKeyHeader,
			"this key was used for a different request within the last hour: use a new key for each new request")), true
	}
	return Result{ID: v.objectID, Changed: v.changed, FirstAppliedIndex: v.raftIndex}, true
}

// store caches r if the command has an idempotency key, and evicts expired results.
func (c *idempotencyCache) store(idem Idempotency, r Result, raftIndex uint64, now int64) {
	if r.Changed || idem.isSet() {
		c.trim(now)
	}
	if !idem.isSet() {
		return
	}
	key := string(idem.Key[:])
	if expired, ok := c.byKey.Get(key); ok {
		// An expired result with this key may not have been evicted yet.
		cow.Delete(&c.keyBySeq, expired.seq)
	}
	c.add(key, cachedResult{
		requestHash: idem.Request,
		objectID:    r.ID,
		raftIndex:   raftIndex,
		appliedAt:   now,
		changed:     r.Changed,
	})
	for c.keyBySeq.Len() > maxCachedResults {
		c.evictOldest()
	}
}
