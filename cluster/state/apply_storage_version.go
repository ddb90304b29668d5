package state

import "authd/cluster/state/apply"

// SetStorageVersion raises the storage version, and says whether it is pinned.
type SetStorageVersion struct {
	StorageVersion StorageVersion `cbor:"1,keyasint,omitzero"` // zero: as it is
	Pin            *bool          `cbor:"2,keyasint,omitempty"`
}

// Code implements Command.
func (SetStorageVersion) Code() apply.Code { return 6 }

// setStorageVersion never lowers the storage version. That every node's program knows the next one, the proposer has
// asked. A program that doesn't know it stops before this entry: see decodeBody.
func (w clusterRules) setStorageVersion(c SetStorageVersion) Result {
	raises, pinned := c.StorageVersion.Number > w.storageVersion(), w.versionPinned
	if c.Pin != nil {
		pinned = *c.Pin
	}
	switch {
	case len(c.StorageVersion.Release) > maxReleaseNameLen:
		return rejected(apply.Invalid("release", "%d bytes, at most %d", len(c.StorageVersion.Release), maxReleaseNameLen))
	case raises && pinned:
		return rejected(apply.Conflict("storage_version", "the storage version is pinned at %d: authd node storage-version --unpin", w.storageVersion()))
	case !raises && pinned == w.versionPinned:
		return resultUnchanged
	}
	if raises {
		if r := w.raiseStorageVersion(c.StorageVersion); r != nil {
			return rejected(r)
		}
	}
	w.versionPinned = pinned
	data := apply.NewEventData()
	data.AddInt("storage_version", int64(w.storageVersion()))
	data.AddBool("pinned", pinned)
	w.Emit("cluster.storage_version_changed", "", data)
	return resultChanged
}

// raiseStorageVersion makes the answers of pools and platform zones by the rules of the new storage version, because
// every node makes them anew when it starts. Domains keep their answers until they change: there
// may be a million. When their keys are due is looked up again, in parts.
func (w *writer) raiseStorageVersion(version StorageVersion) *apply.Rejection {
	saved := w.tables
	w.tables = saved.fork()
	w.version = version
	if r := w.platformConfig.RaiseStorageVersion(w); r != nil {
		w.tables = saved
		return r
	}
	w.queueReschedule(allPools)
	return nil
}

func (t *tables) storageVersion() uint16 { return max(t.version.Number, FirstStorageVersion.Number) }

// StorageVersionPinned says whether an operator pinned the storage version.
func (st State) StorageVersionPinned() bool { return st.tables().versionPinned }
