package cluster

import "time"

// Stats holds a node's internal measurements, for export as metrics.
type Stats struct {
	// LogTailEntries and LogTailBytes are the size of the log that a restart would replay.
	LogTailEntries, LogTailBytes int64
	Disk                         DiskSpace
	ClockOffset                  time.Duration // this node's wall clock minus cluster time
	PeerRejections               uint64        // rejected connections and messages from other nodes
	PregeneratedKeys             int
}

// Stats returns the node's current measurements.
func (n *Node) Stats() Stats {
	stats := Stats{Disk: n.DiskSpace(), PeerRejections: n.peerRejections.Load(), PregeneratedKeys: n.config.KeySource.NumReady()}
	wall, _ := n.clock.readings()
	stats.ClockOffset = wall.Sub(n.Now()).Round(time.Second)
	n.logTail.mu.Lock()
	defer n.logTail.mu.Unlock()
	stats.LogTailEntries = n.logTail.entries
	stats.LogTailBytes = n.logTail.bytes
	return stats
}
