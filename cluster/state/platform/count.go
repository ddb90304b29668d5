package platform

// Package state counts the domains that use an object, so that none in use is removed.

// CountPool adds domains to a pool. slots are those in CNAME mode.
func (cfg *Config) AdjustPoolUsage(id string, domains, slots int) {
	if p, ok := cfg.pools.Get(id); ok {
		next := *p
		next.domains += domains
		next.slots += slots
		cfg.pools.Set(id, &next)
	}
}

// CountServer adds names of domains to a name server.
func (cfg *Config) AdjustServerUsage(label string, domains int) {
	if s, ok := cfg.servers.Get(label); ok {
		next := *s
		next.domains += domains
		cfg.servers.Set(label, &next)
	}
}

// CountPlatform adds domains to a platform zone.
func (cfg *Config) AdjustZoneUsage(number uint32, domains int) {
	if p, ok := cfg.zones.Get(number); ok {
		next := *p
		next.domains += domains
		cfg.zones.Set(number, &next)
	}
}
