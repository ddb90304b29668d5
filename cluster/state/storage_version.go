package state

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"authd/cluster/state/apply"
)

// Any change to the replicated data or to how commands are applied needs the next storage version.
// To introduce one, increment MaxStorageVersion, and then:
//
//   - Set minStorageVersion in the command table for a new command. Codes are never changed or
//     reused.
//   - Give a new field the struct tag since:"2" and omitempty.
//   - Make changed behavior conditional on the version, which [State.StorageVersion], zone.Plan and
//     keys.Policy provide.
//   - Do the same for new formats that a client may take to another node: setup links, cookies,
//     cursors of lists and feeds, and the hashes of idempotent requests. Keep reading the old
//     format for as long as clients may have it.
//   - If new behavior has a threshold, add cases on both sides of it to the recorded history in
//     history_random_test.go, so that a test fails if it changes without a new version.
//
// A test upgrades a running cluster from each release.

// MaxStorageVersion is the highest storage version that this program can read and write.
const MaxStorageVersion = 1

// A StorageVersion determines which releases can read the replicated data. The commands, fields and
// behavior that a release introduces belong to the next version, and are not used until the cluster
// is raised to it. Until then, the previous release can still read all data.
type StorageVersion struct {
	Number uint16 `cbor:"1,keyasint"`
	// Release names a release that supports the version, such as v1.1.0, for error messages. It is
	// empty for version 1, which all releases support.
	Release string `cbor:"2,keyasint,omitempty"`
}

// FirstStorageVersion is the storage version of the first release, and the default for data that
// has none.
var FirstStorageVersion = StorageVersion{Number: 1}

// ErrIncompatibleRelease indicates data that another release wrote and this one cannot read. The
// data is not corrupt, so the caller must stop without deleting or moving anything.
var ErrIncompatibleRelease = errors.New("data was written by another release of authd")

// ErrReleaseTooOld is an [ErrIncompatibleRelease] for data that declares a newer storage version.
var ErrReleaseTooOld = fmt.Errorf("%w", ErrIncompatibleRelease)

// Check returns nil if this program supports v. Otherwise it returns an error that wraps
// [ErrReleaseTooOld] and names the release to install.
func (v StorageVersion) Check() error {
	if v.Number <= MaxStorageVersion {
		return nil
	}
	release := "the release that the other nodes run"
	if v.Release != "" {
		release = "authd " + v.Release + " or later"
	}
	return fmt.Errorf("%w: the data has storage version %d, but this program supports only up to %d: install %s", ErrReleaseTooOld, v.Number, MaxStorageVersion, release)
}

// incompatibleReleaseError returns an error that wraps ErrIncompatibleRelease, for data from an
// unknown release.
func incompatibleReleaseError(format string, args ...any) error {
	return fmt.Errorf("%w: %w: install the release that the other nodes run", ErrIncompatibleRelease, fmt.Errorf(format, args...))
}

const (
	storageVersionPrefix     = "storage version "
	storageVersionReleaseSep = " for authd "
	// maxReleaseNameLen is the maximum length of StorageVersion.Release, in bytes.
	maxReleaseNameLen = 64
)

// String returns v as it appears in files, such as "storage version 2 for authd v1.1.0".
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
