// Package codec implements the compact binary form in which domains are stored.
//
// The form has no field names or types: it is the values in the order in which the caller lists
// them. Equal values have equal encodings.
package codec

import (
	"encoding/binary"

	"authd/state/apply"
)

// A Codec encodes or decodes. Each method either writes the value that its argument points to, or
// reads into it. That way a type needs only one list of fields, and the two directions cannot
// disagree.
//
// After the first error, a decoder reads zero values.
type Codec struct {
	decoding bool
	out      []byte
	in       string
	err      error
}

// NewEncoder returns a codec that appends to b.
func NewEncoder(b []byte) Codec { return Codec{out: b} }

// NewDecoder returns a codec that reads s. Decoded strings alias s.
func NewDecoder(s string) Codec { return Codec{decoding: true, in: s} }

// Decoding reports whether c is a decoder.
func (c *Codec) Decoding() bool { return c.decoding }

// Output returns the buffer of an encoder.
func (c *Codec) Output() []byte { return c.out }

// Rest returns the input that a decoder has not read. It is empty after an error.
func (c *Codec) Rest() string { return c.in }

// Err returns the first error.
func (c *Codec) Err() error { return c.err }

// Fail ends decoding with [apply.ErrCorrupt].
func (c *Codec) Fail() { c.FailWith(apply.ErrCorrupt) }

// FailWith ends decoding with err, unless it has already failed.
func (c *Codec) FailWith(err error) {
	if c.err == nil {
		c.err = err
	}
	c.in = ""
}

// Byte encodes or decodes one byte.
func (c *Codec) Byte(v *byte) {
	switch {
	case !c.decoding:
		c.out = append(c.out, *v)
	case c.in == "":
		*v = 0
		c.Fail()
	default:
		*v, c.in = c.in[0], c.in[1:]
	}
}

// Flags encodes or decodes up to eight booleans as one byte. The first is the lowest bit.
func (c *Codec) Flags(list ...*bool) {
	var bits byte
	for i, v := range list {
		if *v {
			bits |= 1 << i
		}
	}
	c.Byte(&bits)
	if !c.decoding {
		return
	}
	if bits>>len(list) != 0 {
		c.Fail()
	}
	for i, v := range list {
		*v = bits&(1<<i) != 0
	}
}

// Number encodes *v as a varint, or decodes a number from 0 to limit.
func Number[T ~uint8 | ~uint32 | ~uint64 | ~int64 | ~int](c *Codec, v *T, limit T) {
	if !c.decoding {
		c.out = binary.AppendUvarint(c.out, uint64(*v))
		return
	}
	n := c.uvarint()
	if n > uint64(limit) {
		n = 0
		c.Fail()
	}
	*v = T(n)
}

// Uint32 encodes or decodes *v as a varint.
func (c *Codec) Uint32(v *uint32) { Number(c, v, 1<<32-1) }

// Time encodes or decodes a number of seconds, which is not negative.
func (c *Codec) Time(v *int64) { Number(c, v, 1<<62) }

// String encodes or decodes *v, preceded by its length.
func (c *Codec) String(v *string) {
	if c.decoding {
		*v = c.readString()
	} else {
		c.out = apply.AppendLengthPrefixed(c.out, *v)
	}
}

// Bytes is like [Codec.String], but a decoded value is a copy.
func (c *Codec) Bytes(v *[]byte) {
	if c.decoding {
		*v = []byte(c.readString())
	} else {
		c.out = append(binary.AppendUvarint(c.out, uint64(len(*v))), *v...)
	}
}

// maxSliceLen limits a decoded length before anything is allocated.
const maxSliceLen = 1 << 16

// Slice encodes the length of *list, or decodes it and allocates the slice. It returns the slice,
// whose elements the caller then encodes or decodes. Each must take at least one byte.
func Slice[S ~[]E, E any](c *Codec, list *S) S {
	n := len(*list)
	Number(c, &n, min(len(c.in), maxSliceLen))
	if c.decoding && n > 0 {
		*list = make(S, n)
	}
	return *list
}

// uvarint decodes an unsigned varint, with a fast path for a single byte.
func (c *Codec) uvarint() uint64 {
	if c.in != "" && c.in[0] < 0x80 {
		v := c.in[0]
		c.in = c.in[1:]
		return uint64(v)
	}
	return c.longUvarint()
}

// longUvarint decodes an unsigned varint of any length. It accepts only the shortest encoding.
func (c *Codec) longUvarint() uint64 {
	v, size := binary.Uvarint([]byte(c.in[:min(len(c.in), binary.MaxVarintLen64)]))
	isPadded := size > 1 && c.in[size-1] == 0
	if size <= 0 || isPadded {
		c.Fail()
		return 0
	}
	c.in = c.in[size:]
	return v
}

func (c *Codec) readString() string {
	n := c.uvarint()
	if n > uint64(len(c.in)) {
		c.Fail()
		return ""
	}
	s := c.in[:n]
	c.in = c.in[n:]
	return s
}
