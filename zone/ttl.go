package zone

// TTLs of the records that authd manages, in seconds. User-supplied records may have any TTL from
// MinTTL to MaxTTL.
const (
	TTLSOA        = 3600
	TTLNS         = 86400
	TTLNameServer = 3600 // A and AAAA records of name servers
	TTLMail       = 3600 // MX and SPF records of a pool
	TTLDMARC      = 3600 // DMARC policies and report authorizations
	TTLTracking   = 300
	TTLSerial     = 60  // the TXT record with a platform zone's serial
	TTLNegative   = 300 // SOA MINIMUM (RFC 2308, section 4)

	MinTTL = 60
	MaxTTL = 86400
)
