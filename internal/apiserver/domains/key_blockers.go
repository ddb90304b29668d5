package domains

import (
	"cmp"
	"context"
	"slices"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/keys"
)

// addBlockers adds to each key in views the nodes, secondaries and signers that it is waiting for.
func (h *keyHandler) addBlockers(ctx context.Context, st state.State, d *state.Domain, views []api.Key) {
	h.addNodeBlockers(ctx, d, views)
	h.addSecondaryBlockers(ctx, st, d, views)
	ring := d.Ring()
	now := request.ClusterTime(st, h.now())
	var ids []uint32
	for i := range views {
		if k, _ := ring.KeyByID(views[i].ID); isRevocationDue(k, &views[i], now) {
			ids = append(ids, k.ID)
		}
	}
	if len(ids) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
	defer cancel()
	reports := h.usage.DomainKeyReports(ctx, d.ID, ids...)
	for i := range views {
		if report, ok := reports[views[i].ID]; ok && slices.Contains(ids, views[i].ID) {
			h.addSignerBlockers(st, d, &report, &views[i])
		}
	}
}

// addNodeBlockers adds to each standby key in views the nodes that have not yet confirmed it.
func (h *keyHandler) addNodeBlockers(ctx context.Context, d *state.Domain, views []api.Key) {
	if !hasUnconfirmedStandby(d) {
		return
	}
	for _, w := range h.leader.DomainPropagationWaits(ctx, d.ID) {
		for i := range views {
			if views[i].ID == w.Key {
				views[i].WaitingFor = append(views[i].WaitingFor, api.KeyStepBlocker{Node: w.Node, WaitingSince: request.UnixTime(w.Since), Reason: cmp.Or(w.Reason, "it does not serve the key yet")})
			}
		}
	}
}

// addSecondaryBlockers adds to each key in views the secondaries that may not have its last change.
// Receivers that query such a secondary still accept a revoked key.
func (h *keyHandler) addSecondaryBlockers(ctx context.Context, st state.State, d *state.Domain, views []api.Key) {
	if !st.SecondariesMayServeKeys(d) {
		return // no secondary serves the domain
	}
	secondaries, _ := h.leader.ListSecondaryStates(ctx)
	for i := range views {
		k, ok := d.Ring().KeyByID(views[i].ID)
		name, err := d.KeyRecordName(k)
		if !ok || err != nil {
			continue
		}
		changedAt := k.CreatedAt
		reason := "it may not serve the key yet"
		switch k.Stage {
		case keys.Standby:
			continue // the leader's propagation check covers it; see addNodeBlockers
		case keys.Revoked:
			changedAt = k.RevokedAt
			reason = "it may still serve the key as valid"
		}
		for _, secondary := range platform.SecondariesMissingChange(st, secondaries, name, changedAt) {
			views[i].WaitingFor = append(views[i].WaitingFor, api.KeyStepBlocker{Node: "secondary " + secondary, WaitingSince: request.UnixTime(changedAt), Reason: reason})
		}
	}
}

// isRevocationDue reports whether k is a retired key that would be revoked by now if nothing
// blocked it.
func isRevocationDue(k keys.Key, view *api.Key, now int64) bool {
	return k.Stage == keys.Retired && (k.RevokeDeadline != 0 || view.NextStepDueAt != nil && view.NextStepDueAt.Unix() <= now)
}

// addSignerBlockers adds to view the nodes and signers that block the revocation of a retired key,
// according to the key's usage report.
func (h *keyHandler) addSignerBlockers(st state.State, d *state.Domain, report *keyusage.KeyReport, view *api.Key) {
	k, _ := d.Ring().KeyByID(view.ID)
	now := request.ClusterTime(st, h.now())
	if !isRevocationDue(k, view, now) {
		return
	}
	for _, node := range report.UnreachableNodes {
		view.WaitingFor = append(view.WaitingFor, api.KeyStepBlocker{Node: node, WaitingSince: request.UnixTime(k.RetiredAt), Reason: "it has not reported whether signers fetched the key"})
	}
	if k.RevokeDeadline == 0 {
		return
	}
	for _, s := range report.SignersOnOldKey(st.RotationPolicy(d).EffectiveSignerCacheTTL(now), now) {
		signer := request.ViewSigner(s.Signer)
		reason := "it has this key and has not fetched the next one"
		if s.Signer.Name != "" {
			reason = "it has this key and has not reported switching to the next one"
		}
		view.WaitingFor = append(view.WaitingFor, api.KeyStepBlocker{Signer: &signer, WaitingSince: request.UnixTime(s.FetchedAt), Reason: reason})
	}
	if report.SignersIncomplete {
		view.WaitingFor = append(view.WaitingFor, api.KeyStepBlocker{WaitingSince: request.UnixTime(k.RetiredAt), Reason: "a node lost its record of key fetches, for example in a crash, so authd cannot confirm that all signers have the next key"})
	}
}
