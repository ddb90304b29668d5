package platform

// Constants exported for the external tests.
const (
	MaxDomainsInWarning = maxDomainsInWarning
	SecondaryKeySize    = secondaryKeySize
)

var ParseContact = parseContact
