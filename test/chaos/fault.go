//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"path"
	"slices"
	"strconv"
	"strings"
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

// clusterSize returns the number of nodes that f needs, which may follow a slash in its name.
func (f fault) clusterSize() int {
	if size, err := strconv.Atoi(path.Base(f.name)); err == nil {
		return size
	}
	return numNodes
}

// A trial is one injection of one fault.
type trial struct {
	*testCluster
	workload *workload
	random   *rand.Rand

	// findings holds the defects that the fault's own checks detected.
	findings              trialFindings
	manualRestarts        int // nodes that did not recover by themselves
	unconfirmedWritesLost int // served but unconfirmed writes that a node lost with its power

	// The remaining fields are used by [mistakes].
	undo             []func() error  // ends the wrong clocks and the ordinary faults
	destroyed        map[string]bool // unique domains of which no copy is left
	mayNeedRecovery  bool            // the fault may have hit the only voter
	timeMayBeAhead   bool            // nodes have restarted while their clocks were ahead
	damagedPath      string          // a damaged file outside the data directory, or ""
	undamagedContent []byte
	journal          io.Writer
}

// notef records a step of the fault or of the operator in the journal.
func (t *trial) notef(format string, args ...any) {
	fmt.Fprintln(t.journal, time.Now().UTC().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// allFaults returns all faults, in the order in which they are reported.
func allFaults() []fault {
	return append([]fault{
		{"leader-kill", "SIGKILL of the leader, then a restart", onLeader((*trial).crashNode), 20},
		{"follower-kill", "SIGKILL of a follower, then a restart", onFollower((*trial).crashNode), 5},
		{"all-kill", "SIGKILL of all nodes; one restarts and answers alone, then the others restart", killAllNodes, 5},
		{"power-loss", "all nodes lose power, and with it their unsynced data", cutPower, 5},
		{"leader-stop", "SIGSTOP of the leader for 3 to 7 s", onLeader(suspendNode(3*time.Second, 7*time.Second)), 3},
		{"follower-stop", "SIGSTOP of a follower for 3 to 6 s",
			onFollower(suspendNode(3*time.Second, 6*time.Second)), 3},
		{"leader-cut", "the leader is partitioned from its peers",
			onLeader(partitionNode(false, false, 4*time.Second, 8*time.Second)), 3},
		{"follower-cut", "a follower is partitioned from its peers",
			onFollower(partitionNode(false, false, 3*time.Second, 7*time.Second)), 3},
		{"deaf-leader", "the leader can send to its peers, but not receive",
			onLeader(partitionNode(false, true, 4*time.Second, 8*time.Second)), 3},
		{"mute-leader", "the leader can receive from its peers, but not send",
			onLeader(partitionNode(true, false, 4*time.Second, 8*time.Second)), 3},
		{"unreachable-leader", "the leader can connect to its peers, but they cannot connect to it",
			onLeader((*trial).blockInboundPeers), 3},
		{"all-moved", "all nodes get new addresses at the same time", changeAllPeerAddrs, 3},
		{"ipv6-gone", "all nodes lose their IPv6 addresses for a while, and one restarts", removeIPv6, 3},
		{"flapping", "links between the nodes fail and recover at random", flapLinks, 3},
		{"disk-full", "the leader's disk is full", onLeader((*trial).fillDisk), 3},
		{"follower-disk-full", "a follower's disk is full", onFollower((*trial).fillDisk), 2},
		{"disk-stall", "the leader's disk hangs for 12 s", onLeader(stallDisk(12 * time.Second)), 3},
		{"follower-disk-stall", "a follower's disk hangs for 6 s", onFollower(stallDisk(6 * time.Second)), 2},
		{"disk-slow", "all disks repeatedly hang for 150 ms", stallDisksRepeatedly, 2},
		{"slow-sync", "each fsync of the leader takes 50 ms (strace)", delayFsync, 2},
		{"disk-error", "the leader's disk returns EIO", onLeader((*trial).failDisk), 3},
		{"follower-disk-error", "a follower's disk returns EIO", onFollower((*trial).failDisk), 2},
		{"sync-error", "fsync returns EIO on a follower (strace)", failFsync, 2},
		{"log-stall", "the readers of all logs hang, then the leader crashes", breakLogReaders(logPipe.stallReader), 2},
		{"log-gone", "the readers of all logs exit, then the leader crashes", breakLogReaders(logPipe.closeReader), 2},
		{"wiped", "a follower comes back with an empty disk", wipeFollower, 3},
		{"restore", "a new cluster starts from the final backup, and the machines join it", restoreCluster, 2},
		{"rolling-restart", "each node in turn gets SIGTERM and restarts", rollingRestart, 3},
		{"broken-configuration", "all nodes get an invalid configuration, then restart", breakConfig, 3},
	}, mistakes()...)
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

// selectFaults returns the faults that match a comma-separated list of patterns, in the syntax of
// [path.Match]. An empty list selects all faults.
func selectFaults(patterns string) (selected []fault, err error) {
	if patterns == "" {
		return allFaults(), nil
	}
	for pattern := range strings.SplitSeq(patterns, ",") {
		matches := slices.DeleteFunc(allFaults(), func(f fault) bool {
			ok, _ := path.Match(strings.TrimSpace(pattern), f.name) // a malformed pattern matches nothing
			return !ok
		})
		if len(matches) == 0 {
			return nil, fmt.Errorf("unknown fault %q: see -list", pattern)
		}
		selected = append(selected, matches...)
	}
	return selected, nil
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

// markFaultyAndInject marks n as faulty, so that its query failures are expected, records the time
// of the fault, and calls inject.
func (t *trial) markFaultyAndInject(n *node, inject func() error) error {
	n.faulty.Store(true)
	t.workload.markFaultStart()
	return inject()
}

// waitRecovered waits until each of the nodes is ready and answers DNS queries, and clears its
// faulty flag.
func (t *trial) waitRecovered(ctx context.Context, nodes ...*node) error {
	for _, n := range nodes {
		err := waitFor(ctx, recoveryTimeout, n.id()+" to answer", func() error {
			if !n.isRunning() {
				return fmt.Errorf("process has exited: see %s: %w", n.logPath(), errPermanent)
			}
			if err := n.checkReady(ctx); err != nil {
				return err
			}
			_, err := queryNode(n.num, t.workload.registers()[0].packedQuery)
			return err
		})
		if err != nil {
			return err
		}
		n.faulty.Store(false)
	}
	return nil
}

// waitForWriteAfterFault waits until the cluster has acknowledged a write that began after the
// fault.
func (t *trial) waitForWriteAfterFault(ctx context.Context) error {
	return waitFor(ctx, recoveryTimeout, "a write after the fault", func() error {
		if _, recovery := t.workload.maxWriteGapAndRecovery(); recovery == 0 {
			return fmt.Errorf("no write was acknowledged")
		}
		return nil
	})
}

// randomDuration returns a random duration from low to high, inclusive.
func (t *trial) randomDuration(low, high time.Duration) time.Duration {
	return low + time.Duration(t.random.Int64N(int64(high-low)+1))
}
