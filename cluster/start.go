package cluster

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"authd/cluster/disk"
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

// Start starts listening for peers, and starts Raft and the node's background goroutines.
// A diverged node starts without Raft, and only reports its status to the other nodes.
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
	n.wg.Go(n.leaderObserver.run)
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
	n.wg.Go(n.diskMonitor.run)
	n.wg.Go(n.consistencyChecker.runCheckpointProposer)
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
				// The first entries of the log can make a node with an emptied disk the only voter,
				// which needs no votes.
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
// cluster, the entry carries the origin.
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
// queued when it shuts down (raft v1.7.3, deferError.ShutdownCh). The goroutine that waits for such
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
