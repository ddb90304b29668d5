package cluster

import (
	"bufio"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"authd/cluster/disk"
	"authd/cluster/keyring"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

// Create writes the data of a new cluster, whose only member is the node that c describes. It uses
// the fields ID, DataDir, Advertise, KEKs, Release and Now. The caller must have locked the data
// directory.
//
// The directory may still hold an old node's data. Create first writes the new data to a temporary
// place, so that it fails before any harm is done if the disk is full. It then calls install, which
// must move any old data away, and finally moves the new data into place.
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
	// NameServerMoves is applied before the first snapshot, so that no resolver sees an old address.
	NameServerMoves []state.Command
}

// ReadStoppedNode returns the last state in the data directory of a stopped node, and reports
// whether changes are missing from it because the log is damaged. To save memory, the state shares
// the parts that are equal with the state similar.
func ReadStoppedNode(id, dir string, similar state.State) (_ state.State, isDamaged bool, err error) {
	defer func() {
		if p := recover(); p != nil { // an entry that cannot be applied must not prevent a restore
			err = fmt.Errorf("applying the log: %v", p)
		}
	}()
	r := Recovery{state: state.Empty(), storeConfig: offlineStoreConfig(id, dir, slog.New(slog.DiscardHandler))}
	r.storeConfig.Similar = &similar
	err = r.readStore()
	return r.state, r.IndexBeforeDataLoss > 0 || len(r.SkippedEntries) > 0, err
}

// PrepareRestore converts a verified backup into the first state of a new cluster, or returns an
// error if the backup cannot be used. It uses c.Release and c.Now. c.ID and c.DataDir describe the
// node that this machine has been so far. That node and its peers may have joined after the backup
// was saved, so PrepareRestore avoids their IDs too when it chooses the new node's ID.
//
// A caller that uses backup afterward keeps two copies of every domain in memory.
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
	ca, id := backup.Nodes().CA(), backup.Nodes().NextNodeID(used)
	st, err := backup.ForNewCluster(c.Now().Unix(), c.newestStorageVersion())
	return Restore{State: st, CA: ca, NodeID: id}, err
}

// Commit is like [Create], but the cluster begins with r.State. c.ID should be r.NodeID.
func (r Restore) Commit(c Config, ca nodes.CA, install func() error) error {
	restored := state.RecordClusterEvent{Action: state.ClusterRestored}
	return create(c, r.State, ca, install, append(r.NameServerMoves, restored)...)
}

func (c Config) newestStorageVersion() state.StorageVersion {
	return state.StorageVersion{Number: state.MaxStorageVersion, Release: c.Release}
}

// create applies commands to st, adds the CA and any missing secrets, and writes the store.
func create(c Config, st state.State, ca nodes.CA, install func() error, commands ...state.Command) error {
	if _, ok := st.Nodes().Secret(nodes.RootSecretName); !ok {
		secrets, err := newSecrets(st, c.KEKs, slices.Max(c.KEKs.Versions()))
		if err != nil {
			return err
		}
		commands = append(commands, secrets...)
	}
	// Continue the backup's log indexes, because the results that it stores for idempotent requests
	// refer to those.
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

// SetNodeAside empties the data directory of a stopped node, so that a new node can use it. It
// moves the old node's data and the extra files to the returned directory.
func SetNodeAside(dir string, extra ...string) (string, error) {
	path := disk.NewSetAsidePath(dir, time.Now())
	if err := disk.MoveStore(dir, path, append(extra, CAFileName)...); err != nil {
		return "", fmt.Errorf("moving the data to %s: %w", path, err)
	}
	return path, setDataAside(dir, path)
}

// A backup ends with a seal, an HMAC of its snapshot that only a node with the KEK can compute.
// Without it, an attacker who controls the host that saves backups, or their storage, could add an
// access token to a backup and wait for a restore.

const (
	backupSealPrefix = "authd-seal "
	backupSealLength = len(backupSealPrefix) + 2*sha256.Size + 1 // including the final newline
)

// Backups saves the cluster's whole state. A [Restore] builds a new cluster from the result.
type Backups struct{ node *Node }

// A contextWriter is a writer that fails once its context is done.
type contextWriter struct {
	ctx context.Context
	w   io.Writer
}

func (c contextWriter) Write(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.w.Write(b)
}

// A SealStrippingReader reads the snapshot in a backup, and keeps back the seal that follows it.
// The seal is an HMAC of the snapshot, with which [SealStrippingReader.VerifySeal] detects a
// forgery.
type SealStrippingReader struct {
	r    *bufio.Reader
	sum  hash.Hash
	seal string // set at EOF; empty if the backup has no seal
}

// NewSealStrippingReader returns a SealStrippingReader for the backup in r, which need not have a
// seal (an HMAC at its end).
func NewSealStrippingReader(r io.Reader) *SealStrippingReader {
	return &SealStrippingReader{r: bufio.NewReaderSize(r, 64<<10), sum: sha256.New()}
}

// Read implements [io.Reader]. It withholds the last backupSealLength bytes until it knows whether
// they are the seal, the HMAC that ends a backup.
func (s *SealStrippingReader) Read(b []byte) (n int, err error) {
	peeked, err := s.r.Peek(backupSealLength + 1)
	limit := s.r.Buffered() - backupSealLength
	if err == io.EOF {
		limit = len(peeked)
		if limit == backupSealLength && strings.HasPrefix(string(peeked), backupSealPrefix) {
			s.seal = string(peeked)
			_, _ = s.r.Discard(limit) // cannot fail, because the bytes are buffered
			limit = 0
		}
		if limit == 0 {
			return 0, io.EOF
		}
	} else if err != nil {
		return 0, err
	}
	n, err = s.r.Read(b[:min(len(b), limit)])
	s.sum.Write(b[:n])
	return n, err
}

// Save writes a consistent snapshot of the state that this node has applied, followed by a seal (an
// HMAC that protects it from forgery), and returns the snapshot's index. If the cluster has no root
// secret yet, the seal is omitted.
func (b *Backups) Save(ctx context.Context, w io.Writer) (index uint64, err error) {
	st, sum := b.node.State(), sha256.New()
	// Check the KEK first, because the API cannot report an error to its client after the first
	// byte.
	if _, err := b.node.Keyring.SealingKEKVersion(); err != nil {
		return 0, fmt.Errorf("sealing snapshot: %w", err)
	}
	if err := st.WriteSnapshot(contextWriter{ctx, io.MultiWriter(w, sum)}); err != nil {
		return 0, fmt.Errorf("saving snapshot: %w", err)
	}
	seal, err := computeSeal(b.node.Keyring, st, sum.Sum(nil))
	if errors.Is(err, keyring.ErrNoSecret) {
		return st.Index(), nil
	}
	if err == nil {
		_, err = io.WriteString(w, seal)
	}
	if err != nil {
		return 0, fmt.Errorf("sealing snapshot: %w", err)
	}
	return st.Index(), nil
}

// computeSeal returns the HMAC that ends a backup and protects it from forgery, for a snapshot of
// st whose SHA-256 hash is sum. The HMAC key is derived from the root secret in st, which can be
// decrypted only with the key-encryption key.
func computeSeal(kr *keyring.Keyring, st state.State, sum []byte) (string, error) {
	key, err := kr.DerivedKeyFromState(st, "backups")
	if err != nil {
		return "", err
	}
	mac := hmac.New(sha256.New, key[:])
	mac.Write(sum)
	return backupSealPrefix + hex.EncodeToString(mac.Sum(nil)) + "\n", nil
}

// VerifySeal checks the HMAC at the end of the backup, called its seal. It returns an error if the
// seal is missing or invalid, in which case an attacker without the key-encryption key (KEK) may
// have written the backup. st is the state that was read from s.
//
// After a theft of the KEK, the cluster's new CA records which versions were stolen. VerifySeal
// also rejects a seal that was made with one of those. ca must therefore come from the recovery
// file, never from the backup, which the thief could have forged. ca may be zero.
func (s *SealStrippingReader) VerifySeal(kr *keyring.Keyring, st state.State, ca nodes.CA) error {
	if s.seal == "" {
		return errors.New("the backup has no integrity seal, so an attacker may have added an access token to it. " +
			"Use another backup")
	}
	oldest, err := oldestTrustedKEKVersion(ca)
	if err != nil {
		return fmt.Errorf("parsing CA certificate: %w", err)
	}
	root, _ := st.Nodes().Secret(nodes.RootSecretName)
	if version := keys.SealingKEKVersion(root.Sealed); int(version) < oldest {
		return fmt.Errorf("the backup is sealed under KEK version %d, which was stolen, so the thief may have "+
			"forged it. Use a later backup. If you trust this one, restore it on a new machine with the previous "+
			"recovery file, and then run: authd node recover-compromised", version)
	}
	want, err := computeSeal(kr, st, s.sum.Sum(nil))
	if err != nil {
		return fmt.Errorf("verifying the backup's integrity seal: %w", err)
	}
	if !hmac.Equal([]byte(want), []byte(s.seal)) {
		return errors.New("the backup's integrity seal is invalid: the file was modified after it was saved. " +
			"Use an older backup, and find out who can write to your backups")
	}
	return nil
}
