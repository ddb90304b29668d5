package state

import (
	"encoding/base32"
	"fmt"

	"authd/state/apply"
)

// This file defines the ID of a domain. A name cannot identify one, because any tenant can add
// shop.example. The ID in the customer's records says which of those domains they agreed to, so its
// text form must be a DNS label.

// An ID identifies a domain, that is, one tenant's use of one name. It is 128 bits that cannot be
// chosen or guessed, and is never reused. Every generated name that a customer copies contains it.
// Package cluster/keyring creates IDs.
type ID [16]byte

// IDTextLength is the length of an ID in text form.
const IDTextLength = 26

// idEncoding is unpadded base32 (RFC 4648, section 6) in lower case, so that an ID is a canonical
// DNS label.
var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// String returns id as 26 lower-case base32 characters, the form used in DNS names and in the API.
func (id ID) String() string { return idEncoding.EncodeToString(id[:]) }

// ParseID parses the output of [ID.String]. It rejects any other input, including nonzero padding
// bits.
func ParseID(text string) (ID, error) {
	var id ID
	// DecodeString skips newlines, so both lengths must be checked.
	raw, err := idEncoding.DecodeString(text)
	if err != nil || len(text) != IDTextLength || len(raw) != len(id) {
		return id, fmt.Errorf("parse ID %s: want %d characters of a-z and 2-7", apply.Quote(text), IDTextLength)
	}
	copy(id[:], raw)
	if id.String() != text {
		return ID{}, fmt.Errorf("parse ID %s: the last character has nonzero unused bits", apply.Quote(text))
	}
	return id, nil
}

// MarshalBinary implements [encoding.BinaryMarshaler]. It returns the 16 bytes of id.
func (id ID) MarshalBinary() ([]byte, error) { return id[:], nil }

// UnmarshalBinary implements [encoding.BinaryUnmarshaler]. It requires exactly 16 bytes.
func (id *ID) UnmarshalBinary(b []byte) error {
	if len(b) != len(id) {
		return fmt.Errorf("unmarshal ID: got %d bytes, want %d", len(b), len(id))
	}
	copy(id[:], b)
	return nil
}

// Next returns the smallest ID that is greater than id. It wraps around to zero.
func (id ID) Next() ID {
	for i := len(id) - 1; i >= 0; i-- {
		id[i]++
		if id[i] != 0 {
			break
		}
	}
	return id
}

// tableKey returns id as a key of the domain table.
func (id ID) tableKey() string { return string(id[:]) }

// idFromTableKey is the inverse of [ID.tableKey].
func idFromTableKey(key string) (id ID) {
	copy(id[:], key)
	return id
}
