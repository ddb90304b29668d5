package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"
)

// fault is one way to hurt a cluster.
type fault struct {
	name        string
	description string
	// strike hurts the cluster and heals it again. The load goes on meanwhile.
	inject func(ctx context.Context, t *trial) error
	// slow faults are done less often where a run is short of time.
	weight int
}

// trial is one run of one fault.
type trial struct {
	*testCluster
	workload *workload
	random   *rand.Rand

	// found is what the fault itself looked at, beside the checks that follow.
	findings        findings
	manualRestarts  int // nodes that did not come back by themselves
	forgottenWrites int // what a node that lost power had shown and not confirmed
}

// faults in the order of the table.
func allFaults() []fault {
	return []fault{
		{"leader-kill", "SIGKILL of the leader, then a restart", onLeader((*trial).crashNode), 20},
		{"follower-kill", "SIGKILL of a follower, then a restart", onFollower((*trial).crashNode), 5},
		{"all-kill", "SIGKILL of all; one alone answers in the dark; then all", killAllNodes, 5},
		{"power-loss", "all lose power: what was not synced is gone", cutPower, 5},
		{"leader-stop", "SIGSTOP of the leader for 4 s", onLeader(suspendNode(3*time.Second, 7*time.Second)), 3},
		{"follower-stop", "SIGSTOP of a follower for 4 s", onFollower(suspendNode(3*time.Second, 6*time.Second)), 3},
		{"leader-cut", "the leader is cut from its peers", onLeader(partitionNode(false, false, 4*time.Second, 8*time.Second)), 3},
		{"follower-cut", "a follower is cut from its peers", onFollower(partitionNode(false, false, 3*time.Second, 7*time.Second)), 3},
		{"deaf-leader", "the leader sends and hears nothing", onLeader(partitionNode(false, true, 4*time.Second, 8*time.Second)), 3},
		{"mute-leader", "the leader hears and sends nothing", onLeader(partitionNode(true, false, 4*time.Second, 8*time.Second)), 3},
		{"unreachable-leader", "the leader reaches all others, and nobody can connect to it", onLeader((*trial).blockInboundPeers), 3},
		{"all-moved", "all nodes get new addresses at the same time", moveAllNodes, 3},
		{"ipv6-gone", "all nodes lose their IPv6 addresses for a while, and one restarts", removeIPv6, 3},
		{"flapping", "the network between the nodes comes and goes", flapLinks, 3},
		{"disk-full", "the leader's disk is full", onLeader((*trial).fillDisk), 3},
		{"follower-disk-full", "a follower's disk is full", onFollower((*trial).fillDisk), 2},
		{"disk-stall", "the leader's disk hangs for 12 s", onLeader(stallDisk(12 * time.Second)), 3},
		{"follower-disk-stall", "a follower's disk hangs for 6 s", onFollower(stallDisk(6 * time.Second)), 2},
		{"disk-slow", "every disk hangs for 150 ms, again and again", stallDisksRepeatedly, 2},
		{"slow-sync", "each fsync of the leader takes 50 ms (strace)", delayFsync, 2},
		{"disk-error", "the leader's disk gives EIO", onLeader((*trial).failDisk), 3},
		{"follower-disk-error", "a follower's disk gives EIO", onFollower((*trial).failDisk), 2},
		{"sync-error", "fsync of a follower gives EIO (strace)", failFsync, 2},
		{"corrupt-log", "bytes of a stopped node's raft.db are turned, or its end is gone", corruptLog, 10},
		{"corrupt-snapshot", "the same of its newest snapshot", corruptSnapshot, 5},
		{"corrupt-applied-index", "the same of its applied index", corruptAppliedIndex, 5},
		{"wiped", "a follower comes back with an empty disk", wipeFollower, 3},
		{"restore", "the state is saved and restored, through the log", saveAndRestore, 2},
		{"restore-kill", "SIGKILL of the leader while the state is restored", interruptRestore, 2},
		{"leader-clock", "the leader's clock is an hour or ten years wrong for a while", onLeader((*trial).stepClock), 3},
		{"follower-clock", "the same of a follower", onFollower((*trial).stepClock), 2},
		{"rolling-restart", "SIGTERM and start, node after node", rollingRestart, 3},
		{"broken-configuration", "all nodes get a configuration with a mistake, reload and restart", breakConfig, 3},
		{"hand-over", "a successor takes over from each running node", reloadEachNode, 3},
		{"transfer", "leadership is handed over", transferLeadership, 5},
	}
}

// nodeStrike hurts one node and heals it again.
type nodeFault func(t *trial, ctx context.Context, n *node) error

func onLeader(inject nodeFault) func(context.Context, *trial) error {
	return func(ctx context.Context, t *trial) error {
		n, err := t.findLeader(ctx)
		if err != nil {
			return err
		}
		return inject(t, ctx, n)
	}
}

func onFollower(inject nodeFault) func(context.Context, *trial) error {
	return func(ctx context.Context, t *trial) error {
		n, err := t.randomFollower(ctx)
		if err != nil {
			return err
		}
		return inject(t, ctx, n)
	}
}

func lookupFault(name string) (fault, error) {
	for _, f := range allFaults() {
		if f.name == name {
			return f, nil
		}
	}
	return fault{}, fmt.Errorf("no fault %q: see -list", name)
}

// pause lets the load work meanwhile.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// follower is a follower, any.
func (t *trial) randomFollower(ctx context.Context) (*node, error) {
	leader, err := t.findLeader(ctx)
	if err != nil {
		return nil, err
	}
	return t.otherNodes(leader)[t.random.IntN(numNodes-1)], nil
}

// hurting runs a fault at a node: what fails there meanwhile is its own.
func (t *trial) injectAt(n *node, inject func() error) error {
	n.faulty.Store(true)
	t.workload.markFaultStart()
	return inject()
}

// revive waits until a node that was hurt answers again.
func (t *trial) waitRecovered(ctx context.Context, nodes ...*node) error {
	for _, n := range nodes {
		err := waitFor(ctx, recoveryTimeout, n.id()+" answering", func() error {
			if !n.isRunning() {
				return fmt.Errorf("it has ended: see %s: %w", n.logPath(), errPermanent)
			}
			if err := n.checkReady(ctx); err != nil {
				return err
			}
			_, err := queryNode(n.num, t.workload.registers()[0].query)
			return err
		})
		if err != nil {
			return err
		}
		n.faulty.Store(false)
	}
	return nil
}

// writing waits until the others take writes again, at most so long.
func (t *trial) waitForWrites(ctx context.Context) error {
	return waitFor(ctx, recoveryTimeout, "a write after the fault", func() error {
		if _, recovery := t.workload.writeGaps(); recovery == 0 {
			return fmt.Errorf("none was acknowledged")
		}
		return nil
	})
}

// between is a time in a range.
func (t *trial) randomDuration(low, high time.Duration) time.Duration {
	return low + time.Duration(t.random.Int64N(int64(high-low)+1))
}
