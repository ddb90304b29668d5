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
				return fmt.Errorf("%w: version %d is still in use: restore it in keys.kek_file, or make keys.kek_command print it", keyring.ErrWrongKEK, v)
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

// maxKEKFingerprints keeps a handoverMessage within maxHandoverMessageSize.
const maxKEKFingerprints = 64

// kekFingerprints returns a fingerprint of each of the newest versions in store.
func kekFingerprints(store keys.KEKStore) map[uint16]uint64 {
	fingerprints := make(map[uint16]uint64)
	versions := store.Versions()
	for _, v := range versions[max(0, len(versions)-maxKEKFingerprints):] {
		fingerprints[v] = kekFingerprint(store, v)
	}
	return fingerprints
}

// checkSuccessorKEKs returns an error if a successor with the given fingerprints would drop or
// change a KEK version with which store decrypts data in st.
func checkSuccessorKEKs(st state.State, store keys.KEKStore, fingerprints map[uint16]uint64) error {
	ours := kekFingerprints(store)
	for _, v := range kekVersionsInUse(st) {
		if ours[v] != 0 && ours[v] != fingerprints[v] && keyring.CanOpenKEKVersion(st, store, v) {
			return fmt.Errorf("the new process has a wrong or missing version %d of the key-encryption key: correct keys.kek_file or keys.kek_command, and reload again", v)
		}
	}
	return nil
}
