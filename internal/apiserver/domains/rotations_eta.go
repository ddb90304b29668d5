package domains

import (
	"time"

	"authd/cluster/state"
	"authd/internal/leader"
	"authd/keys"
)

const (
	// rsaKeyGenerationDuration is the typical time needed to generate one RSA key.
	rsaKeyGenerationDuration = 45 * time.Millisecond
	// maxDomainsSampledForETA limits the domains whose keys are examined for an estimate.
	maxDomainsSampledForETA = 20_000
)

// estimateTotalAndEnd sets spec.Total to the number of domains in the rotation, and
// spec.ExpectedEndAt to the time at which the last of them is expected to have switched keys.
func (h *bulkRotationHandler) estimateTotalAndEnd(spec *state.RotationSpec) {
	st := h.Replica.State()
	r := &state.BulkRotation{RotationSpec: *spec, StartedAt: max(st.Time(), h.now().Unix())}
	scanned, slowest := 0, int64(1)
	for d := range st.DomainsInRotation(r, state.ID{}, &scanned) {
		spec.Total++
		if spec.Total > maxDomainsSampledForETA {
			continue
		}
		for _, a := range d.Algorithms {
			slowest = max(slowest, secondsUntilSwitch(d.Ring(), a, spec, st.RotationPolicy(d), st.Time()))
		}
	}
	spec.ExpectedEndAt = r.StartedAt + slowest
	switch {
	case spec.KeyStoreCompromised:
		// Each domain needs a newly generated key.
		spec.ExpectedEndAt += int64(time.Duration(spec.Total) * rsaKeyGenerationDuration / time.Second)
	case r.IsPlanned() && !st.Settings().VerificationDisabled:
		spec.ExpectedEndAt += int64(spec.Total / leader.MaxPreSwitchChecksPerSecond)
	}
}

// secondsUntilSwitch returns the number of seconds until the ring's next key of algorithm a can
// sign.
func secondsUntilSwitch(ring keys.Ring, a keys.Algorithm, spec *state.RotationSpec, p keys.Policy, now int64) int64 {
	if spec.KeyStoreCompromised {
		if after, err := ring.RotateAfterStoreCompromise(a, 0, spec.OldKeyAction, now, p); err == nil {
			ring = after
		}
	}
	at := ring.EarliestSwitchAt(a, now, p)
	if at != 0 && !spec.Emergency && !spec.Drill {
		at += int64(p.ActivationMargin / time.Second)
	}
	return at - now
}
