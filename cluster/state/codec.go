package state

import (
	"encoding/binary"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// A domainCodec encodes or decodes a stored domain. Each method either writes the value that its
// argument points to, or reads into it. That way [Domain] needs only one list of fields, and the
// two directions cannot disagree.
//
// After the first error, a decoding codec reads zero values, and err holds the error.
type domainCodec struct {
	decoding bool
	out      []byte // encoded output
	in       string // remaining input; decoded strings alias it
	err      error
	// formatVersion is the format version of the record. See domainFormatVersion.
	formatVersion byte
	// Generated names are not stored. They are derived from domainIDLabel, the domain's ID, and
	// when decoding from the platform zones in tables.
	domainIDLabel idLabel
	tables        *tables
}

// maxCodecListLen limits a decoded list length before anything is allocated.
const maxCodecListLen = 1 << 16

func newDecodingCodec(s string) domainCodec { return domainCodec{decoding: true, in: s} }

func (c *domainCodec) fail() {
	if c.err == nil {
		c.err = apply.ErrCorrupt
	}
	c.in = ""
}

func (c *domainCodec) byte(v *byte) {
	switch {
	case !c.decoding:
		c.out = append(c.out, *v)
	case c.in == "":
		*v = 0
		c.fail()
	default:
		*v, c.in = c.in[0], c.in[1:]
	}
}

func (c *domainCodec) bool(v *bool) {
	var b byte
	if *v {
		b = 1
	}
	c.byte(&b)
	*v = b == 1
}

func (c *domainCodec) uint32(v *uint32) {
	if !c.decoding {
		c.out = binary.AppendUvarint(c.out, uint64(*v))
		return
	}
	n := c.uvarint()
	if n > 1<<32-1 {
		n = 0
		c.fail()
	}
	*v = uint32(n)
}

func (c *domainCodec) time(v *int64) {
	if !c.decoding {
		c.out = binary.AppendUvarint(c.out, uint64(*v))
		return
	}
	n := c.uvarint()
	if n > 1<<62 {
		n = 0
		c.fail()
	}
	*v = int64(n)
}

func (c *domainCodec) keyTime(v *keys.Time) {
	c.time((*int64)(v))
	if c.decoding && *v >= queueSpan {
		c.fail()
	}
}

// flags encodes or decodes up to eight booleans as one byte.
func (c *domainCodec) flags(list ...*bool) {
	var b byte
	for i, v := range list {
		if *v {
			b |= 1 << i
		}
	}
	c.byte(&b)
	for i, v := range list {
		*v = b&(1<<i) != 0
	}
}

func (c *domainCodec) bytes(v *[]byte) {
	if c.decoding {
		*v = []byte(c.readString())
	} else {
		c.out = append(binary.AppendUvarint(c.out, uint64(len(*v))), *v...)
	}
}

func (c *domainCodec) string(v *string) {
	if c.decoding {
		*v = c.readString()
	} else {
		c.out = apply.AppendLengthPrefixed(c.out, *v)
	}
}

// listLen encodes length, or decodes a list length, and returns it. Decoding fails if the remaining
// input has less than one byte for each element.
func (c *domainCodec) listLen(length int) int {
	if !c.decoding {
		c.out = binary.AppendUvarint(c.out, uint64(length))
		return length
	}
	n := c.uvarint()
	if n > uint64(len(c.in)) || n > maxCodecListLen {
		c.fail()
		return 0
	}
	return int(n)
}

// codeSliceLen encodes the length of *list, or decodes it and allocates the slice. It returns the
// slice, whose elements the caller then encodes or decodes.
func codeSliceLen[T any](c *domainCodec, list *[]T) []T {
	if n := c.listLen(len(*list)); c.decoding && n > 0 {
		*list = make([]T, n)
	}
	return *list
}

func (c *domainCodec) rrsets(sets *[]zone.RRset) {
	list := codeSliceLen(c, sets)
	for i := range list {
		s := &list[i]
		c.string((*string)(&s.Owner))
		typ := uint32(s.Type)
		c.uint32(&typ)
		s.Type = zone.Type(typ)
		c.uint32(&s.TTL)
		data := codeSliceLen(c, &s.Data)
		for j := range data {
			c.bytes(&data[j])
		}
	}
}

// uvarint decodes an unsigned varint, with a fast path for a single byte.
func (c *domainCodec) uvarint() uint64 {
	if c.in != "" && c.in[0] < 0x80 {
		v := c.in[0]
		c.in = c.in[1:]
		return uint64(v)
	}
	return c.longUvarint()
}

// longUvarint decodes an unsigned varint of any length. It accepts only the shortest encoding.
func (c *domainCodec) longUvarint() uint64 {
	var v uint64
	for i := 0; i < len(c.in) && i < binary.MaxVarintLen64; i++ {
		b := c.in[i]
		if b < 0x80 {
			if i == binary.MaxVarintLen64-1 && b > 1 || i > 0 && b == 0 {
				break
			}
			c.in = c.in[i+1:]
			return v | uint64(b)<<(7*i)
		}
		v |= uint64(b&0x7f) << (7 * i)
	}
	c.fail()
	return 0
}

// readString decodes a length-prefixed string. The result aliases the input.
func (c *domainCodec) readString() string {
	n := c.uvarint()
	if n > uint64(len(c.in)) {
		c.fail()
		return ""
	}
	s := c.in[:n]
	c.in = c.in[n:]
	return s
}
