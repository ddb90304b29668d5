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
type Sum uint64

// SumKind keeps equal bytes in different maps apart.
type SumKind byte

const (
	SumDomain    SumKind = 1
	SumGone      SumKind = 2
	SumGoneBound SumKind = 3
	SumTenant    SumKind = 4
	SumAccess    SumKind = 5
	SumResults   SumKind = 6
	SumHeader    SumKind = 7 // whatever is small enough to be summed when asked
	SumTag       SumKind = 8 // of no map: see Tag
)

// HashOf is the hash of one entry, given in parts of which each but the last has
// a fixed or self-delimiting form.
func HashOf(kind SumKind, parts ...string) Sum {
	var d xxhash.Digest
	d.ResetWithSeed(uint64(kind))
	for _, part := range parts {
		d.WriteString(part)
	}
	return Sum(d.Sum64())
}

// HashOfObject hashes what the snapshot would hold.
func HashOfObject(kind SumKind, v any) Sum { return HashOf(kind, string(Encoded(v))) }

// Encoded is an object of the machine as the snapshot holds it.
func Encoded(v any) []byte {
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
type Tag uint64

// String is the tag as an ETag has it between the quotes.
func (t Tag) String() string {
	text := strconv.FormatUint(uint64(t), 16)
	return strings.Repeat("0", tagDigits-len(text)) + text
}

// tagDigits is how many hexadecimal digits a tag has.
const tagDigits = 16

// ParseTag reads what String wrote; false where it is anything else.
func ParseTag(text string) (Tag, bool) {
	n, err := strconv.ParseUint(text, 16, 64)
	return Tag(n), err == nil && Tag(n).String() == text
}

// Tagged makes a tag of a hash: never 0.
func Tagged(h Sum) Tag { return Tag(max(h, 1)) }
