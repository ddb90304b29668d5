package keystore

import (
	"bytes"
	"sync"
)

// maxRecentSets limits the key sets that are kept in memory, ready to sign. Parsing an RSA key
// again costs a quarter of a signature, and keeping it about 6 kB.
const maxRecentSets = 20_000

// recentSets keeps the key sets that were last read from a file, with their parsed keys. The zero value
// is empty. It is safe for concurrent use.
type recentSets struct {
	mu    sync.Mutex // guards byKey
	byKey map[string]recentSet
}

// A recentSet is current for as long as the stored value has the same nonce.
type recentSet struct {
	nonce [nonceSize]byte
	set   *KeySet
}

// get returns the set that was added for the sealed value under key, or nil.
func (r *recentSets) get(key, value []byte) *KeySet {
	r.mu.Lock()
	recent := r.byKey[string(key)]
	r.mu.Unlock() // before reading value, which may fault
	if !bytes.HasPrefix(value, recent.nonce[:]) {
		return nil
	}
	return recent.set
}

// add keeps set, which is the content of the sealed value under key. It may drop a random other set.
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
