package cluster

import "time"

// Stats are what the metrics show of a node's mechanisms.
type Stats struct {
	// TailEntries and TailBytes are what a start would replay.
	TailEntries, TailBytes int64
	Disk                   DiskSpace
	ClockOffset            time.Duration // of machine time; negative: behind
	PeerRejections         uint64        // connections and messages of other nodes that were turned away
	KeysReady              int
}

// Stats reads the figures as they are now.
func (n *Node) Stats() Stats {
	stats := Stats{Disk: n.DiskSpace(), PeerRejections: n.peerRejections.Load(), KeysReady: n.config.KeySource.NumReady()}
	if clusterTime := n.fsm.current().Time(); clusterTime > 0 {
		stats.ClockOffset = time.Duration(n.config.Now().Unix()-clusterTime) * time.Second
	}
	n.logTail.mu.Lock()
	defer n.logTail.mu.Unlock()
	stats.TailEntries, stats.TailBytes = n.logTail.entries, n.logTail.bytes
	return stats
}
