package apply

import (
	"fmt"
	"strconv"

	"github.com/cespare/xxhash/v2"
)

// A Checksum summarizes a state. Equal states have equal checksums, even in different releases, and
// different states collide with a probability of 2^-64. It detects bugs, but does not resist an
// attacker who chooses the data.
//
// The checksum of a table is the sum, modulo 2^64, of the hashes of its entries. It is therefore
// independent of order and can be updated incrementally. An entry is hashed again when it is
// removed, which reveals corruption that occurred in between.
type Checksum uint64

// A HashSeed identifies the table to which a hashed entry belongs, so that equal bytes in different
// tables have different hashes.
type HashSeed byte

const (
	SeedDomain        HashSeed = 1
	SeedIDTombstone   HashSeed = 2
	SeedNameTombstone HashSeed = 3
	SeedTenant        HashSeed = 4
	SeedAccessToken   HashSeed = 5
	SeedCachedResult  HashSeed = 6
	SeedHeader        HashSeed = 7 // data that is small enough to be hashed on demand
	seedETag          HashSeed = 8 // used for ETags, not for a table
)

// HashStrings returns the hash of the concatenation of parts. Every part except the last must have
// a fixed length or be self-delimiting.
func HashStrings(seed HashSeed, parts ...string) Checksum {
	var d xxhash.Digest
	d.ResetWithSeed(uint64(seed))
	for _, part := range parts {
		d.WriteString(part)
	}
	return Checksum(d.Sum64())
}

// HashObject returns the hash of the snapshot encoding of v.
func HashObject(seed HashSeed, v any) Checksum { return HashStrings(seed, string(MustMarshal(v))) }

// MustMarshal is like [Marshal] but panics on error. It is for values that are already part of the
// state.
func MustMarshal(v any) []byte {
	b, err := Marshal(v)
	if err != nil {
		panic("encode in-memory state: " + err.Error() + ": stop this node and restore it from a snapshot")
	}
	return b
}

// An ETag identifies a version of an object (RFC 9110, section 8.8.3). It is a hash of the object's
// writable fields, so it needs no storage and is not affected by derived values such as serials,
// counts and warnings. The value 0 means that the object does not exist.
type ETag uint64

// String returns t as hexadecimal digits, without the quotes of the HTTP header.
func (t ETag) String() string { return fmt.Sprintf("%016x", uint64(t)) }

// ParseETag parses the output of [ETag.String], and reports whether text was valid.
func ParseETag(text string) (ETag, bool) {
	n, err := strconv.ParseUint(text, 16, 64)
	return ETag(n), err == nil && ETag(n).String() == text
}

// HashETag returns the ETag of an object whose writable fields are in v. It never returns 0.
func HashETag(v any) ETag { return ETag(max(HashObject(seedETag, v), 1)) }
