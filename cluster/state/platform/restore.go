package platform

import (
	"slices"

	"authd/cluster/state/nodes"
)

// Restore leaves a cluster its secondaries when an older backup of the same cluster takes the place of its data: they
// run, and registrars list them, whatever the backup says. Only those go whose names the backup gives to somebody
// else. secrets are those from before.
func (cfg *Config) CarryOverSecondaries(w Writer, live *Config, liveNodes *nodes.Nodes) {
	backupSecondaries, backupNodes := cfg.secondaries, *w.Secrets()
	cfg.settings.HiddenNodes = live.settings.HiddenNodes
	w.Secrets().RemoveSecretsWithPrefix(SecondarySecretName(""))
	var list []Secondary
	for _, s := range live.secondaries {
		if server, _ := cfg.serverWithAddress(slices.Concat(s.Addresses, s.NextAddresses)); server != nil || cfg.checkSecondaryName(w, s.Name) != nil {
			continue
		}
		if secret, ok := liveNodes.Secret(SecondarySecretName(s.Name)); ok {
			if _, r := w.Secrets().StoreSecret(secret, true); r != nil {
				continue
			}
		}
		for p := range cfg.AllZones() {
			if _, existed := live.ZoneByApex(p.Apex); !existed && s.ListedAt != 0 && !s.IsZonePending(p.Apex) {
				s.PendingZones = append(slices.Clip(s.PendingZones), p.Apex)
			}
		}
		list = append(list, s)
	}
	if r := cfg.setSecondaries(w, list, "name"); r != nil {
		cfg.secondaries, *w.Secrets() = backupSecondaries, backupNodes
	}
	for _, p := range cfg.zones.Values() {
		if current, ok := live.ZoneByApex(p.Apex); ok { // resolvers remember what the parent had, whatever the backup says
			next := *p
			next.HasDS, next.DSChangedAt, next.FullySignedSince = current.HasDS, current.DSChangedAt, current.FullySignedSince
			cfg.zones.Set(next.Number, &next)
		}
	}
	cfg.renderAllZones(w, "", func() {}) // the nodes may be hidden now, or no more
}

// KeepHolds has signers go by what the pools told them before a backup took their place.
func (cfg *Config) CarryOverSignerCacheTTLs(live *Config, now int64) {
	for _, p := range cfg.pools.Values() {
		if before, ok := live.pools.Get(p.ID); ok {
			next := *p
			next.Policy = p.Policy.Supersede(before.Policy, now)
			cfg.pools.Set(p.ID, &next)
		}
	}
}

// RaisePool raises the counter of a pool.
func (cfg *Config) RaisePoolSerial(w Writer, id string, delta uint32) {
	p, _ := cfg.pools.Get(id)
	next := *p
	next.Serial += delta
	if r := cfg.storePool(w, p, &next); r != nil {
		panic("pool " + id + " was rendered, and is not with another serial: " + r.Error())
	}
}
