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
	writeMetric := func(name, kind, help string, value any) {
		fmt.Fprintf(&b, "# HELP %s %s\n# TYPE %s %s\n%s %v\n", name, help, name, kind, name, value)
	}
	writeMetric("authd_agent_last_reply_timestamp_seconds", "gauge", "When a node last answered; 0: never.", h.store.nodes.LastReplyUnix())
	unavailable := h.numUnavailableReplies.Load()
	if h.milterFilter != nil {
		unavailable += h.milterFilter.numDeferredUnavailable.Load()
		writeMetric("authd_agent_signed_total", "counter", "Messages that this agent signed.", h.milterFilter.numSigned.Load())
	}
	writeMetric("authd_agent_refused_total", "counter", "Replies without keys, and messages delayed, because no node answered.", unavailable)
	for i, f := range h.writers {
		const name = "authd_agent_files_timestamp_seconds"
		if i == 0 {
			fmt.Fprintf(&b, "# HELP %s When the files of an [[output]] last had the keys that the nodes name; 0: not since the agent started.\n# TYPE %s gauge\n", name, name)
		}
		fmt.Fprintf(&b, "%s{server=%q} %d\n", name, f.SignerName, f.lastSyncedUnix.Load())
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	_, _ = w.Write([]byte(b.String())) // the client may have disconnected
}
