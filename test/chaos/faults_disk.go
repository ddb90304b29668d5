//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"
)

// fillDisk fills n's disk for a while. The node must keep answering DNS queries, and if it was
// fenced, exit once there is free space.
func (t *trial) fillDisk(ctx context.Context, n *node) error {
	t.workload.markFaultStart()
	if err := n.disk.fill(); err != nil {
		return err
	}
	sleep(ctx, t.randomDuration(6*time.Second, 9*time.Second))
	if err := t.waitForWriteAfterFault(ctx); err != nil {
		return errors.Join(err, n.disk.removeFiller())
	}
	n.faulty.Store(true)
	if err := n.disk.removeFiller(); err != nil {
		return err
	}
	if n.checkReady(ctx) != nil {
		if err := n.waitExit(time.Minute + selfRecoveryTimeout); err != nil {
			return err
		}
		if err := n.start(); err != nil { // as systemd does
			return err
		}
	}
	if err := t.waitRecovered(ctx, n); err != nil {
		return err
	}
	return t.waitHealthyOrRestartNode(ctx, n)
}

// selfRecoveryTimeout is how long a node has to recover by itself.
const selfRecoveryTimeout = 30 * time.Second

// waitHealthyOrRestartNode waits for the cluster to become healthy. If it does not,
// waitHealthyOrRestartNode restarts n, as an operator would, and counts a manual restart.
func (t *trial) waitHealthyOrRestartNode(ctx context.Context, n *node) error {
	err := t.waitHealthy(ctx, selfRecoveryTimeout)
	if err == nil || ctx.Err() != nil {
		return err
	}
	t.manualRestarts++
	t.findings.reportProblem("%s needed a manual restart: %v", n.id(), err)
	return t.killAndRestart(ctx, n)
}

// killAndRestart kills n, starts it again and waits until it answers.
func (t *trial) killAndRestart(ctx context.Context, n *node) error {
	if err := n.kill(); err != nil {
		return err
	}
	if err := n.start(); err != nil {
		return err
	}
	return t.waitRecovered(ctx, n)
}

// stallDisk returns a fault that freezes a node's disk for d. The node must keep answering DNS
// queries.
func stallDisk(d time.Duration) nodeFault {
	return func(t *trial, ctx context.Context, n *node) error {
		t.workload.markFaultStart()
		if err := n.disk.freeze(); err != nil {
			return err
		}
		defer n.disk.thaw()
		sleep(ctx, d)
		if err := n.disk.thaw(); err != nil {
			return err
		}
		if err := t.waitForWriteAfterFault(ctx); err != nil {
			return err
		}
		return t.waitHealthyOrRestartNode(ctx, n)
	}
}

// stallDisksRepeatedly freezes all disks for 150 ms at a time, over a period of six seconds.
func stallDisksRepeatedly(ctx context.Context, t *trial) error {
	t.workload.markFaultStart()
	for end := time.Now().Add(6 * time.Second); time.Now().Before(end); {
		for _, n := range t.nodes {
			if err := n.disk.freeze(); err != nil {
				return err
			}
		}
		sleep(ctx, 150*time.Millisecond)
		for _, n := range t.nodes {
			if err := n.disk.thaw(); err != nil {
				return err
			}
		}
		sleep(ctx, t.randomDuration(50*time.Millisecond, 200*time.Millisecond))
	}
	return t.waitForWriteAfterFault(ctx)
}

// failDisk makes all of n's disk writes fail. The node must keep answering DNS queries. It is then
// restarted on the repaired disk, which holds only the data that had been synced.
func (t *trial) failDisk(ctx context.Context, n *node) error {
	t.workload.markFaultStart()
	if err := n.disk.fail(); err != nil {
		return err
	}
	sleep(ctx, t.randomDuration(5*time.Second, 8*time.Second))
	if err := t.waitForWriteAfterFault(ctx); err != nil {
		return err
	}
	if err := n.kill(); err != nil {
		return err
	}
	if err := n.disk.remount(); err != nil {
		return err
	}
	if err := n.start(); err != nil {
		return err
	}
	return t.waitRecovered(ctx, n)
}

// restartWithStrace restarts n under strace, which tampers with its fsync and fdatasync calls as
// the inject expression specifies.
func (t *trial) restartWithStrace(ctx context.Context, n *node, inject string) error {
	n.faulty.Store(true)
	t.workload.markFaultStart()
	if err := n.stop(); err != nil {
		return err
	}
	err := n.startUnder("strace", "-f", "--seccomp-bpf", "-o", "/dev/null",
		"-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:"+inject)
	if err != nil {
		return err
	}
	return t.waitRecovered(ctx, n)
}

// delayFsync slows the leader's disk. A single slow node lags and wins no election, so it slows all
// nodes, and then restarts the followers at full speed.
func delayFsync(ctx context.Context, t *trial) error {
	for _, n := range t.nodes {
		if err := t.restartWithStrace(ctx, n, "delay_exit=50000"); err != nil {
			return err
		}
	}
	leader, err := t.findLeader(ctx)
	if err != nil {
		return err
	}
	for _, n := range t.nodes {
		if n == leader {
			continue
		}
		if err := t.killAndRestart(ctx, n); err != nil {
			return err
		}
	}
	sleep(ctx, 6*time.Second)
	if err := t.waitForWriteAfterFault(ctx); err != nil {
		return err
	}
	return t.killAndRestart(ctx, leader)
}

func failFsync(ctx context.Context, t *trial) error {
	n, err := t.randomFollower(ctx)
	if err != nil {
		return err
	}
	// The errors begin late enough for the node to have started and to be under load.
	if err := t.restartWithStrace(ctx, n, fmt.Sprintf("error=EIO:when=%d+", 150+t.random.IntN(200))); err != nil {
		return err
	}
	sleep(ctx, 6*time.Second)
	if err := t.waitForWriteAfterFault(ctx); err != nil {
		return err
	}
	return t.killAndRestart(ctx, n)
}

// wipeAndReplaceNode deletes the data of a stopped node, and joins at its address.
func (t *trial) wipeAndReplaceNode(ctx context.Context, n *node) error {
	if err := os.RemoveAll(n.dataDir()); err != nil {
		return err
	}
	leader, err := t.findLeader(ctx)
	if err != nil {
		return err
	}
	if err := t.joinNode(ctx, leader, n); err != nil {
		return err
	}
	return t.waitRecovered(ctx, n)
}

// ensureSnapshots makes sure that every node has a snapshot with the workload's zones. A new
// cluster's first snapshot is nearly empty, unless the cluster began with a backup.
func (t *trial) ensureSnapshots(ctx context.Context) error {
	if t.isRestored {
		return nil
	}
	if err := restoreCluster(ctx, t); err != nil {
		return err
	}
	t.workload.markFaultStart() // the restore does not count as a write gap
	return nil
}

func wipeFollower(ctx context.Context, t *trial) error {
	if err := t.ensureSnapshots(ctx); err != nil {
		return err
	}
	n, err := t.randomFollower(ctx)
	if err != nil {
		return err
	}
	if err := t.markFaultyAndInject(n, n.kill); err != nil {
		return err
	}
	if err := t.waitForWriteAfterFault(ctx); err != nil {
		return err
	}
	return t.wipeAndReplaceNode(ctx, n)
}
