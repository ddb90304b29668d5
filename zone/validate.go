package zone

import (
	"errors"
	"fmt"
)

// An AnswersValidator checks [Answers] that were read from a file rather than produced by [Render].
// It can be reused without allocating, but is not safe for concurrent use.
type AnswersValidator struct {
	name hashedName
	b    block
}

// errDamagedAnswers is returned for bytes that [Render] cannot have produced.
var errDamagedAnswers = errors.New("damaged answers")

// Check returns an error unless b is a well-formed block, so that no query can cause a read outside
// it. It does not check the meaning of the records.
func (v *AnswersValidator) Check(b Answers) error {
	if len(b) < blockHeaderSize || b[offsetFormat] != blockFormat {
		return fmt.Errorf("%w: not a block of format %d", errDamagedAnswers, blockFormat)
	}
	v.b = block(b)
	numAnchors := readUint16(v.b, offsetNumAnchors)
	numNodes := int(readUint32(v.b, offsetNumNodes))
	end := int(readUint32(v.b, offsetAttachment))
	if numAnchors > maxAnchors || end > len(b) || numNodes > (end-blockHeaderSize)/(indexEntrySize+nodeHeaderSize) {
		return fmt.Errorf("%w: header counts exceed the size", errDamagedAnswers)
	}
	var names [maxAnchors]string
	hasZone := false
	off := firstAnchorOffset(v.b)
	for k := range numAnchors {
		if off+anchorHeaderSize > end || off+anchorHeaderSize+int(v.b[off+5]) > end {
			return fmt.Errorf("%w: anchor %d", errDamagedAnswers, k)
		}
		a, next := readAnchor(v.b, off)
		if a.kind < anchorZone || a.kind > anchorUnproven || wireNameLength(a.name) != len(a.name) || len(a.name) < 2 {
			return fmt.Errorf("%w: anchor %d", errDamagedAnswers, k)
		}
		hasZone = hasZone || a.kind == anchorZone
		names[k], off = a.name, next
	}
	if hasZone && numAnchors < 2 { // primaryNameServer reads the second anchor
		return fmt.Errorf("%w: zone has no name server", errDamagedAnswers)
	}
	prevHash := uint32(0)
	for k := range numNodes {
		entry := blockHeaderSize + k*indexEntrySize
		hash := readUint32(v.b, entry)
		nodeOffset := int(readUint32(v.b, entry+4))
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
	n := node{v.b, off}
	size := int(v.b[off+6])
	if n.anchorIndex() >= len(anchors) || off+nodeHeaderSize+size > end || n.hasFlag(nodeSerialTXT) { // only platform zones serve their serial as TXT
		return false
	}
	labels := n.relativeName()
	anchor := anchors[n.anchorIndex()]
	if size+len(anchor) > maxNameLength || !isValidRelativeName(labels) {
		return false
	}
	v.name.length = copy(v.name.name[:maxNameLength], labels)
	v.name.length += copy(v.name.name[v.name.length:maxNameLength], anchor)
	v.name.splitLabels()
	if nodeHash(v.name.hash[v.name.numLabels]) != hash {
		return false
	}
	off += nodeHeaderSize + size
	if n.hasFlag(nodeNameServer) {
		if off >= end || off+1+int(v.b[off]) > end {
			return false
		}
		off += 1 + int(v.b[off])
	}
	return v.hasValidRRsets(n, off, end)
}

// hasValidRRsets reports whether the RRsets of n, which begin at offset off, are well formed and
// end before end.
func (v *AnswersValidator) hasValidRRsets(n node, off, end int) bool {
	for range n.numRRsets() {
		if off+rrsetHeaderSize > end || off+rrsetHeaderSize+readUint16(v.b, off+4) > end {
			return false
		}
		r, next := readRRset(v.b, off)
		if !isValidWireRRset(r) {
			return false
		}
		off = next
	}
	return true
}

// isValidWireRRset reports whether r holds exactly r.count records of its type, and whether every
// target name that a lookup follows is well formed.
func isValidWireRRset(r wireRRset) bool {
	offset, hasTarget := targetOffset(r.rrtype)
	if r.count == 0 || r.rrtype == TypeCNAME && r.count != 1 {
		return false
	}
	off := 0
	for range r.count {
		if off+recordHeaderSize > len(r.wire) {
			return false
		}
		next := off + recordHeaderSize + int(r.wire[off+10])<<8 + int(r.wire[off+11])
		if next > len(r.wire) || int(r.wire[off])<<8+int(r.wire[off+1]) != questionPointer || int(r.wire[off+2])<<8+int(r.wire[off+3]) != int(r.rrtype) {
			return false
		}
		if hasTarget {
			name := min(off+recordHeaderSize+offset, next)
			length := wireNameLength(r.wire[name:next])
			if length == 0 || length != next-name && !r.rrtype.isService() {
				return false
			}
		}
		off = next
	}
	return off == len(r.wire)
}

// wireNameLength returns the length of the uncompressed name at the start of s, or 0 if s does not
// begin with a valid name.
func wireNameLength(s string) int {
	for off := 0; off < len(s) && off < maxNameLength; off += int(s[off]) + 1 {
		if s[off] == 0 {
			return off + 1
		}
		if s[off] > maxLabelLength {
			return 0
		}
	}
	return 0
}

// isValidRelativeName reports whether s is a sequence of complete labels without the root label.
func isValidRelativeName(s string) bool {
	for len(s) > 0 {
		size := int(s[0])
		if size == 0 || size > maxLabelLength || size >= len(s) {
			return false
		}
		s = s[size+1:]
	}
	return true
}

// Tenant returns the [Plan.Tenant] that b was rendered with, or 0 if b is empty.
func (b Answers) Tenant() uint32 { return b.headerField(offsetTenant) }

// Pool returns the [Plan.Pool] that b was rendered with, or 0 if b is empty.
func (b Answers) Pool() uint32 { return b.headerField(offsetPool) }

// Serial returns the domain's serial, or 0 if b is empty.
func (b Answers) Serial() uint32 { return b.headerField(offsetSerial) }

func (b Answers) headerField(off int) uint32 {
	if b == "" {
		return 0
	}
	return readUint32(block(b), off)
}
