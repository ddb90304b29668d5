package state

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"

	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
)

// Idempotency makes a command happen at most once within resultsKept, however often it is
// proposed: it is what an Idempotency-Key becomes. The zero value asks for nothing.
type Idempotency struct {
	_ struct{} `cbor:",toarray"`
	// Key is a hash of the caller and the key they chose.
	Key [16]byte
	// Request is a hash of what was asked: another one with the same key is refused.
	Request [16]byte
}

// IdempotencyField is what a refusal of another request with a known key names.
const IdempotencyField = "Idempotency-Key"

// NewIdempotency is the Idempotency of a request: the id of the caller's token, the key that
// they chose, and what they asked for.
func NewIdempotency(caller, key string, request ...[]byte) Idempotency {
	var idem Idempotency
	idem.Key = hash16(caller + "\x00" + key)
	h := sha256.New()
	for _, part := range request {
		var size [8]byte
		binary.BigEndian.PutUint64(size[:], uint64(len(part)))
		h.Write(size[:])
		h.Write(part)
	}
	copy(idem.Request[:], h.Sum(nil))
	return idem
}

// At is the Idempotency of the i-th command of a request.
func (idem Idempotency) ForCommand(i int) Idempotency {
	if i > 0 && idem.isSet() {
		idem.Key = hash16(string(idem.Key[:]) + strconv.Itoa(i))
	}
	return idem
}

func (idem Idempotency) isSet() bool { return idem != Idempotency{} }

// resultsDrop is how many expired results a change drops: more than the one that it can
// add, and few enough to cost it nothing.
const maxExpiredPerTrim = 8

// results are what commands with a key came to, bounded by resultsKept and maxResults.
// Only what was done is kept: a refusal changed nothing, so it is decided anew.
//
// Replies are not stored: they are made again from the machine. So the second reply shows the
// object as it is now, and the secret of an access token is never shown twice.
type resultCache struct {
	last     uint64 // number of the newest
	checksum apply.Checksum
	byKey    cow.Table[string, cachedResult]
	order    cow.Table[uint64, string] // by number, which is by time too
}

// keptResult is pointer-free: there are many.
type cachedResult struct {
	request [16]byte
	id      ID
	index   uint64
	at      int64
	number  uint64
	changed bool
}

func (c *resultCache) fork(o *cow.Owner) resultCache {
	return resultCache{last: c.last, checksum: c.checksum, byKey: c.byKey.Fork(o), order: c.order.Fork(o)}
}

func (c *resultCache) add(key string, v cachedResult) {
	c.last++
	v.number = c.last
	if old, ok := c.byKey.Set(key, v); ok {
		c.checksum -= old.checksum(key)
	}
	c.checksum += v.checksum(key)
	c.order.Set(c.last, key)
}

// drop takes away the oldest.
func (c *resultCache) evictOldest() {
	if _, key, ok := c.order.PopMin(); ok {
		if old, ok := c.byKey.Delete(key); ok {
			c.checksum -= old.checksum(key)
		}
	}
}

// trim takes away what expired, a few at a time, and what is too much.
func (c *resultCache) trim(now int64) {
	for range maxExpiredPerTrim {
		_, key, ok := c.order.Min()
		if !ok {
			return
		}
		if v, _ := c.byKey.Get(key); v.at+idempotencyTTL > now && c.order.Len() <= maxCachedResults {
			return
		}
		c.evictOldest()
	}
}

// ResultOf finds what a request came to, where it was made with the same key less
// than resultsKept ago. A refusal means that the key was another request's.
func (st State) PreviousResult(idem Idempotency) (Result, bool) {
	return st.tables().previousResult(idem)
}

func (t *tables) previousResult(idem Idempotency) (Result, bool) {
	if !idem.isSet() {
		return Result{}, false
	}
	v, ok := t.results.byKey.Get(string(idem.Key[:]))
	if !ok || v.at+idempotencyTTL <= t.time {
		return Result{}, false
	}
	if v.request != idem.Request {
		return Result{Rejection: apply.Invalid(IdempotencyField, "this key was used for another request less than an hour ago: send a new key with a new request")}, true
	}
	return Result{ID: v.id, Changed: v.changed, OriginalIndex: v.index}, true
}

// remember keeps what a command with a key came to.
func (w *writer) cacheResult(idem Idempotency, r Result) {
	if r.Changed || idem.isSet() {
		w.results.trim(w.time)
	}
	if !idem.isSet() {
		return
	}
	key := string(idem.Key[:])
	if expired, ok := w.results.byKey.Get(key); ok { // and not trimmed yet
		w.results.order.Delete(expired.number)
	}
	w.results.add(key, cachedResult{request: idem.Request, id: r.ID, index: w.index, at: w.time, changed: r.Changed})
	for w.results.order.Len() > maxCachedResults {
		w.results.evictOldest()
	}
}
