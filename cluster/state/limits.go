package state

// Bounds of everything that is replicated. Each is far above what is useful and
// far below what would hurt a node; a request past one is refused with its value.
const (
	// MaxBatch is the number of commands in one log entry: at 50 µs each an entry
	// is applied within 20 ms.
	MaxBatchCommands = 256
	// maxBatchBytes is the size of one encoded log entry.
	maxBatchBytes = 4 << 20

	maxActorLen  = 128 // bytes of Entry.Actor
	maxSourceLen = 64  // bytes of Entry.Source: an address and port

	// maxServerNames is how many names a customer puts in the NS set.
	maxServerNames = 4

	maxDomains = 20_000_000
	// maxTombstones is how many IDs of domains are kept, those that have ended and,
	// since they will, those that have not: some 25 bytes each. What a tenant's own
	// tokens end stays among its domains for leavingFor, so one alone adds
	// 10,000 domains in that time and needs two centuries.
	maxTombstones = 50_000_000
	// usualDomain is how many bytes of a domain count as the domain's own and not as
	// what its tenant put into it: three times the average, so that hardly a step of
	// keys changes a tenant's count.
	domainSizeAllowance = 8 << 10
	// maxSameName is the number of domains with one name. A tenant has at most one a
	// mode, so that it takes as many tenants in league to reach it.
	maxDomainsPerName = 256

	maxBrandLen = 20 // bytes

	// MaxDomainRecords and maxDomainSize bound the extra records of one domain:
	// all are rendered again with each change of one.
	MaxDomainRRsets      = 1000
	maxDomainRecordBytes = 256 << 10

	// MaxRotations is how many rotations of many domains are kept, and under way at
	// most; plain ones leave room for emergencies.
	// A tenant with a token of its own has at most maxTenantRotations of them, and all
	// such tenants together half.
	MaxRotations        = 64
	maxPlannedRotations = 16
	maxTenantRotations  = 4
	// maxAppRotations is the number of the platform's open rotations from which only an admin can
	// start an emergency. Together with the tenants' half, it leaves room for the admin.
	maxNonAdminRotations = 24
	// maxRotationList bounds a rotation's list of domains: 16 bytes each, kept.
	maxRotationDomainList = 5000
	maxCanaryStages       = 8
	maxPauseDuration      = 30 * 24 * 3600 // seconds

	// resultsKept is how long, in seconds, a request with an Idempotency-Key is known
	// again, and maxResults how many are.
	idempotencyTTL   = 3600
	maxCachedResults = 200_000

	// maxPayload is the length of a DKIM record: RSA with 4096 bits needs 750.
	maxKeyPayloadLen = 2048
)

// Delays of a domain's life, in seconds.
const (
	// pendingFor is how long a domain waits for its proof.
	pendingTimeout = 14 * 24 * 3600
	// leavingFor is how long the bounce MX and SPF of a leaving domain are still
	// answered: mail servers try for five days, and DKIM2 signatures count for 14.
	deletionDelay = 16 * 24 * 3600
)
