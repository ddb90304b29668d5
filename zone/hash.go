package zone

import (
	"encoding/binary"
	"math/bits"

	"authd/zone/dnsdata"
)

// A hashedName is a name prepared for lookup: it holds the offset and hash of every suffix. A
// suffix is identified by its depth, which is its number of labels: 0 is the root and numLabels is
// the full name. A hashedName is reused without being cleared.
type hashedName struct {
	name      [256]byte
	length    int
	numLabels int
	// cachedIDDepth is the depth of the suffix whose domainIDKey is in cachedIDKey, or 0 if there
	// is none.
	cachedIDDepth int
	cachedIDKey   uint64
	suffixOffsets [dnsdata.MaxLabels + 1]uint8
	suffixHashes  [dnsdata.MaxLabels + 1]uint64
}

// setName sets hn to name, which must be a valid [dnsdata.Name].
func (hn *hashedName) setName(name string) {
	hn.length = copy(hn.name[:dnsdata.MaxNameLength], name)
	hn.splitLabels()
}

// setQueryName sets hn to a wire-format name from a query, which may be in mixed case and must not
// exceed MaxNameLength bytes.
func (hn *hashedName) setQueryName(name []byte) {
	copyNameLowercase(&hn.name, name)
	hn.length = len(name)
	hn.splitLabels()
}

func (hn *hashedName) splitLabels() {
	hn.cachedIDDepth = 0
	var starts [dnsdata.MaxLabels + 1]uint8
	count, off := 0, uint8(0)
	for hn.name[off] != 0 {
		starts[count] = off
		count++
		off += hn.name[off] + 1
	}
	hn.numLabels = count
	hn.suffixOffsets[0], hn.suffixHashes[0] = off, rootNameHash
	h := uint64(rootNameHash)
	for d := 1; d <= count; d++ {
		off := starts[count-d]
		h = hashLabel(h, hn.name[off+1:off+1+hn.name[off]])
		hn.suffixOffsets[d], hn.suffixHashes[d] = off, h
	}
}

// hash returns the hash of the full name.
func (hn *hashedName) hash() uint64 { return hn.suffixHashes[hn.numLabels] }

// suffix returns the suffix at depth d in wire format.
func (hn *hashedName) suffix(d int) []byte { return hn.name[hn.suffixOffsets[d]:hn.length] }

// label returns the first label of the suffix at depth d.
func (hn *hashedName) label(d int) []byte {
	off := hn.suffixOffsets[d]
	return hn.name[off+1 : off+1+hn.name[off]]
}

// The hash constants are odd numbers without a pattern in their bits. Blocks store node hashes, so
// changing them requires a new blockFormatVersion.
const (
	rootNameHash       = 0x9e3779b97f4a7c15
	domainIDHashSeed   = 0xd6e8feb86659fd93
	hashMultiplier     = 0xa0761d6478bd642f
	hashTailMultiplier = 0xe7037ed1a0b428db
)

// hashLabel returns the hash of the name that consists of label and a parent with the given hash.
// It uses one multiplication per eight bytes and one for the tail, whose length goes into the
// highest byte. The hash is not keyed: colliding names only matter as anchors, and those are random
// IDs or verified zones.
func hashLabel(parent uint64, label []byte) uint64 {
	h := parent
	for len(label) >= 8 {
		h = mixHash(h^binary.LittleEndian.Uint64(label), hashMultiplier)
		label = label[8:]
	}
	return mixHash(h^loadLabelTail(label)^uint64(len(label))<<56, hashTailMultiplier)
}

// loadLabelTail returns a label tail of up to seven bytes as a little-endian number. Most labels
// have spare capacity after them, which allows a single load.
func loadLabelTail(label []byte) uint64 {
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

// domainIDKey returns the index key for the suffix at depth d, and reports whether that suffix
// begins with a domain ID followed by a reserved label. The key depends only on the ID, so
// <id>.dkim, <id>.bounce and <id>.ns1 in a platform zone share one index slot.
func (hn *hashedName) domainIDKey(d int) (uint64, bool) {
	if d < 3 || hn.name[hn.suffixOffsets[d]] != domainIDLength {
		return 0, false
	}
	if d == hn.cachedIDDepth {
		return hn.cachedIDKey, true
	}
	id := hn.label(d)
	if !IsReservedLabel(string(hn.label(d-1))) || !isDomainIDLabel(id) {
		return 0, false
	}
	hn.cachedIDDepth = d
	hn.cachedIDKey = hashLabel(domainIDHashSeed, id)
	return hn.cachedIDKey, true
}

// indexKey returns the index key of the anchor at depth d.
func (hn *hashedName) indexKey(d int, kind anchorKind) uint64 {
	if kind == anchorCNAMETarget {
		if k, ok := hn.domainIDKey(d); ok {
			return k
		}
	}
	return hn.suffixHashes[d]
}

// domainIDLength is the length of a domain ID in a name: 128 bits in base32.
const domainIDLength = 26

// isDomainIDLabel reports whether label consists of 26 characters from a-z and 2-7. It checks eight
// bytes at a time; the last load overlaps the previous one.
func isDomainIDLabel(label []byte) bool {
	if len(label) != domainIDLength {
		return false
	}
	le := binary.LittleEndian
	head := domainIDCharMask(le.Uint64(label)) & domainIDCharMask(le.Uint64(label[8:]))
	tail := domainIDCharMask(le.Uint64(label[16:])) & domainIDCharMask(le.Uint64(label[domainIDLength-8:]))
	return head&tail == highBitOfEachByte
}

// domainIDCharMask returns a word with the high bit set in each byte of x that is a valid ID
// character.
func domainIDCharMask(x uint64) uint64 {
	low := x &^ highBitOfEachByte
	letter := (low + (0x80-'a')*lowBitOfEachByte) &^ (low + (0x80-'z'-1)*lowBitOfEachByte)
	number := (low + (0x80-'2')*lowBitOfEachByte) &^ (low + (0x80-'7'-1)*lowBitOfEachByte)
	return (letter | number) &^ x & highBitOfEachByte
}

const (
	lowBitOfEachByte  = 0x0101010101010101
	highBitOfEachByte = 0x80 * lowBitOfEachByte
)

// IsReservedLabel reports whether authd reserves label directly below the apex of a platform zone.
// The reserved labels are dkim, bounce, click, dmarc, spf, ns1, ns2 and so on.
func IsReservedLabel(label string) bool {
	switch label {
	case "dkim", "bounce", "click", "dmarc", "spf":
		return true
	}
	return isNameServerLabel(label)
}

// isNameServerLabel reports whether label has the form ns1, ns2 and so on.
func isNameServerLabel(label string) bool {
	if len(label) < 3 || len(label) > 6 || label[:2] != "ns" || label[2] == '0' {
		return false
	}
	for _, c := range []byte(label[2:]) {
		if c < '0' || c > '9' {
			return false
		}
	}
	return true
}
