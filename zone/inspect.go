package zone

import (
	"errors"
	"fmt"
)

// Inspector checks branches that come from a file, not from Render. It allocates
// nothing when it is used again. Not safe for concurrent use.
type AnswersValidator struct {
	name hashedName
	b    block
}

// errShape says that no Render wrote these octets.
var errDamagedAnswers = errors.New("damaged answers")

// Check is nil where the octets have the shape of a block:
// no question then makes a reader leave it or fail. What its answers say is not
// looked at.
func (v *AnswersValidator) Check(b Answers) error {
	if len(b) < blockHeaderSize || b[offsetFormat] != blockFormat {
		return fmt.Errorf("%w: no branch of form %d", errDamagedAnswers, blockFormat)
	}
	v.b = block(b)
	numAnchors, numNodes := readUint16(v.b, offsetNumAnchors), int(readUint32(v.b, offsetNumNodes))
	end := int(readUint32(v.b, offsetAttachment))
	if numAnchors > maxAnchors || end > len(b) || numNodes > (end-blockHeaderSize)/(indexEntrySize+nodeHeaderSize) {
		return fmt.Errorf("%w: counts do not fit", errDamagedAnswers)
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
	if hasZone && numAnchors < 2 { // firstServer
		return fmt.Errorf("%w: a zone without a server's name", errDamagedAnswers)
	}
	prevHash := uint32(0)
	for k := range numNodes {
		entry := blockHeaderSize + k*indexEntrySize
		hash, nodeOffset := readUint32(v.b, entry), int(readUint32(v.b, entry+4))
		if hash < prevHash || nodeOffset < off || !v.isValidNode(nodeOffset, end, names[:numAnchors], hash) {
			return fmt.Errorf("%w: node %d", errDamagedAnswers, k)
		}
		prevHash = hash
	}
	return nil
}

// node checks the node at an offset; all of it lies before end.
func (v *AnswersValidator) isValidNode(off, end int, anchors []string, hash uint32) bool {
	if off+nodeHeaderSize > end {
		return false
	}
	n := node{v.b, off}
	size := int(v.b[off+6])
	if n.anchorIndex() >= len(anchors) || off+nodeHeaderSize+size > end || n.hasFlag(nodeSerialTXT) { // only a platform zone has its serial as text
		return false
	}
	labels, anchor := n.relativeName(), anchors[n.anchorIndex()]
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

// sets checks a node's RRsets.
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

// soundRecords checks that records are as many as they say, of one type, and
// that names in them which answers follow are names.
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

// wireName is how many octets the uncompressed name at the start of s has; 0
// where there is none.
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

// wholeLabels says whether s is labels, without the root.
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

// Tenant is the number of the Plan's tenant; Pool and Serial are the Plan's, too.
func (b Answers) Tenant() uint32 { return b.headerField(offsetTenant) }
func (b Answers) Pool() uint32   { return b.headerField(offsetPool) }
func (b Answers) Serial() uint32 { return b.headerField(offsetSerial) }

func (b Answers) headerField(off int) uint32 {
	if b == "" {
		return 0
	}
	return readUint32(block(b), off)
}
