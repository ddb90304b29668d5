package platform

import (
	"slices"

	"authd/cluster/state/nodes"
)

// Restore leaves a cluster its secondaries when an older backup of the same cluster takes the place of its data: they
// run, and registrars list them, whatever the backup says. Only those go whose names the backup gives to somebody
// else. secrets are those from before.
func (z *Zones) Restore(w Writer, was *Zones, secrets *nodes.Nodes) {
	backup, kept := z.secondaries, *w.Secrets()
	z.settings.HiddenNodes = was.settings.HiddenNodes
	w.Secrets().DropSecrets(SecondarySecret(""))
	var list []Secondary
	for _, s := range was.secondaries {
		if server, _ := z.serverWith(slices.Concat(s.Addresses, s.Next)); server != nil || z.checkSecondaryName(w, s.Name) != nil {
			continue
		}
		if own, ok := secrets.Secret(SecondarySecret(s.Name)); ok {
			if _, r := w.Secrets().KeepSecret(own, true); r != nil {
				continue
			}
		}
		for p := range z.Platforms() {
			if _, had := was.Platform(p.Apex); !had && s.ListedAt != 0 && !s.Lacks(p.Apex) {
				s.Awaits = append(slices.Clip(s.Awaits), p.Apex)
			}
		}
		list = append(list, s)
	}
	if r := z.setSecondaries(w, list, "name"); r != nil {
		z.secondaries, *w.Secrets() = backup, kept
	}
	for _, p := range z.platforms.Values() {
		if now, ok := was.Platform(p.Apex); ok { // resolvers remember what the parent had, whatever the backup says
			next := *p
			next.DS, next.DSAt, next.CoveredAt = now.DS, now.DSAt, now.CoveredAt
			z.platforms.Set(next.Number, &next)
		}
	}
	z.showAll(w, "", func() {}) // the nodes may be hidden now, or no more
}

// KeepHolds has signers go by what the pools told them before a backup took their place.
func (z *Zones) KeepHolds(was *Zones, at int64) {
	for _, p := range z.pools.Values() {
		if before, ok := was.pools.Get(p.ID); ok {
			next := *p
			next.Policy = p.Policy.After(before.Policy, at)
			z.pools.Set(p.ID, &next)
		}
	}
}

// RaisePool raises the counter of a pool.
func (z *Zones) RaisePool(w Writer, id string, by uint32) {
	p, _ := z.pools.Get(id)
	next := *p
	next.Serial += by
	if r := z.keepPool(w, p, &next); r != nil {
		panic("pool " + id + " was rendered, and is not with another serial: " + r.Error())
	}
}
