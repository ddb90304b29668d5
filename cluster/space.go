package cluster

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// diskShare and diskMost are the reserve where none is set: a twentieth of the
	// file system, but no more than this.
	defaultReserveDivisor = 20
	maxDefaultReserve     = 1 << 30
	// diskSlack is by how much more than the reserve must be free before a disk
	// that was short counts as good again: a tenth.
	reserveHysteresisDivisor = 10
	// diskPolls is how often a leader measures its own disk between two questions about the
	// others', and between two attempts to hand over.
	peerDiskCheckRounds = 5
)

// space watches the free space of the data directory. If it gets short, the node writes no
// more snapshots and audit files, and a leader hands over to a voter that has space. If too
// few voters have space, the leader takes no more writes. DNS and reading keys keep working.
type diskMonitor struct {
	node *Node

	// mu guards what follows.
	mu            sync.Mutex
	current       DiskSpace
	statErr       error
	localProblem  string // what is wrong here; empty: nothing
	quorumProblem string // why the leader takes no writes because of the others' disks
}

// DiskState is the space of the file system that holds the data directory.
type DiskSpace struct {
	Free, Total, Reserve uint64
	// Short: less is free than the reserve.
	Low bool
}

// statfs reads the space of a file system, as one without privileges has it.
func statfs(dir string) (free, total uint64, err error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return 0, 0, err
	}
	return fs.Bavail * uint64(fs.Bsize), fs.Blocks * uint64(fs.Bsize), nil
}

// watchDisk is the goroutine that measures free space.
func (n *Node) runDiskMonitor() {
	tick := time.NewTicker(n.tuning.diskCheckInterval)
	defer tick.Stop()
	for countdown := 0; ; countdown-- {
		wasLow := n.diskMonitor.isLow()
		n.diskMonitor.measure()
		if becameLow := n.diskMonitor.isLow() && !wasLow; n.isLeader() && (becameLow || countdown <= 0) {
			n.diskMonitor.checkVoterDisks()
			countdown = peerDiskCheckRounds
		}
		select {
		case <-tick.C:
		case <-n.ctx.Done():
			return
		}
	}
}

// measure reads how much is free.
func (d *diskMonitor) measure() {
	free, total, err := d.node.tuning.statfs(d.node.config.DataDir)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil {
		if d.statErr == nil {
			d.node.logger.Error("reading the free space of the data directory", "path", d.node.config.DataDir, "error", err)
		}
		d.statErr = err
		return
	}
	d.statErr = nil
	reserve := d.node.config.DiskReserve
	if reserve == 0 {
		reserve = min(total/defaultReserveDivisor, maxDefaultReserve)
	}
	need := reserve
	if d.current.Low {
		need += reserve / reserveHysteresisDivisor
	}
	wasLow := d.current.Low
	d.current = DiskSpace{Free: free, Total: total, Reserve: reserve, Low: free < need}
	d.localProblem = ""
	if d.current.Low {
		d.localProblem = fmt.Sprintf("%s has %s free, and %s are kept in reserve: free space there; DNS and reading keys keep working",
			d.node.config.DataDir, formatBytes(free), formatBytes(reserve))
	}
	switch {
	case d.current.Low && !wasLow:
		d.node.logger.Error("the disk is nearly full: snapshots and audit files wait, and this node does not lead while another has room",
			"path", d.node.config.DataDir, "free", free, "reserve", reserve)
	case !d.current.Low && wasLow:
		d.node.logger.Info("the disk has room again", "path", d.node.config.DataDir, "free", free)
	}
}

// lead is what a leader does besides. If its own disk is short and another voter's is not, it
// hands over. If too few voters have space, it stops writes: otherwise their disks would fill
// up, and all would fail together.
func (d *diskMonitor) checkVoterDisks() {
	n := d.node
	replies := n.Members.pollStatus(n.ctx, n.Members.listOthers())
	voters, withSpace := 0, 0
	var target string
	var highestIndex uint64
	for _, m := range n.Members.list() {
		if !m.Voter {
			continue
		}
		voters++
		r, responded := replies[m.ID]
		switch {
		case m.ID == n.config.ID:
			if !d.isLow() {
				withSpace++
			}
		case responded && !r.DiskLow && !r.Fenced:
			withSpace++
			if target == "" || r.AppliedIndex > highestIndex {
				target, highestIndex = m.ID, r.AppliedIndex
			}
		case !responded:
			withSpace++ // not known to be short; whether it is there is the quorum's matter
		}
	}
	problem := ""
	if withSpace <= voters/2 {
		problem = fmt.Sprintf("of %d voters only %d have room on their disks: free space on the others; DNS and reading keys keep working", voters, withSpace)
	}
	d.mu.Lock()
	d.quorumProblem = problem
	d.mu.Unlock()
	if !d.isLow() || target == "" {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, leadershipTransferTimeout)
	defer cancel()
	if err := n.Members.transferAsLeader(ctx, target); err != nil {
		n.logger.Warn("handing leadership to a node with room on its disk", "to", target, "error", err)
		return
	}
	n.logger.Info("leadership handed to a node with room on its disk", "to", target)
}

func (d *diskMonitor) isLow() bool { return d.problem() != "" }

// problem says that this node's disk is short; empty: it is not.
func (d *diskMonitor) problem() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.localProblem
}

// stops says why a leader takes no writes; empty: it does.
func (d *diskMonitor) writesStoppedReason() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.localProblem != "" {
		return d.localProblem
	}
	return d.quorumProblem
}

// problems are what the check "disk" says.
func (d *diskMonitor) problems() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var list []string
	if d.localProblem != "" {
		list = append(list, d.localProblem)
	}
	if d.quorumProblem != "" && d.node.isLeader() {
		list = append(list, d.quorumProblem)
	}
	if d.statErr != nil {
		list = append(list, fmt.Sprintf("the free space of %s is not known: %v", d.node.config.DataDir, d.statErr))
	}
	return list
}

// roomFor says why a file of a size should not be written now; empty: there is room.
func (d *diskMonitor) spaceProblemFor(size int64) string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.localProblem != "" {
		return d.localProblem
	}
	if need := uint64(max(size, 0)) + d.current.Reserve; d.statErr == nil && d.current.Total > 0 && d.current.Free < need {
		return fmt.Sprintf("%s has %s free, and a snapshot with the reserve takes %s", d.node.config.DataDir, formatBytes(d.current.Free), formatBytes(need))
	}
	return ""
}

// room is what is free beside the reserve, in bytes; 0: not known, or nothing.
func (d *diskMonitor) availableBytes() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.statErr != nil || d.current.Free < d.current.Reserve {
		return 0
	}
	return d.current.Free - d.current.Reserve
}

// Disk is the space for the data directory, as last measured.
func (n *Node) DiskSpace() DiskSpace {
	n.diskMonitor.mu.Lock()
	defer n.diskMonitor.mu.Unlock()
	return n.diskMonitor.current
}

// byteSize is a size for people.
func formatBytes(n uint64) string {
	const unit = 1 << 10
	value, names := float64(n), []string{"KiB", "MiB", "GiB", "TiB"}
	if n < unit {
		return strconv.FormatUint(n, 10) + " bytes"
	}
	name := ""
	for _, name = range names {
		if value /= unit; value < unit {
			break
		}
	}
	return strconv.FormatFloat(value, 'f', 1, 64) + " " + name
}
