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
	case len(c.StorageVersion.Release) > maxReleaseName:
		return refused(apply.Invalid("release", "%d bytes, at most %d", len(c.StorageVersion.Release), maxReleaseName))
	case raises && pinned:
		return refused(apply.Conflict("storage_version", "the storage version is pinned at %d: authd node storage-version --unpin", w.storageVersion()))
	case !raises && pinned == w.versionPinned:
		return same
	}
	if raises {
		if r := w.raiseStorageVersion(c.StorageVersion); r != nil {
			return refused(r)
		}
	}
	w.versionPinned = pinned
	f := apply.NewEventData()
	f.AddInt("storage_version", int64(w.storageVersion()))
	f.AddBool("pinned", pinned)
	w.Emit("cluster.storage_version_changed", "", f)
	return done
}

// raiseStorageVersion makes the answers of pools and platform zones by the rules of the new storage version, because
// every node makes them anew when it starts. Domains keep their answers until they change: there
// may be a million. When their keys are due is looked up again, in parts.
func (w *writer) raiseStorageVersion(l StorageVersion) *apply.Rejection {
	before := w.tables
	w.tables = before.fork()
	w.version = l
	if r := w.zones.RaiseStorageVersion(w); r != nil {
		w.tables = before
		return r
	}
	w.sweep(sweepAll)
	return nil
}

func (t *tables) storageVersion() uint16 { return max(t.version.Number, FirstStorageVersion.Number) }

// StorageVersionPinned says whether an operator pinned the storage version.
func (m State) StorageVersionPinned() bool { return m.tables().versionPinned }
