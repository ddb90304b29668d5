package state

// These limits on the replicated data are far above practical needs and far below what would
// overload a node. The rejection of a command that exceeds one states the limit.
const (
	// MaxBatchCommands is the maximum number of commands in one log entry. At 50 µs each, an entry
	// is applied within 20 ms.
	MaxBatchCommands = 256
	// maxBatchBytes is the maximum size of an encoded log entry.
	maxBatchBytes = 4 << 20

	maxActorLen         = 128 // in bytes
	maxClientAddressLen = 64  // in bytes; enough for an address and port

	// maxCustomerNSRecords is the maximum number of NS records that a customer adds.
	maxCustomerNSRecords = 4

	maxDomains = 20_000_000
	// maxTombstones limits the IDs of deleted domains plus those of existing ones, which will
	// eventually be deleted. Each takes about 25 bytes.
	maxTombstones = 50_000_000
	// maxDomainsPerName limits the domains with the same name that are not claims. Only those who
	// have controlled the name can reach it.
	maxDomainsPerName = 256

	maxBrandLen = 20 // in bytes

	// MaxDomainRRsets and maxDomainRecordBytes limit the extra records of one domain. All are
	// rendered again whenever one changes.
	MaxDomainRRsets      = 1000
	maxDomainRecordBytes = 256 << 10

	// maxStoredRotations limits the rotations that are stored. The limit for unfinished planned ones
	// leaves room for emergencies.
	maxStoredRotations  = 64
	maxPlannedRotations = 16
	// maxRotationDomainList limits the explicit list of domains in a rotation, which is stored at 16
	// bytes for each.
	maxRotationDomainList = 5000

	// idempotencyTTL is how long the result of a request with an Idempotency-Key is cached, in
	// seconds. At most maxCachedResults are kept.
	idempotencyTTL   = 3600
	maxCachedResults = 200_000

	// maxDKIMRecordLen is the maximum length of a DKIM record, in bytes. A 4096-bit RSA key needs
	// 750.
	maxDKIMRecordLen = 2048
)

// These durations in the life cycle of a domain are in seconds.
const (
	// pendingDomainTimeout is how long a domain may wait for verification before it is deleted.
	pendingDomainTimeout = 14 * 24 * 3600
	// domainDeletionDelay is how long the bounce MX and SPF records are still served after a domain
	// is scheduled for deletion. Mail servers retry for five days, and DKIM2 signatures are valid
	// for 14.
	domainDeletionDelay = 16 * 24 * 3600
	// undoDeletionPeriod is how long an admin can restore a deleted domain without a new DNS check.
	// It equals the time between two routine checks.
	undoDeletionPeriod = 3600
)
