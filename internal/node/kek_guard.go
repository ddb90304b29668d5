package node

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"sync"

	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/keys"
)

// protectKEKsInUse keeps store from dropping or changing a KEK version that decrypts data in the
// current state.
func protectKEKsInUse(store keys.KEKStore, currentState func() state.State) {
	guarded, ok := store.(interface{ SetGuard(keys.KEKReloadGuard) })
	if !ok {
		return
	}
	// A rejected file is checked again on each use, so the result of scanning the domains is
	// cached.
	var verified sync.Map // fingerprints of versions known to decrypt data
	guarded.SetGuard(func(old, next keys.KEKStore) error {
		st := currentState()
		for _, v := range kekVersionsInUse(st) {
			fingerprint := kekFingerprint(old, v)
			if fingerprint == 0 || fingerprint == kekFingerprint(next, v) {
				continue
			}
			if _, ok := verified.Load(fingerprint); ok || keyring.CanOpenKEKVersion(st, old, v) {
				verified.Store(fingerprint, true)
				return fmt.Errorf("%w: version %d is still in use: restore it in keys.kek_file, "+
					"or make keys.kek_command print it", keyring.ErrWrongKEK, v)
			}
		}
		return nil
	})
}

// kekVersionsInUse returns the KEK versions with which data in st is encrypted, in ascending order.
func kekVersionsInUse(st state.State) []uint16 {
	counts := st.SealedCountByKEK()
	maps.DeleteFunc(counts, func(_ uint16, n int) bool { return n == 0 })
	return slices.Sorted(maps.Keys(counts))
}

// kekFingerprint returns a fingerprint of a version in store, or 0 if store lacks that version.
func kekFingerprint(store keys.KEKStore, version uint16) uint64 {
	mac, err := store.MAC(version, []byte("authd KEK fingerprint"))
	if err != nil {
		return 0
	}
	return binary.BigEndian.Uint64(mac[:])
}
