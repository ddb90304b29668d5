package apply

import (
	"encoding/binary"
	"errors"

	"github.com/fxamacker/cbor/v2"
)

// A Code identifies a command type in the Raft log. Codes must never be changed or reused; a test
// in package state pins them.
type Code uint16

// ErrCorrupt indicates data that authd's encoders could not have produced.
var ErrCorrupt = errors.New("corrupt data")

// Marshal encodes v in the format of the log and of snapshots. Equal values have identical
// encodings.
func Marshal(v any) ([]byte, error) { return encMode.Marshal(v) }

// Unmarshal decodes the output of [Marshal] into v. Unknown fields and duplicate keys are errors.
func Unmarshal(b []byte, v any) error { return decMode.Unmarshal(b, v) }

// AppendLengthPrefixed appends the length of s as a uvarint, followed by s.
func AppendLengthPrefixed(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// encMode writes deterministic CBOR (RFC 8949, section 4.2.1). It encodes strings as byte strings,
// because domain names need not be valid UTF-8.
var encMode = func() cbor.EncMode {
	opts := cbor.CoreDetEncOptions()
	opts.String = cbor.StringToByteString
	m, err := opts.EncMode()
	if err != nil {
		panic(err) // unreachable: the options are constant
	}
	return m
}()

// decMode rejects CBOR features that encMode never writes, and limits the size of its input.
var decMode = func() cbor.DecMode {
	m, err := cbor.DecOptions{
		DupMapKey:          cbor.DupMapKeyEnforcedAPF,
		MaxNestedLevels:    16,
		MaxArrayElements:   1 << 16,
		MaxMapPairs:        1 << 10,
		IndefLength:        cbor.IndefLengthForbidden,
		TagsMd:             cbor.TagsForbidden,
		ExtraReturnErrors:  cbor.ExtraDecErrorUnknownField,
		ByteStringToString: cbor.ByteStringToStringAllowed,
	}.DecMode()
	if err != nil {
		panic(err) // unreachable: the options are constant
	}
	return m
}()
