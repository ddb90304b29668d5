package signing

import (
	"bytes"
	"reflect"
	"sync"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
)

const (
	// maxOpen bounds the keys that are kept open, at some 9 KiB each with their document.
	maxCachedKeys = 16384
	// openIdle is how long a key that nobody asks for stays open at least; at most it is
	// twice as long. Mail servers ask every minute.
	cacheSweepInterval = 5 * time.Minute
)

// openKeys are private keys as signers get them. To open one costs 0.9 ms, because all of
// an RSA key is checked; a mail server asks every minute, and its key changes every few months.
//
// A key is found by its sealed key, and by what that was sealed for. So a key that was
// revoked, replaced or sealed anew is never found again, and nor is that of a domain that
// does not sign. It leaves memory within ten minutes. Go cannot wipe it.
//
// Who can read the memory of this process gets these keys. But the key-encryption key is in
// the same memory, and opens all keys of the disk.
type keyCache struct {
	mu             sync.Mutex // guards what follows; taken by every request of a signer
	keys           map[sealedKeyID]*keyCacheEntry
	replies        map[replyCacheKey]*cachedReply
	sweepScheduled bool // a sweep will come
	// machine is the state that mail servers were last answered from, and turn counts such states.
	lastState  state.State
	generation uint64
}

// signingQuestion is what a mail server asks: whose mail it is, as the token and the path say, and the domain in From:.
type replyCacheKey struct{ token, tenant, from string }

// signingText is the document that answers a question.
type cachedReply struct {
	generation uint64 // the state that it was made from
	doc        api.SigningDocument
	body       []byte
	keys       []keyRef
}

// givenKey is a private key in a reply.
type keyRef struct {
	domain             state.ID
	id, name, selector string // id is that of the domain, as text
	key                uint32
}

// openKey is what a sealed key was sealed for, and the key itself.
type sealedKeyID struct {
	domain state.ID
	id     uint32
	sealed string
}

type keyCacheEntry struct {
	decryptedKey
	used bool // since the last sweep
}

func newKeyCache() *keyCache {
	return &keyCache{keys: make(map[sealedKeyID]*keyCacheEntry), replies: make(map[replyCacheKey]*cachedReply)}
}

// get finds a key that is open.
func (c *keyCache) get(id state.ID, k *keys.Key) (decryptedKey, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	entry, ok := c.keys[sealedKeyID{id, k.ID, string(k.Sealed)}]
	if !ok {
		return decryptedKey{}, false
	}
	entry.used = true
	return entry.decryptedKey, true
}

// put keeps a key open. Where there is no room any other makes some.
func (c *keyCache) put(id state.ID, k *keys.Key, r decryptedKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.keys) >= maxCachedKeys {
		for other := range c.keys {
			delete(c.keys, other)
			break
		}
	}
	c.keys[sealedKeyID{id, k.ID, string(k.Sealed)}] = &keyCacheEntry{decryptedKey: r, used: true}
	if !c.sweepScheduled {
		c.sweepScheduled = true
		time.AfterFunc(cacheSweepInterval, c.sweep)
	}
}

// reply finds the reply to a question that was asked before, if nothing in the cluster has changed since.
func (c *keyCache) getReply(st state.State, q replyCacheKey) *cachedReply {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.replies[q]; old != nil && old.generation == c.generationOf(st) {
		return old
	}
	return nil
}

// turnOf numbers a state. The caller holds mu.
func (c *keyCache) generationOf(st state.State) uint64 {
	if st != c.lastState {
		c.lastState, c.generation = st, c.generation+1
	}
	return c.generation
}

// encode makes the reply to a question, and keeps it. To write keys as JSON costs more than all else, so a document that says
// the same as before keeps its text.
func (c *keyCache) putReply(st state.State, q replyCacheKey, doc *api.SigningDocument, delivered []keyRef) *cachedReply {
	reply := &cachedReply{doc: *doc, keys: delivered}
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
	reply.generation = c.generationOf(st)
	c.replies[q] = reply
	return reply
}

// sweep forgets the keys that nobody asked for since the last one.
func (c *keyCache) sweep() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.replies)
	c.lastState = state.State{} // it may be an old one, which nobody else needs
	for key, k := range c.keys {
		if !k.used {
			delete(c.keys, key)
		}
		k.used = false
	}
	if c.sweepScheduled = len(c.keys) > 0; c.sweepScheduled {
		time.AfterFunc(cacheSweepInterval, c.sweep)
	}
}
