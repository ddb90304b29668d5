package platform

// Package state maintains these reference counts, so that objects that domains use cannot be
// removed.

// AdjustPoolDomainCounts adds domains to a pool's domain count, and slots to its count of domains
// in CNAME mode. Both may be negative.
func (cfg *Config) AdjustPoolDomainCounts(id string, domains, slots int) {
	if p, ok := cfg.pools.Get(id); ok {
		next := *p
		next.numDomains += domains
		next.numCNAMEDomains += slots
		cfg.pools.Set(id, &next)
	}
}

// AdjustNameServerDomainCount adds domains, which may be negative, to the count of domains that use
// a name server.
func (cfg *Config) AdjustNameServerDomainCount(label string, domains int) {
	if s, ok := cfg.nameServersByLabel.Get(label); ok {
		next := *s
		next.domains += domains
		cfg.nameServersByLabel.Set(label, &next)
	}
}

// AdjustZoneDomainCount adds domains, which may be negative, to the count of domains that have
// names in a platform zone.
func (cfg *Config) AdjustZoneDomainCount(number uint32, domains int) {
	if p, ok := cfg.zones.Get(number); ok {
		next := *p
		next.numDomains += domains
		cfg.zones.Set(number, &next)
	}
}
