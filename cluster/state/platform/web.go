package platform

import (
	"net/netip"
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// If a CA issues the nodes' public certificate (Settings.ACME), setup.P and api.P in each platform zone P have the addresses of the nodes. An
// operator's own addresses at these names, such as those of a proxy, take their place. Nobody else gets the names.

const (
	labelSetup = "setup"
	labelAPI   = "api"
	// webTTL is short, because nodes come and go.
	webTTL = 300
)

// WebNames are setup.P and api.P in a platform zone P.
func WebNames(apex zone.Name) (names []zone.Name) {
	for _, label := range []string{labelSetup, labelAPI} {
		if n, err := apex.Child(label); err == nil { // PutPlatform left room for the label
			names = append(names, n)
		}
	}
	return names
}

// withWeb adds these names to the records of a platform zone.
func (cfg *Config) withWebRecords(p *Zone, sets []zone.RRset) []zone.RRset {
	if cfg.settings.ACMEDirectoryURL == "" || cfg.NodesHidden() {
		return sets
	}
	a, aaaa := cfg.nodeAddresses()
	for _, n := range WebNames(p.Apex) {
		overridden := slices.ContainsFunc(p.Records, func(s zone.RRset) bool {
			return s.Owner == n && (s.Type == zone.TypeA || s.Type == zone.TypeAAAA || s.Type == zone.TypeCNAME)
		})
		if overridden || p.isBelowCut(n) {
			continue
		}
		for _, s := range []zone.RRset{{Owner: n, Type: zone.TypeA, TTL: webTTL, Data: a}, {Owner: n, Type: zone.TypeAAAA, TTL: webTTL, Data: aaaa}} {
			if len(s.Data) > 0 {
				sets = append(sets, s)
			}
		}
	}
	slices.SortFunc(sets, apply.CompareRRsets)
	return sets
}

// nodeAddresses are the public addresses of the nodes, as the data of A and AAAA records.
func (cfg *Config) nodeAddresses() (a, aaaa [][]byte) {
	var addrs []netip.Addr
	for _, s := range cfg.sortedServers() {
		addrs = append(addrs, s.Addresses...)
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	for _, address := range slices.Compact(addrs) { // a single machine has two names
		if data := address.AsSlice(); address.Is4() {
			a = append(a, data)
		} else {
			aaaa = append(aaaa, data)
		}
	}
	return a, aaaa
}
