package apiserver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/setup"
	"authd/keys"
	"authd/state"
	"authd/zone"
)

// rejectionReasons are the label values for connections and requests that are rejected by a limit.
var rejectionReasons = []string{
	"connections",                 // too many open connections
	"connections_per_address",     // too many open connections from one address
	"unauthenticated_connections", // a connection without an authenticated request was evicted
	"concurrent_requests",         // too many requests in flight
	"request_body_bytes",          // too many body bytes in flight
	"dns_queries",                 // DNS checks exceeded a tenant's query limit
	"tenant_changes",              // the application exceeded a tenant's allowance of changes
	"concurrent_lists",            // too many concurrent scans of all domains or events
	"write_queue",                 // the leader's write queue is full
	"concurrent_backups",          // too many snapshots are being saved
}

// metrics counts API requests and exports the node's statistics. The DNS metrics are named like
// those of CoreDNS, so that its dashboards need only a different prefix. No label contains a
// customer's name, because a million domains would create a million series.
type metrics struct {
	requests           *prometheus.CounterVec
	requestDurations   *prometheus.HistogramVec
	rejectionsByReason *prometheus.CounterVec
	registry           *prometheus.Registry
	handler            http.HandlerFunc
}

// newMetrics returns the metrics of a node, including those of the extra collectors.
func newMetrics(status *statusHandler, extra ...prometheus.Collector) *metrics {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "authd_api_requests_total", Help: "API requests, by route and HTTP status code.",
		}, []string{"route", "code"}),
		requestDurations: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "authd_api_request_duration_seconds",
			Help:    "Time to answer an API request, by route. It includes any wait that the client asked for.",
			Buckets: prometheus.ExponentialBuckets(0.001, 4, 8),
		}, []string{"route"}),
	}
	m.rejectionsByReason = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "authd_api_limit_rejections_total",
		Help: "Connections closed and requests rejected with status 429, by the limit that was exceeded.",
	}, []string{"reason"})
	for _, reason := range rejectionReasons {
		// Create the series now, so that its first increment is visible as a change.
		m.rejectionsByReason.WithLabelValues(reason)
	}
	r := prometheus.NewRegistry()
	r.MustRegister(m.requests, m.requestDurations, m.rejectionsByReason, &nodeCollector{status: status},
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	r.MustRegister(extra...)
	m.registry = r
	m.handler = promhttp.HandlerFor(r, promhttp.HandlerOpts{DisableCompression: true}).ServeHTTP
	return m
}

func newDroppedLinesCounter(dropped func() uint64) prometheus.Collector {
	return prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "authd_log_lines_dropped_total",
		Help: "Log lines that were lost because their reader had stalled or died.",
	}, func() float64 { return float64(dropped()) })
}

func (m *metrics) Register(routes *request.Routes) {
	op := request.Op("get-metrics", "GET /metrics", "Get metrics in the Prometheus text format",
		"Requires a token with the `metrics` role, because the metrics name nodes, mail servers and secondaries.",
	)
	op.Responses = map[string]*huma.Response{"200": {
		Description: "OK",
		Content:     map[string]*huma.MediaType{"text/plain": {Schema: &huma.Schema{Type: huma.TypeString}}},
	}}
	routes.RegisterRaw(op, m.handler)
}

func (m *metrics) recordRequest(route string, status int, elapsed time.Duration) {
	m.requestDurations.WithLabelValues(route).Observe(elapsed.Seconds())
	m.requests.WithLabelValues(route, strconv.Itoa(status)).Inc()
}

// A nodeCollector reads the node's counters and gauges on each scrape.
type nodeCollector struct {
	status    *statusHandler
	oldestKey oldestKeyScan
}

// maxDomainsPerScrape limits the domains that one scrape decodes.
const maxDomainsPerScrape = 2000

// An oldestKeyScan finds the oldest active key, in passes that may span many scrapes. It skips
// domains that cannot send, because the keys of customers who have left are never replaced.
type oldestKeyScan struct {
	mu   sync.Mutex // guards the fields below
	next state.ID   // where the current pass continues
	// partial and result are the earliest activation in the current and in the last complete pass, in
	// Unix seconds, or 0 if there is none.
	partial, result int64
	hasResult       bool
}

// advance scans up to limit more domains, and returns the age of the oldest active key that the
// last complete pass over all domains has found. ok is false if no pass is complete yet.
func (s *oldestKeyScan) advance(st state.State, now time.Time, limit int) (age time.Duration, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.scan(st, limit) {
		s.result, s.hasResult = s.partial, true
		s.next, s.partial = state.ID{}, 0
	}
	if s.result != 0 {
		age = max(0, now.Sub(time.Unix(s.result, 0)))
	}
	return age, s.hasResult
}

// scan visits the next domains, and reports whether they were the last.
func (s *oldestKeyScan) scan(st state.State, limit int) bool {
	visited := 0
	for d := range st.Domains(s.next) {
		if visited == limit {
			s.next = d.ID
			return false
		}
		visited++
		for slot := range d.Slots() {
			if slot.Stage == keys.Active && d.ShownProblems().CanSend() {
				since := st.UnixTime(cmp.Or(slot.Since, slot.FirstSigned))
				s.partial = min(cmp.Or(s.partial, since), since)
			}
		}
	}
	return true
}

// Describe implements [prometheus.Collector]. It describes no metrics, so the registry checks each
// one when it is collected.
func (*nodeCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements [prometheus.Collector].
func (c *nodeCollector) Collect(ch chan<- prometheus.Metric) {
	sink, cfg := metricSink(ch), c.status.Config
	st := cfg.LocalNode.State()
	sink.addGauge(newDesc("raft_applied_index",
		"Index of the last Raft log entry that this node has applied."), float64(st.Index()))
	if expiry := cfg.Certificates.Expiry(); !expiry.IsZero() {
		sink.addGauge(newDesc("node_certificate_expiry_timestamp_seconds",
			"Expiry time of this node's certificate, which is renewed after two thirds of its lifetime."),
			float64(expiry.Unix()))
	}
	if cfg.BackupHistory != nil {
		if savedAt, _ := cfg.BackupHistory.LastBackup(); !savedAt.IsZero() {
			sink.addGauge(newDesc("last_backup_timestamp_seconds",
				"Time when a backup was last saved through this node. Absent if unknown."), float64(savedAt.Unix()))
		}
	}
	sink.addGauge(newDesc("build_info",
		"Always 1, labeled with the running version and the node ID.", "version", "node"), 1, cfg.Version, cfg.NodeID)
	isLeader := 0.0
	if cfg.NodeID != "" && cfg.LocalNode.Leader() == cfg.NodeID {
		isLeader = 1
	}
	sink.addGauge(newDesc("raft_is_leader", "Whether this node is the Raft leader (1) or not (0)."), isLeader)
	isServing := 0.0
	if c.status.dnsIssue() == nil {
		isServing = 1
	}
	sink.addGauge(newDesc("dns_serving", "Whether this node answers DNS queries (1) or not (0)."), isServing)
	sink.addIssues(listIssues(c.status.gatherFacts(context.Background())))
	sink.addNodeStats(cfg.LocalNode.Stats())
	sink.addLeaderStats(cfg.Leader)
	sink.addDomainStats(st)
	if age, ok := c.oldestKey.advance(st, cfg.Now(), maxDomainsPerScrape); ok {
		sink.addGauge(newDesc("oldest_active_key_age_seconds",
			"Longest time for which a key has been active, among the domains that can send. "+
				"A scrape reads 2,000 domains, so with more, the value appears and falls late."), age.Seconds())
	}
	if cfg.DNSStats != nil {
		sink.addDNSStats(cfg.DNSStats())
	}
}

// newDesc returns the descriptor of a metric. It adds the prefix "authd_" to name.
func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("authd_"+name, help, labels, nil)
}

// A metricSink receives the samples of one scrape.
type metricSink chan<- prometheus.Metric

func (sink metricSink) addGauge(d *prometheus.Desc, v float64, labels ...string) {
	sink <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

func (sink metricSink) addCounter(d *prometheus.Desc, v uint64, labels ...string) {
	sink <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), labels...)
}

// addCounters adds a counter for each entry of counts. Each key holds the label values, separated
// by slashes.
func (sink metricSink) addCounters(d *prometheus.Desc, counts map[string]uint64) {
	for labels, n := range counts {
		sink.addCounter(d, n, strings.Split(labels, "/")...)
	}
}

func (sink metricSink) addIssues(issues []api.Issue) {
	d := newDesc("issue", "Always 1 for each issue that authd status lists on this node.",
		"kind", "subject", "severity", "remedy")
	for _, i := range issues {
		sink.addGauge(d, 1, string(i.Kind), i.Subject, string(i.Severity), i.Remedy)
	}
}

func (sink metricSink) addDNSStats(s zone.Stats) {
	sink.addCounters(newDesc("dns_requests_total",
		"DNS queries received, by protocol, address family and query type.", "proto", "family", "type"), s.Queries)
	sink.addCounters(newDesc("dns_responses_total",
		"DNS responses sent, by protocol and RCODE.", "proto", "rcode"), s.Responses)
	sink.addCounters(newDesc("dns_rate_limited_total",
		"Responses that exceeded a rate limit. Answers are truncated (TC), and errors are sent without EDNS options.",
		"limit"), s.RateLimited)
	sink.addCounter(newDesc("dns_dropped_total",
		"UDP datagrams that the kernel dropped from a full receive buffer. Indicates a flood or too few CPUs."),
		s.KernelDropped)
	durations := newDesc("dns_request_duration_seconds",
		"Time from reading a batch of queries to writing its responses.", "proto")
	for proto, d := range s.Durations {
		sink <- newCumulativeHistogram(durations, d, proto)
	}
}

// newCumulativeHistogram converts the per-bucket counts of d to the cumulative counts that
// Prometheus expects.
func newCumulativeHistogram(desc *prometheus.Desc, d zone.DurationHistogram, labels ...string) prometheus.Metric {
	total := uint64(0)
	buckets := make(map[float64]uint64, len(d.Bounds))
	for i, n := range d.Counts {
		total += n
		if i < len(d.Bounds) {
			buckets[d.Bounds[i].Seconds()] = total
		}
	}
	return prometheus.MustNewConstHistogram(desc, total, d.Sum.Seconds(), buckets, labels...)
}

// addNodeStats adds the statistics of the node's log, disk, key generator, peer connections and
// clock.
func (sink metricSink) addNodeStats(s cluster.Stats) {
	sink.addCounter(newDesc("raft_leader_changes_total",
		"Times that this node has seen one leader replace another."), s.LeaderChanges)
	sink <- newCumulativeHistogram(newDesc("raft_commit_duration_seconds",
		"Time to replicate a log entry to a majority and apply it. Leader only."), s.CommitDurations)
	sink.addGauge(newDesc("raft_log_entries_since_snapshot",
		"Raft log entries since the last snapshot, which a restart would replay."), float64(s.LogTailEntries))
	sink.addGauge(newDesc("raft_log_since_snapshot_bytes",
		"Size of the Raft log entries since the last snapshot."), float64(s.LogTailBytes))
	sink.addGauge(newDesc("disk_free_bytes",
		"Free space on the file system of the data directory."), float64(s.Disk.Free))
	sink.addGauge(newDesc("disk_reserve_bytes",
		"Free space below which the node gives up leadership."), float64(s.Disk.Reserve))
	sink.addGauge(newDesc("pregenerated_keys",
		"RSA keys that were generated in advance and are available for use."), float64(s.PregeneratedKeys))
	sink.addCounter(newDesc("peer_rejections_total",
		"Connections and messages from other nodes that were rejected."), s.PeerRejections)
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
		"Time by which the oldest DNS check is overdue. Scheduled checks of imports, and of domains that "+
			"have long been unable to send, do not count. Leader only."), c.Lag.Seconds())
	sink.addGauge(newDesc("dns_check_slow_lane_lag_seconds",
		"Time by which the oldest DNS check of an import or an abandoned domain is overdue. Leader only."),
		c.SlowLag.Seconds())
}

// addDomainStats adds the progress of rotations and the number of domains in each state. Every
// series is always exported, so that the first rotation is visible as a change.
func (sink metricSink) addDomainStats(st state.State) {
	planned, emergency := 0, 0
	for _, r := range st.Rotations() {
		switch {
		case r.FinishedAt != 0:
		case r.IsEmergency():
			emergency += st.KeyStatus().RotationProgress(r).Waiting
		default:
			planned += st.KeyStatus().RotationProgress(r).Waiting
		}
	}
	remaining := newDesc("rotation_domains_remaining", "Domains that unfinished rotations wait for.", "kind")
	sink.addGauge(remaining, float64(planned), "planned")
	sink.addGauge(remaining, float64(emergency), "emergency")
	counts := countDomains(st)
	byState := newDesc("domains", "Number of domains, by verification state.", "state")
	for s, n := range counts.ByState {
		sink.addGauge(byState, float64(n), string(s))
	}
	byStatus := newDesc("domains_by_status", "Number of domains, by who must act.", "status")
	for s, n := range counts.ByStatus {
		sink.addGauge(byStatus, float64(n), string(s))
	}
}

// These are the values of the reason label for requests that are rejected because of their token.
// The log gives the details.
const (
	authReasonNoToken   = "no_token"          // the request had no token
	authReasonBadToken  = "invalid_token"     // unknown, expired, or used from a forbidden address
	authReasonWrongRole = "insufficient_role" // valid, but its role does not allow the operation
)

// tokenMetrics counts the security-relevant uses of access tokens.
type tokenMetrics struct {
	authFailures       *prometheus.CounterVec
	adminTokensCreated prometheus.Counter
	logLimiter         cluster.LogLimiter
}

func newTokenMetrics() *tokenMetrics {
	m := &tokenMetrics{
		authFailures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "authd_api_auth_failures_total",
			Help: "Requests rejected because the token was missing, invalid or had an insufficient role.",
		}, []string{"reason"}),
		adminTokensCreated: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "authd_api_admin_tokens_added_total", Help: "Admin tokens added through this node.",
		}),
	}
	for _, reason := range []string{authReasonNoToken, authReasonBadToken, authReasonWrongRole} {
		// Create the series now, so that its first increment is visible as a change.
		m.authFailures.WithLabelValues(reason)
	}
	return m
}

// recordUnauthorized records a request that had no valid token.
func (h *Handler) recordUnauthorized(st state.State, r *http.Request) {
	token := request.BearerToken(r)
	if token == "" {
		h.tokenMetrics.authFailures.WithLabelValues(authReasonNoToken).Inc()
		return
	}
	detail, tokenID := "unknown token", ""
	if setup.IsLinkSecret(token) {
		detail = "unknown, revoked or expired setup link"
	}
	if t, ok := st.Accounts().TokenByHash(sha256.Sum256([]byte(token))); ok {
		detail = "the token is not valid from this address"
		tokenID = t.ID
		if t.IsExpired(h.now().Unix()) {
			detail = "the token has expired"
		}
	}
	h.recordAuthFailure(authReasonBadToken, detail, tokenID, request.Source(r))
}

// recordAuthFailure counts a rejected request. It logs at most one per minute for each combination
// of source address, detail and token.
func (h *Handler) recordAuthFailure(reason, detail, tokenID, source string) {
	h.tokenMetrics.authFailures.WithLabelValues(reason).Inc()
	if suppressed, ok := h.tokenMetrics.logLimiter.Allow(source + " " + detail + " " + tokenID); ok {
		h.logger.Warn("request authentication failed", "reason", detail, "token", tokenID, "from", source,
			"suppressed", suppressed)
	}
}
