package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"
)

// A fault is a kind of failure that can be injected into a cluster.
type fault struct {
	name        string
	description string
	// inject causes the failure and then repairs it, while the workload keeps running.
	inject func(ctx context.Context, t *trial) error
	// weight is the chance, out of 20, that an open-ended campaign runs the fault in each round
	// after the first. Slow faults have a low weight.
	weight int
}

// A trial is one injection of one fault.
type trial struct {
	*testCluster
	workload *workload
	random   *rand.Rand

	// findings holds the defects that the fault's own checks detected.
	findings        findings
	manualRestarts  int // nodes that did not recover by themselves
	forgottenWrites int // served but unconfirmed writes that a node lost with its power
}

// allFaults returns all faults, in the order in which they are reported.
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

// A nodeFault causes a failure on one node and then repairs it.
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

// sleep waits for d or until ctx is done.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// randomFollower returns a random node other than the leader.
func (t *trial) randomFollower(ctx context.Context) (*node, error) {
	leader, err := t.findLeader(ctx)
	if err != nil {
		return nil, err
	}
	return t.otherNodes(leader)[t.random.IntN(numNodes-1)], nil
}

// injectAt marks n as faulty, so that its query failures are expected, records the time of the
// fault, and calls inject.
func (t *trial) injectAt(n *node, inject func() error) error {
	n.faulty.Store(true)
	t.workload.markFaultStart()
	return inject()
}

// waitRecovered waits until each of the nodes is ready and answers DNS queries, and clears its
// faulty flag.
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

// waitForWrites waits until the cluster has acknowledged a write that began after the fault.
func (t *trial) waitForWrites(ctx context.Context) error {
	return waitFor(ctx, recoveryTimeout, "a write after the fault", func() error {
		if _, recovery := t.workload.writeGaps(); recovery == 0 {
			return fmt.Errorf("none was acknowledged")
		}
		return nil
	})
}

// randomDuration returns a random duration from low to high, inclusive.
func (t *trial) randomDuration(low, high time.Duration) time.Duration {
	return low + time.Duration(t.random.Int64N(int64(high-low)+1))
}
