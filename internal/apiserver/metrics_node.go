package apiserver

import "authd/cluster"

// addNodeStats adds the statistics of the node's log, disk, key generator, peer connections and
// clock.
func (sink metricSink) addNodeStats(s cluster.Stats) {
	sink.addGauge(newDesc("raft_log_entries_since_snapshot", "Raft log entries since the last snapshot, which a restart would replay."), float64(s.LogTailEntries))
	sink.addGauge(newDesc("raft_log_since_snapshot_bytes", "Size of the Raft log entries since the last snapshot."), float64(s.LogTailBytes))
	sink.addGauge(newDesc("disk_free_bytes", "Free space on the file system of the data directory."), float64(s.Disk.Free))
	sink.addGauge(newDesc("disk_reserve_bytes", "Free space below which the node gives up leadership."), float64(s.Disk.Reserve))
	sink.addGauge(newDesc("pregenerated_keys", "RSA keys that were generated in advance and are available for use."), float64(s.PregeneratedKeys))
	sink.addCounter(newDesc("peer_rejections_total", "Connections and messages from other nodes that were rejected."), s.PeerRejections)
	sink.addGauge(newDesc("clock_offset_seconds", "This node's clock minus the cluster time."), s.ClockOffset.Seconds())
}

// addLeaderStats adds the age of the leader's oldest propagation wait and the results of its DNS
// checks.
func (sink metricSink) addLeaderStats(l Leader) {
	sink.addGauge(newDesc("key_propagation_max_wait_seconds",
		"Time for which a name server has held up new keys, or 0. Leader only."), l.PropagationWait().Seconds())
	c := l.DNSCheckStats()
	sink.addCounters(newDesc("dns_checks_total",
		"DNS checks of customers' records, by result. Leader only.", "result"), c.Results)
	sink.addGauge(newDesc("dns_check_lag_seconds",
		"Time by which the oldest DNS check of a new or failing domain is overdue. Leader only."), c.Lag.Seconds())
}
