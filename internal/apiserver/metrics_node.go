package apiserver

import "authd/cluster"

// node takes the figures of the node's mechanisms.
func (to scrape) node(s cluster.Stats) {
	to.gauge(metric("log_tail_entries", "Entries after the last snapshot, replayed at startup."), float64(s.TailEntries))
	to.gauge(metric("log_tail_bytes", "Size of these entries."), float64(s.TailBytes))
	to.gauge(metric("disk_free_bytes", "Free space for the data directory."), float64(s.Disk.Free))
	to.gauge(metric("disk_reserve_bytes", "Free space below which the node gives up leadership."), float64(s.Disk.Reserve))
	to.gauge(metric("keys_ready", "RSA keys that can be taken without waiting."), float64(s.KeysReady))
	to.counter(metric("node_link_refused_total", "Connections and messages of other nodes that were turned away."), s.PeerRejections)
	to.gauge(metric("clock_ahead_seconds", "How far this node's clock is ahead of the cluster's time, which moves with writes."), s.ClockOffset.Seconds())
}

// leader takes what the leader waits for, and what its DNS checks found.
func (to scrape) leader(l Leader, now int64) {
	since := now
	for _, w := range l.PropagationWaits() {
		since = min(since, w.Since)
	}
	to.gauge(metric("propagation_oldest_seconds", "On the leader: the longest current wait of any key; 0 if no key is waiting."), float64(now-since))
	c := l.DNSCheckCounts()
	results := map[string]uint64{"same": c.Unchanged, "better": c.Improved, "worse": c.Regressed, "refuted": c.Refuted, "unknown": c.Unknown, "busy": c.Busy}
	to.counters(metric("dns_checks_total", "DNS checks of customers, by what they found; on the leader.", "result"), results)
	to.gauge(metric("dns_checks_late_seconds", "How long the oldest waiting DNS check of a customer has been overdue; on the leader."), c.Lag.Seconds())
}
