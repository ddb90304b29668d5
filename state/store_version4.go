package state

import (
	"authd/state/apply"
	"authd/state/health"
)

// This file holds the rules of storage version 4 that later versions have changed. They stay for
// good, because a data directory of that version holds commands, which must replay as they ran.

// version4KeepsNoLinkHost reports whether a deletion ignores the link host. The purge then comes with
// the end of the keys, so nothing else revokes a standby.
func (st State) version4KeepsNoLinkHost() bool { return st.storageVersion() < 5 }

// version4FixesDefaultHost reports whether the new domain d cannot rename its host s, although that has
// its default name. It cannot if the host's target is bound, or if d is imported and the pool uses the host.
func (st State) version4FixesDefaultHost(d *Domain, s health.Subject, isBound, isImport bool) bool {
	return st.storageVersion() < 5 && (isBound || isImport && st.requiresRecord(d, s))
}

// version4IgnoresMovedFromNames reports whether problems are compared by the position of their From
// name, even if the list has changed.
func (st State) version4IgnoresMovedFromNames() bool { return st.storageVersion() < 5 }

// noteVersion4Regression remembers only that d has regressed, and not at which records. It reports
// whether that rule applies. If not, it converts what the rule has stored.
func (st State) noteVersion4Regression(old, d *Domain) bool {
	if st.storageVersion() >= 5 {
		d.health.ConvertVersion4Regression(old.VerifiedAt)
		return false
	}
	if old.VerifiedAt != 0 {
		d.health.NoteVersion4Regression(old.Problems(), old.VerifiedAt)
	}
	return true
}

// dropFieldsAfterVersion4 removes what version 4 does not report when a domain's problems change.
func (st State) dropFieldsAfterVersion4(f apply.Fields) {
	if st.storageVersion() < 5 {
		delete(f, "records")
	}
}

// version4SkipsNoDomain reports whether a rotation counts a domain without a key as switched, or in
// an emergency as left without a key.
func (st State) version4SkipsNoDomain() bool { return st.storageVersion() < 5 }

// auditedStatus returns the status of d for an event. In version 4, a customer's problem outranks a
// suspension.
func (st State) auditedStatus(d *Domain) string {
	if st.storageVersion() < 5 {
		return d.ShownProblems().Status().String()
	}
	return d.Status().String()
}
