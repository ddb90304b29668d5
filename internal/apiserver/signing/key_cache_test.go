package signing

import (
	"bytes"
	"strconv"
	"testing"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/state"
)

func TestKeyCacheMatchesDomainIDAndCiphertext(t *testing.T) {
	cache := newKeyCache()
	id := state.ID{1}
	k := keys.Key{SealedPrivateKey: []byte("sealed")}
	cache.put(id, k, decryptedKey{PEM: "key"})
	if got, ok := cache.get(id, k); !ok || got.PEM != "key" {
		t.Fatalf("get() after put: found = %t, want the stored key", ok)
	}
	for name, other := range map[string]struct {
		id  state.ID
		key keys.Key
	}{
		"another domain": {state.ID{2}, k},
		"resealed":       {id, keys.Key{SealedPrivateKey: []byte("resealed")}},
		"revoked":        {id, keys.Key{}},
	} {
		if _, ok := cache.get(other.id, other.key); ok {
			t.Errorf("%s: get() found the key, want a miss", name)
		}
	}
}

func TestKeyCacheEvictsAndSweeps(t *testing.T) {
	cache := newKeyCache()
	for i := range maxCachedKeys + 10 {
		cache.put(state.ID{}, keys.Key{SealedPrivateKey: []byte(strconv.Itoa(i))}, decryptedKey{})
	}
	if len(cache.keys) != maxCachedKeys {
		t.Errorf("cache holds %d keys, want %d", len(cache.keys), maxCachedKeys)
	}
	cache.sweep()
	last := keys.Key{SealedPrivateKey: []byte(strconv.Itoa(maxCachedKeys + 9))}
	cache.get(state.ID{}, last)
	cache.sweep()
	if len(cache.keys) != 1 {
		t.Errorf("cache holds %d keys after a sweep in which one was used, want 1", len(cache.keys))
	}
	cache.sweep()
	if len(cache.keys) != 0 || cache.sweepScheduled {
		t.Errorf("idle cache holds %d keys, sweep scheduled = %t, want 0, false", len(cache.keys), cache.sweepScheduled)
	}
}

// The cache must never return the encoding of a different document.
func TestReplyCacheReencodesChangedDocument(t *testing.T) {
	cache := newKeyCache()
	q := replyCacheKey{"mta", "", "customer.example"}
	doc := api.SigningDocument{
		Selectors:  []api.SigningKey{{Selector: "a", PublicKey: "MII", PrivateKey: "one"}},
		Selector:   "a",
		PrivateKey: "one",
		Domain:     "send.customer.example",
	}
	before, _, _ := state.Empty().Apply(1, nil)
	after, _, _ := before.Apply(2, nil)
	first := cache.putReply(before, q, &doc)
	if cache.getReply(before, q) != first {
		t.Error("getReply() missed for the same state and token")
	}
	if cache.getReply(after, q) != nil {
		t.Error("getReply() hit for another state")
	}
	if cache.getReply(after, replyCacheKey{"other", "", q.fromDomain}) != nil {
		t.Error("getReply() hit for another token")
	}
	if same := cache.putReply(after, q, &doc); &same.body[0] != &first.body[0] {
		t.Error("putReply() encoded an unchanged document again, want the previous encoding")
	}
	for name, change := range map[string]func(*api.SigningDocument){
		"another bounce host": func(s *api.SigningDocument) { s.ReturnPathDomain = "b.example" },
		"unverifiable":        func(s *api.SigningDocument) { s.Unverifiable = true },
		"another selector": func(s *api.SigningDocument) {
			s.Selectors = []api.SigningKey{{Selector: "b", PublicKey: "MII", PrivateKey: "one"}}
		},
	} {
		other := doc
		change(&other)
		got := string(cache.putReply(after, q, &other).body)
		want := string(bytes.TrimSpace(request.EncodeJSON(other)))
		if got != want {
			t.Errorf("%s: body = %s, want %s", name, got, want)
		}
	}
}
