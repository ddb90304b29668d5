package domains

import (
	"context"
	"slices"
	"time"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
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
// spec.ExpectedEndAt to the time at which the last of them is expected to have switched keys. It
// returns the first of them that publishes external keys, or nil.
func (h *bulkRotationHandler) estimateTotalAndEnd(spec *state.RotationSpec) (withExternalKeys *state.Domain) {
	st := h.Replica.State()
	r := &state.BulkRotation{RotationSpec: *spec, StartedAt: max(st.Time(), h.now().Unix())}
	scanned, slowest := 0, int64(1)
	for d := range st.DomainsInRotation(r, state.ID{}, &scanned) {
		spec.Total++
		if withExternalKeys == nil && d.DescribeExternalKeys() != "" {
			withExternalKeys = d
		}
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
	return withExternalKeys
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

// extendETAForVendors postpones out.EstimatedCompletionAt until the slowest mail vendor that still has old keys is
// expected to have the new ones. A vendor may accept only one call per second, and so take hours
// although the domains switch within minutes.
func (h *bulkRotationHandler) extendETAForVendors(ctx context.Context, r *state.BulkRotation, out *api.BulkRotation) {
	var slowest *state.Vendor
	var signers keyusage.RotationSigners
	for v := range request.FromContext(ctx).State.Vendors() {
		if v.Queue.Domains == 0 || r.State == state.RotationPaused || slowest != nil && v.Queue.ExpectedDoneAt <= slowest.Queue.ExpectedDoneAt {
			continue
		}
		if signers.ScannedAt.IsZero() {
			timeoutCtx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
			signers, _ = h.usage.RotationSigners(timeoutCtx, r.ID)
			cancel()
		}
		if slices.ContainsFunc(signers.OnOldKeys, func(s keyusage.Signer) bool { return s.Name == v.Name && s.Tenant == "" }) {
			slowest = v
		}
	}
	if slowest == nil {
		return
	}
	if at := request.UnixTime(slowest.Queue.ExpectedDoneAt); out.EstimatedCompletionAt == nil || out.EstimatedCompletionAt.Before(at) {
		out.EstimatedCompletionAt, out.SlowestVendor = &at, slowest.Name
	}
}
