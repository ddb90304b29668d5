package cluster

import "time"

// Stats are what the metrics show of a node's mechanisms.
type Stats struct {
	// TailEntries and TailBytes are what a start would replay.
	TailEntries, TailBytes int64
	Disk                   DiskState
	ClockAhead             time.Duration // of machine time; negative: behind
	LinkRefused            uint64        // connections and messages of other nodes that were turned away
	KeysReady              int
}

// Stats reads the figures as they are now.
func (n *Node) Stats() Stats {
	f := Stats{Disk: n.Disk(), LinkRefused: n.refusals.Load(), KeysReady: n.c.Source.Ready()}
	if at := n.fsm.current().Time(); at > 0 {
		f.ClockAhead = time.Duration(n.c.Now().Unix()-at) * time.Second
	}
	n.tail.mu.Lock()
	defer n.tail.mu.Unlock()
	f.TailEntries, f.TailBytes = n.tail.entries, n.tail.bytes
	return f
}
