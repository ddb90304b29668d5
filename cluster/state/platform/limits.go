package platform

// These limits are far above practical needs and far below what would overload a node.
const (
	// MaxZones limits the platform zones, all of which are rendered again when a name server
	// changes.
	MaxZones = 16
	// MaxZoneRRsets and maxZoneSize limit the number and the size in bytes of the operator's RRsets
	// in one platform zone. All are rendered again whenever one changes.
	MaxZoneRRsets = 5000
	maxZoneSize   = 1 << 20
	// maxNameServers limits authd's own name servers. A customer delegates to at most four.
	maxNameServers = 16
	// MaxPools limits the pools, whose table is consulted by DNS queries.
	MaxPools = 1000
	// MaxSPFMechanisms limits a pool's SPF mechanisms. More would need so many include records that
	// receivers would exceed their limit of ten lookups (RFC 7208, section 4.6.4).
	MaxSPFMechanisms = 200
	maxMXHosts       = 16
	// maxCAAIssuers limits the CAs of a pool, and maxCAAIssuerLen the length of each entry.
	maxCAAIssuers   = 8
	maxCAAIssuerLen = 255
)
