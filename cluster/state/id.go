package state

import (
	"encoding/base32"
	"fmt"

	"authd/cluster/state/apply"
)

// ID identifies one domain of one tenant to one name: 128 bits that nobody can choose or guess, never
// reused. It is in every name the customer is given. Package cluster/keyring makes it.
type ID [16]byte

// IDLength is the length of an ID's text.
const IDLength = 26

// idText is the alphabet of RFC 4648 section 6 in lower case, so that an ID
// is a label in canonical form, without padding.
var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// String is the 26 lower-case base32 characters (RFC 4648 section 6 alphabet,
// no padding) used in names and in the API.
func (id ID) String() string { return idEncoding.EncodeToString(id[:]) }

// ParseID reads what String writes. It refuses anything else, unused bits
// included.
func ParseID(text string) (ID, error) {
	var id ID
	raw, err := idEncoding.DecodeString(text) // it skips line ends, so both lengths are checked
	if err != nil || len(text) != IDLength || len(raw) != len(id) {
		return id, fmt.Errorf("reading ID %s: want %d characters of a-z and 2-7", apply.Quote(text), IDLength)
	}
	copy(id[:], raw)
	if id.String() != text {
		return ID{}, fmt.Errorf("reading ID %s: the last character carries unused bits", apply.Quote(text))
	}
	return id, nil
}

// MarshalBinary gives the 16 bytes, for the log.
func (id ID) MarshalBinary() ([]byte, error) { return id[:], nil }

// UnmarshalBinary reads 16 bytes and nothing else.
func (id *ID) UnmarshalBinary(b []byte) error {
	if len(b) != len(id) {
		return fmt.Errorf("reading ID: %d bytes, want %d", len(b), len(id))
	}
	copy(id[:], b)
	return nil
}

// Next is the ID after this one, in order; after the last comes the zero one.
func (id ID) Next() ID {
	for i := len(id) - 1; i >= 0; i-- {
		if id[i]++; id[i] != 0 {
			break
		}
	}
	return id
}

// key is the ID as a key of the machine's maps.
func (id ID) key() string { return string(id[:]) }

// idOf is the inverse of key.
func idFromKey(key string) (id ID) {
	copy(id[:], key)
	return id
}
