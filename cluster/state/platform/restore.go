package platform

import (
	"slices"

	"authd/cluster/state/nodes"
)

// Restore leaves a cluster its secondaries when an older backup of the same cluster takes the place of its data: they
// run, and registrars list them, whatever the backup says. Only those go whose names the backup gives to somebody
// else. secrets are those from before.
func (z *Config) CarryOverSecondaries(w Writer, was *Config, secrets *nodes.Nodes) {
	backup, kept := z.secondaries, *w.Secrets()
	z.settings.HiddenNodes = was.settings.HiddenNodes
	w.Secrets().RemoveSecretsWithPrefix(SecondarySecretName(""))
	var list []Secondary
	for _, s := range was.secondaries {
		if server, _ := z.serverWith(slices.Concat(s.Addresses, s.NextAddresses)); server != nil || z.checkSecondaryName(w, s.Name) != nil {
			continue
		}
		if own, ok := secrets.Secret(SecondarySecretName(s.Name)); ok {
			if _, r := w.Secrets().StoreSecret(own, true); r != nil {
				continue
			}
		}
		for p := range z.AllZones() {
			if _, had := was.ZoneByApex(p.Apex); !had && s.ListedAt != 0 && !s.IsZonePending(p.Apex) {
				s.PendingZones = append(slices.Clip(s.PendingZones), p.Apex)
			}
		}
		list = append(list, s)
	}
	if r := z.setSecondaries(w, list, "name"); r != nil {
		z.secondaries, *w.Secrets() = backup, kept
	}
	for _, p := range z.platforms.Values() {
		if now, ok := was.ZoneByApex(p.Apex); ok { // resolvers remember what the parent had, whatever the backup says
			next := *p
			next.HasDS, next.DSChangedAt, next.FullySignedSince = now.HasDS, now.DSChangedAt, now.FullySignedSince
			z.platforms.Set(next.Number, &next)
		}
	}
	z.showAll(w, "", func() {}) // the nodes may be hidden now, or no more
}

// KeepHolds has signers go by what the pools told them before a backup took their place.
func (z *Config) CarryOverSignerCacheTTLs(was *Config, at int64) {
	for _, p := range z.pools.Values() {
		if before, ok := was.pools.Get(p.ID); ok {
			next := *p
			next.Policy = p.Policy.Supersede(before.Policy, at)
			z.pools.Set(p.ID, &next)
		}
	}
}

// RaisePool raises the counter of a pool.
func (z *Config) RaisePoolSerial(w Writer, id string, by uint32) {
	p, _ := z.pools.Get(id)
	next := *p
	next.Serial += by
	if r := z.keepPool(w, p, &next); r != nil {
		panic("pool " + id + " was rendered, and is not with another serial: " + r.Error())
	}
}
