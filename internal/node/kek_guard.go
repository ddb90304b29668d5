package node

import (
	"encoding/binary"
	"fmt"

	"authd/cluster/material"
	"authd/cluster/state"
	"authd/keys"
)

// guardKEKs keeps store from replacing keys that open the root secret with keys that do not.
func guardKEKs(store keys.KEKStore, machine func() state.Machine) {
	guarded, ok := store.(interface{ SetGuard(keys.KEKGuard) })
	if !ok {
		return
	}
	guarded.SetGuard(func(old, next keys.KEKStore) error {
		m := machine()
		if _, err := material.CheckKEK(m, old); err != nil {
			return nil // there is nothing to lose
		}
		_, err := material.CheckKEK(m, next)
		return err
	})
}

// maxKEKFingerprints keeps a handMessage within handSize.
const maxKEKFingerprints = 64

// kekFingerprints returns a fingerprint of each of the newest versions in store.
func kekFingerprints(store keys.KEKStore) map[uint16]uint64 {
	prints := make(map[uint16]uint64)
	versions := store.Versions()
	for _, v := range versions[max(0, len(versions)-maxKEKFingerprints):] {
		if sum, err := store.MAC(v, []byte("authd KEK fingerprint")); err == nil {
			prints[v] = binary.BigEndian.Uint64(sum[:])
		}
	}
	return prints
}

// checkSuccessorKEKs returns an error if store opens the root secret of m, and a process with the
// given fingerprints does not.
func checkSuccessorKEKs(m state.Machine, store keys.KEKStore, prints map[uint16]uint64) error {
	v, err := material.CheckKEK(m, store)
	if err != nil || prints[v] == kekFingerprints(store)[v] {
		return nil
	}
	return fmt.Errorf("version %d of the new process's key-encryption key is wrong or missing: correct keys.kek_file or keys.kek_command, and reload again", v)
}
