package agent

import (
	"fmt"
	"net/http"
	"strings"
)

// serveMetrics writes metrics in the Prometheus text format. There are too few to justify a
// library. Other machines may reach this handler, so it reveals no domain and no key.
func (a *agent) serveMetrics(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/metrics" {
		http.NotFound(w, r)
		return
	}
	var b strings.Builder
	writeMetricHeader := func(name, kind, help string) {
		fmt.Fprintf(&b, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
	}
	writeMetric := func(name, kind, help string, value any) {
		writeMetricHeader(name, kind, help)
		fmt.Fprintf(&b, "%s %v\n", name, value)
	}
	writeMetric("authd_agent_last_reply_timestamp_seconds", "gauge",
		"Time of the last response from a node, or 0 if there has been none.", a.nodes.LastReplyAt())
	unavailable := a.handler.numUnavailableReplies.Load()
	if a.milter != nil {
		stats := a.milter.Stats()
		unavailable += stats.Unavailable
		writeMetric("authd_agent_messages_signed_total", "counter", "Messages signed by this agent.", stats.Signed)
		writeMetric("authd_agent_messages_unverifiable_total", "counter",
			"Messages signed with a key that receivers could not find at the last DNS check. They may bounce.",
			stats.Unverifiable)
		writeMetricHeader("authd_agent_messages_deferred_total", "counter",
			"Attempts that were deferred because the agent may not sign the message, by reason: "+
				"untrusted_client, forwarded or unknown_domain.")
		const deferred = "authd_agent_messages_deferred_total{reason=%q} %d\n"
		fmt.Fprintf(&b, deferred, "untrusted_client", stats.UntrustedClient)
		fmt.Fprintf(&b, deferred, "forwarded", stats.Forwarded)
		fmt.Fprintf(&b, deferred, "unknown_domain", stats.UnknownDomain)
	}
	writeMetric("authd_agent_key_unavailable_total", "counter",
		"Key requests that failed and messages that were deferred because no node was reachable.", unavailable)
	writeMetric("authd_agent_log_lines_dropped_total", "counter",
		"Log lines that were lost because their reader had stalled or died.", a.logQueue.Dropped())
	refused := 0
	if a.nodes.IsTokenRefused() {
		refused = 1
	}
	writeMetric("authd_agent_token_refused", "gauge",
		"1 if the nodes refuse the token of the agent, and otherwise 0.", refused)
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	_, _ = w.Write([]byte(b.String())) // the client may have disconnected
}
