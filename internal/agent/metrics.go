package agent

import (
	"fmt"
	"net/http"
	"strings"
)

// serveMetrics writes metrics in the Prometheus text format. There are too few to justify a
// library.
func (h *vaultHandler) serveMetrics(w http.ResponseWriter) {
	var b strings.Builder
	writeMetricHeader := func(name, kind, help string) {
		fmt.Fprintf(&b, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
	}
	writeMetric := func(name, kind, help string, value any) {
		writeMetricHeader(name, kind, help)
		fmt.Fprintf(&b, "%s %v\n", name, value)
	}
	writeMetric("authd_agent_last_reply_timestamp_seconds", "gauge",
		"Time of the last response from a node, or 0 if there has been none.", h.store.nodes.LastReplyUnix())
	unavailable := h.numUnavailableReplies.Load()
	if h.milterFilter != nil {
		unavailable += h.milterFilter.numDeferredUnavailable.Load()
		writeMetric("authd_agent_messages_signed_total", "counter", "Messages signed by this agent.",
			h.milterFilter.numSigned.Load())
		writeMetricHeader("authd_agent_messages_unsigned_total", "counter",
			"Messages that the milter passed unsigned, by reason: unknown_domain, or untrusted_client (incoming mail).")
		const unsigned = "authd_agent_messages_unsigned_total{reason=%q} %d\n"
		fmt.Fprintf(&b, unsigned, "unknown_domain", h.milterFilter.numUnknownDomain.Load())
		fmt.Fprintf(&b, unsigned, "untrusted_client", h.milterFilter.numUntrustedClient.Load())
	}
	writeMetric("authd_agent_key_unavailable_total", "counter",
		"Key requests that failed and messages that were deferred because no node was reachable.", unavailable)
	if len(h.writers) > 0 {
		writeMetricHeader("authd_agent_files_last_sync_timestamp_seconds", "gauge",
			"Time when the key files of an [[output]] were last in sync, by signer, or 0 if not since the start.")
	}
	for _, f := range h.writers {
		fmt.Fprintf(&b, "authd_agent_files_last_sync_timestamp_seconds{signer=%q} %d\n",
			f.SignerName, f.lastSyncedUnix.Load())
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	_, _ = w.Write([]byte(b.String())) // the client may have disconnected
}
