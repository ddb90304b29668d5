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
func (h *rings) waiting(ctx context.Context, m state.Machine, d *state.Domain, all []api.Key) {
	h.waitingNodes(ctx, d, all)
	h.waitingSecondaries(ctx, m, d, all)
	waitingVendors(m, d, all)
	ring, now := d.Ring(), request.TimeOf(m, h.now())
	var ids []uint32
	for i := range all {
		if k, _ := ring.ByID(all[i].ID); revocationWaits(k, &all[i], now) {
			ids = append(ids, k.ID)
		}
	}
	if len(ids) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, request.NodesTime)
	defer cancel()
	uses := h.uses.KeyUse(ctx, d.ID, ids...)
	for i := range all {
		if use, ok := uses[all[i].ID]; ok && slices.Contains(ids, all[i].ID) {
			use.Missing = request.From(ctx).Who.Nodes(use.Missing)
			h.waitingSigners(request.From(ctx).Who, m, d, &use, &all[i])
		}
	}
}

// waitingNodes fills in which nodes the standbys of a domain wait for.
func (h *rings) waitingNodes(ctx context.Context, d *state.Domain, all []api.Key) {
	if !awaitsConfirmation(d) {
		return
	}
	who := request.From(ctx).Who
	for _, w := range h.leader.Waiting(ctx, d.ID) {
		for i := range all {
			if all[i].ID == w.Key {
				all[i].Waiting = append(all[i].Waiting, api.KeyWait{Node: who.Nodes([]string{w.Node})[0], Since: request.Moment(w.Since), Why: cmp.Or(who.Reason(w.Why), "it does not answer the key yet")})
			}
		}
	}
}

// waitingSecondaries fills in which secondaries may not have the last change of a key. A key that is revoked counts for
// receivers that ask such a secondary.
func (h *rings) waitingSecondaries(ctx context.Context, m state.Machine, d *state.Domain, all []api.Key) {
	if !m.HidesQueries(d) {
		return // no secondary answers for it
	}
	copies, _ := h.leader.Secondaries(ctx)
	for i := range all {
		k, ok := d.Ring().ByID(all[i].ID)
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
		for _, secondary := range platform.LackingSecondaries(m, copies, name, at) {
			all[i].Waiting = append(all[i].Waiting, api.KeyWait{Node: "secondary " + secondary, Since: request.Moment(at), Why: why})
		}
	}
}

// waitingVendors fills in which mail vendors have an old key of a planned rotation. They may have it forever. Those of an
// emergency are among the mail servers.
func waitingVendors(m state.Machine, d *state.Domain, all []api.Key) {
	for v, at := range m.AtVendors(d) {
		for i := range all {
			if k, _ := d.Ring().ByID(all[i].ID); k.Stage == keys.Retired && k.SwitchBy == 0 && slices.Contains(at.Keys, k.ID) {
				all[i].Waiting = append(all[i].Waiting, api.KeyWait{Signer: &api.Signer{Name: v.Name}, Since: request.Moment(k.RetiredAt), Why: "the mail vendor has this key, and has not said that it signs with the next one"})
			}
		}
	}
}

// revocationWaits says whether a retired key could be revoked by now, but for what its
// revocation waits for.
func revocationWaits(k keys.Key, view *api.Key, now int64) bool {
	return k.Stage == keys.Retired && (k.SwitchBy != 0 || view.DueAt != nil && view.DueAt.Unix() <= now)
}

// waitingSigners fills in what the revocation of a retired key waits for, given what the
// nodes saw of it.
func (h *rings) waitingSigners(who request.Identity, m state.Machine, d *state.Domain, use *keyusage.KeyUse, view *api.Key) {
	k, _ := d.Ring().ByID(view.ID)
	now := request.TimeOf(m, h.now())
	if !revocationWaits(k, view, now) {
		return
	}
	for _, node := range use.Missing {
		view.Waiting = append(view.Waiting, api.KeyWait{Node: node, Since: request.Moment(k.RetiredAt), Why: "it does not say whether the key is still in use"})
	}
	if k.SwitchBy == 0 {
		return
	}
	for _, s := range use.OnOld(m.Policy(d).Hold(now), now) {
		signer, why := who.ViewSigner(s.Signer), "it has this key, and has not fetched the next one"
		if s.Signer.Name != "" {
			why = "it has this key, and has not said that it signs with the next one"
		}
		view.Waiting = append(view.Waiting, api.KeyWait{Signer: &signer, Since: request.Moment(s.At), Why: why})
	}
	if use.Unsure {
		view.Waiting = append(view.Waiting, api.KeyWait{Since: request.Moment(k.RetiredAt), Why: "a node lost count of who fetched the key, as after a crash, so nobody can say that all have the next one"})
	}
}
