package cluster

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"time"

	"authd/cluster/disk"
	"authd/cluster/keyring"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
)

// initialIndex is the index of the snapshot that [Create] writes.
const initialIndex = 1

// Create writes the data of a new cluster, whose only member is the node that c describes. It uses
// the fields ID, DataDir, Advertise, KEKs, Release and Now. The caller must have locked the data
// directory, which must hold no store.
func Create(c Config, settings state.Settings, ca nodes.CA) error {
	rootSecret, err := keyring.New(keyring.Config{
		State:  state.Empty,
		KEKs:   c.KEKs,
		Random: rand.Reader,
	}).NewRootSecret(rand.Reader)
	if err != nil {
		return err
	}
	// A new cluster has no older nodes, so it starts at the newest storage version.
	version := state.StorageVersion{Number: state.MaxStorageVersion, Release: c.Release}
	a := state.Empty().NewApplier()
	for _, command := range []state.Command{
		state.SetStorageVersion{StorageVersion: version},
		rootSecret,
		state.SetSettings{Settings: settings},
		nodes.SetCA{CA: ca},
	} {
		results := a.Apply(initialIndex, []state.Entry{{At: c.Now().Unix(), Actor: "local", Command: command}})
		if rejection := results[0].Rejection; rejection != nil {
			return fmt.Errorf("creating the cluster: %w", rejection)
		}
	}
	a.RecordMember(c.ID)
	st, _ := a.Finish()
	r := Recovery{
		Survivor:    Member{ID: c.ID, Address: c.Advertise, Voter: true},
		LastIndex:   initialIndex,
		term:        1,
		storeConfig: offlineStoreConfig(c.ID, c.DataDir, slog.New(slog.DiscardHandler)),
	}
	// A failure must leave no part of a store, or the directory would count as a node's.
	staging, err := os.MkdirTemp(c.DataDir, "create-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(staging)
	if err := r.writeStore(staging, st); err != nil {
		return err
	}
	return disk.MoveStore(staging, c.DataDir)
}

// HasStore reports whether dir holds any part of a node's data. Unlike [HasData], it also does so
// if the data is damaged.
func HasStore(dir string) bool { return disk.HasStore(dir) }

// SetNodeAside makes room for a new node in the data directory of a stopped one. It moves the old
// node's data and the extra files to the returned directory.
func SetNodeAside(dir string, extra ...string) (string, error) {
	path := disk.NewSetAsidePath(dir, time.Now())
	// v0.11.0 has the two directories, and needs them if the operator goes back.
	extra = append(extra, CAFileName, "audit", "reads")
	if err := disk.MoveStore(dir, path, extra...); err != nil {
		return "", fmt.Errorf("moving the data to %s: %w", path, err)
	}
	return path, setDataAside(dir, path)
}
