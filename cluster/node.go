package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/auditlog"
	"authd/cluster/disk"
	"authd/cluster/keyring"
	"authd/cluster/keyusage"
	"authd/cluster/peer"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/zone"
)

// Errors that callers tell apart. A refusal is not among them: it is a Result.
var (
	// ErrNotCommitted: the write certainly did not happen; try again.
	ErrNotCommitted = errors.New("not committed")
	// ErrUnknown: the write may or may not have happened; check before trying again.
	ErrOutcomeUnknown = errors.New("outcome unknown")
	// ErrStopped: the cluster takes no writes for now, for a reason that the text
	// names; it did not happen. It is an ErrNotCommitted.
	ErrWritesStopped = fmt.Errorf("%w: writes are stopped", ErrNotCommitted)
	// ErrBusy: more is asked of the leader than it can do; it did not happen. It is
	// an ErrNotCommitted.
	ErrBusy = fmt.Errorf("%w: too many writes at once", ErrNotCommitted)
	// ErrStorageVersion: nodes with an older program could not read the write; it did not happen. It is an
	// ErrNotCommitted.
	ErrStorageVersion = fmt.Errorf("%w: not before all nodes are upgraded", ErrNotCommitted)
	// ErrNoLeader: there is no leader to take the write; it did not happen.
	ErrNoLeader = errors.New("no leader")
)

// Node is one member of the cluster, with its machine, its DNS tree and Raft. Safe for concurrent
// use once opened.
type Node struct {
	// Members are the members of the cluster, and Serving those that must answer DNS. Both are there
	// from Open on.
	Members *Members
	Serving *ServingNodes
	// Usage says which keys are in use. It is there from Open on.
	KeyUsage *keyusage.Tracker
	// Material makes, encrypts and opens keys and secrets. It is there from Open on.
	Keyring *keyring.Keyring
	// Reads is the journal that each private key passes before it leaves this node. Backups saves and
	// restores all data, and Certificates issues those of nodes. They are there from Open on.
	KeyAccessLog *auditlog.KeyAccessLog
	Backups      *Backups
	Certificates *Certificates

	config Config
	tuning nodeTuning
	logger *slog.Logger

	fence      *fence
	disk       *disk.Store
	fsm        *fsm
	boot       bootState
	knownPeers *knownPeers
	peers      *peer.Transport

	// Set by Start.
	raftInstance   atomic.Pointer[raft.Raft]
	tenure         atomic.Pointer[leaderTenure] // of the last leader known
	transport      *transport
	batcher        *proposalBatcher
	ctx            context.Context
	cancel         context.CancelFunc
	wg             sync.WaitGroup
	pendingFutures atomic.Int64 // requests that the library has not answered yet

	kekShares         kekShares   // join tokens that bring the key-encryption key
	knowsCatchUpIndex atomic.Bool // this new node has learnt which index it must reach
	logTail           logTail
	epochConflict     peerConflict
	removalClaim      peerConflict // the last peer that said that this node is no member
	removal           removalTracker
	peerRejections    atomic.Uint64 // connections and messages that were turned away
	logLimiter        LogLimiter    // for log lines that would repeat every second
	clock             *leaderClock
	term              termRunner
	auditLogs         *auditLogs
	checker           *consistencyChecker
	diskMonitor       *diskMonitor
	storageVersions   storageVersionTracker
	reachability      leaderReachability
	freshness         freshnessTracker

	configProblem atomic.Value // a string, see SetConfigurationProblem
	extraIssues   atomic.Pointer[func() []Issue]

	faults struct{ log, applied, snapshots diskFaultHook } // in tests

	closeOnce sync.Once
	closeErr  error
}

// Open builds the machine and the tree from this node's own disk, without Raft
// and without the network. An unreadable store is an error that says what to do.
func Open(c Config) (*Node, error) { return openWithTuning(c, defaultTuning()) }

func openWithTuning(c Config, t nodeTuning) (n *Node, err error) {
	if err := c.validate(); err != nil {
		return nil, err
	}
	n = &Node{config: c, tuning: t, logger: c.Logger, fence: newFence(c.Logger)}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	if err := n.initPeers(); err != nil {
		return nil, fmt.Errorf("opening node %s: %w", c.ID, err)
	}
	if err := n.openStores(false); err != nil {
		n.closeStores()
		return nil, fmt.Errorf("opening node %s: %w", c.ID, err)
	}
	zoneIndex := n.buildZoneIndex()
	n.fsm = newFSM(n.boot, zoneIndex, n.disk.Applied, n.fence, n.logger)
	n.initMembers(zoneIndex)
	if err := n.openKeyUsage(); err != nil {
		return nil, fmt.Errorf("opening node %s: %w", c.ID, errors.Join(err, n.closeStores()))
	}
	n.initComponents()
	n.setFSMCallbacks()
	if n.boot.requiredIndex > 0 {
		n.logger.Warn("state on disk is older than what this node had served; it must catch up first",
			"index", n.boot.state.Index(), "need", n.boot.requiredIndex)
	}
	return n, nil
}

// openLink makes the node link, which asks the node about its peers. It does not listen
// yet.
func (n *Node) initPeers() (err error) {
	c := peer.Config{
		TLS: n.config.TLS, Network: n.tuning.network, Logger: n.logger,
		LocalHello: n.newHello, Authorize: n.authorizePeer, OnRaftPeer: n.recordKnownPeer, MemberAt: func(address string) string { return n.Members.idByAddress(address) }, OnReject: n.logRejectedPeer,
		Handler: n.handleRPC, EncodeError: errorToCode, DecodeError: codeToError,
		HandleJoin: n.handleJoin, CACert: func() ([]byte, error) { return n.Certificates.caCertificate() },
	}
	if n.config.Identity != nil {
		c.RootCAs = n.config.Identity.Roots
	}
	if n.tuning.now != nil {
		c.TLS = c.TLS.Clone()
		c.TLS.Time = n.tuning.now
	}
	n.peers, err = peer.New(c)
	return err
}

// refused counts what the node link turned away, and logs it once a minute for each peer.
func (n *Node) logRejectedPeer(msg, peerID string, attrs ...any) {
	n.peerRejections.Add(1)
	suppressed, ok := n.logLimiter.Allow(msg + " " + peerID)
	if !ok {
		return
	}
	if suppressed > 0 {
		attrs = append(attrs, "unsaid", suppressed)
	}
	n.logger.Warn(msg, attrs...)
}

// buildTree publishes the machine that was built from disk.
func (n *Node) buildZoneIndex() *zone.Index {
	start := time.Now()
	zoneIndex := n.boot.state.BuildIndex()
	n.logger.Info("state built", "index", n.boot.state.Index(), "domains", n.boot.state.DomainCount(), "read", n.boot.snapshotReadDuration,
		"tail", n.boot.tailEntries, "replay", n.boot.replayDuration, "published", time.Since(start))
	return zoneIndex
}

// openMembers makes what knows the other nodes.
func (n *Node) initMembers(zoneIndex *zone.Index) {
	n.Members = &Members{
		self: n.config.ID, bootstrapMembers: n.config.Bootstrap, bootConfig: n.boot.latestConfig, node: n, replica: n, peers: n.peers,
		localStatus: n.localStatus, knownPeers: n.knownPeers, nodeCtx: n.ctx, now: n.config.Now, logger: n.logger,
	}
	n.guessMovedAddresses()
	n.Serving = &ServingNodes{
		self: n.config.ID, members: n.Members, state: n.State, waitApplied: n.WaitApplied, appliedFile: n.disk.Applied,
		client: zone.NewClient(zoneIndex), predecessorDone: n.config.PredecessorDone, fence: n.fence, nodeCtx: n.ctx,
	}
}

// openUsage goes on with what this node remembers of keys in use.
func (n *Node) openKeyUsage() (err error) {
	n.KeyUsage, err = keyusage.Open(keyusage.Config{
		ID: n.config.ID, Dir: n.config.DataDir, Context: n.ctx,
		State: n.State, WaitApplied: n.WaitApplied, IsSoleProcess: n.Serving.isPredecessorDone, WaitSoleProcess: n.Serving.waitForPredecessor,
		ServingNodes: func() (ids []string) {
			for _, m := range n.Serving.List() {
				ids = append(ids, m.ID)
			}
			return ids
		},
		CallNode: func(ctx context.Context, node string, req, reply any) error {
			return n.Members.call(ctx, node, rpcKeyUsage, req, reply)
		},
		CollectInterval: n.tuning.keyUsageInterval, Now: n.config.Now, Logger: n.logger,
	})
	return err
}

// newMaterial makes the part that makes keys.
func (n *Node) newKeyring() *keyring.Keyring {
	return keyring.New(keyring.Config{
		State: n.State, KEKs: n.config.KEKs, Source: n.config.KeySource, Now: n.config.Now, Random: n.config.Random,
	})
}

// openParts makes the parts that Start will give goroutines.
func (n *Node) initComponents() {
	n.logTail.init(n.boot)
	n.clock = newLeaderClock(n)
	n.term.jobs = noLeaderJobs{}
	n.Keyring = n.newKeyring()
	n.checker = newConsistencyChecker(n)
	n.KeyAccessLog = auditlog.NewKeyAccessLog(n.config.DataDir, n.config.ID, n.config.Now, func() (nodes.KeyAccessHead, bool) { return n.State().Nodes().KeyAccessHead(n.config.ID) })
	n.auditLogs = &auditLogs{
		audit: auditlog.NewEventWriter(n.config.DataDir), keyAccess: n.KeyAccessLog, self: n.config.ID, dir: n.config.DataDir, retention: n.config.Retention,
		replica: n, nextChange: n.fsm.nextChange, space: n.diskMonitor, headInterval: n.tuning.accessLogHeadInterval, nodeCtx: n.ctx, now: n.config.Now, logger: n.logger,
	}
	if n.boot.didRestore {
		n.auditLogs.audit.StateReplaced(n.boot.auditBeforeRestore)
	}
	n.Backups = &Backups{
		node: n, replica: n, members: n.Members, keyring: n.Keyring, clock: n.clock, diskMonitor: n.diskMonitor, log: n.disk.Log,
		fence: n.fence, dir: n.config.DataDir, chunkSize: n.tuning.restoreChunkSize, nodeCtx: n.ctx, logger: n.logger,
	}
	n.Certificates = &Certificates{
		self: n.config.ID, identity: n.config.Identity, keks: n.config.KEKs, keyring: n.Keyring, replica: n,
		checkInterval: n.tuning.certificateCheckInterval, nodeCtx: n.ctx, now: n.config.Now, logger: n.logger,
	}
}

// connectMachine lets the state machine call the node's other parts.
func (n *Node) setFSMCallbacks() {
	n.fsm.onApplyDuration, n.fsm.onCheckpoint = n.logTail.addReplayDuration, n.checker.addCheckpoint
	n.fsm.markDiverged = func(reason string) error { return markDiverged(n.config.DataDir, reason) }
	n.fsm.onSnapshotInstalled, n.fsm.saveStorageVersion = n.disk.MarkInstalled, n.disk.SetStorageVersion
	n.fsm.onBackupRestored = n.logTail.forceSnapshot
	n.fsm.onStateReplaced = n.auditLogs.audit.StateReplaced
}

// openStores opens what is on disk and builds the machine from it. For recovers, see builder.
func (n *Node) openStores(forRecovery bool) (err error) {
	dir := n.config.DataDir
	if err := CheckDataDir(dir); err != nil {
		return err
	}
	n.diskMonitor = &diskMonitor{node: n}
	if n.disk, err = disk.Open(disk.Config{
		Dir: dir, ID: n.config.ID, NoSync: n.tuning.noSync, Logger: n.logger, RaftLogger: newRaftLogger(n.logger),
		OnFailure: n.fence.trip, ExitGoroutine: n.fence.park,
		OnAppend: n.logTail.add, SnapshotUrgency: n.logTail.snapshotUrgency, SpaceProblem: n.diskMonitor.spaceProblemFor,
		Faults: disk.Faults{Log: n.faults.log.inject, Applied: n.faults.applied.inject, Snapshots: n.faults.snapshots.inject},
	}); err != nil {
		return err
	}
	if n.knownPeers, err = openKnownPeers(filepath.Join(dir, "met")); err != nil {
		return err
	}
	b := stateBuilder{disk: n.disk, dir: dir, logger: n.logger, forRecovery: forRecovery, id: n.config.ID, knownPeers: n.knownPeers}
	if n.boot, err = b.build(); err != nil {
		return err
	}
	if err := n.disk.SetStorageVersion(n.boot.state.StorageVersion()); err != nil {
		return err
	}
	if broken := n.disk.Snapshots.QuarantinePath(); n.boot.isNew && len(n.config.Bootstrap) > 0 && broken != "" {
		return fmt.Errorf("the snapshot in %s cannot be read, and the log is gone: this node has lost its data, and would answer that no domain exists; %s", broken, replaceNodeRemedy)
	}
	return nil
}

func (n *Node) closeStores() error {
	if n.disk == nil {
		return nil
	}
	return n.disk.Close()
}

// Needs is the index that this node must reach before it may answer DNS; 0 if its disk still has
// everything that it ever answered with.
//
// A new node must first get as far as the cluster was when it joined. Before that, it would answer
// that existing names do not exist.
func (n *Node) MinServingIndex() uint64 {
	if len(n.config.Bootstrap) == 0 {
		return max(n.boot.requiredIndex, n.disk.Applied.Get().CatchUpIndex)
	}
	return n.boot.requiredIndex
}

// raft is the library once Start has started it, else nil.
func (n *Node) raft() *raft.Raft { return n.raftInstance.Load() }

// Tree is what DNS queries read. It is the same tree for the life of the node.
func (n *Node) ZoneIndex() *zone.Index { return n.fsm.zoneIndex }

// Machine is the state as applied here. READ-ONLY.
func (n *Node) State() state.State { return n.fsm.current() }

// meets notes that a node takes part in Raft.
func (n *Node) recordKnownPeer(id string) {
	if err := n.Members.knownPeers.setKnown(id, true); err != nil {
		n.logger.Error("noting a node that takes part", "peer", id, "error", err)
	}
}

// Fenced is closed when the node is fenced off. This process then takes no part in the cluster any
// more; only a new process can.
func (n *Node) Fenced() <-chan struct{} { return n.fence.tripped }

// Leader is the leader's ID; empty where there is none.
func (n *Node) Leader() string {
	if n.raft() == nil || n.fence.err() != nil {
		return ""
	}
	_, id := n.raft().LeaderWithID()
	if string(id) == n.config.ID && n.isDiskStalled() {
		return "" // the others are electing another
	}
	return string(id)
}

// leads says whether this node takes writes.
func (n *Node) isLeader() bool {
	return n.raft() != nil && n.fence.err() == nil && n.raft().State() == raft.Leader && !n.isDiskStalled()
}

// stalled says whether a write to the disk has been hanging for so long that this node must not
// lead. The library itself would lead forever, because it notices a lost lease only when the disk
// answers (hashicorp/raft issue 503). A fenced node never counts as stalled: its writes hang on
// purpose.
func (n *Node) isDiskStalled() bool {
	return n.fence.err() == nil && n.disk.IsStalled(n.tuning.diskStallTimeout)
}

// abstains says whether this node must keep out of elections.
func (n *Node) mustAbstain() bool {
	_, stale := n.disk.Log.StaleTail()
	return stale || n.fsm.current().Index() < n.minVotingIndex()
}

// owed is the index that this node must reach before it takes part in elections. A node that joins
// with an empty disk may be a voter that lost its data. So it also keeps out until it knows how far
// the others are.
func (n *Node) minVotingIndex() uint64 {
	if n.isJoining() && !n.knowsCatchUpIndex.Load() {
		return UnreachableIndex
	}
	return n.disk.Applied.Get().CatchUpIndex
}

// joining says whether this node began with an empty disk and is no founder of the cluster.
func (n *Node) isJoining() bool { return n.boot.isNew && len(n.config.Bootstrap) == 0 }

// Progress grows while this node receives what it lacks: log entries, or the bytes of a snapshot.
// busy: it is reading a snapshot just now.
func (n *Node) CatchUpProgress() (progress uint64, loading bool) {
	return n.fsm.current().Index() + uint64(n.disk.Snapshots.BytesReceived()), n.fsm.loadingSnapshot.Load()
}

// WaitApplied waits until this node has applied an index.
func (n *Node) WaitApplied(ctx context.Context, index uint64) error {
	for {
		changed := n.fsm.nextChange()
		applied := n.fsm.current().Index()
		if applied >= index {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("waiting for index %d, this node is at %d: %w", index, applied, ctx.Err())
		case <-n.fence.tripped:
			return fmt.Errorf("waiting for index %d, this node is at %d: %w", index, applied, errFenced)
		case <-n.ctx.Done():
			return fmt.Errorf("waiting for index %d, this node is at %d: node closed", index, applied)
		}
	}
}
