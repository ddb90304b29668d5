package state

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"authd/cluster/state/apply"
)

// What is new in replicated data or rules gets the next storage version. Set KnownStorageVersion. A new command has storage version in its entry of the table,
// a new field the tag since:"2" and omitempty, and a changed rule asks for the storage version (Machine.StorageVersion, zone.Plan, keys.Policy).
// Also ask for the storage version before you write something new that a client takes to another node: a set-up link, a cookie, a place
// in a list or feed, or the hash of a request with an Idempotency-Key. Nodes read the old form for as long as clients may have
// it. A command's code never changes, and is never used again. If a new rule has a number in it, show both sides of the number
// in edges (drawn_test.go): then a test fails if somebody changes it without a storage version. A test upgrades a
// running cluster from each release.

// KnownStorageVersion is the highest storage version that this program reads and writes.
const MaxStorageVersion = 1

// StorageVersion says which programs can read the replicated data. Commands, fields and rules that come with
// a new release have the next number, and are not used before the cluster's data have that storage version.
// Until then, the release before can still read all data.
type StorageVersion struct {
	Number uint16 `cbor:"1,keyasint"`
	// Release is a program that knows the storage version, such as v1.1.0. It is for messages, and empty for
	// storage version 1, which every program knows.
	Release string `cbor:"2,keyasint,omitempty"`
}

// FirstStorageVersion is the storage version of the first release, and of data that say none.
var FirstStorageVersion = StorageVersion{Number: 1}

// ErrOtherRelease marks data that another release wrote, and that this program can't read. They are
// not damaged: whoever meets them stops, and neither deletes nor moves anything.
var ErrOtherRelease = errors.New("another release of authd wrote this")

// Check returns an ErrOtherRelease that names the release to install, if this program doesn't know
// the storage version.
func (v StorageVersion) Check() error {
	if v.Number <= MaxStorageVersion {
		return nil
	}
	release := "the release that the other nodes run"
	if v.Release != "" {
		release = "authd " + v.Release + " or later"
	}
	return fmt.Errorf("%w: the data have storage version %d, and this program knows storage versions up to %d: install %s", ErrOtherRelease, v.Number, MaxStorageVersion, release)
}

// otherRelease is an ErrOtherRelease where nobody knows which release it was.
func otherReleaseError(format string, args ...any) error {
	return fmt.Errorf("%w: %w: install the release that the other nodes run", ErrOtherRelease, fmt.Errorf(format, args...))
}

const (
	storageVersionPrefix     = "storage version "
	storageVersionReleaseSep = " for authd "
	// maxReleaseName bounds a release's name, in bytes.
	maxReleaseNameLen = 64
)

// String is how the storage version stands in files: "storage version 2 for authd v1.1.0".
func (v StorageVersion) String() string {
	text := storageVersionPrefix + strconv.Itoa(int(v.Number))
	if v.Release != "" {
		text += storageVersionReleaseSep + v.Release
	}
	return text
}

// ParseStorageVersion reads what String wrote. Releases to come may add a comma, and anything behind it.
func ParseStorageVersion(text string) (v StorageVersion, err error) {
	known, _, _ := strings.Cut(strings.TrimPrefix(text, storageVersionPrefix), ",")
	number, release, _ := strings.Cut(known, storageVersionReleaseSep)
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil || n == 0 || !strings.HasPrefix(text, storageVersionPrefix) {
		return v, fmt.Errorf("%s does not say a storage version", apply.Quote(text))
	}
	return StorageVersion{Number: uint16(n), Release: release[:min(len(release), maxReleaseNameLen)]}, nil
}
