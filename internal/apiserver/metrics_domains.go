package apiserver

import "authd/cluster/state"

// rotationKinds are the label values for the kinds of bulk rotation.
var rotationKinds = [...]string{"planned", "drill", "emergency"}

// rotationKindIndex returns the index of r's kind in [rotationKinds].
func rotationKindIndex(r *state.BulkRotation) int {
	switch {
	case r.Drill:
		return 1
	case r.Emergency:
		return 2
	}
	return 0
}

// numDomainsLeftInRotation returns the number of domains that r has yet to process in its current
// direction, forward or rolling back.
func numDomainsLeftInRotation(r *state.BulkRotation) uint64 {
	if r.RollingBack && !r.ScanDone {
		return uint64(max(r.NumDomainsStarted, r.RolledBack+r.NotRolledBack) - r.RolledBack - r.NotRolledBack)
	}
	return uint64(r.NumDomainsLeftToStart())
}

// addDomainStats adds the progress of bulk rotations and the number of domains in each state. It
// reads only counters that the state maintains, so the cost of a scrape is independent of the
// number of domains. Every series is always exported, so that the first rotation is visible as a
// change.
func (sink metricSink) addDomainStats(st state.State) {
	var remaining [len(rotationKinds)][2]uint64 // running, paused
	for r := range st.Rotations().All() {
		if !r.HasEnded() {
			count := &remaining[rotationKindIndex(r)][0]
			if r.State == state.RotationPaused {
				count = &remaining[rotationKindIndex(r)][1]
			}
			*count += numDomainsLeftInRotation(r)
		}
	}
	rotations := newDesc("rotation_domains_remaining",
		"Domains that unfinished bulk rotations have yet to start or roll back.", "kind", "state")
	for kind, name := range rotationKinds {
		sink.addGauge(rotations, float64(remaining[kind][0]), name, state.RotationRunning.String())
		sink.addGauge(rotations, float64(remaining[kind][1]), name, state.RotationPaused.String())
	}
	domains := newDesc("domains", "Number of domains, by verification state.", "state")
	for s := state.DomainPending; s <= state.DomainLost; s++ {
		sink.addGauge(domains, float64(st.DomainCountInState(s)), s.String())
	}
}
