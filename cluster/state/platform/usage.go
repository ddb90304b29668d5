package platform

// Package state maintains these reference counts, so that objects that domains use cannot be
// removed.

// AdjustPoolUsage adds domains to a pool's domain count, and slots to its count of domains in CNAME
// mode. Both may be negative.
func (cfg *Config) AdjustPoolUsage(id string, domains, slots int) {
	if p, ok := cfg.pools.Get(id); ok {
		next := *p
		next.domains += domains
		next.slots += slots
		cfg.pools.Set(id, &next)
	}
}

// AdjustServerUsage adds domains, which may be negative, to the count of domains that use a name
// server.
func (cfg *Config) AdjustServerUsage(label string, domains int) {
	if s, ok := cfg.servers.Get(label); ok {
		next := *s
		next.domains += domains
		cfg.servers.Set(label, &next)
	}
}

// AdjustZoneUsage adds domains, which may be negative, to the count of domains that have names in a
// platform zone.
func (cfg *Config) AdjustZoneUsage(number uint32, domains int) {
	if p, ok := cfg.zones.Get(number); ok {
		next := *p
		next.domains += domains
		cfg.zones.Set(number, &next)
	}
}
