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
	f := Stats{Disk: n.DiskSpace(), PeerRejections: n.refusals.Load(), KeysReady: n.c.KeySource.NumReady()}
	if at := n.fsm.current().Time(); at > 0 {
		f.ClockOffset = time.Duration(n.c.Now().Unix()-at) * time.Second
	}
	n.tail.mu.Lock()
	defer n.tail.mu.Unlock()
	f.TailEntries, f.TailBytes = n.tail.entries, n.tail.bytes
	return f
}
