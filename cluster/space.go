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
	diskShare = 20
	diskMost  = 1 << 30
	// diskSlack is by how much more than the reserve must be free before a disk
	// that was short counts as good again: a tenth.
	diskSlack = 10
	// diskPolls is how often a leader measures its own disk between two questions about the
	// others', and between two attempts to hand over.
	diskPolls = 5
)

// space watches the free space of the data directory. If it gets short, the node writes no
// more snapshots and audit files, and a leader hands over to a voter that has space. If too
// few voters have space, the leader takes no more writes. DNS and reading keys keep working.
type space struct {
	node *Node

	// mu guards what follows.
	mu     sync.Mutex
	now    DiskSpace
	failed error
	short  string // what is wrong here; empty: nothing
	others string // why the leader takes no writes because of the others' disks
}

// DiskState is the space of the file system that holds the data directory.
type DiskSpace struct {
	Free, Total, Reserve uint64
	// Short: less is free than the reserve.
	Low bool
}

// statfs reads the space of a file system, as one without privileges has it.
func statfs(dir string) (free, total uint64, err error) {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return 0, 0, err
	}
	return s.Bavail * uint64(s.Bsize), s.Blocks * uint64(s.Bsize), nil
}

// watchDisk is the goroutine that measures free space.
func (n *Node) watchDisk() {
	tick := time.NewTicker(n.tuning.disk)
	defer tick.Stop()
	for rest := 0; ; rest-- {
		was := n.space.isShort()
		n.space.measure()
		if news := n.space.isShort() && !was; n.leads() && (news || rest <= 0) {
			n.space.lead()
			rest = diskPolls
		}
		select {
		case <-tick.C:
		case <-n.ctx.Done():
			return
		}
	}
}

// measure reads how much is free.
func (s *space) measure() {
	free, total, err := s.node.tuning.statfs(s.node.c.DataDir)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		if s.failed == nil {
			s.node.logger.Error("reading the free space of the data directory", "path", s.node.c.DataDir, "error", err)
		}
		s.failed = err
		return
	}
	s.failed = nil
	reserve := s.node.c.DiskReserve
	if reserve == 0 {
		reserve = min(total/diskShare, diskMost)
	}
	need := reserve
	if s.now.Low {
		need += reserve / diskSlack
	}
	was := s.now.Low
	s.now = DiskSpace{Free: free, Total: total, Reserve: reserve, Low: free < need}
	s.short = ""
	if s.now.Low {
		s.short = fmt.Sprintf("%s has %s free, and %s are kept in reserve: free space there; DNS and reading keys keep working",
			s.node.c.DataDir, byteSize(free), byteSize(reserve))
	}
	switch {
	case s.now.Low && !was:
		s.node.logger.Error("the disk is nearly full: snapshots and audit files wait, and this node does not lead while another has room",
			"path", s.node.c.DataDir, "free", free, "reserve", reserve)
	case !s.now.Low && was:
		s.node.logger.Info("the disk has room again", "path", s.node.c.DataDir, "free", free)
	}
}

// lead is what a leader does besides. If its own disk is short and another voter's is not, it
// hands over. If too few voters have space, it stops writes: otherwise their disks would fill
// up, and all would fail together.
func (s *space) lead() {
	n := s.node
	replies := n.Members.ask(n.ctx, n.Members.others())
	voters, room := 0, 0
	var target string
	var furthest uint64
	for _, m := range n.Members.all() {
		if !m.Voter {
			continue
		}
		voters++
		r, answered := replies[m.ID]
		switch {
		case m.ID == n.c.ID:
			if !s.isShort() {
				room++
			}
		case answered && !r.DiskLow && !r.Fenced:
			room++
			if target == "" || r.AppliedIndex > furthest {
				target, furthest = m.ID, r.AppliedIndex
			}
		case !answered:
			room++ // not known to be short; whether it is there is the quorum's matter
		}
	}
	others := ""
	if room <= voters/2 {
		others = fmt.Sprintf("of %d voters only %d have room on their disks: free space on the others; DNS and reading keys keep working", voters, room)
	}
	s.mu.Lock()
	s.others = others
	s.mu.Unlock()
	if !s.isShort() || target == "" {
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, handOver)
	defer cancel()
	if err := n.Members.transfer(ctx, target); err != nil {
		n.logger.Warn("handing leadership to a node with room on its disk", "to", target, "error", err)
		return
	}
	n.logger.Info("leadership handed to a node with room on its disk", "to", target)
}

func (s *space) isShort() bool { return s.problem() != "" }

// problem says that this node's disk is short; empty: it is not.
func (s *space) problem() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.short
}

// stops says why a leader takes no writes; empty: it does.
func (s *space) stops() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.short != "" {
		return s.short
	}
	return s.others
}

// problems are what the check "disk" says.
func (s *space) problems() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var list []string
	if s.short != "" {
		list = append(list, s.short)
	}
	if s.others != "" && s.node.leads() {
		list = append(list, s.others)
	}
	if s.failed != nil {
		list = append(list, fmt.Sprintf("the free space of %s is not known: %v", s.node.c.DataDir, s.failed))
	}
	return list
}

// roomFor says why a file of a size should not be written now; empty: there is room.
func (s *space) roomFor(size int64) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.short != "" {
		return s.short
	}
	if need := uint64(max(size, 0)) + s.now.Reserve; s.failed == nil && s.now.Total > 0 && s.now.Free < need {
		return fmt.Sprintf("%s has %s free, and a snapshot with the reserve takes %s", s.node.c.DataDir, byteSize(s.now.Free), byteSize(need))
	}
	return ""
}

// room is what is free beside the reserve, in bytes; 0: not known, or nothing.
func (s *space) room() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed != nil || s.now.Free < s.now.Reserve {
		return 0
	}
	return s.now.Free - s.now.Reserve
}

// Disk is the space for the data directory, as last measured.
func (n *Node) DiskSpace() DiskSpace {
	n.space.mu.Lock()
	defer n.space.mu.Unlock()
	return n.space.now
}

// byteSize is a size for people.
func byteSize(n uint64) string {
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
