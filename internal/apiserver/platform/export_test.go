package platform

// What the tests outside this package see of its inside.
const (
	MaxOutsiders     = maxOutsiders
	SecondaryKeySize = secondaryKeySize
)

var Contact = contact
