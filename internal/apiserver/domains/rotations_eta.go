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
	// rsaKeyTime is what a key generator needs for an RSA key.
	rsaKeyTime = 45 * time.Millisecond
	// sampled bounds how many rings are looked into for an estimate.
	sampled = 20_000
)

// estimate counts a rotation's domains, and says when the last of them is expected to have switched.
func (h *rotations) estimate(spec *state.RotationSpec) {
	m := h.Replica.State()
	r := &state.BulkRotation{RotationSpec: *spec, StartedAt: max(m.Time(), h.now().Unix())}
	walked, slowest := 0, int64(1)
	for d := range m.DomainsInRotation(r, state.ID{}, &walked) {
		if spec.Total++; spec.Total > sampled {
			continue
		}
		for _, a := range d.Algorithms {
			slowest = max(slowest, switchWait(d.Ring(), a, spec, m.Policy(d), m.Time()))
		}
	}
	spec.ExpectedEndAt = r.StartedAt + slowest
	switch {
	case spec.StoreCompromised: // each domain needs a new key
		spec.ExpectedEndAt += int64(time.Duration(spec.Total) * rsaKeyTime / time.Second)
	case r.IsPlanned() && !m.Settings().VerificationDisabled:
		spec.ExpectedEndAt += int64(spec.Total / leader.MaxSwitchChecksPerSecond)
	}
}

// switchWait is how many seconds one ring waits until its next key can sign.
func switchWait(r keys.Ring, a keys.Algorithm, spec *state.RotationSpec, p keys.Policy, now int64) int64 {
	if spec.StoreCompromised {
		if after, err := r.RotateAfterStoreCompromise(a, 0, spec.OldKeyAction, now, p); err == nil {
			r = after
		}
	}
	at := r.EarliestSwitchAt(a, now, p)
	if at != 0 && !spec.Emergency && !spec.Drill {
		at += int64(p.PublishSafety / time.Second)
	}
	return at - now
}

// vendorEnd has a rotation end when the last mail vendor has the new keys, of those that still have old ones. A vendor may take
// one call a second, and so hours where the domains themselves switch in minutes.
func (h *rotations) vendorEnd(ctx context.Context, r *state.BulkRotation, out *api.BulkRotation) {
	var last *state.Vendor
	var found keyusage.RotationSigners
	for v := range request.FromContext(ctx).State.Vendors() {
		if v.Queue.Domains == 0 || r.State == state.RotationPaused || last != nil && v.Queue.DoneAt <= last.Queue.DoneAt {
			continue
		}
		if found.At.IsZero() {
			bounded, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
			found, _ = h.uses.RotationSigners(bounded, r.ID)
			cancel()
		}
		if slices.ContainsFunc(found.OnOldKeys, func(s keyusage.Signer) bool { return s.Name == v.Name && s.Tenant == "" }) {
			last = v
		}
	}
	if last == nil {
		return
	}
	if at := request.UnixTime(last.Queue.DoneAt); out.ETA == nil || out.ETA.Before(at) {
		out.ETA, out.Vendor = &at, last.Name
	}
}
