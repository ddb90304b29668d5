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

// waiting fills in what the keys of a domain wait for.
func (h *rings) waiting(ctx context.Context, m state.State, d *state.Domain, all []api.Key) {
	h.waitingNodes(ctx, d, all)
	h.waitingSecondaries(ctx, m, d, all)
	waitingVendors(m, d, all)
	ring, now := d.Ring(), request.ClusterTime(m, h.now())
	var ids []uint32
	for i := range all {
		if k, _ := ring.KeyByID(all[i].ID); revocationWaits(k, &all[i], now) {
			ids = append(ids, k.ID)
		}
	}
	if len(ids) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
	defer cancel()
	uses := h.uses.DomainKeyReports(ctx, d.ID, ids...)
	for i := range all {
		if use, ok := uses[all[i].ID]; ok && slices.Contains(ids, all[i].ID) {
			use.UnreachableNodes = request.FromContext(ctx).Caller.RedactNodes(use.UnreachableNodes)
			h.waitingSigners(request.FromContext(ctx).Caller, m, d, &use, &all[i])
		}
	}
}

// waitingNodes fills in which nodes the standbys of a domain wait for.
func (h *rings) waitingNodes(ctx context.Context, d *state.Domain, all []api.Key) {
	if !awaitsConfirmation(d) {
		return
	}
	who := request.FromContext(ctx).Caller
	for _, w := range h.leader.DomainPropagationWaits(ctx, d.ID) {
		for i := range all {
			if all[i].ID == w.Key {
				all[i].WaitingFor = append(all[i].WaitingFor, api.KeyBlocker{Node: who.RedactNodes([]string{w.Node})[0], Since: request.UnixTime(w.Since), Reason: cmp.Or(who.RedactDetail(w.Reason), "it does not answer the key yet")})
			}
		}
	}
}

// waitingSecondaries fills in which secondaries may not have the last change of a key. A key that is revoked counts for
// receivers that ask such a secondary.
func (h *rings) waitingSecondaries(ctx context.Context, m state.State, d *state.Domain, all []api.Key) {
	if !m.HasUncountedQueries(d) {
		return // no secondary answers for it
	}
	copies, _ := h.leader.ListSecondaryStates(ctx)
	for i := range all {
		k, ok := d.Ring().KeyByID(all[i].ID)
		name, err := d.KeyName(k)
		if !ok || err != nil {
			continue
		}
		at, why := k.CreatedAt, "it may not answer the key yet"
		switch k.Stage {
		case keys.Standby:
			continue // the leader asks for its record: see waitingNodes
		case keys.Revoked:
			at, why = k.RevokedAt, "it may still answer the key as valid"
		}
		for _, secondary := range platform.SecondariesMissingChange(m, copies, name, at) {
			all[i].WaitingFor = append(all[i].WaitingFor, api.KeyBlocker{Node: "secondary " + secondary, Since: request.UnixTime(at), Reason: why})
		}
	}
}

// waitingVendors fills in which mail vendors have an old key of a planned rotation. They may have it forever. Those of an
// emergency are among the mail servers.
func waitingVendors(m state.State, d *state.Domain, all []api.Key) {
	for v, at := range m.VendorStatuses(d) {
		for i := range all {
			if k, _ := d.Ring().KeyByID(all[i].ID); k.Stage == keys.Retired && k.RevokeDeadline == 0 && slices.Contains(at.Keys, k.ID) {
				all[i].WaitingFor = append(all[i].WaitingFor, api.KeyBlocker{Signer: &api.Signer{Name: v.Name}, Since: request.UnixTime(k.RetiredAt), Reason: "the mail vendor has this key, and has not said that it signs with the next one"})
			}
		}
	}
}

// revocationWaits says whether a retired key could be revoked by now, but for what its
// revocation waits for.
func revocationWaits(k keys.Key, view *api.Key, now int64) bool {
	return k.Stage == keys.Retired && (k.RevokeDeadline != 0 || view.DueAt != nil && view.DueAt.Unix() <= now)
}

// waitingSigners fills in what the revocation of a retired key waits for, given what the
// nodes saw of it.
func (h *rings) waitingSigners(who request.Identity, m state.State, d *state.Domain, use *keyusage.KeyReport, view *api.Key) {
	k, _ := d.Ring().KeyByID(view.ID)
	now := request.ClusterTime(m, h.now())
	if !revocationWaits(k, view, now) {
		return
	}
	for _, node := range use.UnreachableNodes {
		view.WaitingFor = append(view.WaitingFor, api.KeyBlocker{Node: node, Since: request.UnixTime(k.RetiredAt), Reason: "it does not say whether the key is still in use"})
	}
	if k.RevokeDeadline == 0 {
		return
	}
	for _, s := range use.SignersOnOldKey(m.Policy(d).EffectiveCacheTTL(now), now) {
		signer, why := who.ViewSigner(s.Signer), "it has this key, and has not fetched the next one"
		if s.Signer.Name != "" {
			why = "it has this key, and has not said that it signs with the next one"
		}
		view.WaitingFor = append(view.WaitingFor, api.KeyBlocker{Signer: &signer, Since: request.UnixTime(s.FetchedAt), Reason: why})
	}
	if use.SignersIncomplete {
		view.WaitingFor = append(view.WaitingFor, api.KeyBlocker{Since: request.UnixTime(k.RetiredAt), Reason: "a node lost count of who fetched the key, as after a crash, so nobody can say that all have the next one"})
	}
}
