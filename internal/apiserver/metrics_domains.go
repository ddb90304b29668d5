package apiserver

import (
	"authd/cluster/state"
)

// addDomainStats adds the progress of rotations and the number of domains in each state. Every
// series is always exported, so that the first rotation is visible as a change.
func (sink metricSink) addDomainStats(st state.State) {
	planned, emergency := 0, 0
	for _, r := range st.Rotations() {
		switch {
		case r.FinishedAt != 0:
		case r.IsEmergency():
			emergency += st.RotationProgress(r).Waiting
		default:
			planned += st.RotationProgress(r).Waiting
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
