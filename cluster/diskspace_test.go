package cluster

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"authd/state/accounts"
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

// useFakeDisks makes the nodes measure simulated disks, and returns them.
func (c *simCluster) useFakeDisks() *fakeDisks {
	d := &fakeDisks{freeBytesByDir: make(map[string]uint64)}
	c.tuning.statfs = d.statfs
	return d
}

func TestLowDiskLeaderTransfersLeadership(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		d := c.useFakeDisks()
		c.startAll()
		low := c.settle()
		seedPlatform(t, low)
		d.setFree(low.config.DataDir, 100<<20)
		if c.settle() == low {
			t.Fatal("the node with low space is still the leader")
		}
		addTenant(t, low, "after") // through the node that is low on space
		c.settle()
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
		c.settle()
		if space := low.DiskSpace(); space.Free <= 1<<30 || !space.Low {
			t.Errorf("DiskSpace() = %+v, want Low just above the reserve, to avoid flapping", space)
		}
		d.setFree(low.config.DataDir, 2<<30)
		c.settle()
		if low.DiskSpace().Low {
			t.Fatal("DiskSpace().Low = true with twice the reserve, want false")
		}
		must(t, low.takeSnapshot())
	})
}

func TestWritesStopWhenAllDisksAreLow(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		d := c.useFakeDisks()
		c.startAll()
		leader := c.settle()
		seedPlatform(t, leader)
		addDomain(t, leader, "send.customer.test.")
		c.settle()
		// The leader is last, so that it finds no node to transfer leadership to.
		for _, m := range append(leader.Members.listOthers(), c.member(leader.config.ID)) {
			d.setFree(c.dataDir(m.ID), 1<<20)
			c.settle()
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
		time.Sleep(diskChecksPerPeerPoll * c.tuning.diskCheckInterval)
		c.settle()
		addTenant(t, leader, "after")
	})
}

// If a majority of the disks filled up, those nodes would be fenced together and the quorum would
// be lost. The leader stops writes before that, although it has space itself.
func TestWritesStopWhenMajorityDisksAreLow(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		d := c.useFakeDisks()
		c.startAll()
		leader := c.settle()
		for _, n := range c.nodes {
			if n != leader {
				d.setFree(n.config.DataDir, 1<<20)
			}
		}
		time.Sleep(diskChecksPerPeerPoll * c.tuning.diskCheckInterval)
		c.settle()
		if reason := errorText(leader.checkWritable()); !strings.Contains(reason, "enough disk space (1 of 3)") {
			t.Errorf("checkWritable() = %q, want 1 of 3 voters with space", reason)
		}
		if !leader.isLeader() {
			t.Error("the only node with space lost leadership")
		}
	})
}

func TestLowDiskBlocksSnapshots(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		d := c.useFakeDisks()
		c.startAll()
		n := c.settle()
		install := raft.RPC{Command: &raft.InstallSnapshotRequest{Size: 1, LastLogIndex: addTenant(t, n, "a") + 1}}
		must(t, n.raftTransport.checkRPC(install))
		d.setFree(n.config.DataDir, 1)
		c.settle()
		if err := n.raftTransport.checkRPC(install); err == nil || !strings.Contains(err.Error(), "free") {
			t.Errorf("checkRPC(InstallSnapshot) = %v, want an error about free space", err)
		}
		if err := n.takeSnapshot(); err == nil || !strings.Contains(err.Error(), "free") {
			t.Errorf("takeSnapshot() = %v, want an error about free space", err)
		}
	})
}
