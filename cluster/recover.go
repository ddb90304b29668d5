package cluster

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/keyring"
	"authd/cluster/peer"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A recovery keeps the entries after the applied index, because other nodes may have acknowledged
// them.
//
// If a majority of the old nodes is still running and was merely unreachable from the recovered
// node, there are two clusters. The old one lacks a serving node, so it cannot confirm a new key.
// Each of its domains therefore makes at most one planned switch, to a key that the recovered node
// also serves until it replaces that key (TestPartitionedOldEpochActivatesNoNewKeys).

// A Recovery turns the only surviving node into a single-node cluster. Nothing is written before
// [Recovery.Commit].
type Recovery struct {
	// Survivor is this node, which becomes the only member. LostMembers are the others. A member
	// that appeared only in lost log entries has no address.
	Survivor    Member
	LostMembers []Member
	// AppliedIndex is the last entry that this node had applied, and LastIndex is the end of its
	// log. The entries between the two are kept, because other nodes may have acknowledged them.
	// Entries that only other nodes had are lost.
	AppliedIndex, LastIndex uint64
	// IndexBeforeDataLoss is the index that this node had reached before its disk lost the entries
	// after LastIndex, or 0 if it lost none.
	IndexBeforeDataLoss uint64
	// SkippedEntries lists the entries up to LastIndex that are unreadable. Their changes are lost.
	SkippedEntries []SkippedEntry
	// NumDomains is the number of domains in the recovered state.
	NumDomains int

	storeConfig disk.Config
	state       state.State
	term        uint64
	config      raft.Configuration // the last one on disk
}

// A SkippedEntry is a log entry that a [Recovery] cannot read.
type SkippedEntry struct {
	Index uint64
	// After is the cluster time of the last readable change before the entry.
	After time.Time
	Err   error
}

// OpenRecovery reads the data directory of a stopped node and prepares its recovery. address is the
// node's new peer address, or "" to keep the old one. The caller must keep the node from starting
// until [Recovery.Commit] has returned.
func OpenRecovery(id, dir, address string, logger *slog.Logger) (*Recovery, error) {
	r := &Recovery{state: state.Empty(), storeConfig: offlineStoreConfig(id, dir, logger)}
	err := r.readStore()
	if err == nil {
		err = r.findMembers(id, address)
	}
	if err != nil {
		return nil, fmt.Errorf("recovering %s: %w", id, err)
	}
	r.NumDomains = r.state.DomainCount()
	return r, nil
}

// offlineStoreConfig configures the store of a node that is not running.
func offlineStoreConfig(id, dir string, logger *slog.Logger) disk.Config {
	return disk.Config{
		Dir: dir, ID: id, Logger: logger, RaftLogger: newRaftLogger(logger),
		OnFailure: func(error) {}, CheckSpace: func(int64) error { return nil },
	}
}

// readStore builds the state from the newest readable snapshot and the log.
func (r *Recovery) readStore() (err error) {
	if err := CheckDataDir(r.storeConfig.Dir); err != nil {
		return err
	}
	store, err := disk.OpenReadOnly(r.storeConfig)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	r.AppliedIndex = store.Position.AppliedIndex
	st, meta, ok, err := store.LoadNewestSnapshot()
	if err != nil {
		return err
	}
	if ok {
		r.state, r.config = st, meta.Configuration
		r.LastIndex, r.term = meta.Index, meta.Term
	}
	if err := r.applyLog(store); err != nil {
		return err
	}
	if reached := max(r.AppliedIndex, store.Position.CatchUpIndex, store.LastIndex); reached > r.LastIndex {
		r.IndexBeforeDataLoss = reached
	}
	if path := interruptedRecoveryData(r.storeConfig.Dir); r.term == 0 && path != "" {
		return fmt.Errorf("an interrupted recovery left this node's data in %s. Move it back, "+
			"and then repeat this command: mv %[1]s/* %s/", path, r.storeConfig.Dir)
	}
	if r.term == 0 && disk.HasSetAsideData(r.storeConfig.Dir) {
		return fmt.Errorf("the data directory contains no state to recover; "+
			"restore a backup on a new machine (authd init --restore) or, to use earlier data, "+
			"move its files back from %s and repeat this command", filepath.Join(r.storeConfig.Dir, disk.SetAsideDir))
	}
	if r.term == 0 {
		return errors.New("the data directory contains no state to recover; restore a backup on a new machine with: " +
			"authd init --restore")
	}
	return nil
}

// applyLog applies the entries after r.LastIndex. It skips those that are unreadable or missing,
// unless the log does not even reach back to the snapshot.
func (r *Recovery) applyLog(store *disk.ReadOnlyStore) error {
	if store.FirstIndex > r.LastIndex+1 {
		return nil
	}
	var a applier
	a.beginBatch(r.state)
	defer func() { r.state = a.endBatch() }()
	afterGap := false // entries have been skipped since the last command
	for index := r.LastIndex + 1; index <= store.LastIndex && len(r.SkippedEntries) < maxSkippedEntries; index++ {
		r.LastIndex = index
		var l raft.Log
		var commands []state.Entry
		err := store.GetLog(index, &l)
		if err == nil {
			r.term = max(r.term, l.Term)
			commands, err = decodeEntry(&l)
		}
		switch {
		case errors.Is(err, state.ErrIncompatibleRelease) && index <= r.AppliedIndex:
			return err // the release that applied the entry can read it
		case err != nil:
			r.SkippedEntries = append(r.SkippedEntries, SkippedEntry{index, time.Unix(a.currentState().Time(), 0), err})
			afterGap = true
			continue
		case l.Type == raft.LogConfiguration:
			r.config = raft.DecodeConfiguration(l.Data)
		case l.Type != raft.LogCommand:
			continue
		}
		if afterGap && len(commands) > 0 {
			// A skipped entry may have recorded a jump of cluster time. So the gap counts as a jump, which
			// does not shorten the waits of keys.
			jump := state.Entry{Actor: "node-recover", Command: state.AdvanceTime{To: commands[0].At}}
			commands = slices.Insert(commands, 0, jump)
			afterGap = false
		}
		a.applyEntry(&l, commands)
	}
	return nil
}

// maxSkippedEntries is the number of unreadable entries at which a recovery gives up the rest of the
// log.
const maxSkippedEntries = 1000

// findMembers divides the last Raft configuration into r.Survivor, which is the node id, and
// r.LostMembers, which are all others. If address is not empty, it becomes the survivor's address.
func (r *Recovery) findMembers(id, address string) error {
	for _, s := range r.config.Servers {
		if m := fromRaftServer(s); m.ID == id {
			r.Survivor = m
		} else {
			r.LostMembers = append(r.LostMembers, m)
		}
	}
	if r.IndexBeforeDataLoss > 0 || len(r.SkippedEntries) > 0 {
		// The lost entries may have added nodes.
		known, err := openKnownPeers(filepath.Join(r.storeConfig.Dir, knownPeersFile))
		if err != nil {
			return err
		}
		isLost := func(other string) bool { return containsMember(r.LostMembers, other) }
		for _, other := range slices.DeleteFunc(known.listExcept(id), isLost) {
			r.LostMembers = append(r.LostMembers, Member{ID: other})
		}
	}
	if r.Survivor.ID == "" && address == "" {
		return errors.New("this node's log shows that it was deleted from the cluster; " +
			"specify its address to recover from it anyway")
	}
	r.Survivor.ID, r.Survivor.Voter = id, true
	if address != "" {
		r.Survivor.Address = address
	}
	return nil
}

// recoveryStagingDir is the subdirectory of the data directory in which a recovery writes the new
// store.
const recoveryStagingDir = "recovery.tmp"

// interruptedRecoveryData returns the newest set-aside directory in dir if a recovery was
// interrupted there, and "" otherwise.
func interruptedRecoveryData(dir string) string {
	if _, err := os.Stat(filepath.Join(dir, recoveryStagingDir)); err != nil {
		return ""
	}
	entries, err := os.ReadDir(filepath.Join(dir, disk.SetAsideDir))
	if err != nil || len(entries) == 0 {
		return ""
	}
	return filepath.Join(dir, disk.SetAsideDir, entries[len(entries)-1].Name())
}

// Commit completes the recovery. It writes a new store with one snapshot, whose configuration
// contains only this node, and moves the old store aside, to the returned path. The operator's
// statement about the lost members goes into the audit log.
func (r *Recovery) Commit(statement string) (setAsidePath string, err error) {
	dir, now := r.storeConfig.Dir, time.Now()
	staging := filepath.Join(dir, recoveryStagingDir)
	if err := os.RemoveAll(staging); err != nil {
		return "", err
	}
	if err := r.writeStore(staging, r.recoveredState(statement, now)); err != nil {
		return "", errors.Join(err, os.RemoveAll(staging))
	}
	setAsidePath = disk.NewSetAsidePath(dir, now)
	if err := setDataAside(dir, setAsidePath); err != nil {
		return "", err
	}
	if err := disk.MoveStore(staging, dir); err != nil {
		return "", fmt.Errorf("moving the recovered data from %s: %w", staging, err)
	}
	return setAsidePath, os.Remove(staging)
}

// writeStore creates a store in dir that holds st.
func (r *Recovery) writeStore(dir string, st state.State) (err error) {
	config := r.storeConfig
	config.Dir = dir
	store, err := disk.Open(config)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	members := raft.Configuration{Servers: []raft.Server{toRaftServer(r.Survivor)}}
	_, addrEncoder := raft.NewInmemTransport(members.Servers[0].Address) // used only to encode addresses
	defer addrEncoder.Close()
	sink, err := store.Snapshots.Create(raft.SnapshotVersionMax, r.LastIndex, r.term, members, r.LastIndex, addrEncoder)
	if err != nil {
		return fmt.Errorf("writing snapshot: %w", err)
	}
	if err := st.WriteSnapshot(sink); err != nil {
		return errors.Join(fmt.Errorf("writing snapshot: %w", err), sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return fmt.Errorf("writing snapshot: %w", err)
	}
	return errors.Join(
		store.SetStorageVersion(st.StorageVersion()),
		store.Log.SetCurrentTerm(r.term),
		store.Applied.Update(func(v *disk.Position) {
			v.AppliedIndex, v.InstalledSnapshotIndex = r.LastIndex, r.LastIndex
		}),
	)
}

// replacedSecretSize is the size in bytes of the root secret and of a TSIG key.
const replacedSecretSize = 32

// restoreEarlierBackup is the remedy for a state that an intruder has damaged beyond repair.
const restoreEarlierBackup = "restore an earlier backup on a new machine (authd init --restore), " +
	"and run this command there"

// ReplaceCredentials makes the recovery lock out a thief of the cluster's data and key-encryption
// key (KEK), and returns the new CA. keks must hold the versions in use, and a higher one that the
// thief does not have.
//
// It seals the DKIM keys under that version, replaces the CA, the root secret and the TSIG keys,
// deletes the other secrets, and revokes all access tokens. It does not rotate the DKIM keys, which
// takes a running cluster.
func (r *Recovery) ReplaceCredentials(keks keys.KEKStore) (nodes.CA, error) {
	st := r.state
	if isFarAhead(st, time.Now()) {
		return nodes.CA{}, fmt.Errorf(
			"cluster time, %s, is more than a day ahead, and never moves back. If this machine's clock is correct, %s",
			time.Unix(st.Time(), 0).UTC().Format(time.RFC3339), restoreEarlierBackup)
	}
	// The intruder may have overwritten any secret, and labeled it with any KEK version. So a version
	// counts as in use only if it really decrypts something.
	isInUse := func(version uint16) bool { return keyring.CanOpenKEKVersion(st, keks, version) }
	if !slices.ContainsFunc(keks.Versions(), isInUse) {
		return nodes.CA{}, fmt.Errorf(
			"%w: it decrypts nothing in this node's data. Supply all versions that were in use. If you did, %s",
			keyring.ErrWrongKEK, restoreEarlierBackup)
	}
	version := slices.Max(keks.Versions())
	if isInUse(version) {
		return nodes.CA{}, fmt.Errorf("KEK version %d is not new; add a higher version (see docs/how-to/operations.md)",
			version)
	}
	ca, err := newCAAfterCompromise(keks, st.Settings().ClusterID)
	if err != nil {
		return nodes.CA{}, err
	}
	secrets, err := newSecrets(st, keks, version)
	if err != nil {
		return nodes.CA{}, err
	}
	commands := append([]state.Command{state.SetKEK{Version: version}, nodes.SetCA{CA: ca}}, secrets...)
	for t := range st.Accounts().Tokens() {
		commands = append(commands, accounts.RevokeAccessToken{ID: t.ID})
	}
	for d := range st.Domains(state.ID{}) {
		// A key that cannot be decrypted is of no use to the cluster, and the intruder may have
		// added it to block the recovery. The key rotation replaces it.
		resealed, err := keyring.ResealDomainKeys(keks, rand.Reader, version, d)
		if err != nil {
			r.storeConfig.Logger.Warn("resealing private key", "domain", d.Name.String(), "error", err)
		}
		commands = append(commands, state.Reseal{Keys: resealed})
	}

	a := st.WithoutSecrets().NewApplier()
	for _, c := range commands {
		results := a.Apply(r.LastIndex, []state.Entry{{Actor: "node-recover", Command: c}})
		if rejection := results[0].Rejection; rejection != nil {
			return nodes.CA{}, fmt.Errorf("replacing credentials: %w; %s", rejection, restoreEarlierBackup)
		}
	}
	r.state, _ = a.Finish()
	return ca, nil
}

// newSecrets returns the commands that replace the secrets of st after a theft. They store a new
// root secret and a new TSIG key for each secondary, encrypted with the given version of the
// key-encryption key. They also disable Domain Connect, which withdraws its old key from DNS.
func newSecrets(st state.State, keks keys.KEKStore, version uint16) (commands []state.Command, err error) {
	if s := st.Settings(); s.DomainConnect != (platform.DomainConnect{}) {
		s.DomainConnect = platform.DomainConnect{} // withdraws the old key from DNS
		commands = append(commands, state.SetSettings{Settings: s})
	}
	names := []string{nodes.RootSecretName}
	for s := range st.PlatformConfig().Secondaries() {
		names = append(names, platform.SecondarySecretName(s.Name))
	}
	for _, name := range names {
		plain := make([]byte, replacedSecretSize)
		rand.Read(plain)
		sealed, err := keks.SealWithVersion(rand.Reader, version, keyring.SecretSealBinding(name), plain)
		clear(plain)
		if err != nil {
			return nil, fmt.Errorf("sealing the secret %q: %w", name, err)
		}
		commands = append(commands, nodes.PutSecret{Secret: nodes.Secret{Name: name, Sealed: sealed}})
	}
	return commands, nil
}

// If a majority of the old members is still running, it remains a cluster, and no log entry can
// tell it that it was abandoned. A recovery therefore first probes every member and name server
// that it can reach. The operator must vouch for the rest.

// livenessProbeTimeout is how long a member or name server may take to respond to a probe.
const livenessProbeTimeout = 5 * time.Second

// FindLiveMembers probes the peer addresses of the lost members. It returns a description of each
// node of this cluster, and of each process that accepts the connection without identifying itself.
func (r *Recovery) FindLiveMembers(ctx context.Context) []string { return r.findLiveMembers(ctx, nil) }

func (r *Recovery) findLiveMembers(ctx context.Context, network peer.Network) []string {
	ca, err := x509.ParseCertificate(r.state.Nodes().CA().Certificate)
	// If the state has lost the CA, any certificate may be a member's.
	isForeign := func(c *x509.Certificate) bool { return err == nil && c.CheckSignatureFrom(ca) != nil }
	return probeAll(ctx, r.LostMembers, func(ctx context.Context, m Member) string {
		cert, unresponsive := peer.FetchCertificate(ctx, network, m.Address)
		switch {
		case unresponsive:
			return fmt.Sprintf("an unidentified process accepts connections at %s, the address of node %s",
				m.Address, m.ID)
		case cert == nil || (isForeign(cert) && !isPlaceholder(cert, m.ID)):
			return ""
		}
		return fmt.Sprintf("node %s is still running at %s", peer.NodeIDFromCert(cert), m.Address)
	})
}

// FindLiveNameServers returns a description of each of the cluster's name server addresses that
// answers authoritatively for a platform zone. This node is stopped, so such an answer comes from
// the old cluster or from its replacement. Old nodes may be reachable by DNS even if their peer
// addresses are not.
func (r *Recovery) FindLiveNameServers(ctx context.Context) []string {
	client := zone.NewClient()
	defer client.Close()
	return r.findLiveNameServers(ctx, client.Query)
}

func (r *Recovery) findLiveNameServers(
	ctx context.Context, query func(ctx context.Context, server string, q []zone.Question) ([][]byte, error),
) []string {
	var apex dnsdata.Name
	for p := range r.state.PlatformConfig().AllZones() {
		apex = p.Apex
		break
	}
	var servers []string
	for s := range r.state.PlatformConfig().NameServers() {
		for _, a := range s.Addresses {
			servers = append(servers, net.JoinHostPort(a.String(), "53"))
		}
	}
	if apex.String() == "" {
		return nil
	}
	return probeAll(ctx, servers, func(ctx context.Context, server string) string {
		replies, err := query(ctx, server, []zone.Question{{Name: apex, Type: dnsdata.TypeSOA}})
		if err != nil || len(replies[0]) < 4 {
			return ""
		}
		const authoritative, rcode = 4, 15 // RFC 1035, section 4.1.1
		if replies[0][2]&authoritative == 0 || replies[0][3]&rcode != 0 {
			return ""
		}
		return fmt.Sprintf("%s still answers DNS queries for %s", server, apex)
	})
}

// probeAll calls probe for all targets concurrently, and returns the nonempty results in the order
// of targets.
func probeAll[T any](ctx context.Context, targets []T, probe func(ctx context.Context, target T) string) []string {
	ctx, cancel := context.WithTimeout(ctx, livenessProbeTimeout)
	defer cancel()
	found := make([]string, len(targets))
	var wg sync.WaitGroup
	for i, target := range targets {
		wg.Go(func() { found[i] = probe(ctx, target) })
	}
	wg.Wait()
	return slices.DeleteFunc(found, func(s string) bool { return s == "" })
}

// recoveredState returns the state with which the recovered cluster starts. Its epoch, the number
// that tells its nodes from those of the old cluster, is raised. Its audit log has the operator's
// statement, and the lost members are marked as down, so that no change waits for them.
func (r *Recovery) recoveredState(statement string, at time.Time) state.State {
	newEntry := func(c state.Command) state.Entry {
		return state.Entry{Actor: "node-recover", Reason: statement, Command: c}
	}
	lost := make([]string, len(r.LostMembers))
	for i, m := range r.LostMembers {
		lost[i] = m.ID
	}
	entries := []state.Entry{newEntry(state.RecordClusterEvent{
		Action:                 state.ClusterRecovered,
		Node:                   r.Survivor.ID,
		NodesRemovedByRecovery: lost}),
	}
	for _, m := range r.LostMembers {
		entries = append(entries,
			newEntry(nodes.EndJoin{ID: m.ID, NodeRemoved: true}),
			newEntry(nodes.MarkDown{Node: m.ID}))
	}
	// Raft's own entries do not advance the state's index, but the snapshot covers them too.
	st, _, _ := r.state.Apply(r.LastIndex, entries)
	return st.WithNextEpoch(at.Unix())
}
