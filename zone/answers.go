package zone

import (
	"errors"
	"fmt"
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
// domain, the names to which its NS records point, and its CNAME targets.
func (ans Answers) Anchors() []dnsdata.Name {
	var names []dnsdata.Name
	for _, a := range ans.servedAnchors() {
		names = append(names, dnsdata.Name(a.name))
	}
	return names
}

// servedAnchors returns the anchors of ans, which are the names under which an [Index] finds it. It
// omits the apex of a delegated domain that is not verified, because that zone is stored but not
// served.
func (ans Answers) servedAnchors() []anchor {
	if ans == "" {
		return nil
	}
	return slices.DeleteFunc(listAnchors(recordBlock(ans)), func(a anchor) bool { return a.kind == anchorUnprovenZone })
}

// LookupTXT returns the concatenated strings of the first TXT record at owner, and reports whether
// there is one. It ignores records of the pool, but includes those of a delegated zone that is not
// served because its domain is not verified.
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

// An AnswersValidator checks [Answers] that were read from a file rather than produced by [Render].
// It can be reused without allocating, but is not safe for concurrent use.
type AnswersValidator struct {
	scratchName hashedName
	block       recordBlock
}

// errDamagedAnswers is returned for bytes that [Render] cannot have produced.
var errDamagedAnswers = errors.New("damaged answers")

// Check returns an error unless b is a well-formed block, so that no query can cause a read outside
// it. It does not check the meaning of the records.
func (v *AnswersValidator) Check(b Answers) error {
	if len(b) < blockHeaderSize || b[blockOffsetFormat] != blockFormatVersion {
		return fmt.Errorf("%w: not a block of format %d", errDamagedAnswers, blockFormatVersion)
	}
	v.block = recordBlock(b)
	numAnchors := readUint16(v.block, blockOffsetNumAnchors)
	numNodes := countNodes(v.block)
	end := len(b)
	if numAnchors > maxAnchorsPerBlock || numNodes > (end-blockHeaderSize)/(nodeIndexEntrySize+nodeHeaderSize) {
		return fmt.Errorf("%w: header counts exceed the size", errDamagedAnswers)
	}
	var names [maxAnchorsPerBlock]string
	hasZone := false
	off := firstAnchorOffset(v.block)
	for k := range numAnchors {
		if off+anchorHeaderSize > end || off+anchorHeaderSize+int(v.block[off+5]) > end {
			return fmt.Errorf("%w: anchor %d", errDamagedAnswers, k)
		}
		a, next := readAnchor(v.block, off)
		isOfDomain := a.kind >= anchorDelegatedZone && a.kind <= anchorUnprovenZone
		if !isOfDomain || dnsdata.NameLength(a.name) != len(a.name) || len(a.name) < 2 {
			return fmt.Errorf("%w: anchor %d", errDamagedAnswers, k)
		}
		hasZone = hasZone || a.kind == anchorDelegatedZone
		names[k], off = a.name, next
	}
	if hasZone && numAnchors < 2 { // primaryNameServer reads the second anchor
		return fmt.Errorf("%w: zone has no name server", errDamagedAnswers)
	}
	prevHash := uint32(0)
	for k := range numNodes {
		entry := blockHeaderSize + k*nodeIndexEntrySize
		hash := readUint32(v.block, entry)
		nodeOffset := int(readUint32(v.block, entry+4))
		if hash < prevHash || nodeOffset < off || !v.isValidNode(nodeOffset, end, names[:numAnchors], hash) {
			return fmt.Errorf("%w: node %d", errDamagedAnswers, k)
		}
		prevHash = hash
	}
	return nil
}

// isValidNode reports whether the node at offset off is well formed, has the given hash, and ends
// before end.
func (v *AnswersValidator) isValidNode(off, end int, anchors []string, hash uint32) bool {
	if off+nodeHeaderSize > end {
		return false
	}
	n := node{v.block, off}
	size := int(v.block[off+6])
	if n.anchorIndex() >= len(anchors) || off+nodeHeaderSize+size > end || n.hasFlag(nodeFlagSerialTXT) {
		return false // only platform zones serve their serial as TXT
	}
	labels := n.relativeName()
	anchor := anchors[n.anchorIndex()]
	if size+len(anchor) > dnsdata.MaxNameLength || !isValidRelativeName(labels) {
		return false
	}
	v.scratchName.length = copy(v.scratchName.name[:dnsdata.MaxNameLength], labels)
	v.scratchName.length += copy(v.scratchName.name[v.scratchName.length:dnsdata.MaxNameLength], anchor)
	v.scratchName.splitLabels()
	if nodeHash(v.scratchName.hash()) != hash {
		return false
	}
	off += nodeHeaderSize + size
	if n.hasFlag(nodeFlagNameServer) {
		if off >= end || off+1+int(v.block[off]) > end {
			return false
		}
		off += 1 + int(v.block[off])
	}
	return v.hasValidRRsets(n, off, end)
}

// hasValidRRsets reports whether the RRsets of n, which begin at offset off, are well formed and
// end before end.
func (v *AnswersValidator) hasValidRRsets(n node, off, end int) bool {
	for range n.numRRsets() {
		if off+rrsetHeaderSize > end || off+rrsetHeaderSize+readUint16(v.block, off+4) > end {
			return false
		}
		r, next := readRRset(v.block, off)
		if !isValidWireRRset(r) {
			return false
		}
		off = next
	}
	return true
}

// isValidWireRRset reports whether r holds exactly r.numRecords records of its type, and whether every
// target name that a lookup follows is well formed.
func isValidWireRRset(r wireRRset) bool {
	offset, hasTarget := dnsdata.TargetOffset(r.rrtype)
	isInvalidCNAME := r.rrtype == dnsdata.TypeCNAME && r.numRecords != 1
	if r.numRecords == 0 || isInvalidCNAME {
		return false
	}
	off := 0
	for range r.numRecords {
		if off+recordHeaderSize > len(r.wire) {
			return false
		}
		next := off + recordHeaderSize + bigEndian16(r.wire[off+10:])
		owner, rrtype := bigEndian16(r.wire[off:]), bigEndian16(r.wire[off+2:])
		if next > len(r.wire) || owner != questionNamePointer || rrtype != int(r.rrtype) {
			return false
		}
		if hasTarget {
			name := min(off+recordHeaderSize+offset, next)
			length := dnsdata.NameLength(r.wire[name:next])
			hasTrailingBytes := length != next-name && !r.rrtype.HasSVCBLayout()
			if length == 0 || hasTrailingBytes {
				return false
			}
		}
		off = next
	}
	return off == len(r.wire)
}

// isValidRelativeName reports whether s is a sequence of complete labels without the root label.
func isValidRelativeName(s string) bool {
	for len(s) > 0 {
		size := int(s[0])
		if size == 0 || size > dnsdata.MaxLabelLength || size >= len(s) {
			return false
		}
		s = s[size+1:]
	}
	return true
}

// Tenant returns the [Plan.Tenant] that ans was rendered with, or 0 if ans is empty.
func (ans Answers) Tenant() uint32 { return ans.headerField(blockOffsetTenant) }

// Pool returns the [Plan.Pool] that ans was rendered with, or 0 if ans is empty.
func (ans Answers) Pool() uint32 { return ans.headerField(blockOffsetPool) }

// Serial returns the domain's serial, or 0 if ans is empty.
func (ans Answers) Serial() uint32 { return ans.headerField(blockOffsetSerial) }

func (ans Answers) headerField(off int) uint32 {
	if ans == "" {
		return 0
	}
	return readUint32(recordBlock(ans), off)
}
