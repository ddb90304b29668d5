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
	m := h.Replica.Machine()
	r := &state.Rotation{RotationSpec: *spec, StartedAt: max(m.Time(), h.now().Unix())}
	walked, slowest := 0, int64(1)
	for d := range m.InRotation(r, state.ID{}, &walked) {
		if spec.Total++; spec.Total > sampled {
			continue
		}
		for _, a := range d.Algorithms {
			slowest = max(slowest, switchWait(d.Ring(), a, spec, m.Policy(d), m.Time()))
		}
	}
	spec.Expected = r.StartedAt + slowest
	switch {
	case spec.Store: // each domain needs a new key
		spec.Expected += int64(time.Duration(spec.Total) * rsaKeyTime / time.Second)
	case r.Planned() && !m.Settings().VerificationOff:
		spec.Expected += int64(spec.Total / leader.SwitchChecks)
	}
}

// switchWait is how many seconds one ring waits until its next key can sign.
func switchWait(r keys.Ring, a keys.Algorithm, spec *state.RotationSpec, p keys.Policy, now int64) int64 {
	if spec.Store {
		if after, err := r.RevokeCompromised(a, 0, spec.Old, now, p); err == nil {
			r = after
		}
	}
	at := r.Outlook(a, now, p)
	if at != 0 && !spec.Emergency && !spec.Drill {
		at += int64(p.PublishSafety / time.Second)
	}
	return at - now
}

// vendorEnd has a rotation end when the last mail vendor has the new keys, of those that still have old ones. A vendor may take
// one call a second, and so hours where the domains themselves switch in minutes.
func (h *rotations) vendorEnd(ctx context.Context, r *state.Rotation, out *api.FleetRotation) {
	var last *state.Vendor
	var found keyusage.FleetSigners
	for v := range request.From(ctx).Machine.Vendors() {
		if v.Queue.Domains == 0 || r.State == state.RotationPaused || last != nil && v.Queue.DoneAt <= last.Queue.DoneAt {
			continue
		}
		if found.At.IsZero() {
			bounded, cancel := context.WithTimeout(ctx, request.NodesTime)
			found, _ = h.uses.FleetSigners(bounded, r.ID)
			cancel()
		}
		if slices.ContainsFunc(found.OnOld, func(s keyusage.Signer) bool { return s.Name == v.Name && s.Tenant == "" }) {
			last = v
		}
	}
	if last == nil {
		return
	}
	if at := request.Moment(last.Queue.DoneAt); out.ETA == nil || out.ETA.Before(at) {
		out.ETA, out.Vendor = &at, last.Name
	}
}
