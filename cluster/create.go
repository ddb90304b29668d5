package cluster

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"authd/cluster/disk"
	"authd/cluster/keyring"
	"authd/state"
	"authd/state/nodes"
)

// Create writes the data of a new cluster, whose only member is the node that c describes. It uses
// the fields ID, DataDir, Advertise, KEKs, Release and Now. The caller must have locked the data
// directory.
//
// Create calls install once the new store is on disk, but not yet in place, so that a full disk
// harms no old node. When install returns, the directory must hold no store.
func Create(c Config, settings state.Settings, ca nodes.CA, install func() error) error {
	// A new cluster has no older nodes, so it starts at the newest storage version.
	return create(c, state.Empty(), ca, install, state.SetStorageVersion{StorageVersion: c.newestStorageVersion()},
		state.SetSettings{Settings: settings})
}

// A Restore is a backup that is ready to become a new cluster. Nothing is written before
// [Restore.Commit].
type Restore struct {
	State state.State // see [state.State.ForNewCluster]
	CA    nodes.CA    // the backup's, which State lacks
	// NodeID is an ID that no known node of the old cluster has had. Old nodes may still run, and
	// have the same CA. One that took the new node for its peer would hear that it is no member, and
	// stop answering.
	NodeID string
}

// PrepareRestore converts a verified backup, or returns an error if it cannot be used. It uses
// c.Release and c.Now. c.ID and c.DataDir describe the node that this machine has been so far,
// which may have joined after the backup, like the last leader that it followed.
func PrepareRestore(c Config, backup state.State) (Restore, error) {
	if isFarAhead(backup, c.Now()) {
		return Restore{}, fmt.Errorf("the backup's time, %s, is more than a day ahead, and cluster time never "+
			"moves back; correct this machine's clock, or restore an earlier backup",
			time.Unix(backup.Time(), 0).UTC().Format(time.RFC3339))
	}
	used := append([]string{c.ID}, backup.History().MemberIDs()...)
	if known, err := openKnownPeers(filepath.Join(c.DataDir, knownPeersFile)); err == nil { // the disk may be damaged
		used = append(used, known.listExcept(c.ID)...)
	}
	st, err := backup.ForNewCluster(c.Now().Unix(), c.newestStorageVersion())
	return Restore{State: st, CA: backup.Nodes().CA(), NodeID: backup.Nodes().NextNodeID(used)}, err
}

// Commit is like [Create], but the cluster begins with r.State. c.ID should be r.NodeID.
func (r Restore) Commit(c Config, ca nodes.CA, install func() error) error {
	return create(c, r.State, ca, install, state.RecordClusterEvent{Action: state.ClusterRestored})
}

func (c Config) newestStorageVersion() state.StorageVersion {
	return state.StorageVersion{Number: state.MaxStorageVersion, Release: c.Release}
}

// create applies commands to st, adds the CA and any missing root secret, and writes the store.
func create(c Config, st state.State, ca nodes.CA, install func() error, commands ...state.Command) error {
	if _, ok := st.Nodes().Secret(nodes.RootSecretName); !ok {
		kr := keyring.New(keyring.Config{State: state.Empty, KEKs: c.KEKs, Random: rand.Reader})
		rootSecret, err := kr.NewRootSecret(rand.Reader)
		if err != nil {
			return err
		}
		commands = append(commands, rootSecret)
	}
	// The log continues that of a backup, whose idempotent results name its entries.
	index := st.Index() + 1
	a := st.NewApplier()
	for _, command := range append(commands, nodes.SetCA{CA: ca}) {
		results := a.Apply(index, []state.Entry{{At: c.Now().Unix(), Actor: "local", Command: command}})
		if rejection := results[0].Rejection; rejection != nil {
			return fmt.Errorf("creating the cluster: %w", rejection)
		}
	}
	a.RecordMember(c.ID)
	st, _ = a.Finish()
	r := Recovery{
		Survivor:    Member{ID: c.ID, Address: c.Advertise, Voter: true},
		LastIndex:   index,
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
		return fmt.Errorf("no data was changed: %w", err)
	}
	if err := install(); err != nil {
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
