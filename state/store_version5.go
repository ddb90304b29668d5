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

// version5StoresNoEnd reports whether a [Rotation] lacks Revoked and CachedUntil.
func (st State) version5StoresNoEnd() bool { return st.storageVersion() < 6 }

// version5AssumesRevocation estimates [Rotation.Revoked]. Any key that awaits its revocation counts,
// unless a later emergency explains it, and so does a server that has not followed since r began.
func (st State) version5AssumesRevocation(r *Rotation) bool {
	if !st.version5StoresNoEnd() || r.FinishedAt == 0 {
		return false
	}
	until := st.goneFromCaches(r.FinishedAt + int64(st.KeyTiming().Grace) + 1)
	isLater := func(other *Rotation) bool { return other.IsEmergency() && other.StartedAt >= until }
	isOnTime := st.indexes[indexByKeyExposure].Len() == 0 && st.leaksCachedUntil <= max(until, st.time)
	upTo := st.watermarks.Servers.UpTo() // 0 after a restore
	haveFollowed := !st.watermarks.ServersBehind() || upTo == 0 || upTo >= r.Before
	return haveFollowed && (isOnTime || slices.ContainsFunc(st.rotations, isLater))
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
