package platform

// Package state counts the domains that use an object, so that none in use is removed.

// CountPool adds domains to a pool. slots are those in CNAME mode.
func (z *Config) AdjustPoolUsage(id string, domains, slots int) {
	if p, ok := z.pools.Get(id); ok {
		next := *p
		next.domains += domains
		next.slots += slots
		z.pools.Set(id, &next)
	}
}

// CountServer adds names of domains to a name server.
func (z *Config) AdjustServerUsage(label string, domains int) {
	if s, ok := z.servers.Get(label); ok {
		next := *s
		next.domains += domains
		z.servers.Set(label, &next)
	}
}

// CountPlatform adds domains to a platform zone.
func (z *Config) AdjustZoneUsage(number uint32, domains int) {
	if p, ok := z.platforms.Get(number); ok {
		next := *p
		next.domains += domains
		z.platforms.Set(number, &next)
	}
}
