package domains

import (
	"context"
	"fmt"
	"slices"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
)

// isEmergency says whether a rotation is an emergency, or the drill of one.
func isEmergency(r *state.Rotation) bool { return (r.Emergency || r.Drill) && !r.Back }

// replacing is how many domains of a rotation still sign with the key that it is
// to replace.
func replacing(r *state.Rotation) uint32 {
	return r.Waiting + r.Outstanding()
}

// fleetExposure is when the last cache has let go of the last old record; nil
// while domains still sign with theirs, as for a single one.
func fleetExposure(r *state.Rotation) *time.Time {
	if !isEmergency(r) || replacing(r) > 0 || r.Pasted > 0 || r.GrantsLeft > 0 {
		return nil
	}
	return request.MomentOrNil(r.Exposed)
}

// fleetAtRisk says which mail fails because of an emergency.
func fleetAtRisk(r *state.Rotation) string {
	if !isEmergency(r) {
		return ""
	}
	words := "none: no domain has switched"
	if of := fmt.Sprintf("the old keys of %s", request.Counted(r.Switched, "domain")); r.Switched > 0 {
		switch r.Old {
		case keys.ActionRevoke:
			words = "mail signed with " + of + " that is still under way fails DKIM, at the latest from exposure_ends_at on"
		case keys.ActionSwitch:
			words = "mail signed with " + of + " fails DKIM if still under way at revocation, which happens when all mail servers have the new key or the emergency_wait of the pool is over"
		default:
			words = "none signed with " + of + ", which stay in DNS until their retirement ends; a thief's mail verifies too"
		}
	}
	if left := replacing(r); left > 0 {
		words += fmt.Sprintf(". Until they switch, %s by the old key, and what a thief signs for them verifies", request.Counted(left, "domain signs", "domains sign"))
	}
	if r.Pasted > 0 {
		words += fmt.Sprintf(". Customers still have %s as TXT records, and what a thief signs with them verifies", request.Counted(r.Pasted, "old key"))
	}
	if r.ForSlot > 0 {
		words += ". Mail signed with " + request.Counted(r.ForSlot, "older key") + ", revoked to free the slots, fails DKIM"
	}
	return words
}

// fleetSigners adds who is still on the old keys of an emergency.
func (h *rotations) fleetSigners(ctx context.Context, r *state.Rotation, out *api.FleetRotation) {
	if !isEmergency(r) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, request.NodesTime)
	defer cancel()
	found, known := h.uses.FleetSigners(ctx, r.ID)
	if !known {
		return
	}
	at := found.At.UTC().Truncate(time.Second)
	out.SignersAt, out.SignersOnOld, out.SilentNodes = &at, []api.Signer{}, request.Merged(request.From(ctx).Who.Nodes(found.SilentNodes), nil)
	for _, s := range found.OnOld {
		if signer := request.From(ctx).Who.ViewSigner(s); !slices.Contains(out.SignersOnOld, signer) {
			out.SignersOnOld = append(out.SignersOnOld, signer)
		}
	}
}
