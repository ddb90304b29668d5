package platform

// Constants exported for the external tests.
const (
	MaxDomainsInWarning = maxDomainsInWarning
	TSIGKeySize         = tsigKeySize
)

var ParseZoneContact = parseZoneContact
