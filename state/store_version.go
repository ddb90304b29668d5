package state

import (
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"

	"authd/api"
	"authd/state/apply"
)

// A release pins the formats and rules of its storage version. See "Change stored data" in
// CONTRIBUTING.md.
//
// After that, any change to the replicated data or to how commands are applied needs the next
// storage version. To introduce one, increment MaxStorageVersion, and then:
//
//   - Give a new command a MinStorageVersion method. Codes are never changed or reused.
//   - Give a new field omitzero, and a struct tag with that version, such as since:"5". The leader
//     refuses a command that sets it too early. A field that the state machine sets or audits by
//     itself is changed behavior.
//   - Make changed behavior conditional on the version, which [State.StorageVersion] and zone.Plan
//     provide. The old rules stay for good, because they replay the logs that users have stored.
//     Each package keeps them in one file, such as version4.go.
//   - Do the same for new formats that a client may take to another node: setup links, cookies,
//     cursors of lists and feeds, and the hashes of idempotent requests. Keep reading the old
//     format for as long as clients may have it.
//   - If new behavior has a threshold, add cases on both sides of it to the recorded history in
//     store_history_test.go, so that a test fails if it changes without a new version.
//
// Tests open the files of each version and of each release, which testdata/history holds. An operator
// may skip releases, so a raise must convert from any earlier version in one step.

// MaxStorageVersion is the highest storage version that this program can read and write.
const MaxStorageVersion = 7

// A StorageVersion determines which releases can read the replicated data. The commands, fields and
// behavior that a release introduces belong to the next version, and are not used until the cluster
// is raised to it. Until then, the previous release can still read all data.
type StorageVersion struct {
	Number uint16 `cbor:"1,keyasint"`
	// Release names a release that supports the version, such as v1.1.0, for error messages. It is
	// empty for MinStorageVersion.
	Release string `cbor:"2,keyasint,omitempty"`
}

// MinStorageVersion is the lowest storage version on which this program runs, and the version of
// an empty state. It is never raised, because every release opens the data of v0.17.0.
var MinStorageVersion = StorageVersion{Number: 4}

// ErrIncompatibleRelease indicates data that another release wrote and this one cannot read. The
// data is not corrupt, so the caller must stop without deleting or moving anything.
var ErrIncompatibleRelease = errors.New("data was written by another release of authd")

// ErrReleaseTooOld is an [ErrIncompatibleRelease] for data that declares a newer storage version.
var ErrReleaseTooOld = fmt.Errorf("%w", ErrIncompatibleRelease)

// Check returns nil if this program can run on data of version v. Otherwise it returns an error that
// wraps [ErrIncompatibleRelease]. If v is too new, the error names the release to install, and also
// wraps [ErrReleaseTooOld].
func (v StorageVersion) Check() error {
	if v.Number < MinStorageVersion.Number {
		return fmt.Errorf("%w: the data has storage version %d, but this program needs at least %d",
			ErrIncompatibleRelease, v.Number, MinStorageVersion.Number)
	}
	if v.Number <= MaxStorageVersion {
		return nil
	}
	release := "the release that the other nodes run"
	if v.Release != "" {
		release = "authd " + v.Release + " or later"
	}
	return fmt.Errorf("%w: the data has storage version %d, but this program supports only up to %d: install %s",
		ErrReleaseTooOld, v.Number, MaxStorageVersion, release)
}

// incompatibleReleaseError returns an error that wraps ErrIncompatibleRelease, for data from an
// unknown release.
func incompatibleReleaseError(format string, args ...any) error {
	return fmt.Errorf("%w: %w: install the release that the other nodes run",
		ErrIncompatibleRelease, fmt.Errorf(format, args...))
}

const (
	storageVersionPrefix     = "storage version "
	storageVersionReleaseSep = " for authd "
	// maxReleaseNameLen is the maximum length of StorageVersion.Release, in bytes.
	maxReleaseNameLen = 64
)

// String returns v as it appears in files, such as "storage version 5 for authd v1.1.0".
func (v StorageVersion) String() string {
	text := storageVersionPrefix + strconv.Itoa(int(v.Number))
	if v.Release != "" {
		text += storageVersionReleaseSep + v.Release
	}
	return text
}

// ParseStorageVersion parses the output of [StorageVersion.String]. It ignores a comma and anything
// after it, which future releases may add.
func ParseStorageVersion(text string) (v StorageVersion, err error) {
	known, _, _ := strings.Cut(strings.TrimPrefix(text, storageVersionPrefix), ",")
	number, release, _ := strings.Cut(known, storageVersionReleaseSep)
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil || n == 0 || !strings.HasPrefix(text, storageVersionPrefix) {
		return v, fmt.Errorf("invalid storage version %s", apply.Quote(text))
	}
	return StorageVersion{Number: uint16(n), Release: release[:min(len(release), maxReleaseNameLen)]}, nil
}

// SetStorageVersion is the command that raises the storage version.
type SetStorageVersion struct {
	StorageVersion StorageVersion `cbor:"1,keyasint"`
}

// Code implements Command.
func (SetStorageVersion) Code() apply.Code { return 6 }

// setStorageVersion raises the storage version, but never lowers it. The proposer has checked that
// all nodes support the new version. If a node lacks that support nevertheless, it stops before it
// applies this entry, in decodeCommandBody.
func (w *writer) setStorageVersion(c SetStorageVersion) Result {
	switch {
	case c.StorageVersion.Number <= w.storageVersion():
		return resultUnchanged
	case len(c.StorageVersion.Release) > maxReleaseNameLen:
		return rejected(apply.Invalid("release", "the release name has %d bytes, and at most %d are allowed",
			len(c.StorageVersion.Release), maxReleaseNameLen))
	case w.nonPlatformSettings.StorageVersionPinned:
		return rejected(apply.Conflict("storage_version",
			"the storage version is pinned at %d. To unpin it, run: authd settings set --no-storage-version-pinned",
			w.storageVersion()))
	}
	before := w.versionFields()
	if r := w.raiseStorageVersion(c.StorageVersion); r != nil {
		return rejected(r)
	}
	w.Audit(api.ObjectCluster, "", before, w.versionFields())
	return resultChanged
}

func (st State) versionFields() apply.Fields {
	f := apply.Fields{"storage_version": strconv.Itoa(int(st.storageVersion()))}
	if st.kekVersion != 0 { // The state has no version before the first rotation.
		f["kek_version"] = strconv.Itoa(int(st.kekVersion))
	}
	return f
}

// raiseStorageVersion switches the state to the new storage version. It renders the pools and
// platform zones again under that version, because a node that restarts would do so too, and all
// nodes must serve the same answers. Domains keep their answers until they change, because there
// may be a million of them. Their due times are recomputed in batches.
func (w *writer) raiseStorageVersion(version StorageVersion) *apply.Rejection {
	if version.Number >= 6 {
		w.version5StoreEnds()
	}
	needsWildcards := w.version6SignsUnlistedNames() && version.Number >= 7
	w.storedVersion = version
	if r := w.platformConfig.RaiseStorageVersion(w); r != nil {
		return r
	}
	if needsWildcards {
		w.version6ListWildcards()
	}
	w.queueReschedule(rescheduleAllPools)
	return nil
}

func (st State) storageVersion() uint16 { return st.storedVersion.Number }

// storageVersionTag is the struct tag, such as `since:"5"`, that marks a field added in a later
// storage version than its command. Such a field must be omitted from the encoding when it is
// empty.
const storageVersionTag = "since"

// RequiredStorageVersion returns the storage version that the cluster must have before entries can
// be written to the log. It is the highest version of their commands and nonzero fields.
func RequiredStorageVersion(entries []Entry) uint16 {
	required := MinStorageVersion.Number
	for i := range entries {
		c, ok := lookupCommand(entries[i].Command.Code())
		if !ok {
			continue // encoding or applying the entry fails later
		}
		required = max(required, c.minStorageVersion)
		if c.hasVersionedFields {
			required = max(required, storageVersionOf(reflect.ValueOf(entries[i].Command)))
		}
	}
	return required
}

// storageVersionOf returns the highest storage version of any nonzero field in v, at any depth.
func storageVersionOf(v reflect.Value) (version uint16) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			version = storageVersionOf(v.Elem())
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			version = max(version, storageVersionOf(v.Index(i)))
		}
	case reflect.Map:
		for _, value := range v.Seq2() {
			version = max(version, storageVersionOf(value))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Field(i); !f.IsZero() {
				version = max(version, fieldStorageVersion(v.Type().Field(i)), storageVersionOf(f))
			}
		}
	}
	return version
}

// fieldStorageVersion returns the version in the storageVersionTag of f, or 0 if it has none.
func fieldStorageVersion(f reflect.StructField) uint16 {
	text, ok := f.Tag.Lookup(storageVersionTag)
	if !ok {
		return 0
	}
	version, err := strconv.ParseUint(text, 10, 16)
	if err != nil || version > MaxStorageVersion {
		panic(fmt.Sprintf("field %s has invalid tag since:%q: MaxStorageVersion is %d",
			f.Name, text, MaxStorageVersion))
	}
	return uint16(version)
}

// hasVersionTags reports whether t has a field with a storageVersionTag, at any depth.
func hasVersionTags(t reflect.Type, seen map[reflect.Type]bool) bool {
	if seen[t] {
		return false
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return hasVersionTags(t.Elem(), seen)
	case reflect.Struct:
		for f := range t.Fields() {
			if fieldStorageVersion(f) > 0 || hasVersionTags(f.Type, seen) {
				return true
			}
		}
	}
	return false
}
