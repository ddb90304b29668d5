package server

import (
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"authd/api"
	"authd/api/server/nodes"
	"authd/api/server/request"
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
func newMetrics(c *Config, wrong func() []api.Wrong, counters ...prometheus.Collector) *metrics {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "authd_api_requests_total", Help: "Requests to the API.",
		}, []string{"route", "code"}),
	}
	m.refused = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "authd_api_refused_total", Help: "Connections closed and requests answered 429, by what there was too much of.",
	}, []string{"reason"})
	for _, reason := range refusals {
		m.refused.WithLabelValues(reason) // from the start, so that a first one is seen as a change
	}
	r := prometheus.NewRegistry()
	r.MustRegister(m.requests, m.refused, newCollector(c, wrong),
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	r.MustRegister(counters...)
	m.registry = r
	m.serve = promhttp.HandlerFor(r, promhttp.HandlerOpts{DisableCompression: true}).ServeHTTP
	return m
}

func (m *metrics) Register(to *request.Routes) {
	to.AddRaw(huma.Operation{
		OperationID: "metrics", Method: http.MethodGet, Path: "/metrics", Tags: []string{"Operating"}, Summary: "Metrics in the Prometheus format",
		Description: "They name nodes, mail servers and secondaries. So this needs a token, with scope metrics.",
		Responses: map[string]*huma.Response{"200": {Description: "Metrics", Content: map[string]*huma.MediaType{
			"text/plain": {Schema: &huma.Schema{Type: huma.TypeString}},
		}}},
	}, request.Reader|request.Metrics, m.serve)
}

func (m *metrics) request(route string, status int) {
	m.requests.WithLabelValues(route, strconv.Itoa(status)).Inc()
}

// collector reads counters and gauges of the node when it is asked.
type collector struct {
	replica Replica
	expiry  func() time.Time // of this node's certificate
	leading Leader
	node    string
	dns     func() zone.Stats
	now     func() time.Time
	wrong   func() []api.Wrong

	queries, responses              *prometheus.Desc
	overflowed                      *prometheus.Desc
	durations, limited              *prometheus.Desc
	index, leader, build            *prometheus.Desc
	certificate, oldest, is, backup *prometheus.Desc
	backups                         nodes.Backups
	version                         string
	stats                           []nodeStat
	fleet                           fleet
	dnsChecks                       dnsCheckMetrics
}

func newCollector(c *Config, wrong func() []api.Wrong) *collector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("authd_"+name, help, labels, nil)
	}
	return &collector{
		replica: c.Replica, expiry: c.Certificates.Expiry, leading: c.Leader, node: c.NodeID, dns: c.DNSStats, version: c.Version, stats: nodeStats(), fleet: newFleet(), dnsChecks: newDNSCheckMetrics(), now: c.Now, wrong: wrong,
		queries:   desc("dns_requests_total", "DNS queries.", "proto", "family", "type"),
		responses: desc("dns_responses_total", "DNS responses.", "proto", "rcode"),
		overflowed: desc("dns_overflowed_total",
			"UDP datagrams that the kernel dropped because they came faster than they were answered: a flood, or too few processors."),
		durations: desc("dns_request_duration_seconds", "Time from reading the batch that a query came in to writing its replies.", "proto"),
		limited:   desc("dns_rate_limited_total", "Responses past a rate limit: answers cut to TC, errors without options.", "limit"),
		index:     desc("machine_index", "Log index of this node's state."),
		leader:    desc("raft_leader", "1 where this node leads."),
		certificate: desc("certificate_expiry_timestamp_seconds",
			"When this node's certificate ends; it is renewed at two thirds of its life."),
		backup:  desc("backup_timestamp_seconds", "When somebody last saved a backup through this node. Absent: that is not known."),
		backups: c.Backups,
		is:      desc("wrong", "How many things are wrong, as authd status shows them. Each node gives what it knows of itself, and the leader the rest.", "code", "of", "urgency", "do"),
		oldest:  desc("propagation_oldest_seconds", "On the leader: how long the key has waited that waits longest; 0 where none does."),
		build:   desc("build_info", "The version running.", "version", "node"),
	}
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(to chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		c.queries, c.responses, c.overflowed,
		c.durations, c.limited,
		c.index, c.leader, c.certificate, c.oldest, c.build, c.is, c.backup,
	} {
		to <- d
	}
	for _, f := range c.stats {
		to <- f.desc
	}
	c.fleet.describe(to)
	to <- c.dnsChecks.checks
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(to chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	m := c.replica.Machine()
	gauge(c.index, float64(m.Index()))
	if end := c.expiry(); !end.IsZero() {
		gauge(c.certificate, float64(end.Unix()))
	}
	if c.backups != nil {
		if saved, _ := c.backups.Last(); !saved.IsZero() {
			gauge(c.backup, float64(saved.Unix()))
		}
	}
	gauge(c.build, 1, c.version, c.node)
	wrong := map[[4]string]float64{} // Prometheus refuses all metrics of a node that has two with the same labels
	for _, w := range c.wrong() {
		wrong[[4]string{w.Code, w.Of, w.Urgency, w.Do}]++
	}
	for labels, n := range wrong {
		gauge(c.is, n, labels[:]...)
	}
	since := c.now().Unix()
	for _, w := range c.leading.PropagationWaits() {
		since = min(since, w.Since)
	}
	gauge(c.oldest, float64(c.now().Unix()-since))
	leads := 0.0
	if c.node != "" && c.replica.Leader() == c.node {
		leads = 1
	}
	gauge(c.leader, leads)
	stats := c.replica.Stats()
	for _, f := range c.stats {
		to <- prometheus.MustNewConstMetric(f.desc, f.kind, f.read(stats))
	}
	c.fleet.collect(to, m)
	c.dnsChecks.collect(to, c.leading.DNSCheckCounts())
	if c.dns != nil {
		c.collectDNS(to, c.dns())
	}
}

func (c *collector) collectDNS(to chan<- prometheus.Metric, s zone.Stats) {
	count := func(d *prometheus.Desc, v uint64, labels ...string) {
		to <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
	}
	counts := func(d *prometheus.Desc, of map[string]uint64, labels int) {
		for key, n := range of {
			count(d, n, append(strings.SplitN(key, "/", labels), "", "", "")[:labels]...)
		}
	}
	counts(c.queries, s.Queries, 3)
	counts(c.responses, s.Responses, 2)
	counts(c.limited, s.Limited, 1)
	count(c.overflowed, s.Overflowed)
	for proto, d := range s.Durations {
		to <- histogram(c.durations, d, proto)
	}
}

// histogram turns buckets that each count for themselves into ones that count
// everything below their bound.
func histogram(desc *prometheus.Desc, d zone.Durations, labels ...string) prometheus.Metric {
	below, buckets := uint64(0), make(map[float64]uint64, len(d.Bounds))
	for i, n := range d.Counts {
		below += n
		if i < len(d.Bounds) {
			buckets[d.Bounds[i].Seconds()] = below
		}
	}
	return prometheus.MustNewConstHistogram(desc, below, d.Sum.Seconds(), buckets, labels...)
}
