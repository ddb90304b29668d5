package platform

import (
	"slices"

	"authd/cluster/state/nodes"
)

// KeepLiveSecondaries replaces the secondaries of cfg, which was read from a backup of the same
// cluster, with those of the live cluster. They are still running, and registrars still list them.
// A secondary is dropped only if its name or addresses conflict with the backup. Their TSIG keys
// are copied from liveNodes.
func (cfg *Config) KeepLiveSecondaries(w Writer, live *Config, liveNodes *nodes.Nodes) {
	backupSecondaries := cfg.secondaries
	backupNodes := *w.Secrets()
	cfg.settings.HideNodesBehindSecondaries = live.settings.HideNodesBehindSecondaries
	w.Secrets().RemoveSecretsWithPrefix(SecondarySecretName(""))
	var list []Secondary
	for _, s := range live.secondaries {
		if server, _ := cfg.serverWithAddress(slices.Concat(s.Addresses, s.PendingAddresses)); server != nil || cfg.checkSecondaryName(w, s.Name) != nil {
			continue
		}
		if secret, ok := liveNodes.Secret(SecondarySecretName(s.Name)); ok {
			if _, r := w.Secrets().StoreSecret(secret, true); r != nil {
				continue
			}
		}
		for p := range cfg.AllZones() {
			if _, existed := live.ZoneByApex(p.Apex); !existed && s.ListedInNSAt != 0 && !s.IsZonePending(p.Apex) {
				s.ZonesNotYetLoaded = append(slices.Clip(s.ZonesNotYetLoaded), p.Apex)
			}
		}
		list = append(list, s)
	}
	if r := cfg.setSecondaries(w, list, "name"); r != nil {
		cfg.secondaries = backupSecondaries
		*w.Secrets() = backupNodes
	}
	for _, p := range cfg.zones.Values() {
		if current, ok := live.ZoneByApex(p.Apex); ok {
			// Resolvers have cached the parent's current records, not those from the time of the
			// backup.
			next := *p
			next.HasDS = current.HasDS
			next.DSChangedAt = current.DSChangedAt
			next.AllServersSignSince = current.AllServersSignSince
			cfg.zones.Set(next.Number, &next)
		}
	}
	cfg.renderAllZones(w, "", func() {}) // whether the nodes are hidden may have changed
}

// RaisePoolSerial adds delta to the serial of a pool, which must exist.
func (cfg *Config) RaisePoolSerial(w Writer, id string, delta uint32) {
	p, _ := cfg.pools.Get(id)
	next := *p
	next.Serial += delta
	if r := cfg.storePool(w, p, &next); r != nil {
		panic("render pool " + id + " with a new serial: " + r.Error())
	}
}
