package state

import "authd/state/health"

// This file holds the rules of storage version 4 that later versions have changed. They stay for
// good, because a data directory of that version holds commands, which must replay as they ran.

// version4KeepsNoLinks reports whether a deletion ignores the link host. The purge then comes with
// the end of the keys, so nothing else revokes a standby.
func (st State) version4KeepsNoLinks() bool { return st.storageVersion() < 5 }

// version4FixesDefaultHost reports whether an import of d fixes the name of its host s although it
// does not give one. It does if the pool uses that host.
func (st State) version4FixesDefaultHost(d *Domain, s health.Subject) bool {
	return st.storageVersion() < 5 && st.requiresRecord(d, s)
}
