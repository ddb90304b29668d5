package cluster

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/state"
)

const (
	// raftRPCTimeout limits one Raft RPC. InstallSnapshot gets that much time for every
	// snapshotBytesPerTimeout bytes, which includes loading the snapshot.
	raftRPCTimeout          = 10 * time.Second
	snapshotBytesPerTimeout = 32 << 20
	// maxPooledConns limits the idle connections that Raft keeps to each peer.
	maxPooledConns = 3
	// maxAppendEntries limits the entries in one AppendEntries RPC, to 4 MiB at targetEntrySize.
	maxAppendEntries = 64
	// logCacheSize is the number of recent entries that are cached in memory for replication.
	logCacheSize = 512
	// leadershipTransferTimeout limits a leadership transfer that the node starts on its own, as
	// when it closes.
	leadershipTransferTimeout = 3 * time.Second
)

// Start starts listening for peers, and starts Raft and the node's background goroutines. A node
// whose data is known to differ from the cluster's starts without Raft, and only reports its status
// to the other nodes.
func (n *Node) Start() error {
	if n.fence.divergence() != nil {
		if err := n.peerTransport.Listen(n.config.Bind, n.config.Advertise, true); err != nil {
			return err
		}
		n.peerTransport.RaftStreamLayer(n.config.ID).Close()
		n.peerTransport.Start()
		n.wg.Go(n.runCertificateRenewal)
		return nil
	}
	if err := n.startRaft(); err != nil {
		n.cancel()
		return fmt.Errorf("starting node %s: %w", n.config.ID, err)
	}
	n.wg.Go(n.runElectionWatcher)
	n.wg.Go(func() { n.leaderObserver.run(n.ctx, n.raft(), n.Leader) })
	n.wg.Go(n.Members.runHeartbeatObserver)
	n.wg.Go(n.raftTransport.detector.run)
	n.wg.Go(n.proposalBatcher.run)
	n.wg.Go(n.peerChecker.run)
	n.wg.Go(n.runSnapshotter)
	n.wg.Go(n.runEventLogger)
	n.wg.Go(n.Members.runVoterPromotion)
	n.wg.Go(n.storageVersions.run)
	n.wg.Go(n.reachability.run)
	n.wg.Go(n.runCertificateRenewal)
	n.wg.Go(n.consistencyChecker.run)
	n.wg.Go(n.runDiskChecks)
	n.wg.Go(n.consistencyChecker.runCheckpointProposer)
	if n.config.APIURL != "" {
		n.wg.Go(n.runAPIURLPoller)
	}
	return nil
}

func (n *Node) startRaft() error {
	if err := n.Certificates.checkIssued(); err != nil && n.boot.hasNoRaftState {
		return err // the node has nothing to serve, and cannot connect to get it
	}
	if err := n.peerTransport.Listen(n.config.Bind, n.config.Advertise, !n.boot.hasNoRaftState); err != nil {
		return err
	}
	logger := newRaftLogger(n.logger)
	n.raftTransport = wrapRaftTransport(newNetworkTransport(n.peerTransport.RaftStreamLayer(n.config.ID), logger), n)
	n.fence.setOnTrip(func() { n.raftTransport.Close() })
	n.wg.Go(n.raftTransport.run)
	n.wg.Go(func() {
		newPeerTransport := func(s raft.StreamLayer) *raft.NetworkTransport { return newNetworkTransport(s, logger) }
		n.peerTransport.ServeRaft(newPeerTransport, n.raftTransport.authenticatedRPCs, n.raftTransport.stop)
	})

	cache, err := raft.NewLogCache(logCacheSize, n.disk.Log)
	if err != nil {
		return err
	}
	n.proposalBatcher = newProposalBatcher(n)
	config := n.tuning.raftConfig(n.config.ID, newRaftLogger(n.logger))
	r, err := newRaft(config, n.fsm, cache, n.disk.Log, n.disk.Snapshots, n.raftTransport)
	if err != nil {
		return fmt.Errorf("%w; %s", err, disk.DamagedDataAdvice)
	}
	n.disk.Log.EnableFencing() // Any sooner, a disk error would park this goroutine for good.
	n.raftInstance.Store(r)
	n.peerTransport.Start()
	return nil
}

// newNetworkTransport returns a Raft network transport for stream. With the default timeout scale,
// Raft would wait eleven hours for a peer that has stopped reading a snapshot of 1 GiB.
func newNetworkTransport(stream raft.StreamLayer, logger hclog.Logger) *raft.NetworkTransport {
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:          stream,
		Logger:          logger,
		MaxPool:         maxPooledConns,
		MaxRPCsInFlight: 1,
		Timeout:         raftRPCTimeout,
	})
	network.TimeoutScale = snapshotBytesPerTimeout
	return network
}

// newRaft is like [raft.NewRaft] but converts a panic to an error.
func newRaft(
	c *raft.Config, f raft.FSM, logs raft.LogStore, stable raft.StableStore, snaps raft.SnapshotStore, t raft.Transport,
) (r *raft.Raft, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("starting Raft: %v", p)
		}
	}()
	if r, err = raft.NewRaft(c, f, logs, stable, snaps, t); err != nil {
		return nil, fmt.Errorf("starting Raft: %w", err)
	}
	return r, nil
}

// raftConfig returns the Raft configuration of the node with the given ID.
func (t nodeTuning) raftConfig(id string, logger hclog.Logger) *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(id)
	c.Logger = logger
	c.HeartbeatTimeout = t.heartbeatTimeout
	c.ElectionTimeout = t.electionTimeout
	c.LeaderLeaseTimeout = t.leaderLeaseTimeout
	c.CommitTimeout = t.commitTimeout
	c.MaxAppendEntries = maxAppendEntries
	c.BatchApplyCh = true
	c.ShutdownOnRemove = false
	c.NoSnapshotRestoreOnStart = true // the state is already built (index contract, rule 3)
	c.NoLegacyTelemetry = true
	// runSnapshotter requests all snapshots, so disable Raft's own triggers.
	c.SnapshotInterval = 24 * time.Hour
	c.SnapshotThreshold = math.MaxUint64
	c.TrailingLogs = minTrailingLogs
	return c
}

// runElectionWatcher reacts when this node gains or loses leadership. After each election that it
// wins, it appends an empty command. Raft's no-op entries do not reach the FSM, so a node could
// otherwise wait for an index that it never applies.
func (n *Node) runElectionWatcher() {
	for {
		select {
		case won := <-n.raft().LeaderCh():
			if won && n.isJoining() && n.mustAbstainFromElections() {
				// A node whose disk was emptied receives the log from its beginning. The first entries may name
				// it as the only voter, and it then elects itself without any other vote.
				n.fence.tripAsDiverged(&divergedError{
					reason: "this node elected itself before it had received the cluster's log",
				})
			} else if won {
				n.logger.Info("this node is now the leader")
				n.peerChecker.request()
				n.leaderJobRunner.sync()
				n.appendEmptyCommand()
			}
			n.leaderJobRunner.sync()
		case <-n.ctx.Done():
			return
		}
	}
}

// appendEmptyCommand commits an empty command, retrying while this node is the leader. In a new
// cluster, the entry carries the [state.Origin], a random secret that identifies the cluster's log.
func (n *Node) appendEmptyCommand() {
	var data []byte
	if n.State().History().Origin().IsZero() {
		data = newOriginEntry()
	}
	for n.isLeader() {
		if n.waitFuture(n.ctx, n.raft().Apply(data, raftEnqueueTimeout)) == nil {
			return
		}
		select {
		case <-time.After(proposeRetryDelay):
		case <-n.ctx.Done():
			return
		}
	}
}

// waitFuture waits for f, and gives up when ctx is done or the node is fenced. It fails immediately
// if the node is closed. Raft never resolves a future on a fenced node, nor one that is still
// queued when it shuts down (raft v1.8.0, deferError.ShutdownCh). The goroutine that waits for such
// a future leaks. Close prevents that on a healthy node.
func (n *Node) waitFuture(ctx context.Context, f raft.Future) error {
	n.pendingFutures.Add(1)
	if err := n.ctx.Err(); err != nil {
		n.pendingFutures.Add(-1)
		return err
	}
	done := make(chan error, 1)
	go func() {
		done <- f.Error()
		n.pendingFutures.Add(-1)
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-n.fence.tripped:
		return errFenced
	}
}

const (
	// futureDrainTimeout is how long a closing node waits for pending futures before it shuts Raft
	// down.
	futureDrainTimeout  = time.Second
	futureDrainInterval = 5 * time.Millisecond
)

// Close shuts the node down. It transfers leadership if necessary, stops Raft, syncs the applied
// index and closes the stores. Later calls return the result of the first.
func (n *Node) Close(ctx context.Context) error {
	n.closeOnce.Do(func() { n.closeErr = n.close(ctx) })
	return n.closeErr
}

func (n *Node) close(ctx context.Context) error {
	if n.isLeader() && len(n.Members.list()) > 1 {
		ctx, cancel := context.WithTimeout(ctx, leadershipTransferTimeout)
		if err := n.Members.transferOwnLeadership(ctx, ""); err != nil {
			n.logger.Warn("transferring leadership", "error", err)
		}
		cancel()
	}
	n.cancel()
	// waitFuture accepts no new futures now. Let Raft resolve the pending ones.
	for deadline := time.Now().Add(futureDrainTimeout); n.pendingFutures.Load() > 0 && time.Now().Before(deadline); {
		time.Sleep(futureDrainInterval)
	}
	n.fence.releaseParked() // Shutdown waits for Raft's goroutines, including the parked ones
	if n.raft() != nil {
		shutdown := n.raft().Shutdown()
		n.raftTransport.Close() // Shutdown also waits for RPCs to unresponsive nodes
		if err := shutdown.Error(); err != nil {
			n.logger.Warn("stopping Raft", "error", err)
		}
	}
	if n.raftTransport != nil {
		n.raftTransport.Close()
	}
	n.ServingNodes.dnsClient.Close()
	err := n.peerTransport.Close()
	n.wg.Wait()
	n.logNewEvents() // Raft may have applied entries after runEventLogger returned
	return errors.Join(err, n.disk.Close())
}

// ticks yields once per interval until ctx is done.
func ticks(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			select {
			case t := <-tick.C:
				if !yield(t) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

// A bootState is the result of reading a node's own disk, before Raft starts. The node keeps it for
// its whole life, so it must not refer to the state that was loaded. That would keep the old
// versions of all domains in memory forever.
type bootState struct {
	// latestConfig is the last Raft configuration on disk. It is empty on a new node.
	latestConfig raft.Configuration
	// committedConfig is the last Raft configuration that is known to be committed.
	committedConfig raft.Configuration
	// hasNoRaftState is set if the disk holds no Raft state at all.
	hasNoRaftState bool
	// minServingIndex is the index that the state must reach before the node may answer DNS
	// queries. It is 0 if the disk still has every entry that the node ever applied.
	minServingIndex      uint64
	snapshotReadDuration time.Duration
	// logTailEntries and logTailBytes are the size of the log after the snapshot, and
	// replayDuration is how long applying it took.
	logTailEntries int
	logTailBytes   int64
	replayDuration time.Duration
	// undecodableIndex is the first entry after the applied index that cannot be decoded, or 0.
	undecodableIndex uint64
}

// A bootStateBuilder builds the state from the newest valid snapshot and from the node's own log up
// to the applied index. It leaves the disk in a condition from which Raft can start: one snapshot,
// and no gap between it and the log.
type bootStateBuilder struct {
	disk       *disk.Store
	dir        string
	now        func() time.Time
	logger     *slog.Logger
	nodeID     string // this node's ID
	knownPeers *knownPeers

	state         state.State // complete once build has returned
	snapshotIndex uint64      // index of the snapshot that was used, or 0
	firstIndex    uint64
	lastIndex     uint64
}

func (b *bootStateBuilder) build() (bootState, error) {
	var s bootState
	if err := b.dropSupersededLog(); err != nil {
		return s, err
	}
	if err := b.readLogBounds(); err != nil {
		return s, err
	}
	if _, err := b.disk.Log.CurrentTerm(); err != nil {
		return s, fmt.Errorf("%w; %s", err, disk.DamagedDataAdvice)
	}
	position := b.disk.Applied.Get()
	start := time.Now()
	st, meta, hasSnapshot, err := b.disk.LoadNewestSnapshot(position.AppliedIndex)
	if err != nil {
		return s, err
	}
	b.state = state.Empty()
	s.snapshotReadDuration = time.Since(start)
	if hasSnapshot {
		b.state = st
		s.latestConfig = meta.Configuration
		s.committedConfig = meta.Configuration
		b.snapshotIndex = meta.Index
	}
	hasState, err := raft.HasExistingState(b.disk.Log, b.disk.Log, b.disk.Snapshots)
	if err != nil {
		return s, fmt.Errorf("reading log store: %w; %s", err, disk.DamagedDataAdvice)
	}
	s.hasNoRaftState = !hasState && position.AppliedIndex == 0
	if b.lastIndex == 0 && !hasState && position.AppliedIndex > 0 {
		return s, fmt.Errorf("the Raft log is missing, although this node had applied index %d, "+
			"and a voter that lost its log must not vote; %s", position.AppliedIndex, disk.DamagedDataAdvice)
	}
	if err := b.dropDamagedCoveredLog(); err != nil {
		return s, err
	}
	contiguous, err := b.replayLog(&s, position.AppliedIndex)
	if err != nil {
		return s, err
	}
	s.minServingIndex = b.minServingIndex(hasSnapshot, position.AppliedIndex)
	if !contiguous || max(b.snapshotIndex, b.lastIndex) < position.AppliedIndex {
		config := s.latestConfig
		if !contiguous && hasSnapshot {
			config = meta.Configuration // the log will be deleted
		}
		wasAlwaysAlone := len(s.latestConfig.Servers) <= 1 && len(b.knownPeers.listExcept(b.nodeID)) == 0
		if b.couldElectItself(config) || wasAlwaysAlone {
			return s, fmt.Errorf("log entries are lost, and this node is or was the only voter, "+
				"so starting it would lose changes or create a second cluster; %s", disk.DamagedDataAdvice)
		}
		return s, b.abstainUntilCaughtUp(contiguous)
	}
	return s, nil
}

// couldElectItself reports whether config makes this node the only voter.
func (b *bootStateBuilder) couldElectItself(config raft.Configuration) bool {
	voters := slices.DeleteFunc(slices.Clone(config.Servers), func(s raft.Server) bool {
		return s.Suffrage != raft.Voter
	})
	return len(voters) == 1 && string(voters[0].ID) == b.nodeID
}

// dropDamagedCoveredLog deletes the log if its last entry is damaged and the snapshot covers all of
// it. Raft reads the last entry when it starts, and would fail.
func (b *bootStateBuilder) dropDamagedCoveredLog() error {
	if b.lastIndex == 0 || b.lastIndex > b.snapshotIndex {
		return nil
	}
	err := b.disk.Log.GetLog(b.lastIndex, new(raft.Log))
	if err == nil {
		return nil
	}
	b.logger.Error("last log entry is damaged but covered by the snapshot; deleting the log",
		"from", b.firstIndex, "to", b.lastIndex, "error", err)
	if err := b.disk.Log.DeleteRange(b.firstIndex, b.lastIndex); err != nil {
		return err
	}
	return b.readLogBounds()
}

// readLogBounds sets b.firstIndex and b.lastIndex from the log store.
func (b *bootStateBuilder) readLogBounds() error {
	var err error
	if b.firstIndex, err = b.disk.Log.FirstIndex(); err == nil {
		b.lastIndex, err = b.disk.Log.LastIndex()
	}
	if err != nil {
		return fmt.Errorf("%w; %s", err, disk.DamagedDataAdvice)
	}
	return nil
}

// dropSupersededLog deletes a log that a snapshot from the leader replaced, in case the process
// died before Raft could delete it. A log that Raft wrote afterwards begins after the snapshot's
// index and is kept.
func (b *bootStateBuilder) dropSupersededLog() error {
	base := b.disk.Applied.Get().InstalledSnapshotIndex
	if err := b.readLogBounds(); err != nil {
		return err
	}
	if b.firstIndex == 0 || b.firstIndex > base {
		return nil
	}
	b.logger.Info("clearing the log that a snapshot superseded",
		"from", b.firstIndex, "to", b.lastIndex, "snapshot", base)
	return b.disk.Log.DeleteRange(b.firstIndex, b.lastIndex)
}

// A replayEntry is a log entry that has been read and decoded for replay at startup.
type replayEntry struct {
	raft.Log
	commands []state.Entry
	err      error // read or decode error; no further entry follows
}

// These limit the batches that readLog passes to replayLog. The limit on bytes is approximate.
const (
	maxReplayBatchEntries = 64
	maxReplayBatchBytes   = 1 << 20
)

// replayLog applies the log up to appliedIndex. From later entries it takes only configuration
// changes. It stops at the first missing or damaged entry, and reports whether there was none. A
// second goroutine reads and decodes the entries while this one applies them.
func (b *bootStateBuilder) replayLog(s *bootState, appliedIndex uint64) (contiguous bool, err error) {
	start := time.Now()
	batches := make(chan []replayEntry, 4)
	done := make(chan struct{})
	var a applier
	a.beginBatch(b.state)
	defer func() {
		b.state = a.endBatch()
		close(done)
		for range batches { // wait until the reader no longer uses the store
		}
		s.replayDuration = time.Since(start)
	}()
	go func() {
		defer close(batches)
		b.readLog(batches, done, appliedIndex)
	}()
	for batch := range batches {
		for i := range batch {
			e := &batch[i]
			if errors.Is(e.err, raft.ErrLogNotFound) {
				b.logger.Error("log has a gap; ignoring later entries", "missing", e.Index, "last", b.lastIndex)
				return false, nil
			}
			if errors.Is(e.err, disk.ErrCorrupt) {
				b.logger.Error("log entry is damaged; ignoring it and later entries",
					"error", e.err, "last", b.lastIndex)
				return false, nil
			}
			if e.err != nil {
				return false, e.err
			}
			if e.Index > appliedIndex && s.undecodableIndex == 0 {
				if _, err := decodeEntry(&e.Log); err != nil {
					s.undecodableIndex = e.Index
				}
			}
			s.logTailEntries++
			s.logTailBytes += int64(len(e.Data))
			if e.Type == raft.LogConfiguration {
				s.latestConfig = raft.DecodeConfiguration(e.Data)
				if e.Index <= appliedIndex {
					s.committedConfig = s.latestConfig
				}
			}
			if e.Index <= appliedIndex && (e.Type == raft.LogCommand || e.Type == raft.LogConfiguration) {
				a.applyEntry(&e.Log, e.commands)
			}
		}
	}
	return true, nil
}

// readLog sends the entries after the snapshot to batches, and decodes those up to appliedIndex. It
// stops after the first entry that it cannot read.
func (b *bootStateBuilder) readLog(batches chan<- []replayEntry, done <-chan struct{}, appliedIndex uint64) {
	batch := make([]replayEntry, 0, maxReplayBatchEntries)
	size := 0
	for index := b.snapshotIndex + 1; index <= b.lastIndex; index++ {
		var e replayEntry // Its fields must be zero, or they would hide those that the entry has lost.
		if err := b.disk.Log.GetLog(index, &e.Log); errors.Is(err, raft.ErrLogNotFound) ||
			errors.Is(err, disk.ErrCorrupt) {
			e.Index, e.err = index, err
		} else if err != nil {
			e.err = fmt.Errorf("entry %d: %w; %s", index, err, disk.DamagedDataAdvice)
		} else if index <= appliedIndex {
			if e.commands, e.err = decodeEntry(&e.Log); e.err != nil &&
				!errors.Is(e.err, state.ErrIncompatibleRelease) {
				e.err = fmt.Errorf("%w; %s", e.err, disk.DamagedDataAdvice)
			}
		}
		batch, size = append(batch, e), size+len(e.Data)
		if len(batch) < maxReplayBatchEntries && size < maxReplayBatchBytes && index < b.lastIndex && e.err == nil {
			continue
		}
		select {
		case batches <- batch:
		case <-done:
			return
		}
		if e.err != nil {
			return
		}
		batch = make([]replayEntry, 0, maxReplayBatchEntries)
		size = 0
	}
}

// abstainUntilCaughtUp records that this node lost log entries that it may have acknowledged. The
// node neither votes nor starts an election until it has them again. Raft cannot start with a log
// that has a gap, and keeping only the part before the gap could bring back an old list of members.
// So unless contiguous is set, the function saves a copy of the log for the operator, and deletes
// all entries.
func (b *bootStateBuilder) abstainUntilCaughtUp(contiguous bool) error {
	abstainUntil := max(b.disk.Applied.Get().CatchUpIndex, b.disk.Applied.Get().AppliedIndex, b.lastIndex)
	b.logger.Error("log entries are lost; abstaining from elections until caught up", "until", abstainUntil)
	if err := b.disk.Applied.Update(func(v *disk.Position) { v.CatchUpIndex = abstainUntil }); err != nil {
		return err
	}
	if contiguous || b.lastIndex == 0 {
		return nil
	}
	path := disk.NewSetAsidePath(b.dir, b.now())
	if err := b.disk.CopyLog(path); err != nil {
		return fmt.Errorf("setting the damaged log aside: %w; %s", err, disk.DamagedDataAdvice)
	}
	b.logger.Error("the damaged log was set aside", "from", b.firstIndex, "to", b.lastIndex, "path", path)
	return b.disk.Log.DeleteRange(b.firstIndex, b.lastIndex)
}

// minServingIndex returns the index that the state must reach before the node may answer DNS
// queries, so that it serves nothing older than it did before its restart. It returns 0 if the
// state has reached that index.
func (b *bootStateBuilder) minServingIndex(hasSnapshot bool, applied uint64) uint64 {
	if applied == 0 && (hasSnapshot || b.lastIndex > 0) {
		// The applied index was lost, so the node may have served any entry in the log.
		applied = max(b.lastIndex, b.snapshotIndex)
	}
	if applied > b.state.Index() {
		return applied
	}
	return 0
}
