package node

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"authd/cluster/keyring"
	"authd/internal/cmdenv"
	"authd/keys"
	"authd/state"
)

// AddKEKCmd implements "authd kek add", which appends a new version to a file of key-encryption
// keys.
type AddKEKCmd struct {
	File string `arg:"" type:"path" help:"Path of a node's key-encryption key file (keys.kek_file)."`
}

func (AddKEKCmd) Help() string {
	return `Appends a new key to the file, which you must then copy to every node. Running nodes reload the file
automatically. The new key is not used until you run "authd kek rotate".

    authd kek add /etc/authd-dns/kek
`
}

// Run appends the new version and keeps the file's owner.
func (c *AddKEKCmd) Run(env *cmdenv.Env) error {
	info, err := os.Stat(c.File)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: if the nodes use keys.kek_command, "+
			"add the new version at that command's source (see docs/how-to/operations.md)", err)
	}
	if err != nil {
		return err
	}
	var version uint16
	err = asOwner([]string{filepath.Dir(c.File)}, func() error {
		if version, err = keys.AddKEKVersion(c.File); err != nil || os.Geteuid() != 0 {
			return err
		}
		uid, gid := ownerOf(info)
		if err := os.Lchown(c.File, uid, gid); err != nil {
			return fmt.Errorf("the new key was added, but the node cannot read the file: %w", err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(env.Stdout, "Updated %s with KEK version %d. "+
		"Copy the file to every node, and then run: authd kek rotate --target-version %d\n", c.File, version, version)
	return err
}

// protectKEKsInUse keeps store from dropping or changing a version of the key-encryption key that
// is needed to decrypt data in the current state, when store reloads its keys.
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

// kekVersionsInUse returns the versions of the key-encryption key with which data in st is
// encrypted, in ascending order.
func kekVersionsInUse(st state.State) []uint16 {
	return slices.Sorted(maps.Keys(st.SealedCountByKEK()))
}

// kekFingerprint returns a fingerprint of a version in store, or 0 if store lacks that version.
func kekFingerprint(store keys.KEKStore, version uint16) uint64 {
	mac, err := store.MAC(version, []byte("authd KEK fingerprint"))
	if err != nil {
		return 0
	}
	return binary.BigEndian.Uint64(mac[:])
}
