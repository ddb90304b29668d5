package zone

import (
	"slices"

	"authd/zone/dnsdata"
)

// Answers holds one domain's records in wire format. It is an
// immutable value in a single allocation without pointers. Values can be compared with ==, because
// the same [Plan] always renders to the same bytes. The zero value holds no records.
//
// The bytes are a block in the layout of version blockFormatVersion.
type Answers string

// Anchors returns the names under which an [Index] finds ans: the apex of a verified delegated
// domain, its name server names, and its CNAME targets.
func (ans Answers) Anchors() []dnsdata.Name {
	var names []dnsdata.Name
	for _, a := range ans.servedAnchors() {
		names = append(names, dnsdata.Name(a.name))
	}
	return names
}

// servedAnchors returns the anchors of ans, except that of an unproven zone.
func (ans Answers) servedAnchors() []anchor {
	if ans == "" {
		return nil
	}
	return slices.DeleteFunc(listAnchors(recordBlock(ans)), func(a anchor) bool { return a.kind == anchorUnprovenZone })
}

// LookupTXT returns the concatenated strings of the first TXT record at owner, and reports whether
// there is one. It ignores records of the pool, but includes those of an unproven zone.
func (ans Answers) LookupTXT(owner dnsdata.Name) (string, bool) {
	if ans == "" || owner == "" {
		return "", false
	}
	var p hashedName
	p.setName(string(owner))
	off := firstAnchorOffset(recordBlock(ans))
	for i := range readUint16(recordBlock(ans), blockOffsetNumAnchors) {
		a, next := readAnchor(recordBlock(ans), off)
		off = next
		if !owner.In(dnsdata.Name(a.name)) {
			continue
		}
		n, ok := findNode(recordBlock(ans), i, p.hash(), p.name[:p.length-len(a.name)])
		if !ok {
			continue
		}
		if r := n.findRRset(dnsdata.TypeTXT); r.numRecords > 0 {
			return dnsdata.JoinTXTStrings(firstRDATA(r.wire)), true
		}
	}
	return "", false
}
