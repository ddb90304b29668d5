package state

// This file holds the rules of storage versions 4 and 5 that version 6 has changed. They stay for
// good, because a data directory of those versions holds commands, which must replay as they ran.

// version5AcceptsOneKeyRecord reports whether one DKIM record verifies a new domain.
func (st State) version5AcceptsOneKeyRecord() bool { return st.storageVersion() < 6 }

// version5IgnoresPolicy reports whether a missing DMARC policy is never more than a tip.
func (st State) version5IgnoresPolicy() bool { return st.storageVersion() < 6 }

// version5WaitsLongForFirstKey reports whether a first key waits for a silent node as long as any
// other urgent key does.
func (st State) version5WaitsLongForFirstKey() bool { return st.storageVersion() < 6 }

// version5BlamesWaitForServers reports whether a key counts as late while it waits for a name server.
func (st State) version5BlamesWaitForServers() bool { return st.storageVersion() < 6 }

// version5RemembersUse reports whether the rings of a deleted domain stay used after their last key.
func (st State) version5RemembersUse() bool { return st.storageVersion() < 6 }

// ChecksRoleOfPurge reports whether [DeleteDomain] limits which domains an application may purge.
// If not, the proposer must allow a purge only to an admin.
func (st State) ChecksRoleOfPurge() bool { return st.storageVersion() >= 6 }
