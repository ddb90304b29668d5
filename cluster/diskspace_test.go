package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

// fakeDisks simulates the free space of data directories. Each has 100 GiB, of which 10 GiB are
// free unless setFree was called.
type fakeDisks struct {
	mu             sync.Mutex
	freeBytesByDir map[string]uint64
}

func (d *fakeDisks) setFree(dir string, free uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.freeBytesByDir[dir] = free
}

func (d *fakeDisks) statfs(dir string) (free, total uint64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	free, ok := d.freeBytesByDir[dir]
	if !ok {
		free = 10 << 30
	}
	return free, 100 << 30, nil
}

func newClusterWithFakeDisks(t *testing.T, size int) (*testCluster, *fakeDisks) {
	c := newTestCluster(t, size)
	d := &fakeDisks{freeBytesByDir: make(map[string]uint64)}
	c.tuning.statfs = d.statfs
	return c, d
}

func TestLowDiskLeaderTransfersLeadership(t *testing.T) {
	c, d := newClusterWithFakeDisks(t, 3)
	c.startAll()
	low := c.waitForLeader()
	seedPlatform(t, low)
	d.setFree(low.config.DataDir, 100<<20)
	eventually(t, "another leader", func() bool { l := low.Leader(); return l != "" && l != low.config.ID })
	c.waitAllApplied(addTenant(t, low, "after")) // through the node that is low on space
	issues := issueMessages(low)
	if !strings.Contains(issues, low.config.DataDir) || !strings.Contains(issues, "100.0 MiB free") ||
		!strings.Contains(issues, "minimum of 1.0 GiB") {
		t.Errorf("issues = %q, want the path, the free space and the reserve", issues)
	}
	if err := low.takeSnapshot(); err == nil || !strings.Contains(err.Error(), low.config.DataDir) {
		t.Errorf("takeSnapshot() with low space = %v, want an error that names the directory", err)
	}
	if low.fence.err() != nil {
		t.Errorf("node with low space was fenced: %v", low.fence.err())
	}
	d.setFree(low.config.DataDir, 1<<30+50<<20) // above the reserve, but within the hysteresis
	eventually(t, "a measurement of the disk", func() bool { return low.DiskSpace().Free > 1<<30 })
	if !low.DiskSpace().Low {
		t.Error("DiskSpace().Low = false just above the reserve, want true to avoid flapping")
	}
	d.setFree(low.config.DataDir, 2<<30)
	eventually(t, "the disk to recover", func() bool { return !low.DiskSpace().Low })
	must(t, low.takeSnapshot())
}

func TestWritesStopWhenAllDisksAreLow(t *testing.T) {
	c, d := newClusterWithFakeDisks(t, 3)
	c.startAll()
	leader := c.waitForLeader()
	seedPlatform(t, leader)
	addDomain(t, leader, "send.customer.test.")
	c.waitAllApplied(leader.State().Index())
	// The leader is last, so that it finds no node to transfer leadership to.
	for _, m := range append(leader.Members.listOthers(), c.member(leader.config.ID)) {
		d.setFree(c.dataDir(m.ID), 1<<20)
		eventually(t, m.ID+" to notice the low space", func() bool { return c.nodes[m.ID].DiskSpace().Low })
	}
	for _, n := range c.nodes {
		_, _, err := n.Propose(timeoutContext(t, testTimeout),
			Actor{ID: "test"}, accounts.AddTenant{ID: "x", Name: "x"})
		if !errors.Is(err, ErrWritesStopped) || !strings.Contains(err.Error(), "has only 1.0 MiB free") ||
			!strings.Contains(err.Error(), c.dir) {
			t.Errorf("Propose through %s = %v, want ErrWritesStopped with the path and the free space",
				n.config.ID, err)
		}
		wantZoneIndexConsistent(t, n)
		if n.State().DomainCount() != 1 || n.fence.err() != nil {
			t.Errorf("%s: %d domains, fence error %v, want 1 and none",
				n.config.ID, n.State().DomainCount(), n.fence.err())
		}
	}
	for _, n := range c.nodes {
		d.setFree(n.config.DataDir, 10<<30)
	}
	eventually(t, "writes to resume", func() bool {
		_, _, err := leader.Propose(timeoutContext(t, testTimeout),
			Actor{ID: "test"}, accounts.AddTenant{ID: "after", Name: "x"})
		return err == nil
	})
}

// If a majority of the disks filled up, those nodes would be fenced together and the quorum would
// be lost. The leader stops writes before that, although it has space itself.
func TestWritesStopWhenMajorityDisksAreLow(t *testing.T) {
	c, d := newClusterWithFakeDisks(t, 3)
	c.startAll()
	leader := c.waitForLeader()
	for _, n := range c.nodes {
		if n != leader {
			d.setFree(n.config.DataDir, 1<<20)
		}
	}
	eventually(t, "the leader to notice", func() bool { return leader.checkWritable() != nil })
	if reason := errorText(leader.checkWritable()); !strings.Contains(reason, "enough disk space (1 of 3)") {
		t.Errorf("checkWritable() = %q, want 1 of 3 voters with space", reason)
	}
	if !leader.isLeader() {
		t.Error("the only node with space lost leadership")
	}
}

const fullDiskEnv = "AUTHD_TEST_FULL_DISK"

// TestFullDiskLosesNothing fills a small tmpfs in a private mount namespace, with the disk monitor
// disabled. The node must fence itself instead of panicking, and must have every acknowledged write
// after a restart with more space.
func TestFullDiskLosesNothing(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	if dir := os.Getenv(fullDiskEnv); dir != "" {
		fillDisk(t, dir)
		return
	}
	dir := t.TempDir()
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.count=1", "-test.timeout=2m", "-test.v")
	cmd.Env = append(os.Environ(), fullDiskEnv+"="+dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if os.Getuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	runtime.LockOSThread() // Pdeathsig fires when this thread ends
	defer runtime.UnlockOSThread()
	if err := cmd.Run(); err != nil {
		t.Fatalf("test in a private mount namespace failed: %v\n%s", err, out.String())
	}
}

func fillDisk(t *testing.T, dir string) {
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=40m"))
	c := newNonParallelCluster(t, 1)
	c.dir = dir
	// Simulate a disk that fills up between two measurements.
	c.tuning.statfs = func(string) (free, total uint64, err error) { return 1 << 40, 1 << 40, nil }
	c.startAll()
	n := c.waitForLeader()
	var acked []string
	long := strings.Repeat("x", 250)
	for i := 0; n.fence.err() == nil; i++ {
		if i > 5000 {
			t.Fatal("disk is not full after 5000 batches")
		}
		var commands []state.Command
		var ids []string
		for k := range 200 {
			ids = append(ids, fmt.Sprintf("t-%d-%d", i, k))
			commands = append(commands, accounts.AddTenant{ID: ids[k], Name: long})
		}
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		_, _, err := n.Propose(ctx, Actor{ID: "test"}, commands...)
		cancel()
		if err == nil {
			acked = append(acked, ids...)
		}
	}
	if cause := n.fence.err(); !errors.Is(cause, syscall.ENOSPC) {
		t.Fatalf("fence error = %v, want ENOSPC", cause)
	}
	if len(acked) < 1000 {
		t.Fatalf("%d writes succeeded before the disk was full, want at least 1000", len(acked))
	}
	for _, id := range acked {
		if !hasTenant(n, id) {
			t.Fatalf("fenced node lacks the acknowledged tenant %s", id)
		}
	}
	c.stop("node-1")
	must(t, syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT, "size=400m"))
	c.start("node-1")
	n = c.waitForLeader()
	for _, id := range acked {
		if !hasTenant(n, id) {
			t.Fatalf("acknowledged tenant %s was lost in the restart", id)
		}
	}
	addTenant(t, n, "after")
	if _, err := os.Stat(filepath.Join(dir, "node-1", "raft.db")); err != nil {
		t.Error(err)
	}
	c.stopAll()
	must(t, syscall.Unmount(dir, 0))
}

// A restore stages the snapshot on disk before it changes anything, so it fails cleanly without
// space.
func TestRestoreWithLowDiskChangesNothing(t *testing.T) {
	c, d := newClusterWithFakeDisks(t, 1)
	c.startAll()
	n := c.waitForLeader()
	var snapshot bytes.Buffer
	_, err := n.Backups.Save(timeoutContext(t, testTimeout), &snapshot)
	must(t, err)
	addTenant(t, n, "since")
	d.setFree(n.config.DataDir, 1)
	eventually(t, "the node to notice the low space", func() bool { return n.DiskSpace().Low })
	_, err = n.Backups.Restore(timeoutContext(t, testTimeout), Actor{},
		bytes.NewReader(snapshot.Bytes()), RestoreOptions{AllowUnsealed: true})
	if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "free") {
		t.Errorf("Restore with low space = %v, want ErrNotCommitted with the free space", err)
	}
	if !hasTenant(n, "since") || n.fence.err() != nil {
		t.Errorf("failed restore changed the state or fenced the node (fence error %v)", n.fence.err())
	}
	d.setFree(n.config.DataDir, 10<<30)
	eventually(t, "the disk to recover", func() bool { return !n.DiskSpace().Low })
	mustRestore(t, n, snapshot.Bytes())
	if hasTenant(n, "since") {
		t.Error("state still has a tenant from after the backup")
	}
}

func TestLowDiskBlocksSnapshots(t *testing.T) {
	c, d := newClusterWithFakeDisks(t, 1)
	c.startAll()
	n := c.waitForLeader()
	// The snapshot must stay ahead of the log, to which the leader's jobs still append.
	install := raft.RPC{Command: &raft.InstallSnapshotRequest{Size: 1, LastLogIndex: addTenant(t, n, "a") + 100}}
	must(t, n.raftTransport.checkRPC(install))
	d.setFree(n.config.DataDir, 1)
	eventually(t, "the node to notice the low space", func() bool { return n.DiskSpace().Low })
	if err := n.raftTransport.checkRPC(install); err == nil || !strings.Contains(err.Error(), "free") {
		t.Errorf("checkRPC(InstallSnapshot) = %v, want an error about free space", err)
	}
	if err := n.takeSnapshot(); err == nil || !strings.Contains(err.Error(), "free") {
		t.Errorf("takeSnapshot() = %v, want an error about free space", err)
	}
}

// A restored snapshot is stored twice on every node: in the log, and in the next snapshot.
func TestRestoreNeedsSpaceOnEveryNode(t *testing.T) {
	c, d := newClusterWithFakeDisks(t, 3)
	c.startAll()
	leader, follower := c.waitForLeader(), c.follower()
	must(t, leader.Backups.checkRestoreSpace(t.Context(), 4<<30))
	if err := leader.Backups.checkRestoreSpace(t.Context(), 5<<30); err == nil ||
		!strings.Contains(err.Error(), leader.config.DataDir) {
		t.Errorf("checkRestoreSpace(5 GiB) = %v, want an error that names the leader's directory", err)
	}
	d.setFree(follower.config.DataDir, 3<<30)
	eventually(t, "a measurement of the follower's disk", func() bool { return follower.DiskSpace().Free == 3<<30 })
	must(t, leader.Backups.checkRestoreSpace(t.Context(), 1<<30))
	if err := leader.Backups.checkRestoreSpace(t.Context(), 2<<30); err == nil ||
		!strings.Contains(err.Error(), follower.config.ID) {
		t.Errorf("checkRestoreSpace(2 GiB) = %v, want an error that names the follower", err)
	}
	snapshot := saveBackup(t, leader)
	d.setFree(follower.config.DataDir, 1)
	eventually(t, "the follower to notice the low space", func() bool { return follower.DiskSpace().Low })
	_, err := leader.Backups.Restore(timeoutContext(t, testTimeout), Actor{},
		bytes.NewReader(snapshot), RestoreOptions{AllowUnsealed: true})
	if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), follower.config.ID) {
		t.Errorf("Restore with a follower low on space = %v, want ErrNotCommitted that names it", err)
	}
	for _, n := range c.nodes {
		d.setFree(n.config.DataDir, 90<<30)
		eventually(t, "a measurement of the disk", func() bool { return n.DiskSpace().Free == 90<<30 })
	}
	if err := leader.Backups.checkRestoreSpace(t.Context(), 15<<30); err == nil ||
		!strings.Contains(err.Error(), "the Raft log uses") {
		t.Errorf("checkRestoreSpace(15 GiB) = %v, want an error about the log's size limit", err)
	}
}
