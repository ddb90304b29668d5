package platform

import (
	"net/netip"
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// If Settings.ACMEDirectoryURL is set, the names setup and api in each platform zone resolve to the
// nodes. An operator's addresses at these names, such as those of a proxy, take precedence.
// Secondaries and domains cannot use the names.

const (
	setupHostLabel = "setup"
	apiHostLabel   = "api"
	// setupAndAPIRecordTTL is the TTL of the setup and api records, in seconds. It is short because
	// nodes come and go.
	setupAndAPIRecordTTL = 300
)

// SetupAndAPIHosts returns the host names of the setup pages and the API in the platform zone apex.
func SetupAndAPIHosts(apex zone.Name) (names []zone.Name) {
	for _, label := range []string{setupHostLabel, apiHostLabel} {
		if n, err := apex.Child(label); err == nil {
			// PutZone ensures that the label fits.
			names = append(names, n)
		}
	}
	return names
}

// withSetupAndAPIRecords adds the address records of the [SetupAndAPIHosts] of p to sets, and
// returns the sorted result.
func (cfg *Config) withSetupAndAPIRecords(p *Zone, sets []zone.RRset) []zone.RRset {
	if cfg.settings.ACMEDirectoryURL == "" || cfg.NodesHidden() {
		return sets
	}
	a, aaaa := cfg.nodeAddresses()
	for _, n := range SetupAndAPIHosts(p.Apex) {
		overridden := slices.ContainsFunc(p.Records, func(s zone.RRset) bool {
			return s.Owner == n && (s.Type == zone.TypeA || s.Type == zone.TypeAAAA || s.Type == zone.TypeCNAME)
		})
		if overridden || p.isBelowCut(n) {
			continue
		}
		for _, s := range []zone.RRset{{Owner: n, Type: zone.TypeA, TTL: setupAndAPIRecordTTL, Data: a}, {Owner: n, Type: zone.TypeAAAA, TTL: setupAndAPIRecordTTL, Data: aaaa}} {
			if len(s.Data) > 0 {
				sets = append(sets, s)
			}
		}
	}
	slices.SortFunc(sets, apply.CompareRRsets)
	return sets
}

// nodeAddresses returns the nodes' public addresses as the RDATA of A and AAAA records.
func (cfg *Config) nodeAddresses() (a, aaaa [][]byte) {
	var addrs []netip.Addr
	for _, s := range cfg.sortedServers() {
		addrs = append(addrs, s.Addresses...)
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	for _, address := range slices.Compact(addrs) {
		// Two name servers can share an address.
		data := address.AsSlice()
		if address.Is4() {
			a = append(a, data)
		} else {
			aaaa = append(aaaa, data)
		}
	}
	return a, aaaa
}
