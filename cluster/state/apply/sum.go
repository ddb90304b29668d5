package apply

import (
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
)

// Sum is a checksum of a machine. Equal machines have equal sums, also in two releases (see StorageVersion).
// Different ones have the same sum with a chance of 2^-64. It finds defects and bad memory. It is no
// protection against somebody who can choose the machine's data.
//
// Each map has the sum, modulo 2^64, of one hash an entry, which does not depend on order. It is kept up to date with every
// change. An entry that goes is hashed again, so memory that went bad in between shows.
type Checksum uint64

// SumKind keeps equal bytes in different maps apart.
type HashSeed byte

const (
	SeedDomain        HashSeed = 1
	SeedIDTombstone   HashSeed = 2
	SeedNameTombstone HashSeed = 3
	SeedTenant        HashSeed = 4
	SeedAccessToken   HashSeed = 5
	SeedResult        HashSeed = 6
	SeedHeader        HashSeed = 7 // whatever is small enough to be summed when asked
	SeedETag          HashSeed = 8 // of no map: see Tag
)

// HashOf is the hash of one entry, given in parts of which each but the last has
// a fixed or self-delimiting form.
func HashStrings(seed HashSeed, parts ...string) Checksum {
	var d xxhash.Digest
	d.ResetWithSeed(uint64(seed))
	for _, part := range parts {
		d.WriteString(part)
	}
	return Checksum(d.Sum64())
}

// HashOfObject hashes what the snapshot would hold.
func HashObject(seed HashSeed, v any) Checksum { return HashStrings(seed, string(MustMarshal(v))) }

// Encoded is an object of the machine as the snapshot holds it.
func MustMarshal(v any) []byte {
	b, err := Marshal(v)
	if err != nil {
		panic("the machine's own memory does not encode: " + err.Error() + ": stop this node and restore it from a snapshot")
	}
	return b
}

// Tag tells versions of one object apart; it is the object's ETag (RFC 9110 section
// 8.8.3). It is a hash of what writes to the object set, so nothing more is kept for it,
// and what follows from other objects (a serial, a count, a warning) does not change it.
// 0: the object is not there.
type ETag uint64

// String is the tag as an ETag has it between the quotes.
func (t ETag) String() string {
	text := strconv.FormatUint(uint64(t), 16)
	return strings.Repeat("0", etagDigits-len(text)) + text
}

// tagDigits is how many hexadecimal digits a tag has.
const etagDigits = 16

// ParseTag reads what String wrote; false where it is anything else.
func ParseETag(text string) (ETag, bool) {
	n, err := strconv.ParseUint(text, 16, 64)
	return ETag(n), err == nil && ETag(n).String() == text
}

// Tagged makes a tag of a hash: never 0.
func NewETag(h Checksum) ETag { return ETag(max(h, 1)) }
