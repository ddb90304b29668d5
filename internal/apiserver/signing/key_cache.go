package signing

import (
	"sync"
	"time"

	"authd/keys"
	"authd/state"
)

const (
	// maxCachedKeys limits the decrypted keys in the cache, each of which uses a few KiB.
	maxCachedKeys = 16384
	// cacheSweepInterval is the time between sweeps. An unused key stays cached for one to two
	// intervals.
	cacheSweepInterval = 5 * time.Minute
)

// A keyCache holds decrypted private keys. Restoring an RSA key from its stored form costs more
// than the rest of a request. A mail server may use a key for every message, but the key changes
// only every few months.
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
	sweepScheduled bool // a timer will call sweep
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
	return &keyCache{keys: make(map[sealedKeyID]*keyCacheEntry)}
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

// sweep drops the keys that have not been used since the previous sweep.
func (c *keyCache) sweep() {
	c.mu.Lock()
	defer c.mu.Unlock()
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
