package accounts

// Bounds. Each is far above what is useful, and far below what would hurt a node.
const (
	MaxTenants = 10_000_000
	// maxTenantDomains is the most that an admin gives one tenant: as many as a cluster has.
	maxTenantDomains = 20_000_000
	maxSubnets       = 64 // of a token
	MaxTokens        = 100_000
	// MaxRevokedTokens is how many revoked tokens can still be reported as compromised.
	MaxRevokedTokens = 500
	// maxEnded is how many people can log out in 12 hours. After that, the sessions that would end first are forgotten.
	maxEndedSessions = 10_000
	// DefaultTenantDomains is how many domains a tenant has, leaving ones too, past which
	// its own tokens add none, where an admin gave it no bound (Tenant.MaxDomains). It
	// does not bind whoever else adds domains for it. A new tenant has a part of this, and of
	// the next two: see Tenant.part.
	DefaultTenantDomains = 10_000
	// defaultTenantBytes is the same for what its domains take in memory past
	// that of usual domains: as much again as that many usual domains, on each node.
	defaultTenantBytes = 16 << 20
	// maxTenantBytes is the most that an admin gives one tenant: a third of what a node
	// with a million domains has.
	maxTenantBytes = 1 << 30
	// DefaultTenantChanges is how many changes an hour its own tokens make through one
	// node: one a second.
	DefaultTenantChanges = 3600
	// maxTenantChanges is 1,000 a second, about as many as a cluster takes.
	maxTenantChanges = 3_600_000
)
