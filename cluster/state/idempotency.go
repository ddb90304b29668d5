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
	var o Idempotency
	o.Key = hash16(caller + "\x00" + key)
	h := sha256.New()
	for _, part := range request {
		var size [8]byte
		binary.BigEndian.PutUint64(size[:], uint64(len(part)))
		h.Write(size[:])
		h.Write(part)
	}
	copy(o.Request[:], h.Sum(nil))
	return o
}

// At is the Idempotency of the i-th command of a request.
func (o Idempotency) ForCommand(i int) Idempotency {
	if i > 0 && o.asked() {
		o.Key = hash16(string(o.Key[:]) + strconv.Itoa(i))
	}
	return o
}

func (o Idempotency) asked() bool { return o != Idempotency{} }

// resultsDrop is how many expired results a change drops: more than the one that it can
// add, and few enough to cost it nothing.
const resultsDrop = 8

// results are what commands with a key came to, bounded by resultsKept and maxResults.
// Only what was done is kept: a refusal changed nothing, so it is decided anew.
//
// Replies are not stored: they are made again from the machine. So the second reply shows the
// object as it is now, and the secret of an access token is never shown twice.
type results struct {
	last  uint64 // number of the newest
	sums  apply.Checksum
	byKey cow.Table[string, keptResult]
	order cow.Table[uint64, string] // by number, which is by time too
}

// keptResult is pointer-free: there are many.
type keptResult struct {
	request [16]byte
	id      ID
	index   uint64
	at      int64
	number  uint64
	changed bool
}

func (r *results) fork(o *cow.Owner) results {
	return results{last: r.last, sums: r.sums, byKey: r.byKey.Fork(o), order: r.order.Fork(o)}
}

func (r *results) add(key string, v keptResult) {
	r.last++
	v.number = r.last
	if old, ok := r.byKey.Set(key, v); ok {
		r.sums -= old.sum(key)
	}
	r.sums += v.sum(key)
	r.order.Set(r.last, key)
}

// drop takes away the oldest.
func (r *results) drop() {
	if _, key, ok := r.order.PopMin(); ok {
		if old, ok := r.byKey.Delete(key); ok {
			r.sums -= old.sum(key)
		}
	}
}

// trim takes away what expired, a few at a time, and what is too much.
func (r *results) trim(now int64) {
	for range resultsDrop {
		_, key, ok := r.order.Min()
		if !ok {
			return
		}
		if v, _ := r.byKey.Get(key); v.at+resultsKept > now && r.order.Len() <= maxResults {
			return
		}
		r.drop()
	}
}

// ResultOf finds what a request came to, where it was made with the same key less
// than resultsKept ago. A refusal means that the key was another request's.
func (m State) PreviousResult(o Idempotency) (Result, bool) { return m.tables().resultOf(o) }

func (t *tables) resultOf(o Idempotency) (Result, bool) {
	if !o.asked() {
		return Result{}, false
	}
	v, ok := t.results.byKey.Get(string(o.Key[:]))
	if !ok || v.at+resultsKept <= t.time {
		return Result{}, false
	}
	if v.request != o.Request {
		return Result{Rejection: apply.Invalid(IdempotencyField, "this key was used for another request less than an hour ago: send a new key with a new request")}, true
	}
	return Result{ID: v.id, Changed: v.changed, OriginalIndex: v.index}, true
}

// remember keeps what a command with a key came to.
func (w *writer) remember(o Idempotency, r Result) {
	if r.Changed || o.asked() {
		w.results.trim(w.time)
	}
	if !o.asked() {
		return
	}
	key := string(o.Key[:])
	if expired, ok := w.results.byKey.Get(key); ok { // and not trimmed yet
		w.results.order.Delete(expired.number)
	}
	w.results.add(key, keptResult{request: o.Request, id: r.ID, index: w.index, at: w.time, changed: r.Changed})
	for w.results.order.Len() > maxResults {
		w.results.drop()
	}
}
