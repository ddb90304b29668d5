package state

import (
	"authd/state/apply"
	"authd/state/health"
)

// This file holds the rules of storage version 4 that later versions have changed. They stay for
// good, because a data directory of that version holds commands, which must replay as they ran.

// version4KeepsNoLinkHost reports whether the rule of storage version 4 applies, by which a deleted
// domain is not kept longer for the sake of its link host. The domain is then purged as soon as its
// keys have ended, so its next key needs no revocation of its own.
func (st State) version4KeepsNoLinkHost() bool { return st.storageVersion() < 5 }

// version4FixesDefaultHost reports whether a rule of storage version 4 forbids renaming s, the
// bounce or link host of the new domain d, although the host has its default name. That version
// forbids it if an admin chose the host's target (isBound), or if d is imported and its pool uses
// the host.
func (st State) version4FixesDefaultHost(d *Domain, s health.Subject, isBound, isImport bool) bool {
	isUsedByImport := isImport && st.requiresRecord(d, s)
	return st.storageVersion() < 5 && (isBound || isUsedByImport)
}

// version4IgnoresMovedFromNames reports whether the rule of storage version 4 applies for comparing
// a domain's old and new problems. It matches From names by their position in the list, even if an
// edit has moved them.
func (st State) version4IgnoresMovedFromNames() bool { return st.storageVersion() < 5 }

// noteVersion4Regression applies the rule of storage version 4, which remembers only that the
// customer of d has a new or worse problem than in old, and not at which records. It reports
// whether the state has that version. If not, it converts what the old rule has stored, and the
// caller must apply the current rule.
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

// dropFieldsAfterVersion4 removes the field "records" from f, the data of an event about a domain's
// problems, if the state has storage version 4. That version's events lack the field.
func (st State) dropFieldsAfterVersion4(f apply.Fields) {
	if st.storageVersion() < 5 {
		delete(f, "records")
	}
}

// version4SkipsNoDomain reports whether the rule of storage version 4 applies, which has no
// [Progress.Skipped]. A domain that has no key to replace then counts as switched, or in an
// emergency as needing its customer.
func (st State) version4SkipsNoDomain() bool { return st.storageVersion() < 5 }

// auditedStatus returns the status of d for an event. It is [Domain.Status], except in storage
// version 4, where a suspended domain whose customer has a problem is reported as needing the
// customer, and not the operator.
func (st State) auditedStatus(d *Domain) string {
	if st.storageVersion() < 5 {
		return d.ShownProblems().Status().String()
	}
	return d.Status().String()
}
