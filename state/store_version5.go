package state

import "slices"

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

// version5CountsPurgedAsStuck reports whether an emergency counts a domain that is purged meanwhile in
// [Progress.NeedCustomer].
func (st State) version5CountsPurgedAsStuck() bool { return st.storageVersion() < 6 }

// StoresEmergencyEnds reports whether a [Rotation] has Revoked and CachedUntil. If not, the leader
// records a watermark in place of [ConfirmRevocation].
func (st State) StoresEmergencyEnds() bool { return st.storageVersion() >= 6 }

// version5HasFollowed reports whether the watermark has passed the planned revocation of r's keys.
// A restore, for which all nodes stop, clears the watermark.
func (st State) version5HasFollowed(r *Rotation) bool {
	upTo := st.watermarks.Servers.UpTo()
	return !st.StoresEmergencyEnds() && (upTo == 0 || upTo > st.KeyTimeAt(r.FinishedAt)+st.KeyTiming().Grace+1)
}

// version5AssumesRevocation estimates [Rotation.Revoked]. Any key that awaits its revocation counts,
// unless a later emergency explains it.
func (st State) version5AssumesRevocation(r *Rotation) bool {
	if r.FinishedAt == 0 || !st.version5HasFollowed(r) {
		return false
	}
	until := st.goneFromCaches(r.FinishedAt + int64(st.KeyTiming().Grace) + 1)
	isLater := func(other *Rotation) bool { return other.IsEmergency() && other.StartedAt >= until }
	isOnTime := st.indexes[indexByKeyExposure].Len() == 0 && st.stolenKeysCachedUntil <= max(until, st.time)
	return isOnTime || slices.ContainsFunc(st.rotations, isLater)
}

// version5StoreEnds keeps the emergencies that are over from beginning again with a raise.
func (w *writer) version5StoreEnds() {
	for _, r := range w.rotations {
		if r.IsEmergency() && w.version5AssumesRevocation(r) {
			w.rotations.edit(r.ID).Revoked = true
		}
	}
}

// ChecksRoleOfPurge reports whether [DeleteDomain] limits which domains an application may purge.
// If not, the proposer must allow a purge only to an admin.
func (st State) ChecksRoleOfPurge() bool { return st.storageVersion() >= 6 }
