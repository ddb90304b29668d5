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
	maxOpen = 16384
	// openIdle is how long a key that nobody asks for stays open at least; at most it is
	// twice as long. Mail servers ask every minute.
	openIdle = 5 * time.Minute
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
type openKeys struct {
	mu    sync.Mutex // guards what follows; taken by every request of a signer
	keys  map[openKey]*opened
	texts map[signingQuestion]*signingText
	armed bool // a sweep will come
	// machine is the state that mail servers were last answered from, and turn counts such states.
	machine state.State
	turn    uint64
}

// signingQuestion is what a mail server asks: whose mail it is, as the token and the path say, and the domain in From:.
type signingQuestion struct{ token, tenant, from string }

// signingText is the document that answers a question.
type signingText struct {
	turn uint64 // the state that it was made from
	of   api.SigningDocument
	body []byte
	keys []givenKey
}

// givenKey is a private key in a reply.
type givenKey struct {
	domain             state.ID
	id, name, selector string // id is that of the domain, as text
	key                uint32
}

// openKey is what a sealed key was sealed for, and the key itself.
type openKey struct {
	domain state.ID
	id     uint32
	sealed string
}

type opened struct {
	released
	used bool // since the last sweep
}

func newOpenKeys() *openKeys {
	return &openKeys{keys: make(map[openKey]*opened), texts: make(map[signingQuestion]*signingText)}
}

// get finds a key that is open.
func (o *openKeys) get(id state.ID, k *keys.Key) (released, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	found, ok := o.keys[openKey{id, k.ID, string(k.Sealed)}]
	if !ok {
		return released{}, false
	}
	found.used = true
	return found.released, true
}

// put keeps a key open. Where there is no room any other makes some.
func (o *openKeys) put(id state.ID, k *keys.Key, r released) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.keys) >= maxOpen {
		for other := range o.keys {
			delete(o.keys, other)
			break
		}
	}
	o.keys[openKey{id, k.ID, string(k.Sealed)}] = &opened{released: r, used: true}
	if !o.armed {
		o.armed = true
		time.AfterFunc(openIdle, o.sweep)
	}
}

// reply finds the reply to a question that was asked before, if nothing in the cluster has changed since.
func (o *openKeys) reply(m state.State, q signingQuestion) *signingText {
	o.mu.Lock()
	defer o.mu.Unlock()
	if old := o.texts[q]; old != nil && old.turn == o.turnOf(m) {
		return old
	}
	return nil
}

// turnOf numbers a state. The caller holds mu.
func (o *openKeys) turnOf(m state.State) uint64 {
	if m != o.machine {
		o.machine, o.turn = m, o.turn+1
	}
	return o.turn
}

// encode makes the reply to a question, and keeps it. To write keys as JSON costs more than all else, so a document that says
// the same as before keeps its text.
func (o *openKeys) encode(m state.State, q signingQuestion, doc *api.SigningDocument, given []givenKey) *signingText {
	text := &signingText{of: *doc, keys: given}
	o.mu.Lock()
	old := o.texts[q]
	o.mu.Unlock()
	if old != nil && reflect.DeepEqual(old.of, *doc) {
		text.body = old.body
	} else {
		text.body = bytes.TrimSpace(request.EncodeJSON(doc))
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.texts) >= maxOpen {
		clear(o.texts)
	}
	text.turn = o.turnOf(m)
	o.texts[q] = text
	return text
}

// sweep forgets the keys that nobody asked for since the last one.
func (o *openKeys) sweep() {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(o.texts)
	o.machine = state.State{} // it may be an old one, which nobody else needs
	for key, k := range o.keys {
		if !k.used {
			delete(o.keys, key)
		}
		k.used = false
	}
	if o.armed = len(o.keys) > 0; o.armed {
		time.AfterFunc(openIdle, o.sweep)
	}
}
