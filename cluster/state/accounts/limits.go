package accounts

// These limits are far above practical needs and far below what would overload a node.
const (
	MaxTenants = 10_000_000
	// maxTenantDomains is the highest domain limit that an admin can set for a tenant. It equals
	// the limit for the whole cluster.
	maxTenantDomains   = 20_000_000
	maxSubnetsPerToken = 64 // per token
	MaxTokens          = 100_000
	// MaxRememberedRevokedTokens is how many revoked tokens can still be reported as compromised.
	MaxRememberedRevokedTokens = 500
	// maxEndedSessions limits the logouts that are remembered within the 12 hours that a session
	// lasts. Beyond it, the sessions that expire first are forgotten.
	maxEndedSessions = 10_000
	// DefaultTenantDomainLimit is the default for [Tenant.MaxDomains]. It counts domains that are
	// scheduled for deletion too, and applies only to the tenant's own tokens. A new tenant gets a
	// fraction of this default and of the other two; see [Tenant.DomainLimit].
	DefaultTenantDomainLimit = 10_000
	// defaultTenantMemoryLimit is the default for [Tenant.MaxMemoryBytes]. It lets a tenant roughly
	// double the memory that its domains would typically use on each node.
	defaultTenantMemoryLimit = 16 << 20
	// maxTenantMemoryLimit is the highest memory limit that an admin can set for a tenant. It is
	// about a third of what a node with a million domains uses.
	maxTenantMemoryLimit = 1 << 30
	// DefaultTenantChangesPerHour is the default for [Tenant.MaxChanges]: one change per second on
	// each node.
	DefaultTenantChangesPerHour = 3600
	// maxTenantChangesPerHour is the highest hourly change limit that an admin can set. At 1,000
	// per second, it is about the throughput of a cluster.
	maxTenantChangesPerHour = 3_600_000
)
