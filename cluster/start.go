package cluster

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const (
	// transportTime bounds one exchange of Raft; a snapshot has that for each
	// transportScale bytes, the time to take it in included.
	raftRPCTimeout       = 10 * time.Second
	snapshotTimeoutScale = 32 << 20
	// pooledConns is how many idle connections Raft keeps to a peer.
	maxPooledConns = 3
	// appendEntries is how many entries one exchange carries: 4 MiB of the usual ones.
	maxAppendEntries = 64
	// cachedEntries is how many recent entries are kept decoded for followers.
	logCacheSize = 512
	// handOver is how long a closing leader tries to hand over.
	leadershipTransferTimeout = 3 * time.Second
)

// Start starts Raft, the node link and all that the node does by itself.
func (n *Node) Start() error {
	if err := n.startRaft(); err != nil {
		n.cancel()
		return fmt.Errorf("starting node %s: %w", n.config.ID, err)
	}
	n.wg.Go(n.runElectionWatcher)
	n.wg.Go(n.runLeaderObserver)
	n.wg.Go(n.Members.runHeartbeatObserver)
	n.wg.Go(n.transport.detector.run)
	n.wg.Go(n.batcher.run)
	n.wg.Go(func() { n.clock.run(n.fsm.notifyChanged) }) // whoever waits for a change checks again
	n.wg.Go(n.KeyUsage.Run)
	n.wg.Go(n.runSnapshotter)
	n.wg.Go(n.auditLogs.runAuditWriter)
	n.wg.Go(n.runVoterPromotion)
	n.wg.Go(n.runStorageVersionRaiser)
	n.wg.Go(n.runDialBackChecks)
	if n.config.Identity != nil {
		n.wg.Go(n.Certificates.runRenewal)
	}
	n.wg.Go(n.checker.run)
	n.wg.Go(n.runDiskMonitor)
	n.wg.Go(n.checker.runProposer)
	n.wg.Go(n.checker.runScrubber)
	n.wg.Go(n.auditLogs.runAccessLogReporter)
	n.wg.Go(n.auditLogs.runPruner)
	return nil
}

func (n *Node) startRaft() error {
	bootstrapping := n.boot.isNew && len(n.config.Bootstrap) > 0
	if bootstrapping {
		if err := n.Members.checkNeverJoined(); err != nil {
			return err
		}
	}
	if err := n.peers.Listen(n.config.Bind, n.config.Advertise, !n.boot.isNew); err != nil {
		return err
	}
	logger := newRaftLogger(n.logger)
	n.transport = newTransport(newNetworkTransport(n.peers.RaftStreamLayer(), logger), n.fence)
	n.transport.mustAbstain, n.transport.isLeader, n.transport.leaderID = n.mustAbstain, n.isLeader, n.Leader
	n.transport.brokenConns = n.peers.ConnErrors
	n.transport.isDiskStalled = n.isDiskStalled
	n.transport.replicatesTo, n.transport.pollInterval, n.transport.nodeDone = n.replicatesTo, n.tuning.leaderLeaseTimeout, n.ctx.Done()
	n.transport.spaceProblemFor = n.diskMonitor.spaceProblemFor
	n.transport.logEnd = n.disk.Log.StaleTail
	n.transport.lastIndex = func() uint64 { return n.raft().LastIndex() }
	n.transport.appliedIndex = func() uint64 { return n.fsm.current().Index() }
	n.transport.detector = newFailureDetector(n)
	n.fsm.onCommit = n.transport.advanceCommitIndex
	n.fence.setOnTrip(func() { n.transport.Close() })
	n.wg.Go(n.transport.run)
	n.wg.Go(func() {
		newPeerTransport := func(s raft.StreamLayer) *raft.NetworkTransport { return newNetworkTransport(s, logger) }
		n.peers.ServeRaft(newPeerTransport, n.transport.authenticated, n.transport.stop)
	})

	c := n.raftConfig()
	if bootstrapping {
		if err := n.bootstrap(c); err != nil {
			return err
		}
	}
	cache, err := raft.NewLogCache(logCacheSize, n.disk.Log)
	if err != nil {
		return err
	}
	n.batcher = newProposalBatcher(n)
	n.disk.Log.EnableFencing()
	r, err := newRaft(c, n.fsm, cache, n.disk.Log, n.disk.Snapshots, n.transport)
	if err != nil {
		return err
	}
	n.raftInstance.Store(r)
	n.peers.Start()
	return nil
}

// newNetwork makes the library's transport. By its own settings a snapshot of 1 GiB
// that a peer has stopped reading would be waited for eleven hours.
func newNetworkTransport(stream raft.StreamLayer, logger hclog.Logger) *raft.NetworkTransport {
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:          stream,
		Logger:          logger,
		MaxPool:         maxPooledConns,
		MaxRPCsInFlight: 1,
		Timeout:         raftRPCTimeout,
	})
	network.TimeoutScale = snapshotTimeoutScale
	return network
}

// newRaft makes the library's panics errors.
func newRaft(c *raft.Config, f raft.FSM, logs raft.LogStore, stable raft.StableStore, snaps raft.SnapshotStore, t raft.Transport) (r *raft.Raft, err error) {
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

func (n *Node) raftConfig() *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(n.config.ID)
	c.Logger = newRaftLogger(n.logger)
	c.HeartbeatTimeout = n.tuning.heartbeatTimeout
	c.ElectionTimeout = n.tuning.electionTimeout
	c.LeaderLeaseTimeout = n.tuning.leaderLeaseTimeout
	c.CommitTimeout = n.tuning.commitTimeout
	c.MaxAppendEntries = maxAppendEntries
	c.BatchApplyCh = true
	c.ShutdownOnRemove = false
	c.NoSnapshotRestoreOnStart = true // the machine is built already (index contract, rule 3)
	c.NoLegacyTelemetry = true
	// Snapshots are asked for by keepSnapshots, never by a count of entries.
	c.SnapshotInterval = 24 * time.Hour
	c.SnapshotThreshold = math.MaxUint64
	c.TrailingLogs = minTrailingLogs
	return c
}

// bootstrap writes the founding configuration, the same on every founder.
func (n *Node) bootstrap(c *raft.Config) error {
	var config raft.Configuration
	for _, m := range n.config.Bootstrap {
		config.Servers = append(config.Servers, toRaftServer(m))
	}
	if err := raft.BootstrapCluster(c, n.disk.Log, n.disk.Log, n.disk.Snapshots, n.transport, config); err != nil {
		return fmt.Errorf("founding the cluster: %w", err)
	}
	return nil
}

// lead follows every election won with an empty entry. No-ops are not fed to the
// machine, so without it a node could wait for an index that never comes.
func (n *Node) runElectionWatcher() {
	for {
		select {
		case won := <-n.raft().LeaderCh():
			if won {
				n.logger.Info("this node leads")
				n.clock.requestCheck() // until its clock is compared nothing is due
				n.syncLeaderJobs()
				n.appendEmptyCommand()
			}
			n.syncLeaderJobs()
		case <-n.ctx.Done():
			return
		}
	}
}

// openTerm appends the empty entry, again if need be while this node leads.
func (n *Node) appendEmptyCommand() {
	for n.isLeader() {
		if n.waitFuture(n.ctx, n.raft().Apply(nil, enqueueTimeout)) == nil {
			return
		}
		select {
		case <-time.After(proposeRetryDelay):
		case <-n.ctx.Done():
			return
		}
	}
}

// await waits for an answer of the library, and gives up when the node is fenced or closed. The
// library never answers on a fenced node. It also never answers requests that are still in its
// queues when it ends (raft v1.7.3, deferError.ShutdownCh). The goroutine that waits for such an
// answer stays until the process ends. awaitAnswers prevents that on a node that works.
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
	// answerTime is how long the library may take to answer what it was handed before it
	// is ended.
	futureDrainTimeout  = time.Second
	futureDrainInterval = 5 * time.Millisecond
)

// awaitAnswers waits until the library has answered all requests. From now on, await refuses new
// ones.
func (n *Node) drainFutures() {
	for deadline := time.Now().Add(futureDrainTimeout); n.pendingFutures.Load() > 0 && time.Now().Before(deadline); {
		time.Sleep(futureDrainInterval)
	}
}

// Close stops taking part: transfers leadership, syncs the applied index, closes the stores.
func (n *Node) Close(ctx context.Context) error {
	n.closeOnce.Do(func() { n.closeErr = n.close(ctx) })
	return n.closeErr
}

func (n *Node) close(ctx context.Context) error {
	if n.raft() != nil && n.isLeader() && len(n.Members.list()) > 1 {
		ctx, cancel := context.WithTimeout(ctx, leadershipTransferTimeout)
		if err := n.Members.transferAsLeader(ctx, ""); err != nil {
			n.logger.Warn("handing over leadership", "error", err)
		}
		cancel()
	}
	n.cancel()
	n.drainFutures()
	n.fence.releaseParked() // the library's goroutines that are parked end, and who waits for them
	if n.raft() != nil {
		shutdown := n.raft().Shutdown()
		n.transport.Close() // it waits for its requests, also for those to nodes that don't answer
		if err := shutdown.Error(); err != nil {
			n.logger.Warn("stopping Raft", "error", err)
		}
	}
	n.fsm.applier.abortRestore()
	if n.transport != nil {
		n.transport.Close()
	}
	n.Serving.client.Close()
	err := n.peers.Close()
	n.wg.Wait()
	clean := n.fence.err() == nil // otherwise nobody knows what happened
	return errors.Join(err, n.KeyUsage.Close(clean), n.KeyAccessLog.Close(), n.closeStores())
}
