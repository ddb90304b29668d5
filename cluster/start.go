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
	transportTime  = 10 * time.Second
	transportScale = 32 << 20
	// pooledConns is how many idle connections Raft keeps to a peer.
	pooledConns = 3
	// appendEntries is how many entries one exchange carries: 4 MiB of the usual ones.
	appendEntries = 64
	// cachedEntries is how many recent entries are kept decoded for followers.
	cachedEntries = 512
	// handOver is how long a closing leader tries to hand over.
	handOver = 3 * time.Second
)

// Start starts Raft, the node link and all that the node does by itself.
func (n *Node) Start() error {
	if err := n.startRaft(); err != nil {
		n.cancel()
		return fmt.Errorf("starting node %s: %w", n.c.ID, err)
	}
	n.wg.Go(n.lead)
	n.wg.Go(n.followLeaders)
	n.wg.Go(n.Members.watchSilence)
	n.wg.Go(n.transport.detector.run)
	n.wg.Go(n.batcher.run)
	n.wg.Go(func() { n.clock.run(n.fsm.announce) }) // whoever waits for a change checks again
	n.wg.Go(n.KeyUsage.Run)
	n.wg.Go(n.keepSnapshots)
	n.wg.Go(n.journals.keepAudit)
	n.wg.Go(n.keepVotes)
	n.wg.Go(n.keepStorageVersion)
	n.wg.Go(n.keepReachable)
	if n.c.Identity != nil {
		n.wg.Go(n.Certificates.keep)
	}
	n.wg.Go(n.checker.run)
	n.wg.Go(n.watchDisk)
	n.wg.Go(n.checker.propose)
	n.wg.Go(n.checker.scrub)
	n.wg.Go(n.journals.keepReads)
	n.wg.Go(n.journals.keepFiles)
	return nil
}

func (n *Node) startRaft() error {
	founding := n.start.fresh && len(n.c.Bootstrap) > 0
	if founding {
		if err := n.Members.checkUnknown(); err != nil {
			return err
		}
	}
	if err := n.link.Listen(n.c.Bind, n.c.Advertise, !n.start.fresh); err != nil {
		return err
	}
	logger := raftLogger(n.logger)
	n.transport = newTransport(newNetwork(n.link.RaftStreamLayer(), logger), n.fence)
	n.transport.abstains, n.transport.leads, n.transport.leader = n.abstains, n.leads, n.Leader
	n.transport.broken = n.link.ConnErrors
	n.transport.stalled = n.stalled
	n.transport.feeds, n.transport.poll, n.transport.ended = n.feeds, n.tuning.lease, n.ctx.Done()
	n.transport.roomFor = n.space.roomFor
	n.transport.ends = n.disk.Log.StaleTail
	n.transport.last = func() uint64 { return n.raft().LastIndex() }
	n.transport.applied = func() uint64 { return n.fsm.current().Index() }
	n.transport.detector = newFailureDetector(n)
	n.fsm.committed = n.transport.commit
	n.fence.whenTripped(func() { n.transport.Close() })
	n.wg.Go(n.transport.run)
	n.wg.Go(func() {
		over := func(s raft.StreamLayer) *raft.NetworkTransport { return newNetwork(s, logger) }
		n.link.ServeRaft(over, n.transport.vouched, n.transport.stop)
	})

	c := n.raftConfig()
	if founding {
		if err := n.bootstrap(c); err != nil {
			return err
		}
	}
	cache, err := raft.NewLogCache(cachedEntries, n.disk.Log)
	if err != nil {
		return err
	}
	n.batcher = newBatcher(n)
	n.disk.Log.EnableFencing()
	r, err := newRaft(c, n.fsm, cache, n.disk.Log, n.disk.Snapshots, n.transport)
	if err != nil {
		return err
	}
	n.library.Store(r)
	n.link.Start()
	return nil
}

// newNetwork makes the library's transport. By its own settings a snapshot of 1 GiB
// that a peer has stopped reading would be waited for eleven hours.
func newNetwork(stream raft.StreamLayer, logger hclog.Logger) *raft.NetworkTransport {
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:          stream,
		Logger:          logger,
		MaxPool:         pooledConns,
		MaxRPCsInFlight: 1,
		Timeout:         transportTime,
	})
	network.TimeoutScale = transportScale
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
	c.LocalID = raft.ServerID(n.c.ID)
	c.Logger = raftLogger(n.logger)
	c.HeartbeatTimeout = n.tuning.heartbeat
	c.ElectionTimeout = n.tuning.election
	c.LeaderLeaseTimeout = n.tuning.lease
	c.CommitTimeout = n.tuning.commit
	c.MaxAppendEntries = appendEntries
	c.BatchApplyCh = true
	c.ShutdownOnRemove = false
	c.NoSnapshotRestoreOnStart = true // the machine is built already (index contract, rule 3)
	c.NoLegacyTelemetry = true
	// Snapshots are asked for by keepSnapshots, never by a count of entries.
	c.SnapshotInterval = 24 * time.Hour
	c.SnapshotThreshold = math.MaxUint64
	c.TrailingLogs = minTrailing
	return c
}

// bootstrap writes the founding configuration, the same on every founder.
func (n *Node) bootstrap(c *raft.Config) error {
	var founders raft.Configuration
	for _, m := range n.c.Bootstrap {
		founders.Servers = append(founders.Servers, server(m))
	}
	if err := raft.BootstrapCluster(c, n.disk.Log, n.disk.Log, n.disk.Snapshots, n.transport, founders); err != nil {
		return fmt.Errorf("founding the cluster: %w", err)
	}
	return nil
}

// lead follows every election won with an empty entry. No-ops are not fed to the
// machine, so without it a node could wait for an index that never comes.
func (n *Node) lead() {
	for {
		select {
		case won := <-n.raft().LeaderCh():
			if won {
				n.logger.Info("this node leads")
				n.clock.ask() // until its clock is compared nothing is due
				n.updateTerm()
				n.openTerm()
			}
			n.updateTerm()
		case <-n.ctx.Done():
			return
		}
	}
}

// openTerm appends the empty entry, again if need be while this node leads.
func (n *Node) openTerm() {
	for n.leads() {
		if n.await(n.ctx, n.raft().Apply(nil, enqueueTime)) == nil {
			return
		}
		select {
		case <-time.After(retryPause):
		case <-n.ctx.Done():
			return
		}
	}
}

// await waits for an answer of the library, and gives up when the node is fenced or closed. The
// library never answers on a fenced node. It also never answers requests that are still in its
// queues when it ends (raft v1.7.3, deferError.ShutdownCh). The goroutine that waits for such an
// answer stays until the process ends. awaitAnswers prevents that on a node that works.
func (n *Node) await(ctx context.Context, f raft.Future) error {
	n.awaited.Add(1)
	if err := n.ctx.Err(); err != nil {
		n.awaited.Add(-1)
		return err
	}
	done := make(chan error, 1)
	go func() {
		done <- f.Error()
		n.awaited.Add(-1)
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
	answerTime  = time.Second
	answerPause = 5 * time.Millisecond
)

// awaitAnswers waits until the library has answered all requests. From now on, await refuses new
// ones.
func (n *Node) awaitAnswers() {
	for until := time.Now().Add(answerTime); n.awaited.Load() > 0 && time.Now().Before(until); {
		time.Sleep(answerPause)
	}
}

// Close stops taking part: transfers leadership, syncs the applied index, closes the stores.
func (n *Node) Close(ctx context.Context) error {
	n.closing.Do(func() { n.closed = n.close(ctx) })
	return n.closed
}

func (n *Node) close(ctx context.Context) error {
	if n.raft() != nil && n.leads() && len(n.Members.all()) > 1 {
		ctx, cancel := context.WithTimeout(ctx, handOver)
		if err := n.Members.transfer(ctx, ""); err != nil {
			n.logger.Warn("handing over leadership", "error", err)
		}
		cancel()
	}
	n.cancel()
	n.awaitAnswers()
	n.fence.free() // the library's goroutines that are parked end, and who waits for them
	if n.raft() != nil {
		over := n.raft().Shutdown()
		n.transport.Close() // it waits for its requests, also for those to nodes that don't answer
		if err := over.Error(); err != nil {
			n.logger.Warn("stopping Raft", "error", err)
		}
	}
	n.fsm.applier.giveUp()
	if n.transport != nil {
		n.transport.Close()
	}
	n.Serving.client.Close()
	err := n.link.Close()
	n.wg.Wait()
	surely := n.fence.err() == nil // otherwise nobody knows what happened
	return errors.Join(err, n.KeyUsage.Close(surely), n.KeyAccessLog.Close(), n.closeStores())
}
