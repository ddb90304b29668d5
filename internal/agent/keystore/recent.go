package keystore

import (
	"bytes"
	"sync"
)

// maxRecentSets limits the key sets that are kept in memory, ready to sign. A parsed RSA key takes
// about 6 kB of memory. To parse it again takes a quarter of the time of one signature.
const maxRecentSets = 20_000

// recentSets keeps the key sets that were last read from a file, with their parsed keys. The zero value
// is empty. It is safe for concurrent use.
type recentSets struct {
	mu    sync.Mutex // guards byKey
	byKey map[string]recentSet
}

// A recentSet is a decrypted key set, with the nonce of the encrypted value from which it was read.
// Each write uses a new nonce, so the set is current for as long as the value in the file has the
// same nonce.
type recentSet struct {
	nonce [nonceSize]byte
	set   *KeySet
}

// get returns the cached key set for the database key, if that set was decrypted from value, which
// is what the file holds now. Otherwise it returns nil.
func (r *recentSets) get(key, value []byte) *KeySet {
	r.mu.Lock()
	recent := r.byKey[string(key)]
	r.mu.Unlock() // before reading value, which may fault
	if !bytes.HasPrefix(value, recent.nonce[:]) {
		return nil
	}
	return recent.set
}

// add caches set, which was decrypted from value, under the database key. If the cache is full, add
// first drops an arbitrary set.
func (r *recentSets) add(key, value []byte, set *KeySet) {
	recent := recentSet{[nonceSize]byte(value), set}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byKey == nil {
		r.byKey = map[string]recentSet{}
	}
	if len(r.byKey) >= maxRecentSets {
		for other := range r.byKey {
			delete(r.byKey, other)
			break
		}
	}
	r.byKey[string(key)] = recent
}

func (r *recentSets) clear() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byKey = nil
}
