package apply

import (
	"encoding/binary"
	"errors"

	"github.com/fxamacker/cbor/v2"
)

// ErrDamaged says that no encoder of ours wrote these bytes.
var ErrCorrupt = errors.New("damaged record")

// Marshal encodes an object as the log and snapshots hold it. It has one form for each value.
func Marshal(v any) ([]byte, error) { return encMode.Marshal(v) }

// Unmarshal reads what Marshal wrote, and refuses anything else.
func Unmarshal(b []byte, v any) error { return decMode.Unmarshal(b, v) }

// AppendText appends a text with its length in front.
func AppendLengthPrefixed(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// encoding writes the deterministic form of RFC 8949 section 4.2.1. Strings are
// byte strings: a domain name is bytes, not UTF-8.
var encMode = func() cbor.EncMode {
	opts := cbor.CoreDetEncOptions()
	opts.String = cbor.StringToByteString
	m, err := opts.EncMode()
	if err != nil {
		panic(err) // the options are constants
	}
	return m
}()

// decoding refuses what encoding would not have written.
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
		panic(err) // the options are constants
	}
	return m
}()
