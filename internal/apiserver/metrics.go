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
var refusals = []string{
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
	refused  *prometheus.CounterVec
	registry *prometheus.Registry
	serve    http.HandlerFunc
}

// newMetrics also shows counters that others have.
func newMetrics(c *Config, wrong func() []api.Issue, counters ...prometheus.Collector) *metrics {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "authd_api_requests_total", Help: "Requests to the API.",
		}, []string{"route", "code"}),
	}
	m.refused = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "authd_api_refused_total", Help: "Connections closed and requests answered 429, by the limit that was exceeded.",
	}, []string{"reason"})
	for _, reason := range refusals {
		m.refused.WithLabelValues(reason) // from the start, so that a first one is seen as a change
	}
	r := prometheus.NewRegistry()
	r.MustRegister(m.requests, m.refused, &collector{*c, wrong},
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	r.MustRegister(counters...)
	m.registry = r
	m.serve = promhttp.HandlerFor(r, promhttp.HandlerOpts{DisableCompression: true}).ServeHTTP
	return m
}

func (m *metrics) Register(to *request.Routes) {
	to.RegisterRaw(huma.Operation{
		OperationID: "metrics", Method: http.MethodGet, Path: "/metrics", Tags: []string{"Operating"}, Summary: "Metrics in the Prometheus format",
		Description: "They name nodes, mail servers and secondaries. So this needs a token, with scope metrics.",
		Responses: map[string]*huma.Response{"200": {Description: "Metrics", Content: map[string]*huma.MediaType{
			"text/plain": {Schema: &huma.Schema{Type: huma.TypeString}},
		}}},
	}, request.AccessRead|request.AccessMetrics, m.serve)
}

func (m *metrics) request(route string, status int) {
	m.requests.WithLabelValues(route, strconv.Itoa(status)).Inc()
}

// collector reads counters and gauges of the node when it is asked.
type collector struct {
	config Config
	wrong  func() []api.Issue
}

// Describe implements prometheus.Collector. It announces no metric, so the registry checks each one when it is collected.
func (*collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *collector) Collect(metrics chan<- prometheus.Metric) {
	to, of := scrape(metrics), &c.config
	m := of.Replica.State()
	to.gauge(metric("machine_index", "Log index of this node's state."), float64(m.Index()))
	if end := of.Certificates.Expiry(); !end.IsZero() {
		to.gauge(metric("certificate_expiry_timestamp_seconds", "When this node's certificate ends; it is renewed at two thirds of its life."), float64(end.Unix()))
	}
	if of.BackupHistory != nil {
		if saved, _ := of.BackupHistory.LastBackup(); !saved.IsZero() {
			to.gauge(metric("backup_timestamp_seconds", "When somebody last saved a backup through this node. Absent: that is not known."), float64(saved.Unix()))
		}
	}
	to.gauge(metric("build_info", "The version running.", "version", "node"), 1, of.Version, of.NodeID)
	leads := 0.0
	if of.NodeID != "" && of.Replica.Leader() == of.NodeID {
		leads = 1
	}
	to.gauge(metric("raft_leader", "1 where this node leads."), leads)
	to.wrong(c.wrong())
	to.node(of.Replica.Stats())
	to.leader(of.Leader, of.Now().Unix())
	to.fleet(m)
	if of.DNSStats != nil {
		to.dns(of.DNSStats())
	}
}

// metric describes a metric. The name is without its prefix.
func metric(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("authd_"+name, help, labels, nil)
}

// scrape takes the values of one request for the metrics.
type scrape chan<- prometheus.Metric

func (to scrape) gauge(d *prometheus.Desc, v float64, labels ...string) {
	to <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func (to scrape) counter(d *prometheus.Desc, v uint64, labels ...string) {
	to <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
}

// counters takes counts by their labels, which have slashes between them.
func (to scrape) counters(d *prometheus.Desc, of map[string]uint64) {
	for labels, n := range of {
		to.counter(d, n, strings.Split(labels, "/")...)
	}
}

func (to scrape) wrong(list []api.Issue) {
	counts := map[[4]string]float64{} // Prometheus refuses all metrics of a node that has two with the same labels
	for _, w := range list {
		counts[[4]string{w.Code, w.Subject, w.Urgency, w.Remedy}]++
	}
	d := metric("wrong", "How many things are wrong, as authd status shows them. Each node gives what it knows of itself, and the leader the rest.", "code", "of", "urgency", "do")
	for labels, n := range counts {
		to.gauge(d, n, labels[:]...)
	}
}

func (to scrape) dns(s zone.Stats) {
	to.counters(metric("dns_requests_total", "DNS queries.", "proto", "family", "type"), s.Queries)
	to.counters(metric("dns_responses_total", "DNS responses.", "proto", "rcode"), s.Responses)
	to.counters(metric("dns_rate_limited_total", "Responses past a rate limit: answers cut to TC, errors without options.", "limit"), s.RateLimited)
	to.counter(metric("dns_overflowed_total",
		"UDP datagrams that the kernel dropped because they came faster than they were answered: a flood, or too few processors."), s.KernelDropped)
	durations := metric("dns_request_duration_seconds", "Time from reading the batch that a query came in to writing its replies.", "proto")
	for proto, d := range s.Durations {
		to <- histogram(durations, d, proto)
	}
}

// histogram turns buckets that each count for themselves into ones that count
// everything below their bound.
func histogram(desc *prometheus.Desc, d zone.DurationHistogram, labels ...string) prometheus.Metric {
	below, buckets := uint64(0), make(map[float64]uint64, len(d.Bounds))
	for i, n := range d.Counts {
		below += n
		if i < len(d.Bounds) {
			buckets[d.Bounds[i].Seconds()] = below
		}
	}
	return prometheus.MustNewConstHistogram(desc, below, d.Sum.Seconds(), buckets, labels...)
}
