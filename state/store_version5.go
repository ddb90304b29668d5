package state

import "slices"

// This file holds the rules of storage versions 4 and 5 that version 6 has changed. They stay for
// good, because a data directory of those versions holds commands, which must replay as they ran.

// version5AcceptsOneKeyRecord reports whether the rule of storage versions up to 5 applies, by
// which one DKIM record verifies a new domain. Later versions require two.
func (st State) version5AcceptsOneKeyRecord() bool { return st.storageVersion() < 6 }

// version5IgnoresPolicy reports whether the rule of storage versions up to 5 applies, by which a
// missing DMARC policy is never more than a tip. Later versions warn if a policy disappears.
func (st State) version5IgnoresPolicy() bool { return st.storageVersion() < 6 }

// version5WaitsLongForFirstKey reports whether the rule of storage versions up to 5 applies, by
// which a domain's first key waits five minutes for a node that does not answer. Later versions can
// shorten that; see [State.staleAfter].
func (st State) version5WaitsLongForFirstKey() bool { return st.storageVersion() < 6 }

// version5BlamesWaitForServers reports whether the rule of storage versions up to 5 applies, by
// which a key is reported to the operator as late even while it rightly waits for a name server.
// See [State.keyDueAt].
func (st State) version5BlamesWaitForServers() bool { return st.storageVersion() < 6 }

// version5RemembersUse reports whether the rule of storage versions up to 5 applies, by which the
// rings of a deleted domain still count as used after their last key is revoked. If the domain is
// restored, its new key must then wait for caches. See [writer.forgetUse].
func (st State) version5RemembersUse() bool { return st.storageVersion() < 6 }

// version5CountsPurgedAsStuck reports whether the rule of storage versions up to 5 applies, by
// which a domain that is purged during an emergency counts in [Progress.NeedCustomer]. Later
// versions count it as skipped.
func (st State) version5CountsPurgedAsStuck() bool { return st.storageVersion() < 6 }

// StoresEmergencyEnds reports whether the storage version is at least 6, so that a [Rotation]
// records the end of an emergency in Revoked and CachedUntil. If not, the leader must not propose
// [ConfirmRevocation], and advances the watermark instead, from which readers estimate the end.
func (st State) StoresEmergencyEnds() bool { return st.storageVersion() >= 6 }

// version5HasFollowed is for storage versions up to 5, which do not store the end of an emergency,
// and is false in later ones. It reports whether all name servers have every change up to the time
// at which the keys of r were to be revoked. It is also true if there is no watermark, as after a
// restore, for which all nodes have stopped.
func (st State) version5HasFollowed(r *Rotation) bool {
	upTo := st.watermarks.Servers.UpTo()
	return !st.StoresEmergencyEnds() && (upTo == 0 || upTo > st.KeyTimeAt(r.FinishedAt)+st.KeyTiming().Grace+1)
}

// version5AssumesRevocation estimates whether all name servers have dropped the stolen keys of the
// emergency r, for storage versions up to 5, which do not store that in [Rotation.Revoked]. A key
// does not record its emergency. So the result is false while any stolen key awaits its revocation,
// unless a later emergency may have marked that key.
func (st State) version5AssumesRevocation(r *Rotation) bool {
	if r.FinishedAt == 0 || !st.version5HasFollowed(r) {
		return false
	}
	until := st.goneFromCaches(r.FinishedAt + int64(st.KeyTiming().Grace) + 1)
	isLater := func(other *Rotation) bool { return other.IsEmergency() && other.StartedAt >= until }
	isOnTime := st.indexes[indexByKeyExposure].Len() == 0 && st.stolenKeysCachedUntil <= max(until, st.time)
	return isOnTime || slices.ContainsFunc(st.rotations, isLater)
}

// version5StoreEnds runs when the storage version is raised past 5. That version did not store the
// end of an emergency. This function stores it for the emergencies that are over, or they would
// appear to begin again.
func (w *writer) version5StoreEnds() {
	for _, r := range w.rotations {
		if r.IsEmergency() && w.version5AssumesRevocation(r) {
			w.rotations.edit(r.ID).Revoked = true
		}
	}
}

// ChecksRoleOfPurge reports whether the storage version is at least 6, so that [DeleteDomain]
// itself limits which domains an application may delete immediately. If not, the API must allow an
// immediate deletion only to an admin.
func (st State) ChecksRoleOfPurge() bool { return st.storageVersion() >= 6 }
