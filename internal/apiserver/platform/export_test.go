package platform

// What the tests outside this package see of its inside.
const (
	MaxDomainsInWarning = maxDomainsInWarning
	SecondaryKeySize    = secondaryKeySize
)

var ParseContact = parseContact
