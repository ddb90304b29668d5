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

// isEmergency reports whether r is an emergency rotation or a drill, and is not being rolled back.
func isEmergency(r *state.BulkRotation) bool { return (r.Emergency || r.Drill) && !r.RollingBack }

// numDomainsOnOldKey returns the number of domains in r that still sign with the key to be
// replaced.
func numDomainsOnOldKey(r *state.BulkRotation) uint32 {
	return r.Waiting + r.NumDomainsLeftToStart()
}

// bulkExposureEnd returns the time at which the last old key of an emergency rotation expires from
// caches. It returns nil if r is not an emergency, or while an old key still signs, a customer
// still has a copy of one, or a grant could not be ended.
func bulkExposureEnd(r *state.BulkRotation) *time.Time {
	if !isEmergency(r) || numDomainsOnOldKey(r) > 0 || r.NumOldTXTKeysPublished > 0 || r.GrantsFailed > 0 {
		return nil
	}
	return request.UnixTimeOrNil(r.OldKeysCachedUntil)
}

// describeBulkMailAtRisk describes which mail fails DKIM because of an emergency rotation. It
// returns "" for other rotations.
func describeBulkMailAtRisk(r *state.BulkRotation) string {
	if !isEmergency(r) {
		return ""
	}
	text := "no mail fails DKIM, because no domain has switched keys"
	oldKeys := fmt.Sprintf("the old keys of %s", request.Pluralize(r.Switched, "domain"))
	if r.Switched > 0 {
		switch r.OldKeyAction {
		case keys.ActionRevoke:
			text = "mail in transit that was signed with " + oldKeys + " fails DKIM as soon as the keys expire from resolvers' caches"
		case keys.ActionRevokeAfterSignersSwitch:
			text = "mail signed with " + oldKeys + " fails DKIM if it is still in transit when the keys are revoked, which happens once all mail servers have the new key or the pool's emergency_revoke_timeout expires"
		default:
			text = "mail signed with " + oldKeys + " still passes DKIM until the retire period ends, and so does mail that an attacker signs with them"
		}
	}
	if remaining := numDomainsOnOldKey(r); remaining > 0 {
		text += fmt.Sprintf(". %s with an old key until the switch, so an attacker's signatures also pass DKIM", request.Pluralize(remaining, "domain still signs", "domains still sign"))
	}
	if r.NumOldTXTKeysPublished > 0 {
		text += fmt.Sprintf(". Customers still publish %s in TXT records, so an attacker's signatures also pass DKIM", request.Pluralize(r.NumOldTXTKeysPublished, "old key"))
	}
	if r.NumRevokedToFreeSlot > 0 {
		text += ". Mail signed with " + request.Pluralize(r.NumRevokedToFreeSlot, "older key") + " fails DKIM, because of revocations that freed selectors"
	}
	return text
}

// addSignersOnOldKeys adds to out the signers that still use the old keys of an emergency rotation.
func (h *bulkRotationHandler) addSignersOnOldKeys(ctx context.Context, r *state.BulkRotation, out *api.BulkRotation) {
	if !isEmergency(r) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
	defer cancel()
	signers, ok := h.usage.RotationSigners(ctx, r.ID)
	if !ok {
		return
	}
	at := signers.ScannedAt.UTC().Truncate(time.Second)
	out.SignersCheckedAt = &at
	out.SignersOnOldKey = []api.Signer{}
	out.UnreachableNodes = request.SortedUnion(signers.UnreportedNodes, nil)
	for _, s := range signers.OnOldKeys {
		if signer := request.ViewSigner(s); !slices.Contains(out.SignersOnOldKey, signer) {
			out.SignersOnOldKey = append(out.SignersOnOldKey, signer)
		}
	}
}
