package node

import (
	"context"
	"crypto/rand"
	"errors"
	"time"
)

const (
	freedSpacePollInterval = time.Second
	// maxFullDiskExitDelay spreads the nodes' restarts, because their disks are often freed together.
	maxFullDiskExitDelay = time.Minute
)

var errSpaceFreed = errors.New("the full disk has space again: restart this node to resume replication")

// watchFence ends the process of a fenced node in two cases: its release is too old for the
// cluster's data, or its full disk has space again. Any other fenced node answers DNS until an
// operator restarts it, because a read-only disk would prevent the next start, and an undecodable
// entry would stop every node.
func (p *process) watchFence(ctx context.Context) {
	select {
	case <-p.node.Fenced():
	case <-ctx.Done():
		return
	}
	if err := p.node.CheckReleaseCompatible(); err != nil {
		p.exitErr <- err
		return
	}
	for sleep(ctx, freedSpacePollInterval) {
		if !p.node.CanResumeAfterFullDisk() {
			continue
		}
		var random [1]byte
		rand.Read(random[:])
		delay := maxFullDiskExitDelay / 256 * time.Duration(random[0])
		p.logger.Info("the disk has space again, so this process will exit for a restart", "in", delay)
		if sleep(ctx, delay) && p.node.CanResumeAfterFullDisk() {
			p.exitErr <- errSpaceFreed
			return
		}
	}
}

// sleep waits for d, and reports false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
