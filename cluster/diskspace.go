package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"authd/api"
	"authd/cluster/disk"
)

const (
	// The default reserve is the size of the file system divided by defaultDiskReserveDivisor, but
	// at most maxDefaultDiskReserve bytes.
	defaultDiskReserveDivisor = 20
	maxDefaultDiskReserve     = 1 << 30
	// A disk that was low on space recovers only when the free space exceeds the reserve by the
	// reserve divided by diskReserveHysteresisDivisor.
	diskReserveHysteresisDivisor = 10
	// diskChecksPerPeerPoll is how many times the leader measures its own disk between polls of the
	// other voters' disks, and between attempts to transfer leadership.
	diskChecksPerPeerPoll = 5
	// minBytesToResume is the free space beyond the reserve that a node needs after a full disk. The
	// log store grows in steps of this size.
	minBytesToResume = 16 << 20
)

// A diskMonitor watches the free space in the data directory. While space is low, the node writes
// no snapshots, and a leader transfers leadership to a voter that has space. If too few voters have
// space, the leader accepts no writes. DNS queries and key reads keep working.
type diskMonitor struct {
	config *Config
	statfs func(dir string) (free, total uint64, err error)

	// mu guards the fields below.
	mu        sync.Mutex
	space     DiskSpace
	statErr   error
	localErr  error // set if space is low on this node
	quorumErr error // set if too few voters have space, which stops writes
}

// DiskSpace describes the file system that holds the data directory. Sizes are in bytes.
type DiskSpace struct {
	Free, Total, Reserve uint64
	// Low is set if less than Reserve is free. It is cleared when 110% of Reserve is free.
	Low bool
}

// statfs returns the bytes available to an unprivileged user and the total size of the file system
// that holds dir.
func statfs(dir string) (free, total uint64, err error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return 0, 0, err
	}
	return fs.Bavail * uint64(fs.Bsize), fs.Blocks * uint64(fs.Bsize), nil
}

// runDiskChecks periodically measures the free disk space until the node closes.
func (n *Node) runDiskChecks() {
	d := n.diskMonitor
	tick := time.NewTicker(n.tuning.diskCheckInterval)
	defer tick.Stop()
	for countdown := 0; ; countdown-- {
		wasLow := d.isLow()
		d.measure()
		if becameLow := d.isLow() && !wasLow; n.isLeader() && (becameLow || countdown <= 0) {
			n.checkVoterDisks()
			countdown = diskChecksPerPeerPoll
		}
		select {
		case <-tick.C:
		case <-n.ctx.Done():
			return
		}
	}
}

// measure updates the free space and logs when it becomes low or recovers.
func (d *diskMonitor) measure() {
	free, total, err := d.statfs(d.config.DataDir)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil {
		if d.statErr == nil {
			d.config.Logger.Error("reading the free space of the data directory", "path", d.config.DataDir, "error", err)
		}
		d.statErr = err
		return
	}
	d.statErr = nil
	reserve := d.config.DiskReserveBytes
	if reserve == 0 {
		reserve = min(total/defaultDiskReserveDivisor, maxDefaultDiskReserve)
	}
	need := reserve
	if d.space.Low {
		need += reserve / diskReserveHysteresisDivisor
	}
	wasLow := d.space.Low
	d.space = DiskSpace{Free: free, Total: total, Reserve: reserve, Low: free < need}
	d.localErr = nil
	if d.space.Low {
		d.localErr = fmt.Errorf(
			"%s has only %s free, which is below the minimum of %s. DNS and key delivery still work",
			d.config.DataDir, formatBytes(free), formatBytes(reserve))
	}
	switch {
	case d.space.Low && !wasLow:
		d.config.Logger.Error("disk is nearly full: snapshots are paused, "+
			"and leadership moves to a node with space if there is one",
			"path", d.config.DataDir, "free", free, "reserve", reserve)
	case !d.space.Low && wasLow:
		d.config.Logger.Info("disk has enough space again", "path", d.config.DataDir, "free", free)
	}
}

// checkVoterDisks polls the voters' disk space on the leader. If the leader's own disk is low and
// another voter's is not, it transfers leadership. If no majority of the voters has space, it stops
// writes, because their disks would otherwise fill up and fail together.
func (n *Node) checkVoterDisks() {
	d := n.diskMonitor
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
			withSpace++ // not known to be low; Raft deals with its absence
		}
	}
	var quorumErr error
	if withSpace <= voters/2 {
		quorumErr = fmt.Errorf("too few voters have enough disk space (%d of %d), so writes are stopped. "+
			"Free up space on the nodes that lack it. DNS and key delivery still work", withSpace, voters)
	}
	d.mu.Lock()
	d.quorumErr = quorumErr
	d.mu.Unlock()
	if !d.isLow() || target == "" {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, leadershipTransferTimeout)
	defer cancel()
	if err := n.Members.transferOwnLeadership(ctx, target); err != nil {
		n.logger.Warn("transferring leadership to a node with disk space", "to", target, "error", err)
		return
	}
	n.logger.Info("leadership transferred to a node with disk space", "to", target)
}

// isLow reports whether this node's disk is low on space.
func (d *diskMonitor) isLow() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.localErr != nil
}

// checkWritable returns an error if a lack of disk space stops writes on the leader.
func (d *diskMonitor) checkWritable() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.localErr != nil {
		return d.localErr
	}
	return d.quorumErr
}

// issues describes any lack of space.
func (d *diskMonitor) issues(isLeader bool) (list []Issue) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.localErr != nil {
		list = append(list, Issue{Kind: api.IssueDiskFailing, Message: d.localErr.Error()})
	}
	if d.quorumErr != nil && isLeader {
		list = append(list, Issue{Kind: api.IssueDiskFailing, Message: d.quorumErr.Error()})
	}
	if d.statErr != nil {
		message := fmt.Sprintf("cannot determine the free space of %s: %v", d.config.DataDir, d.statErr)
		list = append(list, Issue{Kind: api.IssueDiskFailing, Cause: CauseDiskDamaged, Message: message})
	}
	return list
}

// checkSpace returns an error if there is not enough space for a file of size bytes.
func (d *diskMonitor) checkSpace(size int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.localErr != nil {
		return d.localErr
	}
	if need := uint64(max(size, 0)) + d.space.Reserve; d.statErr == nil && d.space.Total > 0 && d.space.Free < need {
		return fmt.Errorf("%s has %s free, but a snapshot and the minimum free space require %s",
			d.config.DataDir, formatBytes(d.space.Free), formatBytes(need))
	}
	return nil
}

// bytesAboveReserve returns the free space beyond the reserve. It returns 0 if there is none or it
// is unknown.
func (d *diskMonitor) bytesAboveReserve() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.statErr != nil || d.space.Free < d.space.Reserve {
		return 0
	}
	return d.space.Free - d.space.Reserve
}

// DiskSpace returns the last measurement of the file system that holds the data directory.
func (n *Node) DiskSpace() DiskSpace {
	n.diskMonitor.mu.Lock()
	defer n.diskMonitor.mu.Unlock()
	return n.diskMonitor.space
}

// CanResumeAfterFullDisk reports whether a full disk has made the node leave Raft (fenced it), and
// a restart would now succeed: the disk has ample space, and accepts a write.
func (n *Node) CanResumeAfterFullDisk() bool {
	// bbolt does not wrap all of its errors.
	if cause := n.fence.err(); cause == nil || !strings.Contains(cause.Error(), unix.ENOSPC.Error()) {
		return false
	}
	if n.diskMonitor.isLow() || n.diskMonitor.bytesAboveReserve() < minBytesToResume {
		return false
	}
	path := filepath.Join(n.config.DataDir, "write-test")
	return disk.WriteCheckedFile(path, "test\n") == nil && os.Remove(path) == nil
}

// formatBytes formats a size for display, as in "1.5 GiB".
func formatBytes(n uint64) string {
	const unit = 1 << 10
	value := float64(n)
	names := []string{"KiB", "MiB", "GiB", "TiB"}
	if n < unit {
		return strconv.FormatUint(n, 10) + " bytes"
	}
	name := ""
	for _, name = range names {
		value /= unit
		if value < unit {
			break
		}
	}
	return strconv.FormatFloat(value, 'f', 1, 64) + " " + name
}
