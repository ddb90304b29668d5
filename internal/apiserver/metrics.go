package apiserver

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/zone"
)

// refusals are the reasons for which connections are closed and requests turned away.
var rejectionReasons = []string{
	"connections", // too many are open
	"address",     // too many are open from one address
	"waiting",     // it was open without a request of a token, and another came
	"requests",    // too many are under way
	"bodies",      // too many bytes are being read
	"changes",     // a tenant's tokens have made all they may for now
	"lists",       // too many look at all domains or changes
	"streams",     // too many change streams
	"queue",       // the leader's queue of writes is full
	"snapshots",   // too many snapshots are being saved
}

// metrics counts requests of the API and shows what the node's parts count. The
// names of DNS metrics follow CoreDNS, so that its dashboards need another
// prefix only. No label has a customer's name: a million domains would be a
// million series.
type metrics struct {
	requests *prometheus.CounterVec
	rejected *prometheus.CounterVec
	registry *prometheus.Registry
	handler  http.HandlerFunc
}

// newMetrics also shows counters that others have.
func newMetrics(c *Config, issues func() []api.Issue, extra ...prometheus.Collector) *metrics {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "authd_api_requests_total", Help: "Requests to the API.",
		}, []string{"route", "code"}),
	}
	m.rejected = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "authd_api_refused_total", Help: "Connections closed and requests answered 429, by the limit that was exceeded.",
	}, []string{"reason"})
	for _, reason := range rejectionReasons {
		m.rejected.WithLabelValues(reason) // from the start, so that a first one is seen as a change
	}
	r := prometheus.NewRegistry()
	r.MustRegister(m.requests, m.rejected, &nodeCollector{*c, issues},
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	r.MustRegister(extra...)
	m.registry = r
	m.handler = promhttp.HandlerFor(r, promhttp.HandlerOpts{DisableCompression: true}).ServeHTTP
	return m
}

func (m *metrics) Register(routes *request.Routes) {
	routes.RegisterRaw(huma.Operation{
		OperationID: "metrics", Method: http.MethodGet, Path: "/metrics", Tags: []string{"Operating"}, Summary: "Metrics in the Prometheus format",
		Description: "They name nodes, mail servers and secondaries. So this needs a token, with scope metrics.",
		Responses: map[string]*huma.Response{"200": {Description: "Metrics", Content: map[string]*huma.MediaType{
			"text/plain": {Schema: &huma.Schema{Type: huma.TypeString}},
		}}},
	}, request.AccessRead|request.AccessMetrics, m.handler)
}

func (m *metrics) recordRequest(route string, status int) {
	m.requests.WithLabelValues(route, strconv.Itoa(status)).Inc()
}

// collector reads counters and gauges of the node when it is asked.
type nodeCollector struct {
	config Config
	issues func() []api.Issue
}

// Describe implements prometheus.Collector. It announces no metric, so the registry checks each one when it is collected.
func (*nodeCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *nodeCollector) Collect(ch chan<- prometheus.Metric) {
	sink, cfg := metricSink(ch), &c.config
	st := cfg.Replica.State()
	sink.addGauge(newDesc("machine_index", "Log index of this node's state."), float64(st.Index()))
	if expiry := cfg.Certificates.Expiry(); !expiry.IsZero() {
		sink.addGauge(newDesc("certificate_expiry_timestamp_seconds", "When this node's certificate ends; it is renewed at two thirds of its life."), float64(expiry.Unix()))
	}
	if cfg.BackupHistory != nil {
		if savedAt, _ := cfg.BackupHistory.LastBackup(); !savedAt.IsZero() {
			sink.addGauge(newDesc("backup_timestamp_seconds", "When somebody last saved a backup through this node. Absent: that is not known."), float64(savedAt.Unix()))
		}
	}
	sink.addGauge(newDesc("build_info", "The version running.", "version", "node"), 1, cfg.Version, cfg.NodeID)
	isLeader := 0.0
	if cfg.NodeID != "" && cfg.Replica.Leader() == cfg.NodeID {
		isLeader = 1
	}
	sink.addGauge(newDesc("raft_leader", "1 where this node leads."), isLeader)
	sink.addIssues(c.issues())
	sink.addNodeStats(cfg.Replica.Stats())
	sink.addLeaderStats(cfg.Leader, cfg.Now().Unix())
	sink.addDomainStats(st)
	if cfg.DNSStats != nil {
		sink.addDNSStats(cfg.DNSStats())
	}
}

// metric describes a metric. The name is without its prefix.
func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("authd_"+name, help, labels, nil)
}

// scrape takes the values of one request for the metrics.
type metricSink chan<- prometheus.Metric

func (sink metricSink) addGauge(d *prometheus.Desc, v float64, labels ...string) {
	sink <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func (sink metricSink) addCounter(d *prometheus.Desc, v uint64, labels ...string) {
	sink <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
}

// counters takes counts by their labels, which have slashes between them.
func (sink metricSink) addCounters(d *prometheus.Desc, counts map[string]uint64) {
	for labels, n := range counts {
		sink.addCounter(d, n, strings.Split(labels, "/")...)
	}
}

func (sink metricSink) addIssues(issues []api.Issue) {
	counts := map[[4]string]float64{} // Prometheus refuses all metrics of a node that has two with the same labels
	for _, issue := range issues {
		counts[[4]string{issue.Code, issue.Subject, issue.Urgency, issue.Remedy}]++
	}
	d := newDesc("wrong", "How many things are wrong, as authd status shows them. Each node gives what it knows of itself, and the leader the rest.", "code", "of", "urgency", "do")
	for labels, n := range counts {
		sink.addGauge(d, n, labels[:]...)
	}
}

func (sink metricSink) addDNSStats(s zone.Stats) {
	sink.addCounters(newDesc("dns_requests_total", "DNS queries.", "proto", "family", "type"), s.Queries)
	sink.addCounters(newDesc("dns_responses_total", "DNS responses.", "proto", "rcode"), s.Responses)
	sink.addCounters(newDesc("dns_rate_limited_total", "Responses past a rate limit: answers cut to TC, errors without options.", "limit"), s.RateLimited)
	sink.addCounter(newDesc("dns_overflowed_total",
		"UDP datagrams that the kernel dropped because they came faster than they were answered: a flood, or too few processors."), s.KernelDropped)
	durations := newDesc("dns_request_duration_seconds", "Time from reading the batch that a query came in to writing its replies.", "proto")
	for proto, d := range s.Durations {
		sink <- newCumulativeHistogram(durations, d, proto)
	}
}

// histogram turns buckets that each count for themselves into ones that count
// everything below their bound.
func newCumulativeHistogram(desc *prometheus.Desc, d zone.DurationHistogram, labels ...string) prometheus.Metric {
	total, buckets := uint64(0), make(map[float64]uint64, len(d.Bounds))
	for i, n := range d.Counts {
		total += n
		if i < len(d.Bounds) {
			buckets[d.Bounds[i].Seconds()] = total
		}
	}
	return prometheus.MustNewConstHistogram(desc, total, d.Sum.Seconds(), buckets, labels...)
}
