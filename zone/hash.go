package zone

import (
	"encoding/binary"
	"math/bits"
)

// path is a name taken apart once for a look-up: where each suffix begins and
// its hash. Suffixes are numbered by their labels: 0 is the root, count the
// whole name. It is reused and never cleared.
type hashedName struct {
	name      [256]byte
	length    int
	numLabels int
	// id is the number of labels of a suffix whose idKey is known; 0: of none.
	cachedIDDepth int
	cachedIDKey   uint64
	offset        [maxLabels + 1]uint8
	hash          [maxLabels + 1]uint64
}

// setName takes apart a Name.
func (p *hashedName) setName(name string) {
	p.length = copy(p.name[:maxNameLength], name)
	p.splitLabels()
}

// setAsked takes apart a wire name as it was asked, of at most maxName octets.
func (p *hashedName) setQueryName(name []byte) {
	foldName(&p.name, name)
	p.length = len(name)
	p.splitLabels()
}

func (p *hashedName) splitLabels() {
	p.cachedIDDepth = 0
	var starts [maxLabels + 1]uint8
	count, off := 0, uint8(0)
	for p.name[off] != 0 {
		starts[count] = off
		count++
		off += p.name[off] + 1
	}
	p.numLabels = count
	p.offset[0], p.hash[0] = off, rootHash
	h := uint64(rootHash)
	for d := 1; d <= count; d++ {
		off := starts[count-d]
		h = hashLabel(h, p.name[off+1:off+1+p.name[off]])
		p.offset[d], p.hash[d] = off, h
	}
}

// suffix is the suffix of d labels in wire form.
func (p *hashedName) suffix(d int) []byte { return p.name[p.offset[d]:p.length] }

// label is the first label of the suffix of d labels.
func (p *hashedName) label(d int) []byte {
	off := p.offset[d]
	return p.name[off+1 : off+1+p.name[off]]
}

// Odd numbers with no pattern in their bits. They are part of blockForm, since branches hold
// hashes of nodes.
const (
	rootHash           = 0x9e3779b97f4a7c15
	idSeed             = 0xd6e8feb86659fd93
	hashMultiplier     = 0xa0761d6478bd642f
	hashTailMultiplier = 0xe7037ed1a0b428db
)

// hashLabel extends a parent's hash by a label: one multiplication for every
// eight octets and one for the rest, whose number is in its highest octet. It is
// not keyed: whoever could make names collide would need them as anchors, and
// those are random IDs or proven zones.
func hashLabel(parent uint64, label []byte) uint64 {
	h := parent
	for len(label) >= 8 {
		h = mixHash(h^binary.LittleEndian.Uint64(label), hashMultiplier)
		label = label[8:]
	}
	return mixHash(h^loadTail(label)^uint64(len(label))<<56, hashTailMultiplier)
}

// tailOf is up to seven octets as a number. Labels are parts of names mostly,
// with room behind them, which one load may read too.
func loadTail(label []byte) uint64 {
	if cap(label) >= 8 {
		return binary.LittleEndian.Uint64(label[:8]) & (1<<(8*len(label)) - 1)
	}
	var tail uint64
	for i, c := range label {
		tail |= uint64(c) << (8 * i)
	}
	return tail
}

func mixHash(a, b uint64) uint64 {
	hi, lo := bits.Mul64(a, b)
	return hi ^ lo
}

// idKey is the key of every anchor whose first label is an ID and second
// a reserved label: T.dkim.P, T.bounce.P and T.ns1.P share one slot of the tree.
// It looks at the suffix of d labels; false where it has another shape.
func (p *hashedName) idKey(d int) (uint64, bool) {
	if d < 3 || p.name[p.offset[d]] != idLength {
		return 0, false
	}
	if d == p.cachedIDDepth {
		return p.cachedIDKey, true
	}
	id := p.label(d)
	if !isReservedLabel(string(p.label(d-1))) || !isIDLabel(id) {
		return 0, false
	}
	p.cachedIDDepth, p.cachedIDKey = d, hashLabel(idSeed, id)
	return p.cachedIDKey, true
}

// key is under which slot of the tree the anchor of d labels is found.
func (p *hashedName) indexKey(d int, kind anchorKind) uint64 {
	if kind == anchorTarget {
		if k, ok := p.idKey(d); ok {
			return k
		}
	}
	return p.hash[d]
}

// idLength is the length of a domain's ID in names: 128 bits in base32.
const idLength = 26

// idShaped says whether a label is 26 characters of a-z and 2-7. It looks at
// eight at a time, at the last eight from behind.
func isIDLabel(label []byte) bool {
	if len(label) != idLength {
		return false
	}
	le := binary.LittleEndian
	return idCharMask(le.Uint64(label))&idCharMask(le.Uint64(label[8:]))&
		idCharMask(le.Uint64(label[16:]))&idCharMask(le.Uint64(label[idLength-8:])) == highBits
}

// idCharacters has the high bit of each of eight octets set that is a character
// of an ID.
func idCharMask(x uint64) uint64 {
	low := x &^ highBits
	letter := (low + (0x80-'a')*lowBits) &^ (low + (0x80-'z'-1)*lowBits)
	number := (low + (0x80-'2')*lowBits) &^ (low + (0x80-'7'-1)*lowBits)
	return (letter | number) &^ x & highBits
}

const (
	lowBits  = 0x0101010101010101
	highBits = 0x80 * lowBits
)

// ReservedLabel says whether nothing else may have a label directly below a platform zone's apex: authd
// answers ns1, ns2, …, dkim, bounce, click, dmarc and spf itself.
func IsReservedLabel(label string) bool { return isReservedLabel(label) }

// reservedLabel says whether a label directly below a platform zone's apex
// belongs to authd: the parents of targets and the name servers' names.
func isReservedLabel(label string) bool {
	switch label {
	case "dkim", "bounce", "click", "dmarc", "spf":
		return true
	}
	return isNameServerLabel(label)
}

// serverLabel says whether a label is a name server's: ns1, ns2, …
func isNameServerLabel(label string) bool {
	if len(label) < 3 || len(label) > 6 || label[:2] != "ns" || label[2] == '0' {
		return false
	}
	for _, c := range []byte(label[2:]) {
		if !isDigit(c) {
			return false
		}
	}
	return true
}
