package signing

import (
	"strconv"
	"testing"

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
