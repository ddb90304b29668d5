package zone

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

// A blockBuilder collects the anchors and nodes of a block and then encodes them.
type blockBuilder struct {
	tenantNumber uint32
	poolNumber   uint32
	serial       uint32
	anchors      []anchor
	nodes        draftNodeSet
	hasCuts      bool // some node has the nodeFlagZoneCut flag
}

type draftNode struct {
	name            Name
	anchorIndex     int
	flags           int
	nameServerLabel string // set if flags has nodeFlagNameServer
	rrsets          []RRset
}

// A draftNodeSet finds nodes by name. A domain has about ten nodes, which are allocated together
// and searched linearly. A platform zone may have thousands, which need a map.
type draftNodeSet struct {
	list   []*draftNode
	arena  []draftNode
	byName map[Name]*draftNode // only used beyond maxLinearSearchNodes
}

const maxLinearSearchNodes = 16

// find returns the node named n, or nil if there is none.
func (s *draftNodeSet) find(n Name) *draftNode {
	if s.byName != nil {
		return s.byName[n]
	}
	for _, bn := range s.list {
		if bn.name == n {
			return bn
		}
	}
	return nil
}

// add adds n, whose name must not be in the set yet, and returns the stored node.
func (s *draftNodeSet) add(n draftNode) *draftNode {
	if s.list == nil {
		s.list = make([]*draftNode, 0, maxLinearSearchNodes)
		s.arena = make([]draftNode, 0, maxLinearSearchNodes)
	}
	if len(s.arena) == cap(s.arena) {
		s.arena = make([]draftNode, 0, maxLinearSearchNodes)
	}
	s.arena = append(s.arena, n)
	bn := &s.arena[len(s.arena)-1]
	s.list = append(s.list, bn)
	if s.byName != nil {
		s.byName[n.name] = bn
	} else if len(s.list) > maxLinearSearchNodes {
		s.byName = make(map[Name]*draftNode)
		for _, bn := range s.list {
			s.byName[bn.name] = bn
		}
	}
	return bn
}

// addAnchor adds an anchor named n unless it already exists, and returns the node at that name.
func (b *blockBuilder) addAnchor(kind anchorKind, platform uint32, n Name) *draftNode {
	for i, a := range b.anchors {
		if a.name == string(n) {
			return b.ensureNode(i, n)
		}
	}
	b.anchors = append(b.anchors, anchor{kind: kind, platformZoneNumber: platform, name: string(n)})
	bn := b.ensureNode(len(b.anchors)-1, n)
	if kind != anchorCNAMETarget { // a zone apex always exists; a target only if it has records
		bn.flags |= nodeFlagAlwaysExists
	}
	return bn
}

// ensureNode returns the node named n, which is at or below the given anchor. If necessary, it
// creates the node and the empty non-terminals above it (RFC 8020).
func (b *blockBuilder) ensureNode(anchor int, n Name) *draftNode {
	if bn := b.nodes.find(n); bn != nil {
		return bn
	}
	bn := b.nodes.add(draftNode{name: n, anchorIndex: anchor})
	if string(n) != b.anchors[anchor].name {
		b.ensureNode(anchor, n.Parent()).flags |= nodeFlagAlwaysExists
	}
	return bn
}

// These limits are far above normal use. They keep any query or change from costing much more than
// a typical one.
const (
	// maxTypesPerName limits the RRsets at one name, which are searched linearly.
	maxTypesPerName = 32
	// maxHashCollisions limits the names in a block that share a node hash, because they are
	// compared one by one. By chance, one in a thousand of the largest zones has a single
	// collision, but an attacker can construct any number.
	maxHashCollisions = 8
	// maxNamesPerDelegatedZone and maxNamesPerPlatformZone limit the names in a delegated zone and
	// in a platform zone. Empty non-terminals count too, because one small record can create a
	// hundred of them.
	maxNamesPerDelegatedZone = 8192
	maxNamesPerPlatformZone  = 65536
)

// checkNameLimit returns an error if the zone cannot hold another name.
func (b *blockBuilder) checkNameLimit() error {
	limit := maxNamesPerDelegatedZone
	if b.anchors[0].kind == anchorPlatformZone {
		limit = maxNamesPerPlatformZone
	}
	if len(b.nodes.list) >= limit {
		return fmt.Errorf("the zone has %d names, including empty non-terminals, and the limit is %d: delete some records, or use names with fewer labels", len(b.nodes.list), limit)
	}
	return nil
}

// checkHashCollisions returns an error if more than maxHashCollisions nodes share a hash. The nodes
// must be sorted by hash.
func checkHashCollisions(nodes []hashedNode) error {
	for i := maxHashCollisions; i < len(nodes); i++ {
		if nodes[i-maxHashCollisions].hash == nodes[i].hash {
			return fmt.Errorf("%s has a hash collision with %d other names, which suggests crafted names: choose another name", nodes[i].name, maxHashCollisions)
		}
	}
	return nil
}

// add adds s to the node. It returns an error if the node already has that type, or too many types.
func (bn *draftNode) add(s RRset) error {
	for _, existing := range bn.rrsets {
		if existing.Type == s.Type {
			return fmt.Errorf("%s %s appears twice", s.Owner, s.Type)
		}
	}
	if len(bn.rrsets) == maxTypesPerName {
		return fmt.Errorf("%s %s: the name already has %d record types, and the limit is %d", s.Owner, s.Type, len(bn.rrsets), maxTypesPerName)
	}
	if len(s.Data) > 0 {
		bn.rrsets = append(bn.rrsets, s)
	}
	return nil
}

func (bn *draftNode) hasType(t Type) bool {
	return slices.ContainsFunc(bn.rrsets, func(s RRset) bool { return s.Type == t })
}

// A hashedNode is a node together with the hash of its name.
type hashedNode struct {
	hash uint32
	*draftNode
}

// sortedNodes returns the nodes sorted by hash and then by name, so that the order does not depend
// on how they were added.
func (b *blockBuilder) sortedNodes() []hashedNode {
	var p hashedName
	list := make([]hashedNode, 0, len(b.nodes.list))
	for _, bn := range b.nodes.list {
		p.setName(string(bn.name))
		list = append(list, hashedNode{nodeHash(p.suffixHashes[p.numLabels]), bn})
	}
	slices.SortFunc(list, func(x, y hashedNode) int {
		return cmp.Or(cmp.Compare(x.hash, y.hash), strings.Compare(string(x.name), string(y.name)))
	})
	return list
}

// maxAnchorsPerBlock limits the anchors of one block, which are searched linearly.
const maxAnchorsPerBlock = 64

// estimateSize estimates the size of the encoded block, so that its buffer rarely has to grow.
func (b *blockBuilder) estimateSize(nodes []hashedNode) int {
	size := blockHeaderSize + len(nodes)*(nodeIndexEntrySize+48)
	for _, bn := range nodes {
		for _, s := range bn.rrsets {
			for _, data := range s.Data {
				size += len(data) + 32
			}
		}
	}
	return size
}

// build encodes the block.
func (b *blockBuilder) build() (recordBlock, error) {
	if len(b.anchors) > maxAnchorsPerBlock {
		return "", fmt.Errorf("%d names outside the zone exceed the limit of %d", len(b.anchors), maxAnchorsPerBlock)
	}
	if b.hasCuts {
		b.markNodesBelowCuts()
	}
	nodes := b.sortedNodes()
	if err := checkHashCollisions(nodes); err != nil {
		return "", err
	}
	out := make([]byte, blockHeaderSize+len(nodes)*nodeIndexEntrySize, b.estimateSize(nodes))
	out[blockOffsetFormat] = blockFormatVersion
	le := binary.LittleEndian
	le.PutUint16(out[blockOffsetNumAnchors:], uint16(len(b.anchors)))
	le.PutUint32(out[blockOffsetNumNodes:], uint32(len(nodes)))
	le.PutUint32(out[blockOffsetTenant:], b.tenantNumber)
	le.PutUint32(out[blockOffsetPool:], b.poolNumber)
	le.PutUint32(out[blockOffsetSerial:], b.serial)
	for _, a := range b.anchors {
		out = append(out, byte(a.kind))
		out = le.AppendUint32(out, a.platformZoneNumber)
		out = append(out, byte(len(a.name)))
		out = append(out, a.name...)
	}
	for i, bn := range nodes {
		le.PutUint32(out[blockHeaderSize+i*nodeIndexEntrySize:], bn.hash)
		le.PutUint32(out[blockHeaderSize+i*nodeIndexEntrySize+4:], uint32(len(out)))
		out = b.appendNode(out, bn.draftNode)
	}
	return recordBlock(out), nil
}

// markNodesBelowCuts flags every node at or below a zone cut, so that a lookup can tell from a
// single node whether it must return a referral.
func (b *blockBuilder) markNodesBelowCuts() {
	for _, bn := range b.nodes.list {
		apex := Name(b.anchors[bn.anchorIndex].name)
		for ancestor := range bn.name.SuffixesBelow(apex) {
			if b.nodes.find(ancestor).flags&nodeFlagZoneCut != 0 {
				bn.flags |= nodeFlagAtOrBelowCut
			}
		}
	}
}

func (b *blockBuilder) appendNode(out []byte, bn *draftNode) []byte {
	le := binary.LittleEndian
	labels := bn.name[:len(bn.name)-len(b.anchors[bn.anchorIndex].name)]
	out = le.AppendUint16(out, uint16(bn.anchorIndex))
	out = le.AppendUint16(out, uint16(bn.flags))
	out = le.AppendUint16(out, uint16(len(bn.rrsets)))
	out = append(out, byte(len(labels)))
	out = append(out, labels...)
	if bn.flags&nodeFlagNameServer != 0 {
		out = append(out, byte(len(bn.nameServerLabel)))
		out = append(out, bn.nameServerLabel...)
	}
	slices.SortFunc(bn.rrsets, func(x, y RRset) int { return cmp.Compare(x.Type, y.Type) })
	for _, s := range bn.rrsets {
		out = le.AppendUint16(out, uint16(s.Type))
		out = le.AppendUint16(out, uint16(len(s.Data)))
		lengthOffset := len(out)
		out = appendRecords(le.AppendUint16(out, 0), s.Type, s.TTL, s.Data)
		le.PutUint16(out[lengthOffset:], uint16(len(out)-lengthOffset-2))
	}
	return out
}

// questionNamePointer is the compression pointer to the question name, which directly follows the
// header.
const questionNamePointer = 0xc000 | headerSize

// newWireRRset encodes one record for each RDATA in data.
func newWireRRset(t Type, ttl uint32, data [][]byte) wireRRset {
	return wireRRset{wire: string(appendRecords(nil, t, ttl, data)), rrtype: t, numRecords: uint16(len(data))}
}

func appendRecords(out []byte, t Type, ttl uint32, data [][]byte) []byte {
	be := binary.BigEndian
	for _, d := range data {
		out = be.AppendUint16(out, questionNamePointer)
		out = be.AppendUint16(out, uint16(t))
		out = be.AppendUint16(out, classIN)
		out = be.AppendUint32(out, ttl)
		out = be.AppendUint16(out, uint16(len(d)))
		out = append(out, d...)
	}
	return out
}

// decode converts r back to an [RRset] with the given owner.
func (r wireRRset) decode(owner Name) RRset {
	s := RRset{Owner: owner, Type: r.rrtype}
	for off := 0; off < len(r.wire); {
		length := int(r.wire[off+10])<<8 | int(r.wire[off+11])
		s.TTL = uint32(r.wire[off+6])<<24 | uint32(r.wire[off+7])<<16 | uint32(r.wire[off+8])<<8 | uint32(r.wire[off+9])
		s.Data = append(s.Data, bytes.Clone([]byte(r.wire[off+recordHeaderSize:off+recordHeaderSize+length])))
		off += recordHeaderSize + length
	}
	return s
}

// newNameRRset returns an RRset, such as NS or CNAME, in which the data of each record is one name.
func newNameRRset(owner Name, t Type, ttl uint32, names []Name) RRset {
	s := RRset{Owner: owner, Type: t, TTL: ttl, Data: make([][]byte, 0, len(names))}
	for _, n := range names {
		s.Data = append(s.Data, []byte(n))
	}
	s.Data = sortRDATA(s.Data)
	return s
}
