package zone

import (
	"slices"
)

// Answers holds one domain's records in wire format. It is an
// immutable value in a single allocation without pointers. Values can be compared with ==, because
// the same [Plan] always renders to the same bytes. The zero value holds no records.
//
// The bytes are a block in the layout of version blockFormatVersion.
type Answers string

// Anchors returns the names under which an [Index] finds b: the apex of a verified delegated
// domain, its name server names, and its CNAME targets.
func (b Answers) Anchors() []Name {
	var names []Name
	for _, a := range b.servedAnchors() {
		names = append(names, Name(a.name))
	}
	return names
}

// servedAnchors returns the anchors of b, except that of an unproven zone.
func (b Answers) servedAnchors() []anchor {
	if b == "" {
		return nil
	}
	return slices.DeleteFunc(listAnchors(recordBlock(b)), func(a anchor) bool { return a.kind == anchorUnprovenZone })
}

// LookupTXT returns the concatenated strings of the first TXT record at owner, and reports whether
// there is one. It ignores records of the pool, but includes those of an unproven zone.
func (b Answers) LookupTXT(owner Name) (string, bool) {
	if b == "" || owner == "" {
		return "", false
	}
	var p hashedName
	p.setName(string(owner))
	off := firstAnchorOffset(recordBlock(b))
	for i := range readUint16(recordBlock(b), blockOffsetNumAnchors) {
		a, next := readAnchor(recordBlock(b), off)
		off = next
		if !owner.In(Name(a.name)) {
			continue
		}
		n, ok := findNode(recordBlock(b), i, p.hash(), p.name[:p.length-len(a.name)])
		if !ok {
			continue
		}
		if r := n.findRRset(TypeTXT); r.numRecords > 0 {
			return joinTXTStrings(firstRDATA(r.wire)), true
		}
	}
	return "", false
}
