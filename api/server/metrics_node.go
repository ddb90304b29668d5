package server

import (
	"github.com/prometheus/client_golang/prometheus"

	"authd/cluster"
	"authd/cluster/leader"
)

// nodeStat is a metric of one of the node's mechanisms.
type nodeStat struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	read func(cluster.Stats) float64
}

func nodeStats() []nodeStat {
	gauge := func(name, help string, read func(cluster.Stats) float64) nodeStat {
		return nodeStat{prometheus.NewDesc("authd_"+name, help, nil, nil), prometheus.GaugeValue, read}
	}
	total := func(name, help string, read func(cluster.Stats) float64) nodeStat {
		return nodeStat{prometheus.NewDesc("authd_"+name, help, nil, nil), prometheus.CounterValue, read}
	}
	return []nodeStat{
		gauge("log_tail_entries", "Entries behind the last snapshot, which a start replays.", func(f cluster.Stats) float64 { return float64(f.TailEntries) }),
		gauge("log_tail_bytes", "Size of these entries.", func(f cluster.Stats) float64 { return float64(f.TailBytes) }),
		gauge("disk_free_bytes", "Free space for the data directory.", func(f cluster.Stats) float64 { return float64(f.Disk.Free) }),
		gauge("disk_reserve_bytes", "Free space below which the node gives up leadership.", func(f cluster.Stats) float64 { return float64(f.Disk.Reserve) }),
		gauge("keys_ready", "RSA keys that can be taken without waiting.", func(f cluster.Stats) float64 { return float64(f.KeysReady) }),
		total("node_link_refused_total", "Connections and messages of other nodes that were turned away.", func(f cluster.Stats) float64 { return float64(f.LinkRefused) }),
		gauge("clock_ahead_seconds", "How far this node's clock is ahead of the cluster's time, which moves with writes.", func(f cluster.Stats) float64 { return f.ClockAhead.Seconds() }),
	}
}

// dnsCheckMetrics shows what the leader's DNS checks found.
type dnsCheckMetrics struct{ checks, late *prometheus.Desc }

func newDNSCheckMetrics() dnsCheckMetrics {
	return dnsCheckMetrics{
		prometheus.NewDesc("authd_dns_checks_total", "DNS checks of customers, by what they found; on the leader.", []string{"result"}, nil),
		prometheus.NewDesc("authd_dns_checks_late_seconds", "How long the oldest waiting DNS check of a customer has been overdue; on the leader.", nil, nil),
	}
}

func (p dnsCheckMetrics) collect(to chan<- prometheus.Metric, c leader.DNSCheckCounts) {
	for result, n := range map[string]uint64{"same": c.Same, "better": c.Better, "worse": c.Worse, "refuted": c.Refuted, "unknown": c.Unknown, "busy": c.Busy} {
		to <- prometheus.MustNewConstMetric(p.checks, prometheus.CounterValue, float64(n), result)
	}
	to <- prometheus.MustNewConstMetric(p.late, prometheus.GaugeValue, c.Late.Seconds())
}
