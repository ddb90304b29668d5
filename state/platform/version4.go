package platform

// This file holds the rules of storage version 4 that later versions have changed. They stay for
// good, because a data directory of that version holds commands, which must replay as they ran.

// reportAuthorizationAt returns [reportAuthorization] as the given storage version renders it.
// Version 4 omits the semicolon.
func reportAuthorizationAt(version uint16) string {
	if version < 5 {
		return "\x08v=DMARC1"
	}
	return reportAuthorization
}
