package platform

// Bounds. Each is far above what is useful, and far below what would hurt a node.
const (
	// MaxPlatforms bounds what has to be rendered again with each name server.
	MaxZones = 16
	// MaxPlatformRecords and maxPlatformSize bound the operator's records in
	// one platform zone: all are rendered again with each change of one.
	MaxZoneRRsets = 5000
	maxZoneSize   = 1 << 20
	// maxNameServers is far above the four names that a customer is given.
	maxNameServers = 16
	// MaxPools bounds the shared table that every query looks into.
	MaxPools = 1000
	// MaxSPF is the number of mechanisms in a pool: past it the include records
	// would cost a receiver more than the ten look-ups of RFC 7208 section 4.6.4.
	MaxSPFMechanisms = 200
	maxMXHosts       = 16
	// maxIssuers bounds the CAs of a pool, and maxIssuerText the text of one.
	maxCAAIssuers   = 8
	maxCAAIssuerLen = 255
	// maxPoolTenants is how many tenants a pool can be limited to.
	maxPoolTenants = 50_000
)
