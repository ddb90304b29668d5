package apiserver

import "authd/cluster"

// addNodeStats adds the statistics of the node's log, disk, key generator, peer connections and
// clock.
func (sink metricSink) addNodeStats(s cluster.Stats) {
	sink.addGauge(newDesc("log_tail_entries", "Entries after the last snapshot, replayed at startup."), float64(s.LogTailEntries))
	sink.addGauge(newDesc("log_tail_bytes", "Size of these entries."), float64(s.LogTailBytes))
	sink.addGauge(newDesc("disk_free_bytes", "Free space for the data directory."), float64(s.Disk.Free))
	sink.addGauge(newDesc("disk_reserve_bytes", "Free space below which the node gives up leadership."), float64(s.Disk.Reserve))
	sink.addGauge(newDesc("keys_ready", "RSA keys that can be taken without waiting."), float64(s.PregeneratedKeys))
	sink.addCounter(newDesc("node_link_refused_total", "Connections and messages of other nodes that were turned away."), s.PeerRejections)
	sink.addGauge(newDesc("clock_ahead_seconds", "How far this node's clock is ahead of the cluster's time, which moves with writes."), s.ClockOffset.Seconds())
}

// addLeaderStats adds the age of the leader's oldest propagation wait and the results of its DNS
// checks.
func (sink metricSink) addLeaderStats(l Leader, now int64) {
	oldest := now
	for _, w := range l.PropagationWaits() {
		oldest = min(oldest, w.Since)
	}
	sink.addGauge(newDesc("propagation_oldest_seconds", "On the leader: the longest current wait of any key; 0 if no key is waiting."), float64(now-oldest))
	c := l.DNSCheckCounts()
	results := map[string]uint64{"same": c.Unchanged, "better": c.Improved, "worse": c.Regressed, "refuted": c.Refuted, "unknown": c.Unknown, "busy": c.Busy}
	sink.addCounters(newDesc("dns_checks_total", "DNS checks of customers, by what they found; on the leader.", "result"), results)
	sink.addGauge(newDesc("dns_checks_late_seconds", "How long the oldest waiting DNS check of a customer has been overdue; on the leader."), c.Lag.Seconds())
}
