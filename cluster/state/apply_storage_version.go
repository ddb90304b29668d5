package state

import (
	"strconv"

	"authd/api"
	"authd/cluster/state/apply"
)

// SetStorageVersion is the command that raises the storage version, or pins or unpins it.
type SetStorageVersion struct {
	StorageVersion StorageVersion `cbor:"1,keyasint,omitzero"` // zero leaves it unchanged
	Pin            *bool          `cbor:"2,keyasint,omitempty"`
}

// Code implements Command.
func (SetStorageVersion) Code() apply.Code { return 6 }

// applyStorageVersion raises, pins or unpins the storage version, but never lowers it. The proposer
// has checked that all nodes support the new version. A node that does not stops before this entry,
// in decodeCommandBody.
func (w clusterRules) setStorageVersion(c SetStorageVersion) Result {
	raises := c.StorageVersion.Number > w.storageVersion()
	pinned := w.versionPinned
	if c.Pin != nil {
		pinned = *c.Pin
	}
	switch {
	case len(c.StorageVersion.Release) > maxReleaseNameLen:
		return rejected(apply.Invalid("release", "the release name has %d bytes, and at most %d are allowed", len(c.StorageVersion.Release), maxReleaseNameLen))
	case raises && pinned:
		return rejected(apply.Conflict("storage_version", "the storage version is pinned at %d. To unpin it, run: authd settings set --unpin-storage-version", w.storageVersion()))
	case !raises && pinned == w.versionPinned:
		return resultUnchanged
	}
	before := w.versionFields()
	if raises {
		if r := w.raiseStorageVersion(c.StorageVersion); r != nil {
			return rejected(r)
		}
	}
	w.versionPinned = pinned
	w.Audit(api.ObjectCluster, "", before, w.versionFields())
	return resultChanged
}

func (t *tables) versionFields() apply.Fields {
	return apply.Fields{
		"kek_version":            strconv.Itoa(int(t.kekVersion)),
		"storage_version":        strconv.Itoa(int(t.storageVersion())),
		"storage_version_pinned": strconv.FormatBool(t.versionPinned),
	}
}

// raiseStorageVersion renders the pools and platform zones under the new storage version, as every
// node will when it next starts. Domains keep their answers until they change, because there may be
// a million of them. Their due times are recomputed in batches.
func (w *writer) raiseStorageVersion(version StorageVersion) *apply.Rejection {
	saved := w.tables
	w.tables = saved.fork()
	w.storedVersion = version
	if r := w.platformConfig.RaiseStorageVersion(w); r != nil {
		w.tables = saved
		return r
	}
	w.queueReschedule(rescheduleAllPools)
	return nil
}

func (t *tables) storageVersion() uint16 {
	return max(t.storedVersion.Number, FirstStorageVersion.Number)
}

// StorageVersionPinned reports whether an operator has pinned the storage version.
func (st State) StorageVersionPinned() bool { return st.tables().versionPinned }
