package accounts

// These limits are far above practical needs and far below what would overload a node.
const (
	MaxTenants         = 10_000_000
	maxSubnetsPerToken = 64 // per token
	MaxTokens          = 100_000
	// MaxRememberedRevokedTokens is how many revoked tokens can still be reported as compromised.
	MaxRememberedRevokedTokens = 500
	// maxEndedSessions limits the logouts that are remembered within the 12 hours that a session
	// lasts. Beyond it, the sessions that expire first are forgotten.
	maxEndedSessions = 10_000
	// TenantChangesPerHour is the [Tenant.HourlyChangeLimit] of an established tenant: one change per
	// second on each node.
	TenantChangesPerHour = 3600
)
