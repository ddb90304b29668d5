package state

import (
	"encoding/binary"
	"maps"
	"slices"

	"authd/cluster/state/apply"
	"authd/zone"
)

// codec writes a domain's record, or reads one. Each method does both, with the value that its argument points at. So
// a record has one list of fields, Domain.fields, and what is written is what is read.
//
// After the first failure it reads zero values; err says so at the end.
type codec struct {
	reads bool
	b     []byte // what was written
	s     string // what is still to be read; texts alias it
	err   error
	// version is that of the record: see recordVersion.
	version byte
	// id is that of the domain, and tables has the platform zones when reading: names that follow from both are not
	// stored.
	id     idLabel
	tables *tables
}

// maxMetaItems bounds counts read from a snapshot before anything is allocated.
const maxMetaItems = 1 << 16

func reading(s string) codec { return codec{reads: true, s: s} }

func (c *codec) fail() {
	if c.err == nil {
		c.err = apply.ErrCorrupt
	}
	c.s = ""
}

func (c *codec) byte(v *byte) {
	switch {
	case !c.reads:
		c.b = append(c.b, *v)
	case c.s == "":
		*v = 0
		c.fail()
	default:
		*v, c.s = c.s[0], c.s[1:]
	}
}

func (c *codec) flag(v *bool) {
	var b byte
	if *v {
		b = 1
	}
	c.byte(&b)
	*v = b == 1
}

func (c *codec) uint32(v *uint32) {
	if !c.reads {
		c.b = binary.AppendUvarint(c.b, uint64(*v))
		return
	}
	n := c.uvarint()
	if n > 1<<32-1 {
		n = 0
		c.fail()
	}
	*v = uint32(n)
}

func (c *codec) time(v *int64) {
	if !c.reads {
		c.b = binary.AppendUvarint(c.b, uint64(*v))
		return
	}
	n := c.uvarint()
	if n > 1<<62 {
		n = 0
		c.fail()
	}
	*v = int64(n)
}

func (c *codec) text(v *string) {
	if c.reads {
		*v = c.next()
	} else {
		c.b = apply.AppendLengthPrefixed(c.b, *v)
	}
}

// count gives the length of a list that is written, or of one that follows. Each element takes at least one byte.
func (c *codec) count(length int) int {
	if !c.reads {
		c.b = binary.AppendUvarint(c.b, uint64(length))
		return length
	}
	n := c.uvarint()
	if n > uint64(len(c.s)) || n > maxMetaItems {
		c.fail()
		return 0
	}
	return int(n)
}

// sized gives the elements of a list to write, or makes those to read.
func sized[T any](c *codec, list *[]T) []T {
	if n := c.count(len(*list)); c.reads && n > 0 {
		*list = make([]T, n)
	}
	return *list
}

// labels are in order of their names.
func (c *codec) labels(all *map[string]string) {
	var names []string
	if !c.reads && len(*all) > 0 {
		names = slices.Sorted(maps.Keys(*all))
	}
	n := c.count(len(names))
	if c.reads && n > 0 {
		*all = make(map[string]string, n)
	}
	for i := range n {
		var name, value string
		if !c.reads {
			name, value = names[i], (*all)[names[i]]
		}
		c.text(&name)
		if c.text(&value); c.reads {
			(*all)[name] = value
		}
	}
}

func (c *codec) rrsets(sets *[]zone.RRset) {
	all := sized(c, sets)
	for i := range all {
		s := &all[i]
		c.text((*string)(&s.Owner))
		kind := uint32(s.Type)
		c.uint32(&kind)
		s.Type = zone.Type(kind)
		c.uint32(&s.TTL)
		data := sized(c, &s.Data)
		for j := range data {
			if c.reads {
				data[j] = []byte(c.next())
			} else {
				c.b = append(binary.AppendUvarint(c.b, uint64(len(data[j]))), data[j]...)
			}
		}
	}
}

// uvarint reads one number. Most are short: for them, no other function is called.
func (c *codec) uvarint() uint64 {
	if c.s != "" && c.s[0] < 0x80 {
		v := c.s[0]
		c.s = c.s[1:]
		return uint64(v)
	}
	return c.longUvarint()
}

// longUvarint reads any number; only its shortest form is accepted.
func (c *codec) longUvarint() uint64 {
	var v uint64
	for i := 0; i < len(c.s) && i < binary.MaxVarintLen64; i++ {
		b := c.s[i]
		if b < 0x80 {
			if i == binary.MaxVarintLen64-1 && b > 1 || i > 0 && b == 0 {
				break
			}
			c.s = c.s[i+1:]
			return v | uint64(b)<<(7*i)
		}
		v |= uint64(b&0x7f) << (7 * i)
	}
	c.fail()
	return 0
}

// next reads a text, which aliases the input.
func (c *codec) next() string {
	n := c.uvarint()
	if n > uint64(len(c.s)) {
		c.fail()
		return ""
	}
	s := c.s[:n]
	c.s = c.s[n:]
	return s
}
