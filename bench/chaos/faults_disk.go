package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"
)

// full leaves a node without room on its disk for a while. It answers DNS all the
// time, and comes back by itself when there is room again.
func (t *trial) fillDisk(ctx context.Context, n *node) error {
	t.workload.markFaultStart()
	if err := n.disk.fill(); err != nil {
		return err
	}
	sleep(ctx, t.randomDuration(6*time.Second, 9*time.Second))
	if err := t.waitForWrites(ctx); err != nil {
		return errors.Join(err, n.disk.removeFiller())
	}
	if err := n.disk.removeFiller(); err != nil {
		return err
	}
	return t.waitOrRestart(ctx, n)
}

// ownAccord is how long a node that is fenced off has to come back by itself.
const selfRecoveryTimeout = 30 * time.Second

// comeBack waits for a node to come back by itself. Where it does not, an operator
// restarts it, and that is counted.
func (t *trial) waitOrRestart(ctx context.Context, n *node) error {
	err := t.waitHealthy(ctx, selfRecoveryTimeout)
	if err == nil || ctx.Err() != nil {
		return err
	}
	t.manualRestarts++
	t.findings.reportProblem("%s was restarted by hand: %v", n.id(), err)
	return t.killAndRestart(ctx, n)
}

// replace restarts a node.
func (t *trial) killAndRestart(ctx context.Context, n *node) error {
	n.faulty.Store(true)
	if err := n.kill(); err != nil {
		return err
	}
	if err := n.start(); err != nil {
		return err
	}
	return t.waitRecovered(ctx, n)
}

// stalled lets a node's disk hang. It answers DNS all the time.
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
		if err := t.waitForWrites(ctx); err != nil {
			return err
		}
		return t.waitOrRestart(ctx, n)
	}
}

// diskSlow freezes every disk for a moment, again and again.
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
	return t.waitForWrites(ctx)
}

// broken gives errors for everything a node writes. It answers DNS all the time,
// until it is restarted on a disk that works: with what had been synced.
func (t *trial) failDisk(ctx context.Context, n *node) error {
	t.workload.markFaultStart()
	if err := n.disk.fail(); err != nil {
		return err
	}
	sleep(ctx, t.randomDuration(5*time.Second, 8*time.Second))
	if err := t.waitForWrites(ctx); err != nil {
		return err
	}
	n.faulty.Store(true)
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

// traced restarts a node with something between it and its syncs, and then for a
// while makes it lead or follow so.
func (t *trial) restartWithStrace(ctx context.Context, n *node, inject string) error {
	n.faulty.Store(true)
	t.workload.markFaultStart()
	if err := n.stop(); err != nil {
		return err
	}
	err := n.start("strace", "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:"+inject)
	if err != nil {
		return err
	}
	return t.waitRecovered(ctx, n)
}

func delayFsync(ctx context.Context, t *trial) error {
	n, err := t.randomFollower(ctx)
	if err != nil {
		return err
	}
	if err := t.restartWithStrace(ctx, n, "delay_exit=50000"); err != nil {
		return err
	}
	leader, err := t.findLeader(ctx)
	if err != nil {
		return err
	}
	if leader != n { // it may lead by now
		err = t.retryRequest(ctx, leader, http.MethodPost, "/v1/cluster/leader", map[string]any{"id": n.id()}, nil)
		if err != nil {
			return err
		}
	}
	sleep(ctx, 6*time.Second)
	if err := t.waitForWrites(ctx); err != nil {
		return err
	}
	return t.killAndRestart(ctx, n)
}

func failFsync(ctx context.Context, t *trial) error {
	n, err := t.randomFollower(ctx)
	if err != nil {
		return err
	}
	// Late enough for it to start, and to be in the middle of the load.
	if err := t.restartWithStrace(ctx, n, fmt.Sprintf("error=EIO:when=%d+", 150+t.random.IntN(200))); err != nil {
		return err
	}
	sleep(ctx, 6*time.Second)
	if err := t.waitForWrites(ctx); err != nil {
		return err
	}
	return t.killAndRestart(ctx, n)
}

// damage turns some bytes of a file, or cuts its end off.
func (t *trial) corruptFile(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	size := info.Size()
	if size == 0 {
		return fmt.Errorf("%s is empty", path)
	}
	if t.random.IntN(3) == 0 {
		return errors.Join(f.Truncate(t.random.Int64N(size)), f.Sync())
	}
	for range 1 + t.random.IntN(16) {
		offset, buf := t.random.Int64N(size), make([]byte, 1)
		if _, err := f.ReadAt(buf, offset); err != nil {
			return err
		}
		buf[0] ^= byte(1 + t.random.IntN(255))
		if _, err := f.WriteAt(buf, offset); err != nil {
			return err
		}
	}
	return f.Sync()
}

// corrupted damages a file of a node that is down, and starts it again. Where it
// refuses to start with it, it is replaced by an empty one: what matters is that
// it neither lies nor takes what others acknowledged with it.
func (t *trial) corruptNodeFile(ctx context.Context, pattern string) error {
	n, err := t.randomFollower(ctx)
	if t.random.IntN(5) == 0 { // its loss costs an election
		n, err = t.findLeader(ctx)
	}
	if err != nil {
		return err
	}
	if err := t.injectAt(n, n.kill); err != nil {
		return err
	}
	if err := t.waitForWrites(ctx); err != nil {
		return err
	}
	files, err := filepath.Glob(filepath.Join(n.dataDir(), pattern))
	if err != nil {
		return err
	}
	if len(files) == 0 {
		return fmt.Errorf("%s has no file %s to damage", n.id(), pattern)
	}
	path := files[len(files)-1] // of snapshots the newest
	if err := t.corruptFile(path); err != nil {
		return err
	}
	if err := n.start(); err != nil {
		return err
	}
	err = t.waitRecovered(ctx, n)
	if err == nil || n.isRunning() {
		return err
	}
	// It said no. That is an answer; it is replaced, as it asks for.
	return t.replaceNode(ctx, n)
}

// rebuild gives a node that is down an empty disk, and adds it to the cluster anew.
func (t *trial) replaceNode(ctx context.Context, n *node) error {
	if err := os.RemoveAll(n.dataDir()); err != nil {
		return err
	}
	leader, err := t.findLeader(ctx)
	if err != nil {
		return err
	}
	if err := t.retryRequest(ctx, leader, http.MethodDelete, "/v1/cluster/nodes/"+n.id()+"?reason=chaos", nil, nil); err != nil {
		return err
	}
	n.configPath = n.joinConfigPath // from now on
	if err := n.start(); err != nil {
		return err
	}
	body := map[string]any{"id": n.id(), "address": n.peerAddr + ":7301"}
	if err := t.retryRequest(ctx, leader, http.MethodPost, "/v1/cluster/nodes", body, nil); err != nil {
		return err
	}
	return t.waitRecovered(ctx, n)
}

func corruptLog(ctx context.Context, t *trial) error { return t.corruptNodeFile(ctx, "raft.db") }
func corruptAppliedIndex(ctx context.Context, t *trial) error {
	return t.corruptNodeFile(ctx, "applied")
}

func corruptSnapshot(ctx context.Context, t *trial) error {
	if err := t.ensureSnapshots(ctx); err != nil {
		return err
	}
	return t.corruptNodeFile(ctx, completeSnapshotGlob)
}

// finishedSnapshots are a node's: one in the making has another ending.
const completeSnapshotGlob = "snapshots/*[0-9]/state.bin"

// snapshotted sees that every node has a snapshot.
func (t *trial) ensureSnapshots(ctx context.Context) error {
	checkSnapshots := func() error {
		for _, n := range t.nodes {
			files, err := filepath.Glob(filepath.Join(n.dataDir(), completeSnapshotGlob))
			if err != nil {
				return err
			}
			if len(files) == 0 {
				return fmt.Errorf("%s has none", n.id())
			}
		}
		return nil
	}
	if checkSnapshots() == nil {
		return nil
	}
	if err := saveAndRestore(ctx, t); err != nil { // after which every node makes one
		return err
	}
	return waitFor(ctx, recoveryTimeout, "a snapshot on every node", checkSnapshots)
}

func wipeFollower(ctx context.Context, t *trial) error {
	if err := t.ensureSnapshots(ctx); err != nil {
		return err
	}
	n, err := t.randomFollower(ctx)
	if err != nil {
		return err
	}
	if err := t.injectAt(n, n.kill); err != nil {
		return err
	}
	if err := t.waitForWrites(ctx); err != nil {
		return err
	}
	return t.replaceNode(ctx, n)
}

// saved is an image of the state, once clients rest and all nodes have all.
func (t *trial) downloadSnapshot(ctx context.Context) (leader *node, snapshot []byte, err error) {
	if leader, err = t.findLeader(ctx); err != nil {
		return nil, nil, err
	}
	if err := t.workload.syncNodes(ctx); err != nil {
		return nil, nil, err
	}
	t.workload.markFaultStart()
	r, err := t.request(ctx, leader, http.MethodGet, "/v1/cluster/snapshot", nil, nil)
	if err != nil {
		return nil, nil, err
	}
	if r.status != http.StatusOK {
		return nil, nil, fmt.Errorf("saving: %d: %s", r.status, r.body)
	}
	return leader, r.body, nil
}

// restoreKilled kills the leader while it puts the state back. Whether that came to be
// is not to be seen: what is restored is what is there.
func interruptRestore(ctx context.Context, t *trial) error {
	leader, err := t.killLeaderDuringRestore(ctx)
	if err != nil {
		return err
	}
	if err := t.waitForWrites(ctx); err != nil {
		return err
	}
	if err := leader.start(); err != nil {
		return err
	}
	return t.waitRecovered(ctx, leader)
}

func (t *trial) killLeaderDuringRestore(ctx context.Context) (*node, error) {
	t.workload.pauseMu.Lock()
	defer t.workload.pauseMu.Unlock()
	leader, snapshot, err := t.downloadSnapshot(ctx)
	if err != nil {
		return nil, err
	}
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		t.request(ctx, leader, http.MethodPost, "/v1/cluster/snapshot", snapshot, nil)
	}()
	sleep(ctx, t.randomDuration(0, 100*time.Millisecond))
	err = t.injectAt(leader, leader.kill)
	<-finished
	return leader, err
}

// restore saves the state and puts it back, with clients at rest: what they
// wrote between the two would rightly be gone.
func saveAndRestore(ctx context.Context, t *trial) error {
	t.workload.pauseMu.Lock()
	defer t.workload.pauseMu.Unlock()
	leader, snapshot, err := t.downloadSnapshot(ctx)
	if err != nil {
		return err
	}
	r, err := t.request(ctx, leader, http.MethodPost, "/v1/cluster/snapshot", snapshot, nil)
	if err != nil {
		return err
	}
	// What is restored is what is there, so one of unknown outcome is as good.
	if r.status/100 != 2 && classifyResponse(r) != outcomeUnknown {
		return fmt.Errorf("restoring: %d: %s", r.status, bytes.TrimSpace(r.body))
	}
	if err := t.waitHealthy(ctx, recoveryTimeout); err != nil {
		return err
	}
	t.workload.markFaultStart() // the clients rested: that was no gap
	return nil
}
