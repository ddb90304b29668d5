package signing

import (
	"bytes"
	"reflect"
	"sync"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/state"
)

const (
	// maxCachedKeys limits the decrypted keys and the replies in the cache. A key and its reply use
	// about 9 KiB, and a few more once this node has signed with it.
	maxCachedKeys = 16384
	// cacheSweepInterval is the time between sweeps. An unused key stays cached for one to two
	// intervals. Mail servers request their keys every minute.
	cacheSweepInterval = 5 * time.Minute
)

// A keyCache holds decrypted private keys and the encoded replies that contain them. Restoring an
// RSA key from its stored form costs more than the rest of a request. A mail server may request its
// key every minute, but the key changes only every few months.
//
// Entries are indexed by the sealed key and the domain for which it was sealed. A key
// that was revoked, replaced or resealed is therefore never looked up again, and neither is the key
// of a domain that has stopped signing. Such a key is dropped within ten minutes, although Go
// cannot wipe its memory.
//
// An attacker who can read this process's memory gets the cached keys. That adds no risk, because
// the same memory holds the KEK, which decrypts every key on disk.
type keyCache struct {
	mu             sync.Mutex // guards the fields below; locked by every key request
	keys           map[sealedKeyID]*keyCacheEntry
	replies        map[replyCacheKey]*cachedReply
	sweepScheduled bool // a timer will call sweep
	// lastState is the state of the latest request. stateGeneration increases whenever it changes.
	lastState       state.State
	stateGeneration uint64
}

// A replyCacheKey identifies a key request by its token ID, its tenant, and the From:
// domain.
type replyCacheKey struct{ tokenID, tenant, fromDomain string }

// A cachedReply is a signing document with its JSON encoding.
type cachedReply struct {
	stateGeneration uint64 // identifies the state from which doc was built
	doc             api.SigningDocument
	body            []byte
}

// A sealedKeyID identifies a cached key by its ciphertext and the domain for which it
// was sealed.
type sealedKeyID struct {
	domain     state.ID
	ciphertext string
}

type keyCacheEntry struct {
	decryptedKey
	usedSinceSweep bool // accessed since the last sweep
}

func newKeyCache() *keyCache {
	return &keyCache{keys: make(map[sealedKeyID]*keyCacheEntry), replies: make(map[replyCacheKey]*cachedReply)}
}

// get returns the decrypted form of k, a key of domain id, if it is cached.
func (c *keyCache) get(id state.ID, k keys.Key) (decryptedKey, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	entry, ok := c.keys[sealedKeyID{id, string(k.SealedPrivateKey)}]
	if !ok {
		return decryptedKey{}, false
	}
	entry.usedSinceSweep = true
	return entry.decryptedKey, true
}

// put caches the decrypted form of k. If the cache is full, it evicts an arbitrary key.
func (c *keyCache) put(id state.ID, k keys.Key, r decryptedKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.keys) >= maxCachedKeys {
		for other := range c.keys {
			delete(c.keys, other)
			break
		}
	}
	c.keys[sealedKeyID{id, string(k.SealedPrivateKey)}] = &keyCacheEntry{decryptedKey: r, usedSinceSweep: true}
	if !c.sweepScheduled {
		c.sweepScheduled = true
		time.AfterFunc(cacheSweepInterval, c.sweep)
	}
}

// getReply returns the cached reply to q, or nil if there is none or the state has changed since it
// was built. Until the next sweep, it may omit a host that has become usable with time.
func (c *keyCache) getReply(st state.State, q replyCacheKey) *cachedReply {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.replies[q]; old != nil && old.stateGeneration == c.generationOf(st) {
		return old
	}
	return nil
}

// generationOf returns the generation number of st, starting a new one if st is not the last state
// seen. The caller must hold c.mu.
func (c *keyCache) generationOf(st state.State) uint64 {
	if st != c.lastState {
		c.lastState, c.stateGeneration = st, c.stateGeneration+1
	}
	return c.stateGeneration
}

// putReply caches and returns the reply to q. Encoding keys as JSON dominates the cost of a
// request, so it reuses the previous encoding if the document is unchanged.
func (c *keyCache) putReply(st state.State, q replyCacheKey, doc *api.SigningDocument) *cachedReply {
	reply := &cachedReply{doc: *doc}
	c.mu.Lock()
	old := c.replies[q]
	c.mu.Unlock()
	if old != nil && reflect.DeepEqual(old.doc, *doc) {
		reply.body = old.body
	} else {
		reply.body = bytes.TrimSpace(request.EncodeJSON(doc))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.replies) >= maxCachedKeys {
		clear(c.replies)
	}
	reply.stateGeneration = c.generationOf(st)
	c.replies[q] = reply
	return reply
}

// sweep drops all cached replies, and the keys that have not been used since the previous sweep.
func (c *keyCache) sweep() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.replies)
	c.lastState = state.State{} // let an old state be garbage collected
	for key, k := range c.keys {
		if !k.usedSinceSweep {
			delete(c.keys, key)
		}
		k.usedSinceSweep = false
	}
	c.sweepScheduled = len(c.keys) > 0
	if c.sweepScheduled {
		time.AfterFunc(cacheSweepInterval, c.sweep)
	}
}
